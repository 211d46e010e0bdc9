//! Connection options: cluster addresses, credentials and TLS.
use super::{failure::Failure, token_access};
use clap::Args;
use ringfence_client::{
    BuildError, Call, Client, ClientBuilder,
    settings::{self, Settings, SettingsError},
};
use ringfence_protocol::Role;
use std::path::{Path, PathBuf};

/// The heading of these options in the help.
pub const HEADING: &str = "Connection options";

/// Cluster addresses and credentials. Options override environment variables, and both override
/// `RINGFENCE_DIR`.
// clap merges a global option with a subcommand's option of the same ID, so these IDs are prefixed.
#[derive(Debug, Clone, Args)]
pub struct ConnectionArgs {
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
    pub url: Vec<String>,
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
    pub token: Option<String>,
    /// CA certificate (PEM) used to verify the nodes. Default: the CAs of the system.
    #[arg(
        id = "target-ca-file",
        long = "ca-file",
        value_name = "FILE",
        global = true,
        help_heading = HEADING,
        env = "RINGFENCE_CA_FILE"
    )]
    pub ca_file: Option<PathBuf>,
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
    pub client_cert_file: Option<PathBuf>,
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
    pub client_key_file: Option<PathBuf>,
    /// Client profile or local cluster directory from which to read addresses, tokens and the CA certificate.
    /// Default: without --url, the nearest `ringfence-data` in the working directory or above it, or else the
    /// cluster of `gateway add --global`.
    #[arg(id = "target-dir", long = "cluster-dir", value_name = "DIR", global = true, help_heading = HEADING, env = "RINGFENCE_DIR")]
    pub dir: Option<PathBuf>,
    /// A second local cluster, above the one that was discovered.
    #[arg(skip)]
    pub shadowed_dir: Option<PathBuf>,
    /// Whether `dir` is that of the user's global cluster, which starts when it is first needed.
    #[arg(skip)]
    pub is_global: bool,
    /// Role of the token to use from that directory if --token is not set. Default: the role that the command
    /// needs.
    #[arg(id = "target-role", long = "role", value_name = "ROLE", global = true, help_heading = HEADING)]
    pub role: Option<Role>,
    /// Request grants that group their scopes, so that large write sets fit an 8 KiB header.
    #[arg(long, global = true, help_heading = HEADING, env = "RINGFENCE_COMPACT_GRANTS", value_parser = clap::builder::BoolishValueParser::new())]
    pub compact_grants: bool,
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
    pub fn urls(&self) -> Result<Vec<String>, Failure> {
        self.start_global()?;
        Ok(self.settings().node_urls()?)
    }

    /// Returns the URL below which people reach the console: `console.url`, or else that of a node that is ready.
    ///
    /// # Errors
    /// As [`Self::urls`].
    pub(crate) async fn console_url(&self) -> Result<String, Failure> {
        let (urls, timeout) = (self.urls()?, std::time::Duration::from_secs(1));
        let mut chosen = urls.last().cloned().unwrap_or_default();
        for url in &urls[..urls.len().saturating_sub(1)] {
            if self.only(url).anonymous_client()?.send(Call::get("/readyz").within(timeout)).await.is_ok() {
                chosen.clone_from(url);
                break;
            }
        }
        let client = self.only(&chosen).anonymous_client()?;
        let config = client.ask::<serde_json::Value>(Call::get("/ui/auth/config").within(timeout)).await.ok();
        let configured = config.as_ref().and_then(|config| config.body["url"].as_str());
        Ok(configured.unwrap_or(&chosen).trim_end_matches('/').to_owned())
    }

    /// Returns these options for one of the nodes.
    pub fn only(&self, url: &str) -> Self {
        Self { url: vec![url.to_owned()], ..self.clone() }
    }

    /// Returns the CA file from the options or from the profile.
    pub fn ca_path(&self) -> Option<PathBuf> {
        self.settings().ca_path()
    }

    /// Returns the directory's token for a role, unless a token was given.
    ///
    /// # Errors
    /// Fails if the directory or the profile's token file cannot be read, or [`token_access::check`] refuses it.
    pub(crate) fn stored_token(&self, role: Role) -> Result<Option<String>, Failure> {
        if let (None, Some(dir)) = (&self.token, &self.dir) {
            token_access::check(dir)?;
        }
        self.start_global()?;
        Ok(self.settings().stored_token(role)?)
    }

    /// Returns the first of `roles` for which the directory has a token, or else the first.
    pub(crate) fn available_role(&self, roles: &[Role]) -> Role {
        let is_stored = |role: &Role| matches!(self.stored_token(*role), Ok(Some(_)));
        roles.iter().copied().find(is_stored).unwrap_or(roles[0])
    }

    /// Builds a client for a request that every role may send.
    ///
    /// # Errors
    /// As [`Self::client`].
    pub fn client_with_any_role(&self, preferred: Role) -> Result<Client, Failure> {
        let role = self.available_role(&[&[preferred], &Role::ALL[..]].concat());
        // The gateway's role is not a `Role`.
        let only_gateway = self.dir.as_ref().filter(|dir| {
            self.role.is_none() && self.stored_token(role).is_err() && token_access::check(dir).is_ok()
        });
        match only_gateway.and_then(|dir| settings::read_token(dir, "gateway").ok()) {
            Some(token) => Self { token: Some(token), ..self.clone() }.client(role),
            None => self.client(role),
        }
    }

    /// Builds a client. If no token was given, uses the directory's token for `role`.
    ///
    /// # Errors
    /// Returns [`Failure::Usage`] if the cluster or the credential is not specified.
    pub fn client(&self, role: Role) -> Result<Client, Failure> {
        let (builder, role) = (self.builder()?, self.role.unwrap_or(role));
        let stored = self.stored_token(role)?;
        if stored.is_some() && std::env::var_os("RINGFENCE_TOKEN").is_some() {
            super::output::note(&format!(
                "note: RINGFENCE_TOKEN is empty; using the local cluster's {role} token"
            ));
        }
        let token = self.token.clone().or(stored).ok_or_else(|| {
            Failure::Usage(
                "no credential specified; set --token, RINGFENCE_TOKEN, or RINGFENCE_DIR for a \
                 profile or a local cluster"
                    .to_owned(),
            )
        })?;
        authorized(builder, &token, self.settings().token_file(role))
    }

    /// Builds a client with the `token` that was read from `file`, and follows that file.
    ///
    /// # Errors
    /// As [`Self::client`].
    pub(crate) fn client_following(&self, token: &str, file: PathBuf) -> Result<Client, Failure> {
        authorized(self.builder()?, token, Some(file))
    }

    /// Builds a client for the routes that need no credential.
    ///
    /// # Errors
    /// Returns [`Failure::Usage`] if the cluster is not specified.
    pub fn anonymous_client(&self) -> Result<Client, Failure> {
        self.builder()?.build().map_err(|error| Failure::Usage(unusable(&error)))
    }

    fn builder(&self) -> Result<ClientBuilder, Failure> {
        self.start_global()?;
        Ok(self.settings().builder()?)
    }

    fn settings(&self) -> Settings {
        Settings {
            urls: self.url.clone(),
            token: self.token.clone(),
            ca_file: self.ca_file.clone(),
            identity_files: self.client_cert_file.clone().zip(self.client_key_file.clone()),
            dir: self.dir.clone(),
            compact_grants: self.compact_grants,
        }
    }
}

