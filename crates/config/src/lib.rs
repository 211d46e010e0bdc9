//! Node configuration, read from a TOML file. Environment variables override the file: `RINGFENCE_NODE_ID`
//! sets `node.id`.
//!
//! Unknown keys and conflicting values are rejected with an error that names the keys.
pub mod console;
pub mod limits;
pub mod peer_name;
mod shared;
mod sources;
mod tls;
mod webhooks;

pub use console::{ConsoleConfig, OidcConfig, OidcGroupConfig};
pub use limits::LimitsConfig;
pub use ringfence_connect::ProxyConfig;
pub use sources::read_file;
pub use tls::{ApiTlsFiles, PeerTlsFiles, TlsConfig};
pub use webhooks::{WebhookConfig, WebhookEvent, WebhookFormat};

use ringfence_core::{Retention, level, limits::RETENTION_DAYS};
use serde::Deserialize;
use sources::INSECURE_PLAINTEXT;
use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, time::Duration};

/// The configuration of one node.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// `[node]`
    pub node: NodeConfig,
    /// `[api]`
    pub api: ApiConfig,
    /// `[peer]`
    pub peer: PeerConfig,
    /// `[cluster]`
    pub cluster: ClusterConfig,
    /// `[auth]`
    pub auth: AuthConfig,
    /// `[signing]`
    pub signing: SigningConfig,
    /// `[audit]`
    #[serde(default)]
    pub audit: AuditConfig,
    /// `[operations]`
    #[serde(default)]
    pub operations: OperationsConfig,
    /// `[raft]`
    #[serde(default)]
    pub raft: RaftConfig,
    /// `[metrics]`
    #[serde(default)]
    pub metrics: MetricsConfig,
    /// `[tls]`
    #[serde(default)]
    pub tls: TlsConfig,
    /// `[limits]`
    #[serde(default)]
    pub limits: LimitsConfig,
    /// `[console]`
    #[serde(default)]
    pub console: ConsoleConfig,
    /// `[oidc]`
    #[serde(default)]
    pub oidc: Option<OidcConfig>,
    /// `[[webhooks]]`
    #[serde(default)]
    pub webhooks: Vec<WebhookConfig>,
    /// `[proxy]`
    #[serde(default)]
    pub proxy: Option<ProxyConfig>,
    /// Allows listeners without TLS on non-loopback addresses. Enable it only if another layer encrypts and
    /// authenticates the traffic. Default: `false`.
    #[serde(default)]
    pub insecure_plaintext: bool,
}

/// `[node]`: node identity and storage.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    /// Node ID, at least 1. Never reuse an ID after wiping its data directory. Required.
    pub id: u64,
    /// Directory for the node's durable state. Required.
    pub data_dir: PathBuf,
}

/// `[api]`: the listener for clients.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApiConfig {
    /// Listen address for clients, as `ip:port`. Must be a loopback address unless `tls.api_cert_file` or
    /// `insecure_plaintext` is set. Required.
    pub listen: SocketAddr,
    /// Address advertised to clients in `GET /v1/cluster`, as `host:port`. Required if `api.listen` is a
    /// wildcard address. Default: `api.listen`.
    #[serde(default)]
    pub advertise: Option<String>,
    /// Number of threads that parse requests and sign and send responses, in addition to the Raft thread.
    /// Range: 0 to 255. Default: 0 (the Raft thread does this work).
    #[serde(default)]
    pub threads: u8,
}

/// `[peer]`: the listener for the other nodes.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PeerConfig {
    /// Listen address for peers, as `ip:port`. Must be a loopback address unless `tls.peer_cert_file` or
    /// `insecure_plaintext` is set. Required.
    pub listen: SocketAddr,
    /// Address advertised to peers, as `host:port`. Default: `peer.listen`.
    #[serde(default)]
    pub advertise: Option<String>,
}

