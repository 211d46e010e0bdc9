//! Operations and the approvals and policies that govern them.
//!
//! A claim binds an idempotency key to an operation. After any required approval, an executor starts it under
//! a lease and reports its outcome. Finished operations are archived and later evicted. This module must not
//! depend on what a command does.
//!
//! # Invariants
//! - An idempotency key identifies one operation.
//! - An operation has one executor at a time.
//! - A running operation becomes `unknown` in the log entry that ends its executor's lease.
//! - An approval is used once, and only for the operation shown to the approver.
pub(crate) mod approval;
mod archive;
pub(crate) mod claim;
pub(crate) mod command;
pub(crate) mod policy;
pub(crate) mod state;

pub(crate) mod lifecycle;
pub(crate) mod lookup;
pub(crate) mod names;
pub(crate) mod read;
mod recovery;
mod restore;
mod retention;
mod unapproved;

use crate::{
    access::{RequestContext, done, owner_of, state::records::RecordedResult},
    outcome::{ObjectKind, Refusal, Reply, Success, operation::OperationReply},
    state::{ApplyContext, State},
};
use alloc::boxed::Box;
use approval::allowances;
use command::OperationRequest;
use ringfence_protocol::api::CancelReason;

impl State {
    pub(crate) fn apply_operation_request(
        &mut self,
        context: &RequestContext,
        request: OperationRequest,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        match request {
            // A claim's key is stored with the operation and shares its lifetime.
            OperationRequest::Claim { id, approval, fingerprint, spec } => {
                self.check_direct_claim(context, &spec)?;
                let key = context.key.as_ref().map_or("", |key| &key.key);
                if let Some((worker, number)) = self.guarded_write_of(context, key) {
                    let claim = claim::Claim { id, approval, fingerprint, spec: *spec };
                    return self.claim_approval(context, (&worker, number), claim, apply);
                }
                let of_job = self.check_job_claim(context, key, &spec)?;

                let claim = claim::Claim { id, approval, fingerprint, spec: *spec };
                if of_job.is_some() {
                    self.recreate_unapproved(context, key, &claim, apply)?;
                }
                let claimed = self.claim(context, &claim, apply)?;
                self.record_job_claim(of_job, &claim.spec, &claimed.reply)?;
                Ok(claimed)
            }
            OperationRequest::PutPolicies { expected, policies } => {
                self.put_policies(context, expected, *policies, apply)
            }
            other @ (OperationRequest::Start { .. }
            | OperationRequest::Complete { .. }
            | OperationRequest::Cancel { .. }
            | OperationRequest::Replace { .. }
            | OperationRequest::Doubt { .. }
            | OperationRequest::Resolve { .. }
            | OperationRequest::Recover { .. }
            | OperationRequest::Approve { .. }
            | OperationRequest::Deny { .. }
            | OperationRequest::Allow { .. }) => self.apply_transition(context, other, apply),
        }
    }

    fn apply_transition(
        &mut self,
        context: &RequestContext,
        request: OperationRequest,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let owner = owner_of(&context.subject);
        if let Some(done) = self.replay(context, &owner)? {
            if let OperationRequest::Start { operation, .. } = request {
                self.operations.check_same_executor(context, operation)?;
            }
            return Ok(done);
        }
        if let Some(operation) = self.resolve_hold(context, &request) {
            self.record_key(context, &owner, RecordedResult::Operation(operation));
            return self.recorded_reply(context, RecordedResult::Operation(operation)).map(done);
        }
        if let Some(operation) = self.operations.replay_archived_outcome(context, &request, self.log_ms)? {
            let reply = self.operations.archived_reply(operation, None, self.log_ms)?;
            self.record_key(context, &owner, RecordedResult::Operation(operation));
            return Ok(Success { reply, replayed: true });
        }
        // Every transition emits an event, so no event means a replay. Recording an operation unknown again can
        // still add details, and resuming it changes only the executor.
        let events_before = apply.events.len();
        let may_add = matches!(request, OperationRequest::Doubt { .. } | OperationRequest::Recover { .. });
        let made = match request {
            OperationRequest::Start { operation, lease } => {
                self.gateway.check_direct(operation)?;
                RecordedResult::Operation(self.start_operation(context, operation, lease, apply)?)
            }
            OperationRequest::Complete { operation, ending } => {
                RecordedResult::Operation(self.complete_operation(context, operation, *ending, apply)?)
            }
            OperationRequest::Cancel { operation } => RecordedResult::Operation(self.cancel_operation(
                context,
                operation,
                CancelReason::Requested,
                apply,
            )?),
            OperationRequest::Replace { operation } => RecordedResult::Operation(self.cancel_operation(
                context,
                operation,
                CancelReason::Replaced,
                apply,
            )?),
            OperationRequest::Doubt { operation, doubt } => {
                RecordedResult::Operation(self.set_unknown(context, operation, doubt, apply)?)
            }
            OperationRequest::Resolve { operation, resolution } => {
                RecordedResult::Operation(self.resolve_operation(context, operation, *resolution, apply)?)
            }
            OperationRequest::Recover { operation, lease, recovery } => {
                RecordedResult::Operation(self.recover_operation(context, operation, lease, recovery, apply)?)
            }
            OperationRequest::Approve { approval, fingerprint, valid_for_ms } => {
                RecordedResult::Approval(self.approve(context, approval, fingerprint, valid_for_ms, apply)?)
            }
            OperationRequest::Deny { approval, reason } => {
                RecordedResult::Approval(self.deny(context, approval, &reason, apply)?)
            }
            OperationRequest::Allow { id, run, scopes, actions, count, valid_for_ms } => {
                let allowance =
                    allowances::AllowanceRequest { id, run, scopes, actions, count, valid_for_ms };
                RecordedResult::Approval(self.allow(context, allowance, apply)?)
            }
            OperationRequest::Claim { .. } | OperationRequest::PutPolicies { .. } => {
                unreachable!("claims and policy updates are handled by the caller")
            }
        };
        self.record_key(context, &owner, made);
        let replayed = apply.events.len() == events_before && !may_add;
        Ok(Success { reply: self.recorded_reply(context, made)?, replayed })
    }

    /// Builds a response from the current state of the operation or approval recorded for a key.
    pub(crate) fn recorded_reply(
        &self,
        context: &RequestContext,
        made: RecordedResult,
    ) -> Result<Reply, Refusal> {
        let reply = match made {
            RecordedResult::Operation(operation) => {
                let Some(known) = self.operations.get(operation) else {
                    return self.operations.archived_reply(operation, None, self.log_ms);
                };
                OperationReply::Operation(known.as_ref().clone())
            }
            RecordedResult::Approval(approval) => {
                let view = self.approval_view(approval, self.log_ms, context.wall);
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
        Ok(Reply::Operation(Box::new(reply)))
    }
}
