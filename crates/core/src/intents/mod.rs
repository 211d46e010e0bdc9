//! Operations and the approvals and policies that govern them, available from feature level
//! [`OPERATIONS`](level::OPERATIONS).
//!
//! A claim binds an idempotency key to an operation. After any required approval, an executor starts it under
//! a lease and reports its outcome. Finished operations are archived and later evicted. This module must not
//! depend on what a command does.
//!
//! # Invariants
//! - An idempotency key identifies one operation.
//! - An operation has one executor.
//! - A running operation becomes `unknown` in the log entry that ends its executor's lease.
//! - An approval is used once, and only for the operation shown to the approver.
mod allowances;
mod approvals;
mod archive;
mod bounds;
mod check;
mod claim;
mod classes;
mod course;
mod grant_rules;
mod invariants;
mod overtaken;
mod policies;
mod read;
mod refusal;
mod restored;
mod retention;
mod statements;
mod tables;
mod values;

pub use archive::Archived;
pub use classes::{RetentionClass, RetentionClasses};
pub use grant_rules::grant_rules;
pub use policies::{PolicyEvaluator, Requirements};
pub use read::{OperationFilter, OperationListing, StoredOperation, fill_operation_details};
pub use refusal::{ApprovalRefusal, OperationRefusal, ReviewedVersion, etag};
pub use retention::Retention;
pub use statements::Signable;
pub(crate) use tables::OperationTables;

use crate::{
    ask::{RequestContext, owner_of},
    level, limits,
    outcome::{GrantedLease, ObjectKind, Refusal, Reply, Success},
    permission::Permission,
    records::RecordedResult,
    state::{ApplyContext, State},
};
use alloc::{boxed::Box, sync::Arc, vec::Vec};
use ringfence_protocol::{
    Action, ApprovalId, Fingerprint, LeaseId, OperationId, Reason, RunId, Scope,
    body::{
        Actions, Approval, CompleteOperation, CreateOperation, DoubtOperation, Operation, Policies,
        PoliciesV2, ResolveOperation,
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
        wish: Box<CreateOperation>,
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
}

/// The response to an operation, approval or policy request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationReply {
    /// The current state of the operation.
    Operation(Operation),
    /// A reference to a finished operation in the archive.
    Archived(Archived),
    /// The current state of the approval, without its signed statement. See [`State::read_approval`].
    Approval(Approval),
    /// The policies and their version.
    Policies(u64, Arc<Policies>),
    /// A lease, with the actions that require approval for each write set entry.
    Lease(GrantedLease, Vec<Vec<Action>>),
}

impl State {
    pub(crate) fn apply_operation_request(
        &mut self,
        ask: &RequestContext,
        intent: OperationRequest,
        turn: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        match intent {
            // A claim's key is stored with the operation and shares its lifetime.
            OperationRequest::Claim { id, approval, fingerprint, wish } => {
                self.claim(ask, &claim::Claim { id, approval, fingerprint, wish: *wish }, turn)
            }
            OperationRequest::PutPolicies { expected, policies } => {
                self.put_policies(ask, expected, *policies, Vec::new(), turn)
            }
            OperationRequest::PutPoliciesV2 { expected, policies, statement_at_start } => {
                self.put_policies(ask, expected, *policies, statement_at_start, turn)
            }
            other @ (OperationRequest::Start { .. }
            | OperationRequest::Complete { .. }
            | OperationRequest::Cancel { .. }
            | OperationRequest::Doubt { .. }
            | OperationRequest::Resolve { .. }
            | OperationRequest::Approve { .. }
            | OperationRequest::Deny { .. }
            | OperationRequest::Allow { .. }) => self.apply_transition(ask, other, turn),
        }
    }

