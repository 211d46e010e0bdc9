//! The settings of the web console and its single sign-on.
use super::ConfigError;
use http::Uri;
use ringfence_protocol::{Role, Tenant};
use serde::{Deserialize, Serialize};
use std::{net::IpAddr, path::PathBuf};

const MAX_SESSION_HOURS: u16 = 168;

/// `[console]`: the web console at `/ui`.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ConsoleConfig {
    /// Serves the console. Default: `true`.
    pub enabled: bool,
    /// URL below which people reach `/ui`, such as that of a load balancer. It can have a path prefix, and is used in
    /// links and the OIDC redirect URI. Default: this node's API URL.
    pub url: Option<String>,
    /// Time after which a sign-in expires, in hours. Range: 1 to 168. Default: 12.
    pub session_hours: u16,
}

impl Default for ConsoleConfig {
    fn default() -> Self {
        Self { enabled: true, url: None, session_hours: 12 }
    }
}

/// `[oidc]`: sign-in to the console through an OpenID Connect provider.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OidcConfig {
    /// Issuer URL, exactly as the provider states it. Must use `https`, except on loopback. Required.
    pub issuer: String,
    /// Client ID. Required.
    pub client_id: String,
    /// File with the client secret. Default: none (a public client).
    #[serde(default)]
    pub client_secret_file: Option<PathBuf>,
    /// CA certificates (PEM) that verify the provider. Default: those of the system.
    #[serde(default)]
    pub ca_file: Option<PathBuf>,
    /// Scopes to request in addition to `openid`. Default: `["email", "profile"]`.
    #[serde(default = "default_scopes")]
    pub scopes: Vec<String>,
    /// Claim that names the person in the audit journal. Default: `email`.
    #[serde(default = "default_name_claim")]
    pub name_claim: String,
    /// Claim that lists the person's groups, or a dotted path to it. Default: `groups`.
    #[serde(default = "default_groups_claim")]
    pub groups_claim: String,
    /// Audiences that an ID token may have besides `client_id`. Default: none.
    #[serde(default)]
    pub trusted_audiences: Vec<String>,
    /// The groups, addresses and domains that may sign in. At least one is required.
    pub groups: Vec<OidcGroupConfig>,
}

/// `[[oidc.groups]]`: the roles of a group's members. Set exactly one of `group`, `email` and `domain`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OidcGroupConfig {
    /// A group, exactly as it appears in the claim. Default: none.
    #[serde(default)]
    pub group: Option<String>,
    /// An email address that the provider has verified. Default: none.
    #[serde(default)]
    pub email: Option<String>,
    /// The domain of any verified email address, without its subdomains. Default: none.
    #[serde(default)]
    pub domain: Option<String>,
    /// The tenant. Required.
    pub tenant: Tenant,
    /// Any of `approver`, `auditor` and `admin`. At least one is required.
    pub roles: Vec<Role>,
}

fn default_scopes() -> Vec<String> {
    vec!["email".to_owned(), "profile".to_owned()]
}

fn default_name_claim() -> String {
    "email".to_owned()
}

fn default_groups_claim() -> String {
    "groups".to_owned()
}

impl ConsoleConfig {
    /// Returns the configured origin and path prefix. The console's own path is accepted and removed.
    #[must_use]
    pub fn base_url(&self) -> Option<&str> {
        let url = self.url.as_deref()?.trim().trim_end_matches('/');
        let without_page = url.strip_suffix("/ui").filter(|origin| !origin.ends_with('/'));
        Some(without_page.unwrap_or(url))
    }

    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        let hours = self.session_hours;
        if !(1..=MAX_SESSION_HOURS).contains(&hours) {
            return Err(invalid(format!("console.session_hours is {hours}; use 1 to {MAX_SESSION_HOURS}")));
        }
        let is_valid =
            |url: &str| web_url(url).is_some_and(|uri| is_prefix(uri.path())) && !url.contains(['#', '?']);
        match self.base_url().filter(|url| !is_valid(url)) {
            Some(url) => Err(invalid(format!(
                "console.url is `{url}`; write `https://host[:port][/prefix]`, where the prefix has only letters, digits \
                 and `-_.~/`, and does not start with /ui, /v1 or /problems"
            ))),
            None => Ok(()),
        }
    }
}

