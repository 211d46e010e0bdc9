//! Builds the web console from the node's configuration.
use crate::config::{Config, ConfigError, read_file};
use ringfence_console::{Console, Settings};
use sha2::{Digest, Sha256};
#[cfg(feature = "oidc")]
use {
    crate::{
        config::{OidcConfig, OidcGroupConfig},
        tls::outbound_connector,
    },
    ringfence_console::{GroupRoles, Members, OidcSettings},
};

/// Returns the console, unless it is disabled. `api` is this node's URL.
pub(super) fn build(
    config: &Config,
    api: &str,
    #[cfg_attr(not(feature = "oidc"), expect(unused_variables, reason = "only single sign-on uses it"))]
    operator_token: &str,
) -> Result<Option<Console>, ConfigError> {
    if !config.console.enabled {
        return Ok(None);
    }
    let base_url = config.console.base_url().unwrap_or(api);
    // Every node has the audit key, and it never changes.
    let key = config
        .audit
        .key_file
        .as_deref()
        .map(|file| read_file("audit.key_file", file, |key| Ok::<_, String>(key.to_owned())));
    let cluster =
        Sha256::new_with_prefix("ringfence/cookie").chain_update(key.transpose()?.unwrap_or_default());
    Ok(Some(Console::new(Settings {
        is_https: base_url.starts_with("https://"),
        base_url: base_url.to_owned(),
        is_url_configured: config.console.url.is_some(),
        cookie_suffix: hex::encode(&cluster.chain_update(&config.cluster.name).finalize()[..4]),
        session_ttl_ms: u64::from(config.console.session_hours) * 3_600_000,
        #[cfg(feature = "oidc")]
        oidc: config.oidc.clone().map(|oidc| oidc_settings(oidc, config, operator_token)).transpose()?,
    })))
}

#[cfg(feature = "oidc")]
fn oidc_settings(
    config: OidcConfig,
    node: &Config,
    operator_token: &str,
) -> Result<OidcSettings, ConfigError> {
    let OidcConfig {
        issuer,
        client_id,
        client_secret_file,
        ca_file,
        scopes,
        name_claim,
        groups_claim,
        trusted_audiences,
        groups,
    } = config;
    let one_line = |secret: &str| {
        let is_valid = !secret.is_empty() && !secret.contains(char::is_control);
        is_valid.then(|| secret.to_owned()).ok_or("expected the client secret on one line")
    };
    let client_secret = client_secret_file.map(|file| read_file("oidc.client_secret_file", &file, one_line));
    let group = |OidcGroupConfig { group, email, domain, tenant, roles }| {
        let members = group.map(Members::Group).or(email.map(Members::Email)).or(domain.map(Members::Domain));
        Some(GroupRoles { members: members?, tenant, roles })
    };
    Ok(OidcSettings {
        issuer,
        client_id,
        client_secret: client_secret.transpose()?,
        connector: outbound_connector("oidc.ca_file", ca_file.as_deref(), node.load_proxy()?.as_ref())?,
        scopes,
        name_claim,
        groups_claim,
        trusted_audiences,
        groups: groups.into_iter().filter_map(group).collect(),
        operator_token: operator_token.to_owned(),
    })
}
