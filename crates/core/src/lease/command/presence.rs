//! The reports with which each node tells the cluster whose clients are waiting on it.
use alloc::vec::Vec;
use ringfence_protocol::LeaseId;
use serde::{Deserialize, Serialize};

/// Identifies one process of a node. It is random, so that a restarted node inherits no waiters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReporterId(pub u64);

/// The state of a waiter's client on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Presence {
    /// Whether the client would learn of a grant. If not, the waiter only keeps its position.
    pub is_connected: bool,
    /// Whether the client polls in batches. Such a client moves to another node if this one fails.
    pub is_batched: bool,
}

/// The changes among a node's waiters since its last report. A report without any keeps all of them in the queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresenceReport {
    /// The node's process.
    pub reporter: ReporterId,
    /// Rises by one with each report, so that a lost or delayed one is noticed.
    pub sequence: u64,
    /// Whether `changes` lists all of the node's waiters. A node sends that first, and after any report that failed.
    pub is_complete: bool,
    /// The new state of each waiter, or `None` if the node no longer serves it.
    pub changes: Vec<(LeaseId, Option<Presence>)>,
}
