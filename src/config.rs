//! The configuration of one node: a TOML file, every key also as an environment variable (`RINGFENCE_NODE_ID` is
//! `node.id`), the variable winning.
//!
//! Unknown keys are refused, and so are values that contradict each other; the message names both.
mod limits;
mod sources;
mod tls;

pub use limits::LimitsConfig;
pub use tls::{ApiTlsFiles, PeerTlsFiles, TlsConfig};

use crate::audit::Keep;
use ringfence_core::{Retention, level, limits::RETENTION_DAYS};
use serde::Deserialize;
use sources::INSECURE_PLAINTEXT;
use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};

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
    /// Whether a listener without TLS may be reached by others: only where something else encrypts and authenticates.
    #[serde(default)]
    pub insecure_plaintext: bool,
}

/// `[node]`: who this node is.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    /// Its number, 1 or more; never used again once its folder was wiped.
    pub id: u64,
    /// Where it keeps what it must not forget.
    pub data_dir: PathBuf,
}

/// `[api]`: the listener for clients.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApiConfig {
    /// Where it listens; on loopback only, unless `[tls]` has a certificate for it.
    pub listen: SocketAddr,
    /// Where clients find it, `host:port`, for `GET /v1/cluster`; absent: `api.listen`.
    #[serde(default)]
    pub advertise: Option<String>,
    /// How many threads read requests, sign and write answers, beside the one of Raft; 0: that one does it all.
    #[serde(default)]
    pub threads: u8,
}

/// `[peer]`: the listener for the other nodes.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PeerConfig {
    /// Where it listens; on loopback only, unless `[tls]` has a certificate for it.
    pub listen: SocketAddr,
    /// Where the others find it, `host:port`; absent: `peer.listen`.
    #[serde(default)]
    pub advertise: Option<String>,
}

/// `[cluster]`: what it belongs to.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterConfig {
    /// A name that keeps this cluster's nodes apart from others' before it has an id.
    #[serde(default = "default_name")]
    pub name: String,
    /// The first members, each `id=host:port` of its peer listener.
    pub initial: Vec<String>,
    /// Holds the cluster at this feature level, so that an upgrade can be rolled back. Release 0.1.0 is level 3.
    /// Default: the highest level that all members support.
    #[serde(default)]
    pub max_feature_level: Option<u32>,
}

/// `[auth]`: who may do everything.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuthConfig {
    /// A file with the operator's token, the same on all nodes.
    pub operator_token_file: PathBuf,
}

/// `[signing]`: the keys of run credentials and grants.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SigningConfig {
    /// Ed25519 keys as PKCS#8 PEM, the same on all nodes: the first signs, all verify.
    pub key_files: Vec<PathBuf>,
}

/// `[audit]`: the audit journal.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AuditConfig {
    /// The key that it is sealed with, the same on all nodes for the whole life of the cluster, as
    /// `ringfence audit keygen` writes it. Absent: everybody who has the journal's files can read them.
    pub key_file: Option<PathBuf>,
    /// For how many days records are kept on this node at least; older ones go by whole segments, once no retention class of a tenant's
    /// policies keeps them. Absent: for ever.
    pub keep_days: Option<u32>,
    /// After how many days they go whatever their class: no less than `keep_days`. Absent: when their class says.
    pub max_keep_days: Option<u32>,
}

impl AuditConfig {
    /// The same for the journal; `None`: for ever.
    ///
    /// # Errors
    /// [`ConfigError::Invalid`] where the two contradict each other.
    pub fn keep(&self) -> Result<Option<Keep>, ConfigError> {
        if let Some(most) = self.max_keep_days.filter(|most| self.keep_days.is_none_or(|least| least > *most))
        {
            let text = format!("audit.max_keep_days is {most}: set audit.keep_days, to no more than that");
            return Err(ConfigError::Invalid(text));
        }
        let days = |days: u32| std::time::Duration::from_hours(u64::from(days) * 24);
        Ok(self.keep_days.map(|least| Keep { at_least: days(least), at_most: self.max_keep_days.map(days) }))
    }
}

/// `[operations]`: what becomes of operations that are over.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct OperationsConfig {
    /// For how many days they are kept, 1 to 365. All nodes keep them alike: for as long as the member says that says the most.
    pub retention_days: u16,
}

