//! Transitions that let an interrupted or abandoned operation proceed without a person.
use super::{command::Recovery, state::tables::ApprovalRecord};
use crate::{
    access::RequestContext,
    outcome::{
        Refusal,
        operation::{ApprovalRefusal, OperationRefusal},
    },
    state::{ApplyContext, State},
    stored::text,
};
use alloc::{format, sync::Arc};
use ringfence_protocol::{
    LeaseId, Mode, OperationId, OperationState,
    api::{ApprovalState, CancelReason, Executor, Operation, RunState},
};

impl State {
    pub(crate) fn recover_operation(
        &mut self,
        context: &RequestContext,
        id: OperationId,
        lease: LeaseId,
        recovery: Recovery,
        apply: &mut ApplyContext,
    ) -> Result<OperationId, Refusal> {
        // Without a key, a delayed send of a requeue would apply to a later attempt under the same lease.
        context.key.as_ref().ok_or(OperationRefusal::KeyMissing)?;
        match recovery {
            Recovery::Requeue => self.requeue_operation(context, id, lease, apply)?,
            Recovery::Resume => self.resume_operation(context, id, lease, apply)?,
            Recovery::Preempt => self.preempt_operation(context, id, lease, apply)?,
        }
        Ok(id)
    }

    fn requeue_operation(
        &mut self,
        context: &RequestContext,
        id: OperationId,
        lease: LeaseId,
        apply: &mut ApplyContext,
    ) -> Result<(), Refusal> {
        let mut operation = self.started_operation(context, id)?;
        let reject = |why| Err(Refusal::InvalidTransition(format!("cannot requeue {id}: {why}").into()));
        let Some(executor) = operation.executor.filter(|_| !operation.state.is_terminal()) else {
            return reject("the operation has ended; read its result");
        };
        if executor.lease != lease {
            return reject("another lease started the operation; name the lease of your own attempt");
        }
        if operation.is_resumed {
            return reject("an earlier attempt may still take effect; resume or resolve the operation");
        }
        // Only the executor knows that it sent nothing. A restore ends its run, and may hide later attempts.
        let is_active = self.lessor.run(executor.run).is_some_and(|run| run.state == RunState::Active);
        if !(is_active && (context.subject.run.is_some() || executor.by_creator)) {
            return Err(Refusal::Forbidden(format!(
                "only the active run that started {id} can requeue it; check the target, then resolve the \
                 operation with evidence"
            ).into()));
        }
        let approval = operation.approval.and_then(|id| self.operations.approval(id));
        let is_overdue = approval.is_some_and(|record| record.until_ms <= self.log_ms);
        operation.result = None;
        operation.set_detail(None);
        self.return_to_queue(operation, apply);
        let queued = self.operations.get(id).filter(|operation| is_overdue && operation.has_not_begun());
        if let Some(operation) = queued.map(Arc::clone) {
            // The expiry of the approval would cancel the operation, and with it the key.
            self.require_reapproval(&operation, None, apply);
        }
        Ok(())
    }

    /// Returns a started operation to the queue, and makes its approval usable again unless a freeze voids it.
    pub(crate) fn return_to_queue(&mut self, mut operation: Operation, apply: &mut ApplyContext) {
        let (approval, is_frozen) =
            (operation.approval, self.gateway_freeze_reason(&operation.tenant).is_some());
        (operation.state, operation.executor, operation.started_at) = (OperationState::Queued, None, None);
        self.store_operation(operation, apply);
        if let Some(id) = approval
            && let Some(record) = self.operations.approval(id)
        {
            let record = ApprovalRecord { state: ApprovalState::Approved, ..record.as_ref().clone() };
            self.operations.store_approval(id, record, apply, self.features(), self.log_ms);
            self.void_if_frozen(id, apply);
            if is_frozen {
                self.expire_approval(id, apply);
            }
        }
    }

    /// Replaces the executor. The state stays `unknown`, because the earlier attempt may still take effect.
    pub(crate) fn resume_operation(
        &mut self,
        context: &RequestContext,
        id: OperationId,
        lease: LeaseId,
        apply: &mut ApplyContext,
    ) -> Result<(), Refusal> {
        let mut operation = self.own_operation(context, id)?;
        self.gateway.check_direct(id)?;
        if operation.state != OperationState::Unknown {
            return Err(Refusal::InvalidTransition(
                format!(
                    "cannot resume {id} in state {}; only an operation of unknown outcome can be resumed",
                    operation.state
                )
                .into(),
            ));
        }
        let run = self.check_lease_covers(context, lease, &operation)?;
        self.check_may_write(&operation, lease)?;
        self.check_job_start(run, &operation)?;
        // The earlier attempt may never have arrived, so this one must satisfy the current policy.
        let requirements = self.requirements_of(&operation)?;
        if !requirements.needs_no_approval() {
            let approval = operation.approval.and_then(|id| self.operations.approval(id));
            if !approval.is_some_and(|record| self.still_approves(record, requirements.approval))
                || self.operations.uses_other_runs_allowance(&operation, run)
            {
                return Err(ApprovalRefusal::Required.into());
            }
            if let Some(reason) = self.freeze_reason(&operation.tenant) {
                return Err(Refusal::Forbidden(format!(
                    "cannot resume {id} during a freeze ({reason}); try again after `ringfence gateway unfreeze`"
                ).into()));
            }
        }
        operation.executor = Some(Executor { run, lease, by_creator: context.subject.run.is_none() });
        operation.is_resumed = true;
        self.store_operation(operation, apply);
        Ok(())
    }

    /// Cancels a queued operation for the exclusive holder of its resources, who could block it anyway.
    fn preempt_operation(
        &mut self,
        context: &RequestContext,
        id: OperationId,
        lease: LeaseId,
        apply: &mut ApplyContext,
    ) -> Result<(), Refusal> {
        let operation = self.operation_of(&context.subject, id)?.as_ref().clone();
        self.gateway.check_direct(id)?;
        let reject = |why| Err(Refusal::InvalidTransition(format!("cannot preempt {id}: {why}").into()));
        if operation.business_key.is_none() {
            return reject("the operation has no business key; its owner or an admin can cancel it");
        }
        if operation.state != OperationState::Queued {
            return reject("the operation is not queued; read it again and wait for its outcome");
        }
        self.check_lease_covers(context, lease, &operation)?;
        let entries = self.lessor.lease(lease).map_or(&[][..], |record| &record.write_set);
        let is_exclusive = |resource| {
            entries.iter().any(|entry| entry.mode == Mode::Exclusive && entry.scope.covers(resource))
        };
        if !operation.resources().all(is_exclusive) {
            return reject("the lease is not exclusive; acquire an exclusive lease on its resources");
        }
        self.operations.supersede_approval_of(&operation, None, apply, self.features(), self.log_ms);
        self.set_canceled(operation, CancelReason::Preempted, Some(&text::preemption_note(lease)), apply);
        Ok(())
    }
}
