//! The configuration that `gateway init --preset` prints.
use super::Preset;
use toml::Value;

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

    fn credentials(self, name: &str, url: &str) -> String {
        match self {
            Self::S3 => {
                let host = url.split('/').nth(2).unwrap_or_default();
                let region = host.strip_prefix("s3.").and_then(|rest| rest.strip_suffix(".amazonaws.com"));
                format!(
                    "auth = {{ type = \"aws_sigv4\", region = {}, service = \"s3\", access_key_id_file = \"{name}.id\", \
                     secret_file = \"{name}.secret\" }}",
                    Value::from(region.unwrap_or("us-east-1"))
                )
            }
            Self::Git | Self::Terraform => {
                format!(
                    "auth = {{ type = \"basic\", username = \"ringfence\", secret_file = \"{name}.secret\" }}"
                )
            }
            Self::Kubernetes | Self::Github | Self::Stripe => {
                let auth = format!("auth = {{ type = \"bearer\", secret_file = \"{name}.secret\" }}");
                if self == Self::Kubernetes { format!("{auth}\n# ca_file = \"{name}-ca.pem\"") } else { auth }
            }
        }
    }

    /// Returns a configuration with one upstream. With `has_routes`, the preset's routes are written out for editing.
    ///
    /// # Errors
    /// If the name or the URL is invalid.
    pub fn configuration(self, name: &str, url: Option<&str>, has_routes: bool) -> Result<String, String> {
        let (usual_url, resources) = self.examples();
        let url = url.unwrap_or(usual_url).trim();
        crate::syntax::hosts::check_upstream_name(name)?;
        if !url.parse::<http::Uri>().is_ok_and(|url| matches!(url.scheme_str(), Some("http" | "https"))) {
            return Err("the upstream's URL must be http(s)://host[:port][/path]".to_owned());
        }
        let key = if name.contains('.') { Value::from(name).to_string() } else { name.to_owned() };
        let mut text = format!(
            "listen = \"127.0.0.1:7300\"\n\n[upstreams.{key}]  # Resources: {name}/{resources}\npreset = \"{self}\"\nurl = {}\nunseen_changes = \"reject\"\n{}\n",
            Value::from(url),
            self.credentials(name, url)
        );
        if has_routes {
            let data = self.data(name);
            let routes = data.split_once("\n\n").unwrap_or_default().1;
            text += "actions = []  # The routes below replace those of the preset.\n\n";
            text += &routes.replace("[[routes]]", &format!("[[upstreams.{key}.routes]]"));
        }
        Ok(text)
    }
}
