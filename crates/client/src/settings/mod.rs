//! The settings with which a program finds its cluster. The CLI shares this code with [`Client::from_env`].
mod directory;

pub use crate::build_error::SettingsError;
pub use directory::{
    CA_FILE, CLUSTER_FILE, ClusterFile, LocalNode, PROFILE_FILE, Profile, read_token, token_file_name,
};

use crate::{
    build_error::BuildError,
    client::{Client, ClientBuilder},
};
use ringfence_protocol::Role;
use std::{
    env,
    path::{Path, PathBuf},
};

/// Addresses, credentials and TLS files. Each field overrides what `dir` has.
#[derive(Clone, Default)]
pub struct Settings {
    /// The nodes' URLs. An item can have several, separated by whitespace.
    pub urls: Vec<String>,
    /// A role token or a run credential.
    pub token: Option<String>,
    /// The CA of the nodes' certificates.
    pub ca_file: Option<PathBuf>,
    /// The client certificate for mutual TLS, and its key.
    pub identity_files: Option<(PathBuf, PathBuf)>,
    /// A profile, or the directory of a local cluster.
    pub dir: Option<PathBuf>,
    /// See [`ClientBuilder::compact_grants`].
    pub compact_grants: bool,
}

impl Settings {
    fn from_variables(lookup: impl Fn(&str) -> Option<std::ffi::OsString>) -> Result<Self, SettingsError> {
        let value = |name: &str| lookup(name).filter(|value| !value.is_empty());
        let text = |name: &str| value(name).map(|value| value.to_string_lossy().into_owned());
        let path = |name: &str| value(name).map(PathBuf::from);

        let identity_files = match (path("RINGFENCE_CLIENT_CERT_FILE"), path("RINGFENCE_CLIENT_KEY_FILE")) {
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (None, None) => None,
            (Some(_), None) | (None, Some(_)) => return Err(SettingsError::IncompleteIdentity),
        };
        let compact_grants = text("RINGFENCE_COMPACT_GRANTS").unwrap_or_default().to_ascii_lowercase();
        Ok(Self {
            urls: text("RINGFENCE_URL").map(|urls| urls.replace(',', " ")).into_iter().collect(),
            token: text("RINGFENCE_TOKEN"),
            ca_file: path("RINGFENCE_CA_FILE"),
            identity_files,
            dir: path("RINGFENCE_DIR"),
            compact_grants: matches!(compact_grants.as_str(), "1" | "t" | "true" | "y" | "yes" | "on"),
        })
    }

    fn profile(&self) -> Option<&Path> {
        self.dir.as_deref().filter(|dir| Profile::is_in(dir))
    }

    /// Returns the nodes' URLs.
    ///
    /// # Errors
    /// Fails if they must come from the directory, and it cannot be read.
    pub fn node_urls(&self) -> Result<Vec<String>, SettingsError> {
        match &self.dir {
            Some(dir) if self.urls.is_empty() && Profile::is_in(dir) => Ok(Profile::read(dir)?.urls),
            Some(dir) if self.urls.is_empty() => Ok(ClusterFile::read(dir)?.urls()),
            Some(_) | None => {
                Ok(self.urls.iter().flat_map(|url| url.split_whitespace()).map(str::to_owned).collect())
            }
        }
    }

    /// Returns the CA file that was given, or else the profile's.
    #[must_use]
    pub fn ca_path(&self) -> Option<PathBuf> {
        let of_profile = || self.profile().map(|dir| dir.join(CA_FILE)).filter(|file| file.exists());
        self.ca_file.clone().or_else(of_profile)
    }

    /// Returns the directory's token for a role, unless a token was given.
    ///
    /// # Errors
    /// Fails if the directory or the profile's token file cannot be read.
    pub fn stored_token(&self, role: Role) -> Result<Option<String>, SettingsError> {
        match self.dir.as_ref().filter(|_| self.token.is_none()) {
            Some(dir) if Profile::is_in(dir) => read_token(dir, role.as_str()).map(Some),
            Some(dir) => Ok(ClusterFile::read(dir)?.token(role)),
            None => Ok(None),
        }
    }

