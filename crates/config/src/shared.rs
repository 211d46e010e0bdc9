//! The settings that must be the same on all nodes, because any node can lead or serve a sign-in.
use super::{Config, ConfigError, WebhookConfig};
use ringfence_connect::Proxy;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::{collections::BTreeMap, path::PathBuf};

/// Nodes may keep the same content at different paths.
fn content(file: Option<&PathBuf>) -> Option<String> {
    Some(ringfence_input::file::read_config(file.filter(|file| file.is_file())?).ok()?.trim().to_owned())
}

/// Returns a list whose order does not matter.
fn sorted(items: impl IntoIterator<Item = Value>) -> Value {
    let mut items: Vec<_> = items.into_iter().collect();
    items.sort_by_cached_key(Value::to_string);
    items.into()
}

fn webhook(config: &WebhookConfig) -> Value {
    let WebhookConfig { name, url, url_file, secret_file, format, events, tenants, details, ca_file } =
        config;
    let (url, files) = (
        url.clone().or_else(|| content(url_file.as_ref())),
        [secret_file, ca_file].map(|it| content(it.as_ref())),
    );
    let events = events.as_ref().map(|events| sorted(events.iter().map(|event| json!(event))));
    let tenants = tenants.as_ref().map(|tenants| sorted(tenants.iter().map(|tenant| json!(tenant))));
    json!([name, url, files, format, events, tenants, details])
}

impl Config {
    /// Returns the outbound proxy, with its password.
    pub fn load_proxy(&self) -> Result<Option<Proxy>, ConfigError> {
        self.proxy.as_ref().map(|settings| settings.load().map_err(ConfigError::Invalid)).transpose()
    }

    /// Returns a hash of each shared section. Metrics publish it, so it is keyed, and too short to confirm a secret.
    pub fn shared_hashes(&self) -> BTreeMap<String, u32> {
        let oidc = self.oidc.as_ref().map(|it| {
            let files = [&it.client_secret_file, &it.ca_file].map(|file| content(file.as_ref()));
            json!([
                it.issuer,
                it.client_id,
                files,
                it.scopes,
                it.name_claim,
                it.groups_claim,
                it.trusted_audiences,
                it.groups
            ])
        });
        let proxy = self
            .proxy
            .as_ref()
            .map(|it| json!([it.url, it.username, content(it.password_file.as_ref()), it.exclude]));
        let sections = [
            ("console", json!([self.console.enabled, self.console.base_url(), self.console.session_hours])),
            ("oidc", oidc.into()),
            ("webhooks", sorted(self.webhooks.iter().map(webhook))),
            ("proxy", proxy.into()),
        ];
        self.hashes(sections)
    }

    /// Adds the sections that differ for a while during a rotation or a rolling restart. Only `doctor` compares them.
    pub fn compared_hashes(&self) -> BTreeMap<String, u32> {
        let keys = self
            .signing
            .key_files
            .iter()
            .map(|file| content(Some(file)).map(|pem| pem.split_whitespace().collect::<String>()));
        let mut hashes = self.hashes([
            ("auth", json!(content(Some(&self.auth.operator_token_file)))),
            ("signing", json!(keys.collect::<Vec<_>>())),
            ("audit", json!([self.audit.keep_days, self.audit.max_keep_days])),
            ("operations", json!(self.operations.retention_days)),
            ("raft", json!([self.raft.heartbeat_ms, self.raft.election_ms])),
            ("metrics", json!(self.metrics.require_token)),
            ("tls", json!([self.tls.api().is_some(), self.tls.require_client_cert])),
        ]);
        hashes.extend(self.shared_hashes());
        hashes
    }

    fn hashes<const N: usize>(&self, sections: [(&str, Value); N]) -> BTreeMap<String, u32> {
        let key = content(self.audit.key_file.as_ref());
        let hash = |(section, value): (&str, Value)| {
            let digest = Sha256::digest(json!(["ringfence/settings", key, section, value]).to_string());
            (section.to_owned(), u32::from_be_bytes([0, digest[0], digest[1], digest[2]]))
        };
        sections.into_iter().map(hash).collect()
    }
}