impl OidcConfig {
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        if cfg!(not(feature = "oidc")) {
            return Err(invalid(
                "[oidc] is set, but this build has no single sign-on; rebuild with the Cargo feature `oidc`"
                    .to_owned(),
            ));
        }
        secure_url(&self.issuer).map_err(|problem| invalid(format!("oidc.issuer {problem}")))?;
        if self.issuer.contains("/.well-known/") {
            return Err(invalid("oidc.issuer is a discovery URL; remove `/.well-known/…`".to_owned()));
        }
        let texts = [
            ("client_id", &self.client_id),
            ("name_claim", &self.name_claim),
            ("groups_claim", &self.groups_claim),
        ];
        if let Some((key, _)) = texts.iter().find(|(_, value)| value.trim().is_empty()) {
            return Err(invalid(format!("oidc.{key} is empty; set it to the provider's value")));
        }
        if self.groups.is_empty() {
            return Err(invalid(
                "oidc.groups is empty; add a [[oidc.groups]] table with group, tenant and roles".to_owned(),
            ));
        }
        self.groups.iter().try_for_each(OidcGroupConfig::validate)
    }
}

impl OidcGroupConfig {
    fn validate(&self) -> Result<(), ConfigError> {
        let is_domain =
            |text: &str| !text.is_empty() && !text.starts_with('.') && !text.contains(['@', '*', '/', ' ']);
        let is_address = |text: &str| {
            text.rsplit_once('@').is_some_and(|(name, domain)| {
                !name.is_empty() && !name.contains(['*', ' ']) && is_domain(domain)
            })
        };
        let name = match (&self.group, &self.email, &self.domain) {
            (None, Some(email), None) if !is_address(email) => {
                return Err(invalid(format!(
                    "oidc.groups has the email `{email}`; write one whole address, or use `domain`"
                )));
            }
            (None, None, Some(domain)) if !is_domain(domain) => {
                return Err(invalid(format!(
                    "oidc.groups has the domain `{domain}`; write it like `example.com`"
                )));
            }
            (Some(name), None, None) | (None, Some(name), None) | (None, None, Some(name)) => name,
            _ => {
                return Err(invalid(
                    "each entry of oidc.groups needs exactly one of group, email and domain".to_owned(),
                ));
            }
        };
        let is_for_people = |role: &Role| matches!(role, Role::Approver | Role::Auditor | Role::Admin);
        if self.roles.is_empty() || !self.roles.iter().all(is_for_people) {
            return Err(invalid(format!(
                "oidc.groups has invalid roles for `{name}`; list any of approver, auditor and admin"
            )));
        }
        Ok(())
    }
}

/// Whether a path can stand before `/ui`, in a route, a cookie and a page.
fn is_prefix(path: &str) -> bool {
    let is_segment = |segment: &str| {
        !segment.trim_matches('.').is_empty()
            && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte))
    };
    let mut segments = path.split('/').skip(1);
    path == "/"
        || (!matches!(segments.clone().next(), Some("ui" | "v1" | "problems")) && segments.all(is_segment))
}

const fn invalid(text: String) -> ConfigError {
    ConfigError::Invalid(text)
}

fn web_url(url: &str) -> Option<Uri> {
    let uri: Uri = url.parse().ok()?;
    let has_plain_host =
        uri.authority().is_some_and(|it| !it.host().is_empty() && !it.as_str().contains('@'));
    (has_plain_host && matches!(uri.scheme_str(), Some("http" | "https"))).then_some(uri)
}

/// Parses the URL of an outside service. The error never contains the URL, which may be a secret.
pub fn secure_url(url: &str) -> Result<Uri, &'static str> {
    let uri = web_url(url).ok_or("is not a valid URL; write `https://host/path`, without a user name")?;
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    if uri.scheme_str() == Some("http") && !is_loopback {
        return Err("uses http on a host other than loopback; use https");
    }
    Ok(uri)
}
