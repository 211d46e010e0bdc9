//! Stream events for authority that ended early.
use super::{FenceEvent, Freeze};
use crate::{ApprovalId, LeaseId, problem::EndReason};
use alloc::vec::Vec;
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

/// A tenant's current policies and freezes. A grant that predates them must be renewed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PolicyChange {
    /// The version of the policies, which a grant has in its claim `policy`.
    pub policy: u64,
    /// All freezes in force.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub freezes: Vec<Freeze>,
}

impl PolicyChange {
    /// Creates the event.
    #[must_use]
    pub const fn new(policy: u64) -> Self {
        Self { policy, freezes: Vec::new() }
    }

    /// Sets the freezes.
    #[must_use]
    pub fn with_freezes(self, freezes: Vec<Freeze>) -> Self {
        Self { freezes, ..self }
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
    /// The policies or the freezes have changed.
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
