//! Requests for operations, approvals and policies.
use crate::{level, limits, permission::Permission};
use alloc::{boxed::Box, vec::Vec};
use ringfence_protocol::{
    ApprovalId, Fingerprint, LeaseId, OperationId, Reason, RunId, Scope,
    body::{
        Actions, CompleteOperation, CreateOperation, DoubtOperation, Policies, PoliciesV2, ResolveOperation,
    },
};
use serde::{Deserialize, Serialize};

/// An operation, approval or policy request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Marks an operation's outcome as unknown.
    Doubt {
        /// The operation to mark.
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
    /// [`Self::PutPolicies`] with `statement: at_start` in at least one rule.
    PutPoliciesV2 {
        /// The version that is replaced.
        expected: u64,
        /// The policies.
        policies: Box<Policies>,
        /// The indexes of those rules.
        statement_at_start: Vec<usize>,
    },
    /// [`Self::PutPoliciesV2`] with `operation_retention_days`.
    PutPoliciesV3 {
        /// The version that the caller expects to replace.
        expected: u64,
        /// The new policies.
        policies: Box<Policies>,
        /// Indexes of the rules that set `statement: at_start`.
        statement_at_start: Vec<usize>,
        /// Retention of the tenant's finished operations, in days.
        retention_days: u16,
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
    /// Builds the request that replaces a tenant's policies, in the oldest variant that can express it.
    #[must_use]
    pub fn put_policies(expected: u64, policies: PoliciesV2) -> Self {
        let retention_days = policies.operation_retention_days;
        let (policies, statement_at_start) = policies.into_parts();
        let policies = Box::new(policies);
        if let Some(retention_days) = retention_days {
            Self::PutPoliciesV3 { expected, policies, statement_at_start, retention_days }
        } else if statement_at_start.is_empty() {
            Self::PutPolicies { expected, policies }
        } else {
            Self::PutPoliciesV2 { expected, policies, statement_at_start }
        }
    }

    pub(crate) fn level(&self) -> u32 {
        if matches!(self, Self::Recover { .. }) {
            return level::FIDELITY;
        }
        if matches!(self, Self::PutPoliciesV3 { .. }) {
            return level::ARCHIVE;
        }
        let waits_over_a_day = |policies: &Policies| {
            policies.rules.iter().any(|rule| rule.approve_within_ms > Some(*limits::APPROVAL_MS.end()))
        };
        let is_new = matches!(self, Self::PutPoliciesV2 { .. })
            || matches!(self, Self::PutPolicies { policies, .. } if waits_over_a_day(policies));
        if is_new { level::AUTHORITY } else { level::OPERATIONS }
    }

    pub(crate) const fn required_permission(&self) -> Permission {
        match self {
            Self::Claim { .. }
            | Self::Start { .. }
            | Self::Complete { .. }
            | Self::Doubt { .. }
            | Self::Recover { .. } => Permission::Operate,
            Self::Cancel { .. } => Permission::CancelOperation,
            Self::Resolve { .. } => Permission::Resolve,
            Self::PutPolicies { .. } | Self::PutPoliciesV2 { .. } | Self::PutPoliciesV3 { .. } => {
                Permission::ManagePolicies
            }
            Self::Approve { .. } | Self::Deny { .. } | Self::Allow { .. } => Permission::Approve,
        }
    }

    /// Zeroes the server-generated IDs, which differ between retries.
    pub fn clear_generated_ids(&mut self) {
        if let Self::Claim { id, approval, .. } = self {
            (*id, *approval) = (OperationId::from_bits(0), ApprovalId::from_bits(0));
        } else if let Self::Allow { id, .. } = self {
            *id = ApprovalId::from_bits(0);
        }
    }

    /// Returns whether the request creates persistent data. Existing operations can still finish when space
    /// is low.
    pub(crate) const fn grows(&self) -> bool {
        matches!(
            self,
            Self::Claim { .. }
                | Self::PutPolicies { .. }
                | Self::PutPoliciesV2 { .. }
                | Self::PutPoliciesV3 { .. }
                | Self::Allow { .. }
        )
    }
}