    /// Returns the file of [`Self::stored_token`], if the directory is a profile.
    #[must_use]
    pub fn token_file(&self, role: Role) -> Option<PathBuf> {
        self.profile().filter(|_| self.token.is_none()).map(|dir| dir.join(token_file_name(role.as_str())))
    }

    /// Returns a builder that lacks only a credential.
    ///
    /// # Errors
    /// Fails if no cluster is specified, or a file is unusable.
    pub fn builder(&self) -> Result<ClientBuilder, SettingsError> {
        let urls = self.node_urls()?;
        if urls.is_empty() {
            return Err(SettingsError::NoCluster);
        }
        let builder = Client::builder().nodes(&urls);
        #[cfg(feature = "tls-no-provider")]
        let builder = self.with_tls(builder, &urls)?;
        Ok(if self.compact_grants { builder.compact_grants() } else { builder })
    }

    #[cfg(feature = "tls-no-provider")]
    fn with_tls(&self, mut builder: ClientBuilder, urls: &[String]) -> Result<ClientBuilder, SettingsError> {
        use ringfence_connect::IdentityError;

        let is_https = urls.iter().any(|url| url.to_ascii_lowercase().starts_with("https:"));
        if let Some(file) = self.ca_path() {
            builder = builder.ca_certificate(read_pem(&file)?);
            // A pipe can be read only once.
            if file.is_file() {
                builder = builder.ca_file(file);
            }
        } else if let Some(pem) = is_https.then(ringfence_connect::system_ca_pem).flatten() {
            builder = builder.ca_certificate(pem);
        }

        if let Some((chain, key)) = &self.identity_files {
            let (chain_pem, key_pem) = (read_pem(chain)?, read_pem(key)?);
            ringfence_connect::check_identity(&chain_pem, &key_pem).map_err(|error| match error {
                IdentityError::Key(reason) => SettingsError::Key { file: key.clone(), reason },
                IdentityError::Chain(reason) => SettingsError::Certificate { file: chain.clone(), reason },
            })?;
            builder = builder.client_certificate(chain_pem, key_pem);
            if chain.is_file() && key.is_file() {
                builder = builder.client_certificate_files(chain, key);
            }
        }
        Ok(builder)
    }

    fn builder_for(&self, role: Role) -> Result<ClientBuilder, SettingsError> {
        let builder = self.builder()?;
        let token = self.token.clone().or(self.stored_token(role)?).ok_or(SettingsError::NoToken(role))?;
        Ok(authorized(builder, &token, self.token_file(role)))
    }
}

/// Reads a PEM file that a setting names.
///
/// # Errors
/// [`SettingsError::Pem`] if it is unreadable or too large.
pub fn read_pem(file: &Path) -> Result<Vec<u8>, SettingsError> {
    ringfence_input::file::read_pem(file)
        .map_err(|error| SettingsError::Pem { file: file.to_owned(), reason: error.to_string() })
}

/// Removes the quotes that an environment file leaves around a token, and a copied `Bearer` prefix.
#[must_use]
pub fn bare_token(text: &str) -> &str {
    let text = text.trim().trim_start_matches("Bearer ");
    // The operator's token is free-form, so quotes may be part of it.
    Some(text.trim_matches(['"', '\'']))
        .filter(|bare| bare.starts_with("rft_") || bare.starts_with("eyJ"))
        .unwrap_or(text)
}

/// Gives a builder the token in `text`, and follows the `file` from which that was read.
pub fn authorized(builder: ClientBuilder, text: &str, file: Option<PathBuf>) -> ClientBuilder {
    let token = bare_token(text);
    match file.filter(|file| file.is_file() && token == text.trim()) {
        #[cfg(feature = "tls-no-provider")]
        Some(file) => builder.token(token).token_file(file),
        _ => builder.token(token),
    }
}

