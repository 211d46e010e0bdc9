//! The reasons for which the state machine rejects a request, as values. Internal to the server.
//!
//! Nodes exchange and store these types, so a variant can only be appended, at a new feature level. Its error code
//! is stored too. The wording is in `ringfence-messages`, which the state machine does not depend on.
mod cause;
mod detail;
mod job;
mod operation;
mod write;

pub use cause::Cause;
pub use detail::{Detail, Limit, Violation};
pub use job::{HistoryRefusal, JobRefusal};
pub use operation::{ApprovalRefusal, OperationRefusal, ReviewedVersion};
pub use write::{BlockingWrite, CallConflict, Change, WriteCause, WriteRefusal};

use crate::{
    Action, ErrorCode, Fence, LeaseId, OperationId, ResourceId, RunId, Scope,
    api::{Conflict, Freeze},
    problem::{EndReason, WaitsFor},
};
use alloc::{boxed::Box, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// The reason a request was rejected. A rejected request only advances log time, unless it is a gateway write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The cluster has not been initialized.
    NotReady,
    /// The cluster is already initialized.
    AlreadyBegun,
    /// No such token or run.
    Unauthenticated,
    /// The run has expired.
    CredentialExpired,
    /// The token or run was revoked.
    CredentialRevoked,
    /// The caller lacks permission, for the given reason.
    Forbidden(Detail),
    /// The run has ended.
    RunEnded(RunId),
    /// The object does not exist in the caller's tenant.
    NotFound(ObjectKind),
    /// The object's state does not allow the request.
    InvalidTransition(Detail),
    /// A field is invalid.
    InvalidField {
        /// The path of the field.
        field: String,
        /// A description of the problem.
        detail: Detail,
    },
    /// The scope has too few segments.
    ScopeTooBroad(Scope),
    /// The scope is outside the run's `allow` list.
    OutsideAllowance(Scope),
    /// Other runs hold or wait for part of the write set.
    Conflict {
        /// The first blockers.
        conflicts: Vec<Conflict>,
        /// Whether blockers were omitted.
        truncated: bool,
        /// The 1-based queue position at which the request timed out, if it waited.
        queue_position: Option<u64>,
    },
    /// Waiting would create this wait-for cycle.
    Deadlock(Vec<WaitsFor>),
    /// The request was canceled by key or removed from the queue.
    Canceled,
    /// The run is already waiting for an overlapping scope.
    AlreadyWaiting {
        /// The waiting lease.
        lease: LeaseId,
        /// The overlapping scope.
        scope: Scope,
    },
    /// The run already holds an overlapping lease.
    AlreadyHeld {
        /// The held lease.
        lease: LeaseId,
        /// The overlapping scope.
        scope: Scope,
    },
    /// The lease has ended.
    LeaseEnded {
        /// The lease ID.
        lease: LeaseId,
        /// The reason the lease ended.
        reason: EndReason,
    },
    /// The key was used for another command.
    FingerprintConflict,
    /// The generated ID is in use, because of a duplicate command or a random collision.
    IdTaken,
    /// The described limit was reached.
    LimitExceeded(Detail),
    /// The idempotency key table is full until old keys expire.
    RequestRecordsFull,
    /// The fence is from another incarnation or does not match the lease.
    StaleFence {
        /// The fence that was sent.
        fence: Fence,
        /// The lease's fence, if known.
        current: Option<Fence>,
    },
    /// The lease does not cover the resource.
    OutOfScope(ResourceId),
    /// The lease does not permit the action, or permits no writes.
    ActionNotPermitted {
        /// The requested resource.
        resource: ResourceId,
        /// The requested action.
        action: Action,
    },
    /// An operation, approval or policy error.
    Operation(Box<OperationRefusal>),
    /// The job with this ID cannot be used.
    Job(RunId, JobRefusal),
    /// The form in which [`Violation::Denied`] reaches another node. It is never stored.
    Denied(String),
    /// The run holds or awaits so many members of the pool itself that too few remain.
    PoolHeld {
        /// The lease that has the first such member.
        lease: LeaseId,
        /// The scope of that lease.
        scope: Scope,
    },
    /// The request left the queue because its client had stopped waiting on any node.
    Abandoned {
        /// The first blockers.
        conflicts: Vec<Conflict>,
        /// Whether blockers were omitted.
        truncated: bool,
        /// The 1-based queue position that it lost.
        queue_position: u64,
    },
    /// This freeze stops the write.
    Frozen(Box<Freeze>),
}

/// The kind of object that was not found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectKind {
    /// A run.
    Run,
    /// A lease.
    Lease,
    /// A token.
    Token,
    /// An operation.
    Operation,
    /// An approval.
    Approval,
}

impl Refusal {
    /// Returns the error code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::NotReady => ErrorCode::NoLeader,
            Self::AlreadyBegun | Self::IdTaken => ErrorCode::Internal,
            Self::Unauthenticated => ErrorCode::Unauthenticated,
            Self::CredentialExpired => ErrorCode::CredentialExpired,
            Self::CredentialRevoked => ErrorCode::CredentialRevoked,
            Self::Forbidden(_) | Self::Denied(_) | Self::Frozen(_) => ErrorCode::Forbidden,
            Self::RunEnded(_) => ErrorCode::RunEnded,
            Self::NotFound(_) => ErrorCode::NotFound,
            Self::InvalidTransition(_) => ErrorCode::InvalidTransition,
            Self::InvalidField { .. } => ErrorCode::InvalidField,
            Self::ScopeTooBroad(_) => ErrorCode::ScopeTooBroad,
            Self::OutsideAllowance(_) => ErrorCode::OutsideAllowance,
            Self::Conflict { .. } | Self::Abandoned { .. } => ErrorCode::WriteSetConflict,
            Self::Deadlock(_) => ErrorCode::Deadlock,
            Self::Canceled => ErrorCode::Canceled,
            Self::AlreadyWaiting { .. } | Self::AlreadyHeld { .. } | Self::PoolHeld { .. } => {
                ErrorCode::AlreadyHeld
            }
            Self::LeaseEnded { .. } => ErrorCode::LeaseEnded,
            Self::FingerprintConflict => ErrorCode::FingerprintConflict,
            Self::LimitExceeded(_) => ErrorCode::LimitExceeded,
            Self::RequestRecordsFull => ErrorCode::Overloaded,
            Self::StaleFence { .. } => ErrorCode::StaleFence,
            Self::OutOfScope(_) => ErrorCode::OutOfScope,
            Self::ActionNotPermitted { .. } => ErrorCode::ActionNotPermitted,
            Self::Operation(refusal) => refusal.code(),
            Self::Job(_, refusal) => refusal.code(),
        }
    }

    /// Returns the operation that the rejection refers to.
    #[must_use]
    pub fn operation(&self) -> Option<OperationId> {
        if let Self::Operation(refusal) = self { refusal.operation() } else { None }
    }

    /// Whether a rule of the policy denies the request.
    #[must_use]
    pub fn is_denial(&self) -> bool {
        matches!(self, Self::Denied(_))
            || matches!(self, Self::Forbidden(Detail::Typed(violation)) if matches!(**violation, Violation::Denied(..)))
    }

    /// Returns the detail of a rejection whose variant does not say enough.
    pub const fn detail_mut(&mut self) -> Option<&mut Detail> {
        if let Self::Forbidden(detail)
        | Self::InvalidTransition(detail)
        | Self::LimitExceeded(detail)
        | Self::InvalidField { detail, .. } = self
        {
            Some(detail)
        } else {
            None
        }
    }
}
