//! Raft consensus: a proposed request is applied on every node in the same order, or not at all.
//!
//! This is the only module that depends on openraft. The rest of the node uses [`Consensus`]:
//!
//! - [`Consensus::propose`] appends a request to the log and returns its result.
//! - [`Consensus::read_point`] waits until the local state includes all previously acknowledged writes.
//! - [`Consensus::read`] reads the local state.
//!
//! The module also contains the peer protocol, election timers, membership changes, peer status polling, disk
//! monitoring, backup and restore.
//!
//! # Invariants
//! - No openraft type leaves this module.
//! - Reads are confirmed by a round of heartbeats (ReadIndex), never by a clock.
mod adapter;
mod background;
mod config;
mod consensus;
mod disk;
mod election;
mod membership;
mod peer_status;
pub(crate) mod pipeline;
mod recovery;
mod shared;
#[cfg(test)]
pub(crate) mod simulation;
mod transport;

pub use config::ConsensusConfig;
pub use consensus::{Consensus, MemberStatus, Status};
pub use membership::bootstrap::BootstrapError;
pub use membership::{ChangeProgress, MemberChange, MembersError};
pub(crate) use peer_status::problems::{HealthProblem, clock_problem};
pub(crate) use pipeline::grant_reports::GrantReport;
pub(crate) use pipeline::history::{Compacted, History, HistoryEntry};
pub(crate) use pipeline::presence::{OpenWait, Polling};
pub use pipeline::waiters::{WaitOutcome, WaiterHandle};
pub use recovery::backup::Backup;
pub use recovery::open::StartError;
pub use recovery::restore::{RestoreError, RestoreOptions, RestoreOutcome, RestoredNode, Source, restore};
pub use transport::socket::PeerTransport;

use serde::{Deserialize, Serialize};

/// The reason that a request returned no outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Unavailable {
    /// No leader is reachable. The request was not and will not be applied.
    #[error("the cluster has no leader that this node can reach; retry or use another node")]
    NoLeader,
    /// The request queue is full. The request was not and will not be applied.
    #[error("the request queue is full; retry with backoff")]
    Overloaded,
    /// The disk is nearly full. The request was not and will not be applied.
    #[error("the leader's disk is nearly full; free some space and retry")]
    StorageFull,
    /// The node is shutting down. The request was not and will not be applied.
    #[error("the node is shutting down; use another node")]
    ShuttingDown,
    /// The request may have been applied, or may be applied later.
    #[error("the outcome of the request is unknown; retry with the same idempotency key")]
    Uncertain,
}

/// A log position at which the local state includes all previously acknowledged writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadPoint {
    /// A lower bound on the applied index.
    pub index: u64,
    /// The leader's log time. A lease with a later deadline has not expired.
    pub log_ms: u64,
}
