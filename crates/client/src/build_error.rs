//! Errors in the settings of a client.
#[cfg(feature = "tls-no-provider")]
use crate::nodes::NodeUrl;
use crate::nodes::NodeUrlError;
use ringfence_protocol::Role;
use std::{path::PathBuf, time::Duration};

/// Minimum deadline for a call.
pub const MIN_DEADLINE: Duration = Duration::from_millis(100);

/// Error building a client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BuildError {
    /// No node was configured.
    #[error("no nodes are configured; add at least one node URL")]
    NoNodes,
    /// A node URL is invalid.
    #[error(transparent)]
    Node(#[from] NodeUrlError),
    /// The token is not a valid header value. The error omits the token.
    #[error("the token contains characters that are invalid in an HTTP header; check for line breaks")]
    Token,
    /// A certificate or private key is invalid. The error omits the key.
    #[cfg(feature = "tls-no-provider")]
    #[error("failed to load {what}: {reason}")]
    Certificate {
        /// The item that failed to load.
        what: &'static str,
        /// The cause.
        reason: String,
    },
    /// An `https://` node was configured without a CA certificate.
    #[cfg(feature = "tls-no-provider")]
    #[error(
        "{node} uses TLS but no CA is configured; provide the certificate of the CA that signs the \
         node certificates"
    )]
    NoCa {
        /// The node.
        node: NodeUrl,
    },
    /// The environment names no cluster or token, or an unusable file.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The deadline is too short.
    #[error("the call deadline is {given:?}, but must be at least {MIN_DEADLINE:?}")]
    Deadline {
        /// The requested deadline.
        given: Duration,
    },
}

/// Error for settings that do not lead to a cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// Neither URLs nor a directory are set.
    #[error("no cluster specified; set RINGFENCE_URL, or RINGFENCE_DIR for a profile or a local cluster")]
    NoCluster,
    /// There is no token for the role.
    #[error("no {0} token specified; set RINGFENCE_TOKEN, or RINGFENCE_DIR for a profile or a local cluster")]
    NoToken(Role),
    /// A local cluster's `cluster.json` is unusable.
    #[error(
        "failed to read {} (expected a directory created by `ringfence up`, or a client profile such as DIR/client of `ringfence cluster init`): {reason}",
        .file.display()
    )]
    ClusterFile {
        /// The file.
        file: PathBuf,
        /// The cause.
        reason: String,
    },
    /// A profile's `profile.json` is unusable.
    #[error("failed to read the profile {}: {reason}", .file.display())]
    Profile {
        /// The file.
        file: PathBuf,
        /// The cause.
        reason: String,
    },
    /// A profile's token file cannot be read.
    #[error("failed to read {}: {reason}; use a profile with the {role} token, or set RINGFENCE_TOKEN", .file.display())]
    UnreadableToken {
        /// The token's role.
        role: String,
        /// The file.
        file: PathBuf,
        /// The cause.
        reason: String,
    },
    /// A profile's token file is empty.
    #[error("{} is empty; write the {role} token to it, or set RINGFENCE_TOKEN", .file.display())]
    EmptyToken {
        /// The token's role.
        role: String,
        /// The file.
        file: PathBuf,
    },
    /// A PEM file cannot be read.
    #[error("failed to read {}: {reason}", .file.display())]
    Pem {
        /// The file.
        file: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The client certificate is unusable.
    #[error("RINGFENCE_CLIENT_CERT_FILE ({}): {reason}", .file.display())]
    Certificate {
        /// The file.
        file: PathBuf,
        /// The cause and its remedy.
        reason: &'static str,
    },
    /// The client certificate's key is unusable.
    #[error("RINGFENCE_CLIENT_KEY_FILE ({}): {reason}", .file.display())]
    Key {
        /// The file.
        file: PathBuf,
        /// The cause and its remedy.
        reason: &'static str,
    },
    /// Only one of a client certificate and its key is set.
    #[error("a client certificate needs both RINGFENCE_CLIENT_CERT_FILE and RINGFENCE_CLIENT_KEY_FILE")]
    IncompleteIdentity,
}
