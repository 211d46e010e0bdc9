//! What a node's consensus is told, and what Raft is told of it.
use super::{open::StartError, peer::transport::PeerTransport};
use crate::audit::JournalConfig;
use openraft::SnapshotPolicy;
use ringfence_core::Retention;
use std::{path::PathBuf, time::Duration};

/// What a node's consensus is told.
#[derive(Debug, Clone)]
pub struct ConsensusConfig {
    /// Its number, 1 or more, never used again once its folder was wiped.
    pub node: u64,
    /// Its data folder.
    pub data_dir: PathBuf,
    /// `cluster.name`.
    pub name: String,
    /// How it reaches the others, and they it.
    pub transport: PeerTransport,
    /// Where its API listens, for `GET /v1/cluster`.
    pub api: String,
    /// The time between two heartbeats of a leader, in milliseconds.
    pub heartbeat_ms: u64,
    /// The shortest election timeout, in milliseconds; the longest is [`Self::election_max_ms`]. A node tries to lead once the
    /// lease of the last leader, which is as long as the longest, has run out and then one of these.
    pub election_ms: u64,
    /// After how many entries at most the state is written out and the log is cut; a tenth of that is kept behind, for
    /// followers that are a little late.
    pub snapshot_every: u64,
    /// How often replicas compare their states, in milliseconds; 0: never.
    pub compare_every_ms: u64,
    /// The keys that this node publishes, by their `kid`; the first is the one that it would sign with.
    pub kids: Vec<String>,
    /// The most that one change of leader adds to a lease, in milliseconds. Of the cluster, not of the node: the
    /// first leader's goes into the state.
    pub grace_ms: u64,
    /// `cluster.max_feature_level`.
    pub max_feature_level: Option<u32>,
    /// How long operations are kept once they are over. The longest that any member is told holds for all.
    pub retention: Retention,
    /// The audit journal.
    pub audit: JournalConfig,
}

impl ConsensusConfig {
    /// The longest election timeout, in milliseconds.
    #[must_use]
    pub const fn election_max_ms(&self) -> u64 {
        self.election_ms + self.election_ms * 2 / 5
    }

    /// The highest feature level that this node agrees to.
    pub(super) fn max_level(&self) -> u32 {
        ringfence_core::level::supported().min(self.max_feature_level.unwrap_or(u32::MAX))
    }

    /// Neighbours write their states at different times, so that a majority always has its disk for the log.
    const fn own_snapshot_every(&self) -> u64 {
        self.snapshot_every - self.snapshot_every / 20 * (self.node % 5)
    }

    /// An fsync that takes longer is a slow one: two of the shortest elections.
    pub(super) const fn slow_sync(&self) -> Duration {
        Duration::from_millis(self.election_ms * 2)
    }

    pub(super) fn raft(&self) -> Result<openraft::Config, StartError> {
        let config = openraft::Config {
            cluster_name: self.name.clone(),
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: self.election_ms,
            election_timeout_max: self.election_max_ms(),
            max_payload_entries: 256,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.own_snapshot_every()),
            max_in_snapshot_log_to_keep: self.snapshot_every / 10,
            replication_lag_threshold: self.snapshot_every / 10,
            purge_batch_size: 1024,
            install_snapshot_timeout: 120_000,
            enable_pre_vote: Some(true),
            // A restarted leader must be elected anew: it can't know what has been decided without it.
            enable_leader_restore: Some(false),
            ..openraft::Config::default()
        };
        config.validate().map_err(|error| StartError::Config(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_write_their_states_at_different_entries_and_none_later_than_it_is_told() {
        let config = |node| ConsensusConfig {
            max_feature_level: None,
            node,
            data_dir: PathBuf::new(),
            name: String::new(),
            transport: PeerTransport::Plain,
            api: String::new(),
            heartbeat_ms: 75,
            election_ms: 200,
            snapshot_every: 200_000,
            compare_every_ms: 0,
            kids: Vec::new(),
            grace_ms: 1000,
            retention: Retention::default(),
            audit: JournalConfig::default(),
        };
        let every = [1, 2, 3, 4, 5].map(|node| config(node).own_snapshot_every());
        assert_eq!(every, [190_000, 180_000, 170_000, 160_000, 200_000]);
    }
}