impl Default for OperationsConfig {
    fn default() -> Self {
        Self { retention_days: Retention::default().days() }
    }
}

impl OperationsConfig {
    /// The same for the state.
    ///
    /// # Errors
    /// [`ConfigError::Invalid`] where it is out of bounds.
    pub fn retention(self) -> Result<Retention, ConfigError> {
        let days = self.retention_days;
        Retention::from_days(days).ok_or_else(|| {
            let (least, most) = (RETENTION_DAYS.start(), RETENTION_DAYS.end());
            ConfigError::Invalid(format!(
                "operations.retention_days is {days}: it lies between {least} and {most}"
            ))
        })
    }
}

/// `[raft]`: how quickly a dead leader is noticed.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RaftConfig {
    /// The time between two heartbeats, in milliseconds.
    pub heartbeat_ms: u64,
    /// How long an election may take at least, in milliseconds. A node tries to lead after 2.4 to 2.8 times that without a heartbeat.
    pub election_ms: u64,
    /// After how many entries at most the state is written out and the log is cut; fewer need less disk and start quicker.
    pub snapshot_every: u64,
    /// How often all nodes compare their states, in milliseconds; one that differs stops itself. 0: never.
    pub compare_every_ms: u64,
}

impl Default for RaftConfig {
    fn default() -> Self {
        Self { heartbeat_ms: 75, election_ms: 200, snapshot_every: 200_000, compare_every_ms: 60_000 }
    }
}

/// `[metrics]`
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MetricsConfig {
    /// Whether `/metrics` wants the operator's token.
    pub require_token: bool,
}

fn default_name() -> String {
    "ringfence".to_owned()
}

/// What is wrong with a configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// It can't be read, or has a key that nobody knows.
    #[error("the configuration can't be read: {0}")]
    Unreadable(Box<figment::Error>),
    /// A value, or two together, make no sense.
    #[error("the configuration contradicts itself: {0}")]
    Invalid(String),
    /// A file that it names can't be used.
    #[error("{key} names {}, which can't be used: {reason}", file.display())]
    File {
        /// The key.
        key: &'static str,
        /// The file.
        file: PathBuf,
        /// Why not.
        reason: String,
    },
}

