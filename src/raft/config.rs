//! Consensus configuration and its mapping to openraft settings.
use super::{election::timers::Timers, recovery::open::StartError, transport::socket::PeerTransport};
use crate::audit::JournalConfig;
use openraft::SnapshotPolicy;
use ringfence_core::Retention;
use std::{path::PathBuf, time::Duration};

/// The consensus configuration of one node.
#[derive(Debug, Clone)]
pub struct ConsensusConfig {
    /// The node ID, at least 1. Must not be reused after the data directory is wiped.
    pub node: u64,
    /// The data directory.
    pub data_dir: PathBuf,
    /// `cluster.name`.
    pub name: String,
    /// The transport for incoming and outgoing peer connections.
    pub transport: PeerTransport,
    /// The API address reported by `GET /v1/cluster`.
    pub api: String,
    /// The leader's heartbeat interval, in milliseconds.
    pub heartbeat_ms: u64,
    /// Minimum election timeout, in milliseconds. The maximum is [`Self::election_max_ms`]. A node starts an
    /// election one timeout after the leader lease expires. That lease lasts for the maximum timeout and two
    /// round trips.
    pub election_ms: u64,
    /// Maximum number of entries between snapshots. Compaction retains a tenth of this number for lagging
    /// followers.
    pub snapshot_every: u64,
    /// Interval between replica state comparisons, in milliseconds. 0 disables them.
    pub compare_every_ms: u64,
    /// The `kid` of each key that this node publishes. The first is its preferred signing key.
    pub kids: Vec<String>,
    /// Maximum time that one leader change adds to a lease, in milliseconds. Cluster-wide: the first leader's
    /// value is stored in the replicated state.
    pub grace_ms: u64,
    /// `cluster.max_feature_level`.
    pub max_feature_level: Option<u32>,
    /// Retention period of finished operations. The longest period configured on any member applies.
    pub retention: Retention,
    /// The audit journal configuration.
    pub audit: JournalConfig,
}

impl ConsensusConfig {
    /// Returns the maximum election timeout, in milliseconds.
    #[must_use]
    pub const fn election_max_ms(&self) -> u64 {
        self.election_ms + self.election_ms * 2 / 5
    }

    /// Returns the highest feature level that this node accepts.
    pub(crate) fn max_level(&self) -> u32 {
        ringfence_core::level::supported().min(self.max_feature_level.unwrap_or(u32::MAX))
    }

    /// Returns the snapshot interval, staggered by node ID so that a majority of disks stays available for
    /// log writes.
    const fn staggered_snapshot_interval(&self) -> u64 {
        self.snapshot_every - self.snapshot_every / 20 * (self.node % 5)
    }

    /// Returns the threshold for a slow fsync: twice the minimum election timeout.
    pub(crate) const fn slow_sync_threshold(&self) -> Duration {
        Duration::from_millis(self.election_ms * 2)
    }

    pub(crate) const fn timers(&self) -> Timers {
        Timers {
            election: Duration::from_millis(self.election_ms),
            election_max: Duration::from_millis(self.election_max_ms()),
        }
    }

    pub(crate) fn raft(&self) -> Result<openraft::Config, StartError> {
        let lease_ms = u64::try_from(self.timers().stall_limit().as_millis()).unwrap_or(u64::MAX);
        let config = openraft::Config {
            cluster_name: self.name.clone(),
            heartbeat_interval: self.heartbeat_ms,
            // These limit a leadership transfer and the leader's lease. The followers' timers are in `election`.
            election_timeout_min: lease_ms / 2,
            election_timeout_max: lease_ms,
            max_payload_entries: 256,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.staggered_snapshot_interval()),
            max_in_snapshot_log_to_keep: self.snapshot_every / 10,
            replication_lag_threshold: self.snapshot_every / 10,
            purge_batch_size: 1024,
            install_snapshot_timeout: 120_000,
            enable_pre_vote: Some(true),
            // A restarted leader must be re-elected, because it cannot know what was committed while it was
            // down.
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
    fn snapshot_intervals_are_staggered_and_within_the_configured_limit() {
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
        let every = [1, 2, 3, 4, 5].map(|node| config(node).staggered_snapshot_interval());
        assert_eq!(every, [190_000, 180_000, 170_000, 160_000, 200_000]);
    }
}