    fn apply_transition(
        &mut self,
        ask: &RequestContext,
        intent: OperationRequest,
        turn: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let owner = owner_of(&ask.subject);
        if let Some(done) = self.replay(ask, &owner)? {
            if let OperationRequest::Start { operation, .. } = intent {
                self.check_same_executor(ask, operation)?;
            }
            return Ok(done);
        }
        if let Some(operation) = self.replay_archived_outcome(ask, &intent)? {
            let reply = self.archived_reply(operation, None)?;
            self.record_key(ask, &owner, RecordedResult::Operation(operation));
            return Ok(Success { reply, replayed: true });
        }
        // Every transition emits an event, so no event means a replay. Marking an operation unknown again can
        // still add details.
        let (told, may_add) = (turn.events.len(), matches!(intent, OperationRequest::Doubt { .. }));
        let made = match intent {
            OperationRequest::Start { operation, lease } => {
                RecordedResult::Operation(self.start_operation(ask, operation, lease, turn)?)
            }
            OperationRequest::Complete { operation, ending } => {
                RecordedResult::Operation(self.complete_operation(ask, operation, *ending, turn)?)
            }
            OperationRequest::Cancel { operation } => {
                RecordedResult::Operation(self.cancel_operation(ask, operation, turn)?)
            }
            OperationRequest::Doubt { operation, doubt } => {
                RecordedResult::Operation(self.mark_unknown(ask, operation, doubt, turn)?)
            }
            OperationRequest::Resolve { operation, resolution } => {
                RecordedResult::Operation(self.resolve_operation(ask, operation, *resolution, turn)?)
            }
            OperationRequest::Approve { approval, fingerprint, valid_for_ms } => {
                RecordedResult::Approval(self.approve(ask, approval, fingerprint, valid_for_ms, turn)?)
            }
            OperationRequest::Deny { approval, reason } => {
                RecordedResult::Approval(self.deny(ask, approval, reason, turn)?)
            }
            OperationRequest::Allow { id, run, scopes, actions, count, valid_for_ms } => {
                let allowance =
                    allowances::AllowanceRequest { id, run, scopes, actions, count, valid_for_ms };
                RecordedResult::Approval(self.allow(ask, allowance, turn)?)
            }
            OperationRequest::Claim { .. }
            | OperationRequest::PutPolicies { .. }
            | OperationRequest::PutPoliciesV2 { .. } => {
                unreachable!("claims and policy updates are handled by the caller")
            }
        };
        self.record_key(ask, &owner, made);
        let replayed = turn.events.len() == told && !may_add;
        Ok(Success { reply: self.recorded_reply(ask, made)?, replayed })
    }

    /// Builds a response from the current state of the operation or approval recorded for a key.
    pub(crate) fn recorded_reply(
        &self,
        ask: &RequestContext,
        made: RecordedResult,
    ) -> Result<Reply, Refusal> {
        let reply = match made {
            RecordedResult::Operation(operation) => {
                let Some(known) = self.intents.operation(operation) else {
                    return self.archived_reply(operation, None);
                };
                OperationReply::Operation(known.as_ref().clone())
            }
            RecordedResult::Approval(approval) => {
                let view = self.approval_view(approval, self.log_ms, ask.wall);
                OperationReply::Approval(view.ok_or(Refusal::NotFound(ObjectKind::Approval))?)
            }
            RecordedResult::Run(_)
            | RecordedResult::Lease(_)
            | RecordedResult::LeaseOver(..)
            | RecordedResult::Canceled
            | RecordedResult::Token(_) => {
                unreachable!("expected an operation or approval")
            }
        };
        Ok(Reply::Intent(Box::new(reply)))
    }
}

impl OperationRequest {
    /// Builds the request that replaces a tenant's policies, in the oldest variant that can express it.
    #[must_use]
    pub fn put_policies(expected: u64, policies: PoliciesV2) -> Self {
        let (policies, statement_at_start) = policies.into_parts();
        let policies = Box::new(policies);
        if statement_at_start.is_empty() {
            Self::PutPolicies { expected, policies }
        } else {
            Self::PutPoliciesV2 { expected, policies, statement_at_start }
        }
    }

    pub(crate) fn level(&self) -> u32 {
        let waits_over_a_day = |policies: &Policies| {
            policies.rules.iter().any(|rule| rule.approve_within_ms > Some(*limits::APPROVAL_MS.end()))
        };
        let is_new = matches!(self, Self::PutPoliciesV2 { .. })
            || matches!(self, Self::PutPolicies { policies, .. } if waits_over_a_day(policies));
        if is_new { level::AUTHORITY } else { level::OPERATIONS }
    }

    pub(crate) const fn required_permission(&self) -> Permission {
        match self {
            Self::Claim { .. } | Self::Start { .. } | Self::Complete { .. } | Self::Doubt { .. } => {
                Permission::Operate
            }
            Self::Cancel { .. } => Permission::CallOff,
            Self::Resolve { .. } => Permission::Resolve,
            Self::PutPolicies { .. } | Self::PutPoliciesV2 { .. } => Permission::ManagePolicies,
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
            Self::Claim { .. } | Self::PutPolicies { .. } | Self::PutPoliciesV2 { .. } | Self::Allow { .. }
        )
    }
}