impl Config {
    /// Checks relations between values.
    ///
    /// # Errors
    /// [`ConfigError::Invalid`], naming the keys and the values.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let invalid = |text: String| Err(ConfigError::Invalid(text));
        if self.node.id == 0 {
            return invalid("node.id is 0: nodes are numbered from 1".into());
        }
        self.tls.validate(&self.cluster.name, self.node.id)?;
        self.limits.validate()?;
        if let Some(held) = self.cluster.max_feature_level.filter(|held| *held < level::JOURNAL) {
            return invalid(format!("cluster.max_feature_level is {held}; use 3 (release 0.1.0) or higher"));
        }
        self.operations.retention()?;
        self.audit.keep()?;
        self.validate_listeners()?;
        if self.api.listen == self.peer.listen && self.api.listen.port() != 0 {
            return invalid(format!("api.listen and peer.listen are both {}", self.api.listen));
        }
        let RaftConfig { heartbeat_ms, election_ms, snapshot_every, compare_every_ms } = self.raft;
        if heartbeat_ms < 10 || election_ms < 2 * heartbeat_ms {
            return invalid(format!(
                "raft.heartbeat_ms is {heartbeat_ms} and raft.election_ms is {election_ms}: the first is at least 10, \
                 the second at least twice the first, or a late heartbeat deposes a healthy leader"
            ));
        }
        if snapshot_every < MIN_SNAPSHOT_EVERY {
            return invalid(format!(
                "raft.snapshot_every is {snapshot_every}: at least {MIN_SNAPSHOT_EVERY}"
            ));
        }
        if (1..MIN_COMPARE_EVERY_MS).contains(&compare_every_ms) {
            return invalid(format!(
                "raft.compare_every_ms is {compare_every_ms}: 0, or at least {MIN_COMPARE_EVERY_MS}"
            ));
        }
        if election_ms > MAX_ELECTION_MS {
            return invalid(format!("raft.election_ms is {election_ms}: at most {MAX_ELECTION_MS}"));
        }
        if self.signing.key_files.is_empty() {
            return invalid("signing.key_files is empty: without a key no grant can be signed".into());
        }
        let initial = self.initial_members()?;
        let listed = initial.get(&self.node.id);
        if listed.is_some_and(|address| *address != self.advertised_peer()) {
            return invalid(format!(
                "cluster.initial says that node {} is at {}, but it is at {} (peer.advertise or peer.listen); make them equal, and if \
                 the node has moved, run `ringfence cluster add` with its ID and new address",
                self.node.id,
                listed.map_or("", String::as_str),
                self.advertised_peer()
            ));
        }
        Ok(())
    }

    /// Refuses a listener that others can reach and read, and one that they could not find.
    fn validate_listeners(&self) -> Result<(), ConfigError> {
        let (api, peer) = (self.tls.api().is_some(), self.tls.peers().is_some());
        for (key, address, with_tls, cert) in [
            ("api.listen", self.api.listen, api, "tls.api_cert_file"),
            ("peer.listen", self.peer.listen, peer, "tls.peer_cert_file"),
        ] {
            if !address.ip().is_loopback() && !with_tls && !self.insecure_plaintext {
                return Err(ConfigError::Invalid(format!(
                    "{key} is {address}, which others can reach, but {cert} is not set: without TLS listen on 127.0.0.1 \
                     or [::1] ({INSECURE_PLAINTEXT} = true allows it where something else encrypts and authenticates)"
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
                "api.listen is {}, where nobody can find it, and api.advertise is not set: give it as `host:port`",
                self.api.listen
            )));
        }
        Ok(())
    }

    /// The first members: node id and peer address.
    ///
    /// # Errors
    /// [`ConfigError::Invalid`] for what is not `id=host:port`, or an id or address that occurs twice.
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
                    "cluster.initial has the id or address of `{text}` twice"
                )));
            }
        }
        Ok(members)
    }

    /// Where the others find this node.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_kubernetes_tells_of_a_service_of_our_name_is_no_key() {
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
            assert_eq!(sources::is_key_of_ours(variable), is_ours, "{variable}");
        }
    }

    #[test]
    fn the_most_that_records_are_kept_needs_a_least_that_is_no_more() {
        for (keep_days, is_good) in [(None, false), (Some(31), false), (Some(30), true)] {
            let audit = AuditConfig { key_file: None, keep_days, max_keep_days: Some(30) };
            assert_eq!(audit.keep().is_ok(), is_good, "{keep_days:?}");
        }
    }

    pub(super) fn parse(text: &str) -> Result<Config, ConfigError> {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("node.toml");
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
    fn a_good_configuration_is_taken_and_its_paths_lie_beside_it() {
        let config = parse(GOOD).unwrap();
        assert!(config.node.data_dir.is_absolute());
        assert_eq!(config.initial_members().unwrap()[&2], "127.0.0.1:7202");
        assert_eq!(config.raft.heartbeat_ms, 75);
    }

    #[test]
    fn what_makes_no_sense_is_refused_and_named() {
        for (from, to, named) in [
            ("id = 1", "id = 0", "node.id"),
            ("id = 1", "id = 1\nidd = 2", "idd"),
            ("127.0.0.1:7101", "0.0.0.0:7101", "api.listen"),
            ("listen = \"127.0.0.1:7201\"", "listen = \"192.168.0.1:7201\"", "peer.listen"),
            ("127.0.0.1:7101", "127.0.0.1:7201", "api.listen and peer.listen"),
            ("\"2=127.0.0.1:7202\"", "\"2\"", "cluster.initial"),
            ("\"2=127.0.0.1:7202\"", "\"1=127.0.0.1:7202\"", "twice"),
            ("\"2=127.0.0.1:7202\"", "\"2=127.0.0.1:7201\"", "twice"),
            ("1=127.0.0.1:7201", "1=127.0.0.1:7301", "node 1 is at"),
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

    /// Refused, with all of this in the message.
    pub(super) fn refused(text: &str, named: &[&str]) {
        let error = parse(text).unwrap_err().to_string();
        for named in named {
            assert!(error.contains(named), "{named}: {error}");
        }
    }
}
