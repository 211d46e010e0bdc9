//! The settings of the web console and its single sign-on.
use super::ConfigError;
use http::Uri;
use ringfence_protocol::{Role, Tenant};
use serde::Deserialize;
use std::{net::IpAddr, path::PathBuf};

const MAX_SESSION_HOURS: u16 = 168;

/// `[console]`: the web console at `/ui`.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ConsoleConfig {
    /// Serves the console. Default: `true`.
    pub enabled: bool,
    /// Origin at which people reach the console, such as that of a load balancer. It is used in webhook links
    /// and the OIDC redirect URI. Default: this node's API URL.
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
    /// The groups that may sign in. At least one is required.
    pub groups: Vec<OidcGroupConfig>,
}

/// `[[oidc.groups]]`: the roles of a group's members.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OidcGroupConfig {
    /// The group, exactly as it appears in the claim. Required.
    pub group: String,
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
    /// Returns the configured origin. The console's own path is accepted and removed.
    #[must_use]
    pub fn origin(&self) -> Option<&str> {
        let url = self.url.as_deref()?.trim().trim_end_matches('/');
        let without_page = url.strip_suffix("/ui").filter(|origin| !origin.ends_with('/'));
        Some(without_page.unwrap_or(url))
    }

    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        let hours = self.session_hours;
        if !(1..=MAX_SESSION_HOURS).contains(&hours) {
            return Err(invalid(format!("console.session_hours is {hours}; use 1 to {MAX_SESSION_HOURS}")));
        }
        let is_origin = |url: &str| {
            web_url(url).is_some_and(|uri| uri.path_and_query().is_none_or(|path| path == "/"))
                && !url.contains('#')
        };
        match self.origin().filter(|url| !is_origin(url)) {
            Some(url) => Err(invalid(format!(
                "console.url is `{url}`; write `https://host` or `https://host:port`, without a path"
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
        let is_for_people = |role: &Role| matches!(role, Role::Approver | Role::Auditor | Role::Admin);
        match self
            .groups
            .iter()
            .find(|entry| entry.roles.is_empty() || !entry.roles.iter().all(is_for_people))
        {
            Some(entry) => Err(invalid(format!(
                "oidc.groups has invalid roles for `{}`; list any of approver, auditor and admin",
                entry.group
            ))),
            None => Ok(()),
        }
    }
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
pub(crate) fn secure_url(url: &str) -> Result<Uri, &'static str> {
    let uri = web_url(url).ok_or("is not a valid URL; write `https://host/path`, without a user name")?;
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    if uri.scheme_str() == Some("http") && !is_loopback {
        return Err("uses http on a host other than loopback; use https");
    }
    Ok(uri)
}