/// `[cluster]`: cluster identity and initial membership.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterConfig {
    /// Cluster name, which separates nodes of different clusters before a cluster ID is assigned. Default:
    /// `ringfence`.
    #[serde(default = "default_name")]
    pub name: String,
    /// Initial members, each as `id=host:port` with its peer address. Required, but may be empty on a node
    /// that joins an existing cluster.
    pub initial: Vec<String>,
    /// Forms a new cluster without `--bootstrap`, once all initial members run with empty data directories.
    /// Needs at least two initial members. Default: `false`.
    #[serde(default)]
    pub auto_bootstrap: bool,
    /// Maximum feature level of the cluster. Set it so that an upgrade can be rolled back. A level that this
    /// release does not serve is rejected. Default: the highest level that all members support.
    #[serde(default)]
    pub max_feature_level: Option<u32>,
}

/// `[auth]`: operator authentication.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuthConfig {
    /// File with the operator token, which must be the same on all nodes. Required.
    pub operator_token_file: PathBuf,
}

/// `[signing]`: keys that sign run credentials and grants.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SigningConfig {
    /// Ed25519 key files in PKCS#8 PEM format, the same on all nodes. The first key signs, and all keys
    /// verify. At least one is required.
    pub key_files: Vec<PathBuf>,
}

/// `[audit]`: the audit journal.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AuditConfig {
    /// Encryption key file, generated by `ringfence audit keygen`. The key must be the same on all nodes and
    /// can never change. A new cluster needs one. Default: none, for a cluster that was created without a key.
    pub key_file: Option<PathBuf>,
    /// Minimum retention of records on this node, in days. Older records are deleted in whole segments, once
    /// no retention class in a tenant's policies requires them. Default: unlimited.
    pub keep_days: Option<u32>,
    /// Maximum retention of records regardless of their class, in days. Requires `keep_days` and must not be
    /// less than it. Default: unlimited.
    pub max_keep_days: Option<u32>,
}

impl AuditConfig {
    /// Returns the journal's retention limits, or `None` to retain records indefinitely.
    ///
    /// # Errors
    /// Returns [`ConfigError::Invalid`] if `max_keep_days` is set and `keep_days` is unset or greater.
    pub fn keep(&self) -> Result<Option<JournalRetention>, ConfigError> {
        if let Some(max) = self.max_keep_days.filter(|max| self.keep_days.is_none_or(|min| min > *max)) {
            let text = format!("audit.max_keep_days is {max}; set audit.keep_days to that value or less");
            return Err(ConfigError::Invalid(text));
        }
        let days = |days: u32| Duration::from_hours(u64::from(days) * 24);
        Ok(self
            .keep_days
            .map(|min| JournalRetention { at_least: days(min), at_most: self.max_keep_days.map(days) }))
    }
}

/// `[operations]`: retention of finished operations.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct OperationsConfig {
    /// Retention of finished operations, in days. All nodes apply the highest value set on any member. Range:
    /// 1 to 365. Default: 7.
    pub retention_days: u16,
}

impl Default for OperationsConfig {
    fn default() -> Self {
        Self { retention_days: Retention::default().days() }
    }
}

impl OperationsConfig {
    /// Returns the retention period for the state machine.
    ///
    /// # Errors
    /// Returns [`ConfigError::Invalid`] if the value is out of range.
    pub fn retention(self) -> Result<Retention, ConfigError> {
        let days = self.retention_days;
        Retention::from_days(days).ok_or_else(|| {
            let (min, max) = (RETENTION_DAYS.start(), RETENTION_DAYS.end());
            ConfigError::Invalid(format!(
                "operations.retention_days is {days}; use a value between {min} and {max}"
            ))
        })
    }
}

/// `[raft]`: failure detection, snapshots and consistency checks.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RaftConfig {
    /// Heartbeat interval, in milliseconds. Range: 10 to half of `election_ms`. Default: 75.
    pub heartbeat_ms: u64,
    /// Base election timeout, in milliseconds. A node starts an election after 2.4 to 2.8 times this period
    /// without a heartbeat, plus two measured round trips to the leader. Range: twice `heartbeat_ms` to 10,000. Default: 200.
    pub election_ms: u64,
    /// Maximum number of log entries between snapshots, which compact the log. Lower values reduce disk use
    /// and startup time. Minimum: 100. Default: 200,000.
    pub snapshot_every: u64,
    /// Interval between state comparisons across nodes, in milliseconds. A node that has diverged shuts down.
    /// Minimum: 250, or 0 to disable. Default: 60,000.
    pub compare_every_ms: u64,
}

