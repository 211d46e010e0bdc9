//! The configuration that `gateway init --preset` prints and `gateway add` writes.
use super::{CredentialKind, Description, Preset};
use std::path::{Path, PathBuf};
use toml::Value;

/// The line that a new configuration starts with.
pub const LISTENER: &str = "listen = \"127.0.0.1:7300\"\n";

impl Preset {
    /// Returns the usual name of an upstream with this preset.
    #[must_use]
    pub fn default_name(self) -> &'static str {
        self.description().default_name
    }

    /// Whether the credential is an access key with an ID, and belongs to a region.
    #[must_use]
    pub fn signs_requests(self) -> bool {
        matches!(self.description().credential, CredentialKind::Signed(_))
    }

    /// Whether the credential has a user or a key ID beside its secret.
    #[must_use]
    pub fn takes_user(self) -> bool {
        self.description().credential != CredentialKind::Bearer
    }

    pub(crate) fn is_undoable(self) -> bool {
        self.model().undoable().is_some()
    }

    /// Whether its writes can be undone only with `record_earlier_states`.
    #[must_use]
    pub fn offers_recording(self) -> bool {
        self.model().undoable().is_some_and(|protocol| protocol.is_optional())
    }

    /// Whether there is no usual server.
    #[must_use]
    pub fn needs_url(self) -> bool {
        self.description().needs_url
    }

    /// Whether an upstream is added by the URL of one of its repositories.
    #[must_use]
    pub fn is_added_by_repository(self) -> bool {
        self.description().is_added_by_repository
    }

    /// Returns a configuration with one upstream. With `has_routes`, the preset's routes are written out for editing.
    ///
    /// # Errors
    /// If the name or the URL is invalid.
    pub fn configuration(self, name: &str, url: Option<&str>, has_routes: bool) -> Result<String, String> {
        let mut text = format!("{LISTENER}\n{}", Stanza::new(self, name, url).to_toml()?);
        if has_routes {
            let data = self.data(name);
            let routes = data.split_once("\n\n").unwrap_or_default().1;
            text += "actions = []  # The routes below replace those of the preset.\n\n";
            text += &routes.replace("[[routes]]", &format!("[[upstreams.{}.routes]]", key(name)));
        }
        Ok(text)
    }
}

fn key(name: &str) -> String {
    if name.contains('.') { Value::from(name).to_string() } else { name.to_owned() }
}

fn quoted(path: &Path) -> Value {
    path.to_string_lossy().as_ref().into()
}

/// The table of one upstream with a preset.
pub struct Stanza<'a> {
    /// The preset.
    pub preset: Preset,
    /// The name of the upstream.
    pub name: &'a str,
    /// Its base URL. Default: the preset's usual one.
    pub url: Option<&'a str>,
    /// The user for basic authentication.
    pub user: Option<&'a str>,
    /// The region of an S3 store.
    pub region: Option<&'a str>,
    /// The file with the secret.
    pub secret_file: PathBuf,
    /// The context to use, if that file is a kubeconfig.
    pub context: Option<&'a str>,
    /// Whether that file is a shell script which prints a temporary access key.
    pub is_script: bool,
    /// The file with an S3 access key ID.
    pub key_id_file: PathBuf,
    /// The upstream's CA.
    pub ca_file: Option<PathBuf>,
    /// The path of a git repository on which the credential can be tested.
    pub repository: Option<&'a str>,
    /// Whether to write `check_path`.
    pub has_check: bool,
}

impl<'a> Stanza<'a> {
    /// Returns a table whose secret is beside the configuration.
    #[must_use]
    pub fn new(preset: Preset, name: &'a str, url: Option<&'a str>) -> Self {
        let [secret_file, key_id_file] = ["secret", "id"].map(|kind| format!("{name}.{kind}").into());
        Self {
            preset,
            name,
            url,
            user: None,
            region: None,
            secret_file,
            key_id_file,
            ca_file: None,
            context: None,
            is_script: false,
            repository: None,
            has_check: false,
        }
    }

    fn auth(&self, url: &str) -> String {
        match self.preset.description().credential {
            _ if let Some(context) = self.context => {
                format!("type = \"kubeconfig\", context = {}", Value::from(context))
            }
            CredentialKind::Signed(service) => {
                let host = url.split('/').nth(2).unwrap_or_default();
                let region = self.region.or_else(|| self.preset.dialect().region_of_host(host));
                let start = format!(
                    "type = \"aws_sigv4\", region = {}, service = \"{service}\"",
                    Value::from(region.unwrap_or("us-east-1"))
                );
                if self.is_script {
                    start
                } else {
                    format!("{start}, access_key_id_file = {}", quoted(&self.key_id_file))
                }
            }
            CredentialKind::Basic => {
                format!("type = \"basic\", username = {}", Value::from(self.user.unwrap_or("ringfence")))
            }
            CredentialKind::Bearer => "type = \"bearer\"".to_owned(),
        }
    }

    /// Returns the text of the table.
    ///
    /// # Errors
    /// If the name or the URL is invalid.
    pub fn to_toml(&self) -> Result<String, String> {
        let Self { preset, name, repository, .. } = *self;
        let Description { usual_url, resources, has_private_ca, .. } = *preset.description();
        let regional = self.region.and_then(|region| preset.dialect().url_of_region(region));
        let url = self.url.or(regional.as_deref()).unwrap_or(usual_url).trim();
        crate::syntax::hosts::check_upstream_name(name)?;
        if !url.parse::<http::Uri>().is_ok_and(|url| matches!(url.scheme_str(), Some("http" | "https"))) {
            return Err("the upstream's URL must be http(s)://host[:port][/path]".to_owned());
        }
        let mut text = format!("[upstreams.{}]  # Resources: {name}/{resources}\n", key(name));
        text += &format!("preset = \"{preset}\"\nurl = {}\n", Value::from(url));
        let file = quoted(&self.secret_file);
        let source = if self.is_script {
            format!("credential_process = [\"/bin/sh\", {file}]")
        } else {
            format!("secret_file = {file}")
        };
        text += &format!("auth = {{ {}, {source} }}\n", self.auth(url));
        if let Some(file) = &self.ca_file {
            text += &format!("ca_file = {}\n", quoted(file));
        } else if has_private_ca && self.context.is_none() {
            text += &format!("# ca_file = \"{name}-ca.pem\"\n");
        }
        if self.has_check {
            text += &format!("check_path = {}\n", Value::from(preset.dialect().check_path(url, repository)));
        }
        Ok(text)
    }
}
