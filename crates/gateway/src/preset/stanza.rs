//! The configuration that `gateway init --preset` prints and `gateway add` writes.
use super::Preset;
use std::path::{Path, PathBuf};
use toml::Value;

/// The line that a new configuration starts with.
pub const LISTENER: &str = "listen = \"127.0.0.1:7300\"\n";

impl Preset {
    /// Returns the usual name of an upstream with this preset.
    #[must_use]
    pub const fn default_name(self) -> &'static str {
        match self {
            Self::S3 => "files",
            Self::Git => "code",
            Self::Kubernetes => "k8s",
            Self::Terraform => "states",
            Self::Github | Self::Stripe => self.name(),
        }
    }

    /// Returns the usual `url`, and the resource IDs below the upstream's name.
    const fn examples(self) -> (&'static str, &'static str) {
        match self {
            Self::S3 => ("https://s3.us-east-1.amazonaws.com", "BUCKET/KEY"),
            Self::Git => ("https://github.com", "OWNER/REPOSITORY/refs/heads/BRANCH"),
            Self::Kubernetes => ("https://kubernetes.default.svc", "NAMESPACE/KIND/NAME"),
            Self::Terraform => ("https://states.example.com", "PATH"),
            Self::Github => ("https://api.github.com", "OWNER/REPOSITORY/issues/NUMBER"),
            Self::Stripe => ("https://api.stripe.com", "COLLECTION/ID"),
        }
    }

    /// Returns a request that has no effect, and that the API rejects if the credential is wrong.
    pub(crate) fn check_path(self, url: &str, repository: Option<&str>) -> String {
        match self {
            // A public repository can be fetched with any credential, so this is the first request of a push.
            Self::Git => {
                return format!(
                    "{}/info/refs?service=git-receive-pack",
                    repository.unwrap_or("/ringfence/check.git")
                );
            }
            Self::S3 | Self::Terraform => "/",
            Self::Kubernetes => "/api",
            Self::Github if url.contains("://api.") => "/rate_limit",
            Self::Github => "/api/v3/rate_limit",
            Self::Stripe => "/v1/balance",
        }
        .to_owned()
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
            repository: None,
            has_check: false,
        }
    }

    fn auth(&self, url: &str) -> String {
        match self.preset {
            Preset::S3 => {
                let host = url.split('/').nth(2).unwrap_or_default();
                let region = self
                    .region
                    .or_else(|| host.strip_prefix("s3.")?.strip_suffix(".amazonaws.com")?.rsplit('.').next());
                format!(
                    "type = \"aws_sigv4\", region = {}, service = \"s3\", access_key_id_file = {}",
                    Value::from(region.unwrap_or("us-east-1")),
                    quoted(&self.key_id_file)
                )
            }
            Preset::Git | Preset::Terraform => {
                format!("type = \"basic\", username = {}", Value::from(self.user.unwrap_or("ringfence")))
            }
            Preset::Kubernetes | Preset::Github | Preset::Stripe => "type = \"bearer\"".to_owned(),
        }
    }

    /// Returns the text of the table.
    ///
    /// # Errors
    /// If the name or the URL is invalid.
    pub fn to_toml(&self) -> Result<String, String> {
        let Self { preset, name, repository, .. } = *self;
        let (usual_url, resources) = preset.examples();
        let regional = self.region.map(|region| format!("https://s3.{region}.amazonaws.com"));
        let url = self.url.or(regional.as_deref()).unwrap_or(usual_url).trim();
        crate::syntax::hosts::check_upstream_name(name)?;
        if !url.parse::<http::Uri>().is_ok_and(|url| matches!(url.scheme_str(), Some("http" | "https"))) {
            return Err("the upstream's URL must be http(s)://host[:port][/path]".to_owned());
        }
        let mut text = format!("[upstreams.{}]  # Resources: {name}/{resources}\n", key(name));
        text += &format!("preset = \"{preset}\"\nurl = {}\nunseen_changes = \"reject\"\n", Value::from(url));
        text += &format!("auth = {{ {}, secret_file = {} }}\n", self.auth(url), quoted(&self.secret_file));
        if let Some(file) = &self.ca_file {
            text += &format!("ca_file = {}\n", quoted(file));
        } else if preset == Preset::Kubernetes {
            text += &format!("# ca_file = \"{name}-ca.pem\"\n");
        }
        if self.has_check {
            text += &format!("check_path = {}\n", Value::from(preset.check_path(url, repository)));
        }
        Ok(text)
    }
}
