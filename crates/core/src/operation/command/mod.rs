//! Requests for operations, approvals and policies.
pub(crate) mod retention;
pub(crate) mod validation;

use crate::permission::Permission;
use alloc::{boxed::Box, vec::Vec};
use ringfence_protocol::{
    ApprovalId, Fingerprint, LeaseId, OperationId, Reason, RunId, Scope,
    api::{Actions, CompleteOperation, CreateOperation, DoubtOperation, Policies, ResolveOperation},
};
use serde::{Deserialize, Serialize};

/// An operation, approval or policy request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperationRequest {
    /// Creates an operation, or returns the existing one with the same key.
    Claim {
        /// The operation ID to use if it is new.
        id: OperationId,
        /// The approval ID to use if approval is required.
        approval: ApprovalId,
        /// The fingerprint of the command.
        fingerprint: Fingerprint,
        /// The requested operation.
        spec: Box<CreateOperation>,
    },
    /// Starts an operation.
    Start {
        /// The operation to start.
        operation: OperationId,
        /// The lease to run under; `None` for the lease named in the claim.
        lease: Option<LeaseId>,
    },
    /// Reports an operation's outcome.
    Complete {
        /// The operation to complete.
        operation: OperationId,
        /// The outcome.
        ending: Box<CompleteOperation>,
    },
    /// Cancels an operation that has not started.
    Cancel {
        /// The operation to cancel.
        operation: OperationId,
    },
    /// Records an operation's outcome as unknown.
    Doubt {
        /// The operation.
        operation: OperationId,
        /// Details that may help to resolve it.
        doubt: DoubtOperation,
    },
    /// Resolves an unknown outcome with evidence.
    Resolve {
        /// The operation to resolve.
        operation: OperationId,
        /// The outcome and the evidence.
        resolution: Box<ResolveOperation>,
    },
    /// Replaces the tenant's policies.
    PutPolicies {
        /// The expected current version. The request fails if it does not match.
        expected: u64,
        /// The policies.
        policies: Box<Policies>,
    },
    /// Approves an operation.
    Approve {
        /// The approval ID.
        approval: ApprovalId,
        /// The fingerprint shown to the approver.
        fingerprint: Fingerprint,
        /// Time within which the operation must start, in milliseconds.
        valid_for_ms: u64,
    },
    /// Denies an approval request.
    Deny {
        /// The approval ID.
        approval: ApprovalId,
        /// The reason for the denial.
        reason: Reason,
    },
    /// Creates an allowance for a run.
    Allow {
        /// ID of the new approval.
        id: ApprovalId,
        /// The run.
        run: RunId,
        /// The scopes covered.
        scopes: Vec<Scope>,
        /// The actions covered.
        actions: Actions,
        /// Maximum number of operations.
        count: u32,
        /// Validity period, in milliseconds.
        valid_for_ms: u64,
    },
    /// Lets an interrupted or abandoned operation proceed.
    Recover {
        /// The operation to recover.
        operation: OperationId,
        /// The caller's lease.
        lease: LeaseId,
        /// The transition.
        recovery: Recovery,
    },
    /// Cancels an operation whose creator is about to claim another in its place.
    Replace {
        /// The operation to cancel.
        operation: OperationId,
    },
}

/// A transition of [`OperationRequest::Recover`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Recovery {
    /// Returns the operation to the queue, because its only attempt had no effect.
    Requeue,
    /// Makes the caller the executor of an operation of unknown outcome.
    Resume,
    /// Cancels a queued operation, to free its business key.
    Preempt,
}

impl OperationRequest {
    pub(crate) const fn required_permission(&self) -> Permission {
        match self {
            Self::Claim { .. }
            | Self::Start { .. }
            | Self::Complete { .. }
            | Self::Doubt { .. }
            | Self::Recover { .. } => Permission::Operate,
            Self::Cancel { .. } | Self::Replace { .. } => Permission::CancelOperation,
            Self::Resolve { .. } => Permission::Resolve,
            Self::PutPolicies { .. } => Permission::ManagePolicies,
            Self::Approve { .. } | Self::Deny { .. } | Self::Allow { .. } => Permission::Approve,
        }
    }

    /// Zeroes the server-generated IDs, which differ between retries.
    pub fn clear_generated_ids(&mut self) {
        if let Self::Claim { id, approval, .. } = self {
            (*id, *approval) = (OperationId::from_bits(0), ApprovalId::from_bits(0));
        } else if let Self::Allow { id, .. } = self {
            *id = ApprovalId::from_bits(0);
        } else if let Self::Replace { operation } = *self {
            // Old logs have the same request in either form, and a retry must match both.
            *self = Self::Cancel { operation };
        }
    }

    /// Returns whether the request creates persistent data. Existing operations can still finish when space
    /// is low.
    pub(crate) const fn grows(&self) -> bool {
        matches!(self, Self::Claim { .. } | Self::PutPolicies { .. } | Self::Allow { .. })
    }
}