impl ClientBuilder {
    /// Returns a builder with the settings of [`Client::from_env`], which takes the directory's token for `role`.
    ///
    /// ```no_run
    /// # use ringfence_client::{ClientBuilder, Role};
    /// # use std::time::Duration;
    /// let client = ClientBuilder::from_env(Role::Admin)?.deadline(Duration::from_secs(30)).build()?;
    /// # Ok::<_, ringfence_client::BuildError>(())
    /// ```
    ///
    /// # Errors
    /// [`BuildError::Settings`] if no cluster or token is specified, or a file is unusable.
    pub fn from_env(role: Role) -> Result<Self, BuildError> {
        Ok(Settings::from_variables(|name| env::var_os(name))?.builder_for(role)?)
    }
}

impl Client {
    /// Creates a client from the environment variables that the CLI and the other SDKs use.
    ///
    /// `RINGFENCE_DIR` names a profile or a local cluster, from which the client takes the nodes, the CA and the
    /// orchestrator's token. `RINGFENCE_URL`, `RINGFENCE_TOKEN` and `RINGFENCE_CA_FILE` override these. Mutual TLS
    /// needs `RINGFENCE_CLIENT_CERT_FILE` and `RINGFENCE_CLIENT_KEY_FILE`.
    ///
    /// With the feature `tls`, the client follows changes of the certificates and of a profile's token, and trusts the
    /// system's CAs if no other is set.
    ///
    /// # Errors
    /// See [`ClientBuilder::from_env`] and [`ClientBuilder::build`].
    pub fn from_env() -> Result<Self, BuildError> {
        ClientBuilder::from_env(Role::Orchestrator)?.build()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn settings(variables: &[(&str, &str)]) -> Result<Settings, SettingsError> {
        Settings::from_variables(|name| variables.iter().find(|it| it.0 == name).map(|it| it.1.into()))
    }

    fn header(settings: &Settings) -> String {
        let client = settings.builder_for(Role::Orchestrator).unwrap().build().unwrap();
        client.credential.token.unwrap().header().to_str().unwrap().to_owned()
    }

    #[test]
    fn variables_override_a_profile_unless_they_are_empty() {
        let dir = tempfile::tempdir().unwrap();
        let profile = Profile::new(vec!["http://a:1".to_owned()], None);
        fs::write(dir.path().join(PROFILE_FILE), profile.to_json()).unwrap();
        fs::write(dir.path().join("orchestrator.token"), "stored\n").unwrap();
        let dir = ("RINGFENCE_DIR", dir.path().to_str().unwrap());

        let stored = settings(&[dir, ("RINGFENCE_URL", ""), ("RINGFENCE_TOKEN", "")]).unwrap();
        assert_eq!(stored.node_urls().unwrap(), ["http://a:1"]);
        assert_eq!(header(&stored), "Bearer stored");
        assert!(matches!(stored.builder_for(Role::Target), Err(SettingsError::UnreadableToken { .. })));

        let given = [dir, ("RINGFENCE_URL", "http://b:1, http://c:1"), ("RINGFENCE_TOKEN", "given")];
        let given = settings(&given).unwrap();
        assert_eq!(given.node_urls().unwrap(), ["http://b:1", "http://c:1"]);
        assert_eq!(header(&given), "Bearer given");
    }

    #[test]
    fn a_missing_setting_is_named() {
        let error = |variables: &[(&str, &str)]| {
            settings(variables).and_then(|it| it.builder_for(Role::Orchestrator)).unwrap_err().to_string()
        };
        assert!(error(&[]).contains("RINGFENCE_URL"));
        assert!(error(&[("RINGFENCE_URL", "http://a:1")]).contains("RINGFENCE_TOKEN"));
        assert!(error(&[("RINGFENCE_CLIENT_CERT_FILE", "a.pem")]).contains("RINGFENCE_CLIENT_KEY_FILE"));
        assert!(error(&[("RINGFENCE_DIR", "/no/such/directory")]).contains("cluster.json"));
    }
}