/// A command's remedies name its options, which a library does not have.
impl From<SettingsError> for Failure {
    fn from(error: SettingsError) -> Self {
        Self::Usage(match &error {
            SettingsError::ClusterFile { .. } | SettingsError::Profile { .. } => {
                return Self::Local(error.to_string());
            }
            SettingsError::NoCluster => {
                "no cluster specified; set --url, RINGFENCE_URL, or RINGFENCE_DIR, or start one here with `ringfence up`".to_owned()
            }
            SettingsError::UnreadableToken { role, file, reason } => {
                let source = if role == "operator" {
                    "`ringfence cluster init` writes to DIR/client"
                } else {
                    "`ringfence tenant create` writes"
                };
                format!(
                    "this command needs the {role} token, but {} is unreadable: {reason}; use the profile that {source}, or set --token",
                    file.display()
                )
            }
            SettingsError::EmptyToken { role, file } => {
                format!("{} is empty; write the {role} token to it, or set --token", file.display())
            }
            SettingsError::Key { file, reason } => format!("--client-key-file ({}): {reason}", file.display()),
            SettingsError::Certificate { file, reason } => {
                format!("--client-cert-file ({}): {reason}", file.display())
            }
            SettingsError::NoToken(_) | SettingsError::Pem { .. } | SettingsError::IncompleteIdentity => {
                error.to_string()
            }
        })
    }
}

/// Reads a PEM file that an option names.
pub fn read(file: &Path) -> Result<Vec<u8>, Failure> {
    Ok(settings::read_pem(file)?)
}

fn unusable(error: &BuildError) -> String {
    if let BuildError::NoCa { .. } = error {
        return format!("{error} (--ca-file, RINGFENCE_CA_FILE)");
    }
    error.to_string()
}

fn authorized(builder: ClientBuilder, text: &str, file: Option<PathBuf>) -> Result<Client, Failure> {
    settings::authorized(builder, text, file).build().map_err(|error| Failure::Usage(unusable(&error)))
}
