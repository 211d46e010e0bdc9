//! Request and response bodies for polling several waiting leases at once.
use super::{Lease, LeaseState};
use crate::{LeaseId, Problem, Reason, RunId, Scope};
use alloc::{boxed::Box, vec::Vec};
use serde::{Deserialize, Serialize};

/// The value of `Prefer` with which a client announces that it will poll a queued request with [`PollLeases`].
pub const BATCH_POLL: &str = "batch-poll";
/// The value of `Prefer` with which a waiter accepts a grant that ends at the lease's first deadline, and will renew it.
pub const EARLY_GRANT: &str = "early-grant";
/// Maximum number of leases in one poll.
pub const MAX_POLLED_LEASES: usize = 1000;
/// Maximum number of leases in a poll that sets `describe`.
pub const MAX_DESCRIBED_LEASES: usize = 16;

/// Request body of `POST /v1/leases/poll`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PollLeases {
    /// The waiting leases: 1 to 1,000.
    pub leases: Vec<LeaseId>,
    /// Maximum time to wait for one of them to leave the queue, in milliseconds (0 to 300,000). Default: 0.
    #[serde(default)]
    pub wait_ms: u64,
    /// Whether to report the position and the first blocker of each lease that still waits. The poll can then list at
    /// most 16 leases. Default: `false`.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub describe: bool,
}

impl PollLeases {
    /// Creates a poll that reports only the leases that no longer wait.
    #[must_use]
    pub const fn new(leases: Vec<LeaseId>, wait_ms: u64) -> Self {
        Self { leases, wait_ms, describe: false }
    }
}

/// Response to `POST /v1/leases/poll`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct PolledLeases {
    /// The leases that no longer wait, in request order. With `describe`, all leases.
    pub results: Vec<PolledLease>,
}

/// The state of a polled lease.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct PolledLease {
    /// The lease.
    pub lease: LeaseId,
    /// Its state. Renew a `held` lease to get its grant, unless `granted` has it.
    pub state: LeaseState,
    /// Only with `Prefer: early-grant`: the held lease with its first grant. Count its `expires_in_ms` from when you sent
    /// the request that queued it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub granted: Option<Box<Lease>>,
    /// If the state is `ended`, the error that a blocking request would have got.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Problem>,
    /// Queue position of a waiting lease, starting at 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue_position: Option<u64>,
    /// The first blocker of a waiting lease. Holders come before earlier waiters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocker: Option<WaitBlocker>,
    /// Whether a freeze has made a waiting lease's wait longer than its `wait_ms`.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_extended: bool,
}

impl PolledLease {
    /// Creates a result whose other fields are unset.
    #[doc(hidden)]
    #[must_use]
    pub const fn new(lease: LeaseId, state: LeaseState) -> Self {
        Self {
            lease,
            state,
            granted: None,
            error: None,
            queue_position: None,
            blocker: None,
            is_extended: false,
        }
    }
}

/// A lease that a waiter waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct WaitBlocker {
    /// The lease's run.
    pub run: RunId,
    /// The name of that run.
    pub run_name: Reason,
    /// `held`, `waiting` if the lease is ahead in the queue, or `ended` during its lock delay.
    pub state: LeaseState,
    /// The conflicting scope.
    pub scope: Scope,
    /// Purpose of the lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub purpose: Option<Reason>,
}

impl WaitBlocker {
    /// Describes a conflict with a lease of the named run.
    #[doc(hidden)]
    #[must_use]
    pub fn new(conflict: super::Conflict, run_name: Reason) -> Self {
        let super::Conflict { run, state, held_scope: scope, purpose, .. } = conflict;
        Self { run, run_name, state, scope, purpose }
    }
}