impl Default for RaftConfig {
    fn default() -> Self {
        Self { heartbeat_ms: 75, election_ms: 200, snapshot_every: 200_000, compare_every_ms: 60_000 }
    }
}

/// `[metrics]`: access to the metrics endpoint.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MetricsConfig {
    /// Requires the operator token for `/metrics`. Default: `false`.
    pub require_token: bool,
}

fn default_name() -> String {
    "ringfence".to_owned()
}

/// An error while loading or validating the configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The configuration cannot be parsed or has an unknown key.
    #[error("failed to read the configuration: {0}")]
    Unreadable(Box<figment::Error>),
    /// A value is invalid or conflicts with another.
    #[error("invalid configuration: {0}")]
    Invalid(String),
    /// A referenced file is unreadable or invalid.
    #[error("{key}: cannot use {}: {reason}", file.display())]
    File {
        /// The configuration key that references the file.
        key: &'static str,
        /// The file.
        file: PathBuf,
        /// The reason that the file is unusable.
        reason: String,
    },
}

/// Checks a value of `cluster.max_feature_level`.
///
/// # Errors
/// Returns the reason and the next step if a cluster at that level would serve no clients.
pub fn check_max_feature_level(held: u32) -> Result<(), String> {
    let lowest = level::MIN_SERVED;
    if held < lowest {
        return Err(format!(
            "this release serves only feature level {lowest} and above; remove the setting, or raise it"
        ));
    }
    Ok(())
}

