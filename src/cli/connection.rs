//! Connection options: cluster addresses, credentials and TLS.
use super::{failure::Failure, local::ClusterFile};
use clap::Args;
use ringfence_client::{BuildError, Client};
use ringfence_protocol::Role;
use std::path::{Path, PathBuf};

const HEADING: &str = "Connection options";

/// Cluster addresses and credentials. Options override environment variables, and both override
/// `RINGFENCE_DIR`.
// clap merges a global option with a subcommand's option of the same ID, so these IDs are prefixed.
#[derive(Debug, Clone, Args)]
pub(crate) struct ConnectionArgs {
    /// API URLs of the nodes, comma-separated.
    #[arg(
        id = "target-url",
        long = "url",
        value_name = "URL",
        global = true,
        help_heading = HEADING,
        env = "RINGFENCE_URL",
        value_delimiter = ','
    )]
    pub(crate) url: Vec<String>,
    /// Role token or run credential.
    #[arg(
        id = "target-token",
        long = "token",
        value_name = "TOKEN",
        global = true,
        help_heading = HEADING,
        env = "RINGFENCE_TOKEN",
        hide_env_values = true
    )]
    pub(crate) token: Option<String>,
    /// CA certificate (PEM) used to verify the nodes. Required for `https://` URLs.
    #[arg(
        id = "target-ca-file",
        long = "ca-file",
        value_name = "FILE",
        global = true,
        help_heading = HEADING,
        env = "RINGFENCE_CA_FILE"
    )]
    pub(crate) ca_file: Option<PathBuf>,
    /// Client certificate (PEM) for mutual TLS.
    #[arg(
        id = "target-client-cert-file",
        long = "client-cert-file",
        value_name = "FILE",
        global = true,
        help_heading = HEADING,
        env = "RINGFENCE_CLIENT_CERT_FILE",
        requires = "target-client-key-file"
    )]
    pub(crate) client_cert_file: Option<PathBuf>,
    /// Private key (PEM) of the client certificate.
    #[arg(
        id = "target-client-key-file",
        long = "client-key-file",
        value_name = "FILE",
        global = true,
        help_heading = HEADING,
        env = "RINGFENCE_CLIENT_KEY_FILE",
        requires = "target-client-cert-file"
    )]
    pub(crate) client_key_file: Option<PathBuf>,
    /// Local cluster directory from which to read addresses and tokens.
    #[arg(id = "target-dir", long = "cluster-dir", value_name = "DIR", global = true, help_heading = HEADING, env = "RINGFENCE_DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Role of the local cluster token to use if --token is not set. Default: the role that the command
    /// needs.
    #[arg(id = "target-role", long = "role", value_name = "ROLE", global = true, help_heading = HEADING)]
    pub(crate) role: Option<Role>,
    /// Request grants that group their scopes, so that large write sets fit an 8 KiB header. 0.1.0 guards reject them.
    #[arg(long, global = true, help_heading = HEADING, env = "RINGFENCE_COMPACT_GRANTS", value_parser = clap::builder::BoolishValueParser::new())]
    pub(crate) compact_grants: bool,
}

impl ConnectionArgs {
    /// Returns whether the token is a run credential, the only kind of token that is a JWT.
    pub(crate) fn has_run_credential(&self) -> bool {
        self.token.as_ref().is_some_and(|token| token.split('.').count() == 3)
    }

    /// Returns the node URLs from the options or from the local cluster directory.
    ///
    /// # Errors
    /// Fails if `cluster.json` cannot be read.
    pub(crate) fn urls(&self) -> Result<Vec<String>, Failure> {
        match &self.dir {
            Some(dir) if self.url.is_empty() => Ok(ClusterFile::read(dir)?.urls()),
            Some(_) | None => {
                Ok(self.url.iter().flat_map(|url| url.split_whitespace()).map(str::to_owned).collect())
            }
        }
    }

    /// Builds a client. If no token was given, uses the local cluster's token for `role`.
    ///
    /// # Errors
    /// Returns [`Failure::Usage`] if the cluster or the credential is not specified.
    pub(crate) fn client(&self, role: Role) -> Result<Client, Failure> {
        let urls = self.urls()?;
        if urls.is_empty() {
            return Err(Failure::Usage(
                "no cluster specified; set --url, RINGFENCE_URL, or RINGFENCE_DIR".to_owned(),
            ));
        }
        let token = match (&self.token, &self.dir) {
            (Some(token), _) => Some(token.clone()),
            (None, Some(dir)) => {
                let role = self.role.unwrap_or(role);
                if std::env::var_os("RINGFENCE_TOKEN").is_some() {
                    super::output::note(&format!(
                        "note: RINGFENCE_TOKEN is empty; using the local cluster's {role} token"
                    ));
                }
                ClusterFile::read(dir)?.token(role)
            }
            (None, None) => None,
        };
        let token = token.ok_or_else(|| {
            Failure::Usage(
                "no credential specified; set --token, RINGFENCE_TOKEN, or RINGFENCE_DIR for a \
                 local cluster"
                    .to_owned(),
            )
        })?;
        let mut builder = Client::builder().nodes(urls).token(super::input::flags::token(&token));
        if self.compact_grants {
            builder = builder.compact_grants();
        }
        if let Some(file) = &self.ca_file {
            builder = builder.ca_certificate(read(file)?);
        }
        if let (Some(cert), Some(key)) = (&self.client_cert_file, &self.client_key_file) {
            builder = builder.client_certificate(read(cert)?, read(key)?);
        }
        builder.build().map_err(|error| Failure::Usage(unusable(&error)))
    }
}

pub(super) fn read(file: &Path) -> Result<Vec<u8>, Failure> {
    ringfence_input::file::read_pem(file)
        .map_err(|error| Failure::Usage(format!("failed to read {}: {error}", file.display())))
}

fn unusable(error: &BuildError) -> String {
    if let BuildError::NoCa { .. } = error {
        return format!("{error} (--ca-file, RINGFENCE_CA_FILE)");
    }
    error.to_string()
}
