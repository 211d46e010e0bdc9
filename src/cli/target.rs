//! Which cluster a command talks to, and as whom.
use super::{failure::Failure, local::ClusterFile};
use clap::Args;
use ringfence_client::{BuildError, Client};
use ringfence_protocol::Role;
use std::path::{Path, PathBuf};

const HEADING: &str = "Which cluster, and as whom";

/// Where the nodes are and who asks. Options win over variables, and both over `RINGFENCE_DIR`.
// These options are every command's, and clap takes two of one id for the same: so their ids are their own.
#[derive(Debug, Clone, Args)]
pub(crate) struct Target {
    /// The nodes' API addresses, comma-separated.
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
    /// The credential.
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
    /// The certificate of the CA that signs the nodes' certificates, PEM; `https://` nodes need it.
    #[arg(
        id = "target-ca-file",
        long = "ca-file",
        value_name = "FILE",
        global = true,
        help_heading = HEADING,
        env = "RINGFENCE_CA_FILE"
    )]
    pub(crate) ca_file: Option<PathBuf>,
    /// A certificate to show to nodes that ask for one, PEM.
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
    /// Its key, PEM.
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
    /// The folder of a local cluster, in which addresses and tokens are found.
    #[arg(id = "target-dir", long = "cluster-dir", value_name = "DIR", global = true, help_heading = HEADING, env = "RINGFENCE_DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Which of the local cluster's tokens to use, where none is given.
    #[arg(id = "target-role", long = "role", value_name = "ROLE", global = true, help_heading = HEADING)]
    pub(crate) role: Option<Role>,
    /// Request grants that group their scopes, so that large write sets fit an 8 KiB header. 0.1.0 guards reject them.
    #[arg(long, global = true, help_heading = HEADING, env = "RINGFENCE_COMPACT_GRANTS", value_parser = clap::builder::BoolishValueParser::new())]
    pub(crate) compact_grants: bool,
}

impl Target {
    /// Whether the credential that was given is a run's own: a JWT, which no other token is.
    pub(crate) fn has_run_credential(&self) -> bool {
        self.token.as_ref().is_some_and(|token| token.split('.').count() == 3)
    }

    /// The nodes' addresses, as they were given or are found in the folder of a local cluster.
    ///
    /// # Errors
    /// [`Failure::Usage`] where the folder can't be read.
    pub(crate) fn urls(&self) -> Result<Vec<String>, Failure> {
        match &self.dir {
            Some(dir) if self.url.is_empty() => Ok(ClusterFile::read(dir)?.urls()),
            Some(_) | None => {
                Ok(self.url.iter().flat_map(|url| url.split_whitespace()).map(str::to_owned).collect())
            }
        }
    }

    /// A client, with the token of `role` where none was given.
    ///
    /// # Errors
    /// [`Failure::Usage`] where nothing says which cluster or as whom.
    pub(crate) fn client(&self, role: Role) -> Result<Client, Failure> {
        let urls = self.urls()?;
        if urls.is_empty() {
            return Err(Failure::Usage(
                "say which cluster: --url, RINGFENCE_URL, or RINGFENCE_DIR".to_owned(),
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
                "say as whom: --token, RINGFENCE_TOKEN, or RINGFENCE_DIR of a local cluster".to_owned(),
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
        .map_err(|error| Failure::Usage(format!("{} can't be read: {error}", file.display())))
}

fn unusable(error: &BuildError) -> String {
    if let BuildError::NoCa { .. } = error {
        return format!("{error} (--ca-file, RINGFENCE_CA_FILE)");
    }
    error.to_string()
}
