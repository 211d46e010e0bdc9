//! What the audit journal records about leases, and the history that a node derives from it.
use super::LeaseState;
use crate::{Fence, LeaseId, Mode, Reason, RunId, Scope, Timestamp};
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// The details in the audit record of a grant, and in `lease.queued`.
// The journal stores this and `PastBlocker` positionally, so their fields are frozen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LeaseDetails {
    /// The name of the lease's run.
    pub run_name: Reason,
    /// The mode of each of the record's scopes, in their order.
    pub modes: Vec<Mode>,
    /// The members of a waiter's pool.
    pub pool: Vec<Scope>,
    /// Up to 10 leases that blocked the waiter when it joined the queue.
    pub blockers: Vec<PastBlocker>,
    /// The number of all leases that blocked it. A large one can be too low.
    pub blocker_count: u64,
}

/// A lease that blocked a request when that joined the queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PastBlocker {
    /// The blocking lease.
    pub lease: LeaseId,
    /// Its run.
    pub run: RunId,
    /// The name of that run.
    pub run_name: Option<Reason>,
    /// `held`, `waiting` if it was ahead in the queue, or `ended` during its lock delay.
    pub state: LeaseState,
    /// The scope on which it blocked.
    pub scope: Scope,
}

/// Response to `GET /v1/history`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LeaseHistory {
    /// The leases, oldest first. At most the newest 1,000.
    pub leases: Vec<LeaseSpan>,
    /// If no lease covered the resource at the requested time, the last one before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<LeaseSpan>,
    /// Whether older leases can be missing, because there are too many or the journal no longer has their records.
    pub truncated: bool,
}

/// The wait and the hold of one lease. A time is `null` if it has not come, or if its record was not read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LeaseSpan {
    /// The lease.
    pub lease: LeaseId,
    /// Its run.
    pub run: RunId,
    /// The name of that run, or `null` if neither the journal nor the cluster has it.
    pub run_name: Option<Reason>,
    /// The fencing token, or `null` if the lease was not granted.
    pub fence: Option<Fence>,
    /// The scopes that it held, including the member of its pool. Empty if it was not granted.
    pub held: Vec<HeldScope>,
    /// The fixed scopes for which it waited.
    pub requested: Vec<Scope>,
    /// The pool for which it waited.
    pub pool: Vec<Scope>,
    /// Time at which it joined the queue.
    pub queued_at: Option<Timestamp>,
    /// Time of the grant.
    pub granted_at: Option<Timestamp>,
    /// Time at which the lease or its wait ended.
    pub ended_at: Option<Timestamp>,
    /// The reason for that end, such as `released`, `expired`, `timed_out` or `canceled`.
    pub end_reason: Option<String>,
    /// The length of a wait that has ended, in milliseconds.
    pub waited_ms: Option<u64>,
    /// Up to 10 leases that blocked it when it joined the queue.
    pub blockers: Vec<PastBlocker>,
    /// The number of all leases that blocked it then.
    pub blocker_count: u64,
    /// Whether it is a job's. A job holds its write set with one lease while it is reserved, and with one in each attempt.
    pub is_of_job: bool,
    /// The time for which a freeze stopped its writes, in milliseconds. Only with `run` or `lease`.
    pub frozen_ms: u64,
    /// The wait and the hold in a few sentences.
    pub text: String,
}

impl LeaseSpan {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(lease: LeaseId, run: RunId) -> Self {
        Self {
            lease,
            run,
            run_name: None,
            fence: None,
            held: Vec::new(),
            requested: Vec::new(),
            pool: Vec::new(),
            queued_at: None,
            granted_at: None,
            ended_at: None,
            end_reason: None,
            waited_ms: None,
            blockers: Vec::new(),
            blocker_count: 0,
            is_of_job: false,
            frozen_ms: 0,
            text: String::new(),
        }
    }
}

/// A scope that a lease held.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HeldScope {
    /// The scope.
    pub scope: Scope,
    /// Its mode, or `null` if an earlier release recorded the grant.
    pub mode: Option<Mode>,
}