impl Config {
    /// Checks value ranges and constraints between keys.
    ///
    /// # Errors
    /// Returns [`ConfigError::Invalid`] with the keys and their values.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let invalid = |text: String| Err(ConfigError::Invalid(text));
        if self.node.id == 0 {
            return invalid("node.id is 0; use 1 or higher".into());
        }
        self.tls.validate(&self.cluster.name, self.node.id)?;
        self.limits.validate()?;
        self.console.validate()?;
        self.oidc.as_ref().map_or(Ok(()), OidcConfig::validate)?;
        webhooks::validate(&self.webhooks)?;
        if let Some(held) = self.cluster.max_feature_level
            && let Err(reason) = check_max_feature_level(held)
        {
            return invalid(format!("cluster.max_feature_level is {held}, but {reason}"));
        }
        self.operations.retention()?;
        self.audit.keep()?;
        self.validate_listeners()?;
        if self.api.listen == self.peer.listen && self.api.listen.port() != 0 {
            return invalid(format!(
                "api.listen and peer.listen are both {}; use different ports",
                self.api.listen
            ));
        }
        let RaftConfig { heartbeat_ms, election_ms, snapshot_every, compare_every_ms } = self.raft;
        if heartbeat_ms < 10 || election_ms < 2 * heartbeat_ms {
            return invalid(format!(
                "raft.heartbeat_ms is {heartbeat_ms} and raft.election_ms is {election_ms}; set \
                 the heartbeat interval to at least 10 and the election timeout to at least twice \
                 that, so that a late heartbeat does not trigger an election"
            ));
        }
        if snapshot_every < MIN_SNAPSHOT_EVERY {
            return invalid(format!(
                "raft.snapshot_every is {snapshot_every}; use at least {MIN_SNAPSHOT_EVERY}"
            ));
        }
        if (1..MIN_COMPARE_EVERY_MS).contains(&compare_every_ms) {
            return invalid(format!(
                "raft.compare_every_ms is {compare_every_ms}; use at least {MIN_COMPARE_EVERY_MS}, \
                 or 0 to disable"
            ));
        }
        if election_ms > MAX_ELECTION_MS {
            return invalid(format!("raft.election_ms is {election_ms}; use at most {MAX_ELECTION_MS}"));
        }
        if self.signing.key_files.is_empty() {
            return invalid("signing.key_files is empty; add a key from `ringfence cluster keygen`".into());
        }
        self.validate_initial_members()
    }

    fn validate_initial_members(&self) -> Result<(), ConfigError> {
        let invalid = |text: String| Err(ConfigError::Invalid(text));
        let initial = self.initial_members()?;
        if self.cluster.auto_bootstrap && initial.len() == 1 {
            return invalid(
                "cluster.auto_bootstrap is true with one initial member, which cannot tell a first start from the loss \
                 of its data; set it to false, and pass --bootstrap on the first start"
                    .into(),
            );
        }
        let listed = initial.get(&self.node.id);
        if listed.is_some_and(|address| *address != self.advertised_peer()) {
            return invalid(format!(
                "cluster.initial lists node {} at {}, but its address is {} (peer.advertise or \
                 peer.listen); make them equal, and if the node has moved, run `ringfence cluster \
                 add` with its ID and new address",
                self.node.id,
                listed.map_or("", String::as_str),
                self.advertised_peer()
            ));
        }
        Ok(())
    }

    /// Rejects plaintext listeners on non-loopback addresses, and missing or invalid advertised addresses.
    fn validate_listeners(&self) -> Result<(), ConfigError> {
        let (api, peer) = (self.tls.api().is_some(), self.tls.peers().is_some());
        for (key, address, with_tls, cert) in [
            ("api.listen", self.api.listen, api, "tls.api_cert_file"),
            ("peer.listen", self.peer.listen, peer, "tls.peer_cert_file"),
        ] {
            if !address.ip().is_loopback() && !with_tls && !self.insecure_plaintext {
                return Err(ConfigError::Invalid(format!(
                    "{key} is {address}, which is not a loopback address, but {cert} is not set; \
                     configure TLS, listen on 127.0.0.1 or [::1], or set {INSECURE_PLAINTEXT} = \
                     true if another layer encrypts and authenticates the traffic"
                )));
            }
        }
        for (key, address) in
            [("api.advertise", &self.api.advertise), ("peer.advertise", &self.peer.advertise)]
        {
            // Clients can use a default port, but peers cannot.
            let is_valid = |address: &str| {
                if key == "api.advertise" { !address.contains("://") } else { is_host_and_port(address) }
            };
            if let Some(address) = address.as_deref().filter(|address| !is_valid(address)) {
                return Err(ConfigError::Invalid(format!(
                    "{key} is `{address}`; write `host:port`, without a scheme"
                )));
            }
        }
        if self.api.listen.ip().is_unspecified() && self.api.advertise.is_none() {
            return Err(ConfigError::Invalid(format!(
                "api.listen is {}, a wildcard address; set api.advertise to the `host:port` that \
                 clients should use",
                self.api.listen
            )));
        }
        Ok(())
    }

    /// Returns the peer addresses of the initial members, by node ID.
    ///
    /// # Errors
    /// Returns [`ConfigError::Invalid`] if an entry is not `id=host:port`, or if an ID or address is
    /// duplicated.
    pub fn initial_members(&self) -> Result<BTreeMap<u64, String>, ConfigError> {
        let mut members = BTreeMap::new();
        for text in &self.cluster.initial {
            let parsed = text
                .split_once('=')
                .and_then(|(id, address)| Some((id.trim().parse::<u64>().ok()?, address.trim())));
            let Some((id, address)) = parsed.filter(|(id, address)| *id > 0 && is_host_and_port(address))
            else {
                return Err(ConfigError::Invalid(format!(
                    "cluster.initial has `{text}`, which is not `id=host:port`"
                )));
            };
            if members.values().any(|other| other == address)
                || members.insert(id, address.to_owned()).is_some()
            {
                return Err(ConfigError::Invalid(format!(
                    "cluster.initial has the ID or address of `{text}` twice; make each one unique"
                )));
            }
        }
        Ok(members)
    }

    /// Returns the address that peers use to reach this node.
    #[must_use]
    pub fn advertised_peer(&self) -> String {
        self.peer.advertise.clone().unwrap_or_else(|| self.peer.listen.to_string())
    }
}

fn is_host_and_port(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && !host.contains(['/', ' ', ',', '=']) && port.parse::<u16>().is_ok()
    })
}

const MAX_ELECTION_MS: u64 = 10_000;
const MIN_SNAPSHOT_EVERY: u64 = 100;
const MIN_COMPARE_EVERY_MS: u64 = 250;

