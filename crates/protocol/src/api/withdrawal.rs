//! Stream events for authority that ended early.
use super::FenceEvent;
use crate::{ApprovalId, LeaseId, problem::EndReason};
use serde::{Deserialize, Serialize};

/// An approval whose statements must no longer be accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Withdrawal {
    /// The `approval` claim of the statements.
    pub withdrawn: ApprovalId,
    /// The Unix time in milliseconds by which all its statements have expired.
    pub until_unix_ms: u64,
}

impl Withdrawal {
    /// Creates the event.
    #[must_use]
    pub const fn new(withdrawn: ApprovalId, until_unix_ms: u64) -> Self {
        Self { withdrawn, until_unix_ms }
    }
}

/// The version of a tenant's policies. A grant whose claim `policy` is lower must be renewed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PolicyChange {
    /// The version.
    pub policy: u64,
}

impl PolicyChange {
    /// Creates the event.
    #[must_use]
    pub const fn new(policy: u64) -> Self {
        Self { policy }
    }
}

/// An item of `/v1/fences?withdrawals=true&policy=true`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
#[non_exhaustive]
pub enum TargetEvent {
    /// A lease was granted or has ended.
    Fence(FenceEvent),
    /// An approval was withdrawn.
    Withdrawal(Withdrawal),
    /// The policies have changed.
    Policy(PolicyChange),
}

/// A lease that was ended by a revoke, by break-glass or with its run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Revocation {
    /// The lease.
    pub lease: LeaseId,
    /// The reason.
    pub reason: EndReason,
}

impl Revocation {
    /// Creates the event.
    #[must_use]
    pub const fn new(lease: LeaseId, reason: EndReason) -> Self {
        Self { lease, reason }
    }
}
