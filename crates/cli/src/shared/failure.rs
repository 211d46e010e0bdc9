//! CLI errors, with their messages, next steps and exit codes.
use ringfence_client::{Error, Lost};
use ringfence_exec::GatewayError;
use ringfence_protocol::{Fence, LeaseId, OperationId};

/// An error from a CLI command.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The arguments or the configuration are invalid.
    #[error("{0}")]
    Usage(String),
    /// A local error, such as failed file I/O.
    #[error("{0}")]
    Local(String),
    /// The reader of standard output has ended, as `head` does.
    #[error("standard output is closed")]
    BrokenPipe,
    /// An API call failed.
    #[error(transparent)]
    Call(#[from] Error),
    /// The lease was lost while the command ran.
    #[error("the lease {lease} was lost, and the command was stopped: {lost}")]
    Lost {
        /// The lost lease.
        lease: LeaseId,
        /// The cause of the loss.
        lost: Lost,
    },
    /// A process that runs under the lease could not be stopped.
    #[error(
        "the command or one of its child processes could not be stopped and is still running; \
         {lease} was not released and will expire"
    )]
    GoesOn {
        /// The lease that is left to expire.
        lease: LeaseId,
    },
    /// A revoke request gave a fence that does not match the lease.
    #[error("stale_fence: {lease} has fence {} and was not revoked", .fence.map_or_else(|| "-".to_owned(), |fence| fence.to_string()))]
    OtherFence {
        /// The lease to revoke.
        lease: LeaseId,
        /// The lease's fence, or `None` if it has not been granted.
        fence: Option<Fence>,
    },
    /// The command to run under a lease failed to start.
    #[error("failed to start `{command}`: {source}")]
    Command {
        /// The program name.
        command: String,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The gateway of `exec` did not respond.
    #[error("{0}")]
    NoGateway(String),
    /// A file of `exec --once` changed after the claim.
    #[error(
        "{0} has changed since {1} was claimed, so the command was not run; restore it, or use a new key"
    )]
    Changed(String, OperationId),
    /// This number of demo scenarios failed.
    #[error("{0} of the demo scenarios failed; see the FAIL lines above")]
    Demo(usize),
}

impl From<ringfence_gateway::ConfigError> for Failure {
    fn from(error: ringfence_gateway::ConfigError) -> Self {
        Self::Usage(error.to_string())
    }
}

impl From<ringfence_gateway::StartError> for Failure {
    fn from(error: ringfence_gateway::StartError) -> Self {
        Self::Local(error.to_string())
    }
}

impl From<ringfence_exec::Error> for Failure {
    fn from(error: ringfence_exec::Error) -> Self {
        match error {
            ringfence_exec::Error::Usage(text) => Self::Usage(text),
            ringfence_exec::Error::System(..) => Self::Local(error.to_string()),
        }
    }
}

impl From<GatewayError> for Failure {
    fn from(error: GatewayError) -> Self {
        match error {
            GatewayError::Invalid(..) => Self::Usage(error.to_string()),
            GatewayError::Unreachable(..) => Self::NoGateway(error.to_string()),
            GatewayError::Rejected(problem) => Self::Call(Error::Refused { problem, unanswered: None }),
        }
    }
}

impl Failure {
    /// Returns a local failure with its cause.
    pub fn local(what: &str, error: impl std::fmt::Display) -> Self {
        Self::Local(format!("{what}: {error}"))
    }

    /// Converts an error of standard output.
    pub fn of_output(error: std::io::Error) -> Self {
        if error.kind() == std::io::ErrorKind::BrokenPipe {
            Self::BrokenPipe
        } else {
            Self::local("failed to write to standard output", error)
        }
    }
}

impl Failure {
    /// Makes it a usage error if the system's CAs do not know the cluster, because a retry cannot help.
    pub fn without_ca_file(self) -> Self {
        if let Self::Call(Error::Unreachable { last, .. }) = &self
            && last.contains("invalid peer certificate: UnknownIssuer")
        {
            return Self::Usage(format!(
                "no CA of the system has issued the node's certificate ({last}); provide the cluster's CA (--ca-file, \
                 RINGFENCE_CA_FILE)"
            ));
        }
        self
    }
}

impl Failure {
    /// Reports a server's startup error that only an operator can correct. systemd retries every exit code but 2.
    pub fn permanent(self) -> Self {
        let cause = self.to_string();
        if ringfence_process::service::report_failure(&cause) { Self::Usage(cause) } else { self }
    }
}