/// A node's retention limits. Within them, the retention classes of the tenants' policies apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JournalRetention {
    /// Minimum retention for every record.
    pub at_least: Duration,
    /// Maximum retention, overriding retention classes. `None` means no maximum.
    pub at_most: Option<Duration>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_service_variables_are_ignored() {
        for (variable, is_ours) in [
            ("API_LISTEN", true),
            ("RAFT_ELECTION_MS", true),
            ("API_SERVICE_HOST", false),
            ("NODE_1_SERVICE_HOST", false),
            ("API_INTERNAL_PORT_7101_TCP", false),
            ("API_PORT", false),
            ("API_PORT_7101_TCP_ADDR", false),
            ("URL", false),
        ] {
            assert_eq!(sources::is_config_variable(variable), is_ours, "{variable}");
        }
    }

    #[test]
    fn max_keep_days_requires_keep_days_at_or_below_it() {
        for (keep_days, is_good) in [(None, false), (Some(31), false), (Some(30), true)] {
            let audit = AuditConfig { key_file: None, keep_days, max_keep_days: Some(30) };
            assert_eq!(audit.keep().is_ok(), is_good, "{keep_days:?}");
        }
    }

    pub(super) fn parse(text: &str) -> Result<Config, ConfigError> {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("node.toml");
        std::fs::write(&file, text).unwrap();
        Config::load(&file)
    }

    pub(super) const GOOD: &str = r#"
        [node]
        id = 1
        data_dir = "n1"
        [api]
        listen = "127.0.0.1:7101"
        [peer]
        listen = "127.0.0.1:7201"
        [cluster]
        initial = ["1=127.0.0.1:7201", "2=127.0.0.1:7202"]
        [auth]
        operator_token_file = "operator.token"
        [signing]
        key_files = ["signing.pem"]
    "#;

    #[test]
    fn valid_configuration_loads_with_paths_relative_to_its_file() {
        let config = parse(GOOD).unwrap();
        assert!(config.node.data_dir.is_absolute());
        assert_eq!(config.initial_members().unwrap()[&2], "127.0.0.1:7202");
        assert_eq!(config.raft.heartbeat_ms, 75);
    }

    #[test]
    fn invalid_values_are_rejected_with_the_key_name() {
        for (from, to, named) in [
            ("id = 1", "id = 0", "node.id"),
            ("id = 1", "id =\u{a0}1", "line 3: column 13 has a no-break space"),
            ("id = 1", "id = 1\nidd = 2", "idd"),
            ("127.0.0.1:7101", "0.0.0.0:7101", "api.listen"),
            ("listen = \"127.0.0.1:7201\"", "listen = \"192.168.0.1:7201\"", "peer.listen"),
            ("127.0.0.1:7101", "127.0.0.1:7201", "api.listen and peer.listen"),
            ("\"2=127.0.0.1:7202\"", "\"2\"", "cluster.initial"),
            ("\"2=127.0.0.1:7202\"", "\"1=127.0.0.1:7202\"", "twice"),
            ("\"2=127.0.0.1:7202\"", "\"2=127.0.0.1:7201\"", "twice"),
            ("1=127.0.0.1:7201", "1=127.0.0.1:7301", "lists node 1 at"),
            ("[\"signing.pem\"]", "[]", "signing.key_files"),
            ("[node]", "[raft]\nheartbeat_ms = 300\nelection_ms = 250\n[node]", "raft.election_ms is 250"),
            ("[node]", "[raft]\nheartbeat_ms = 0\n[node]", "raft.heartbeat_ms is 0"),
            ("[node]", "[raft]\nsnapshot_every = 9\n[node]", "raft.snapshot_every is 9"),
            ("[node]", "[operations]\nretention_days = 0\n[node]", "operations.retention_days is 0"),
            ("[node]", "[operations]\nretention_days = 366\n[node]", "operations.retention_days is 366"),
            ("[node]", "[raft]\ncompare_every_ms = 9\n[node]", "raft.compare_every_ms is 9"),
        ] {
            refused(&GOOD.replacen(from, to, 1), &[named]);
        }
    }

    /// Asserts that the configuration is rejected with a message that contains all of `named`.
    pub(super) fn refused(text: &str, named: &[&str]) {
        let error = parse(text).unwrap_err().to_string();
        for named in named {
            assert!(error.contains(named), "{named}: {error}");
        }
    }
}
