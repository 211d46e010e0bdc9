//! Response bodies of the reads that give an overview of a tenant.
use super::{Conflict, Holder, Lease, Waiter};
use crate::{ApprovalId, Reason};
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// Response to `GET /v1/summary`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TenantSummary {
    /// Number of pending approvals, counted up to 1,000.
    pub pending_approvals: u64,
    /// The last of the counted approvals.
    pub newest_pending_approval: Option<ApprovalId>,
    /// Number of operations with an unknown outcome, counted up to 1,000.
    pub unknown_operations: u64,
    /// Number of held leases.
    pub held_leases: u64,
    /// Number of leases in the wait queue.
    pub waiting_leases: u64,
    /// Number of active runs.
    pub active_runs: u64,
    /// The reason for the freeze, if gateway calls are frozen.
    pub freeze_reason: Option<Reason>,
}

/// A scope that is held or awaited, or a group of such scopes with a common prefix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScopeEntry {
    /// The scope, or the group's prefix, which ends with `/`.
    pub path: String,
    /// Whether this is a group.
    pub group: bool,
    /// Number of holders, counted up to 100.
    pub held: u64,
    /// Number of waiters, including those that can use the scope as a member of their pool. For a group, counted up to 100.
    pub waiting: u64,
    /// Up to 20 holders of this exact scope. Empty for a group.
    pub holders: Vec<Holder>,
    /// The first 20 waiters for this exact scope, in order of arrival. Empty for a group.
    pub waiters: Vec<Waiter>,
}

/// A waiting lease and the leases that block it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct QueuedLease {
    /// The waiting lease.
    pub lease: Lease,
    /// Up to 10 blockers: holders first, then lock delays, then earlier waiters.
    pub blockers: Vec<Conflict>,
    /// Whether there are more blockers.
    pub truncated: bool,
    /// Up to 10 leases at the ends of its chains of blockers, nearest first. No other lease blocks them or their runs.
    #[serde(default)]
    pub roots: Vec<Conflict>,
}

impl QueuedLease {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(lease: Lease, blockers: Vec<Conflict>, truncated: bool) -> Self {
        Self { lease, blockers, truncated, roots: Vec::new() }
    }
}
