//! The operation lifecycle, from start by a single executor to a known outcome.
use super::{
    approval::reason,
    state::{
        Operations,
        tables::{ApprovalTimer, OperationIndex},
    },
};
use crate::{
    access::{RequestContext, Subject},
    freeze::check_unfrozen,
    limits,
    outcome::{
        Event, ObjectKind, Refusal,
        operation::{ApprovalRefusal, OperationRefusal},
    },
    permission::Caller,
    state::{ApplyContext, State},
    stored::text,
    upgrade::features::Features,
};
use alloc::{format, sync::Arc, vec::Vec};
use ringfence_protocol::{
    LeaseId, OperationId, OperationState, Reason, Role, RunId,
    api::{
        ApprovalState, Authority, CancelReason, CompleteOperation, DoubtOperation, Executor, Operation,
        OperationResult, ResolveOperation,
    },
    planted::{self, Bug},
    problem::EndReason,
    refusal::{Cause, Violation},
    upgrade::sentences,
};

/// Maximum number of operations of unknown outcome listed for one lease.
const MAX_UNKNOWN_LISTED: usize = 100;

impl State {
    /// Stores an operation and emits an event if its state changed.
    pub(crate) fn store_operation(&mut self, mut operation: Operation, apply: &mut ApplyContext) {
        let stored = self.operations.get(operation.id).map(Arc::clone);
        let before = stored.as_ref().map(|before| before.state);
        if operation.state != OperationState::Unknown {
            (operation.settles_at, operation.is_settled) = (None, false);
        }
        if before != Some(operation.state) {
            apply.events.push(Event::Operation {
                tenant: operation.tenant.clone(),
                operation: operation.id,
                run: operation.executor.map(|executor| executor.run).or(operation.run),
                resources: operation.resources().cloned().collect(),
                action: operation.action.clone(),
                from: before,
                to: operation.state,
            });
            if operation.state.is_terminal() {
                self.operations.queue_finished(operation.id, self.log_ms);
                operation.is_resumed = false;
                if let Some(approval) = operation.approval {
                    self.operations.withdraw(approval, apply, self.features(), self.log_ms);
                }
            }
        }
        self.update_job_entries(&operation);
        let (id, state) = (operation.id, operation.state);
        if before == Some(state) {
            self.operations.put(operation);
        } else {
            let call = self.gateway.call(id).filter(|call| call.write.is_some()).cloned();
            self.gateway.track_call(&operation, before, self.log_ms);
            self.operations.put(operation);
            self.follow_transition(id, stored.as_deref(), call.as_ref(), apply);
        }
        self.settle_admission(id, state, apply);
    }

    /// Looks up an operation in the caller's tenant.
    pub(crate) fn operation_of(
        &self,
        subject: &Subject,
        id: OperationId,
    ) -> Result<&Arc<Operation>, Refusal> {
        let tenant = subject.tenant()?;
        let operation = self.operations.get(id).filter(|operation| operation.tenant == *tenant);
        let operation = operation.ok_or(Refusal::NotFound(ObjectKind::Operation))?;
        if self.features().limits_operations_to_allow_list() {
            self.check_allowed(subject, &operation.resource, &operation.steps)?;
        }
        Ok(operation)
    }

    /// Looks up an operation that the caller's principal created.
    pub(crate) fn own_operation(
        &self,
        context: &RequestContext,
        id: OperationId,
    ) -> Result<Operation, Refusal> {
        let operation = self.operation_of(&context.subject, id)?;
        if context.subject.principal.as_ref() == Some(&operation.created_by) {
            return Ok(operation.as_ref().clone());
        }
        Err(Refusal::Forbidden(Violation::OtherOwner(id, operation.created_by.clone()).into()))
    }

    /// Looks up an operation started by the caller or by a run that the caller created.
    pub(crate) fn started_operation(
        &self,
        context: &RequestContext,
        id: OperationId,
    ) -> Result<Operation, Refusal> {
        let operation = self.own_operation(context, id)?;
        self.gateway.check_direct(id)?;
        let Some(executor) = operation.executor else {
            return Err(Refusal::InvalidTransition(
                format!(
                    "{id} has not been started (state: {}); only a started operation can have an outcome",
                    operation.state
                )
                .into(),
            ));
        };
        if context.subject.run.is_none_or(|run| run == executor.run) {
            return Ok(operation);
        }
        Err(Refusal::Forbidden(
            format!(
                "{id} was started by {}; use that run's credential, or have an orchestrator resolve it \
             with evidence",
                executor.run
            )
            .into(),
        ))
    }

    /// Checks that the caller's lease permits the whole operation, and returns the lease's run.
    pub(crate) fn check_lease_covers(
        &self,
        context: &RequestContext,
        lease: LeaseId,
        operation: &Operation,
    ) -> Result<RunId, Refusal> {
        let run = self.run_of_lease(context, lease)?;
        self.acts_for(context, lease, run)?;
        let Some(record) = self.lessor.lease(lease) else {
            return Err(Refusal::InvalidTransition(Violation::NotGranted(lease).into()));
        };
        if let Some(end) = record.end() {
            return Err(Refusal::LeaseEnded { lease, reason: end.reason });
        }
        if !self.lessor.is_active(run) {
            return Err(Refusal::LeaseEnded { lease, reason: EndReason::RunEnded });
        }
        // Such a write can have several leases, which its start has checked.
        if self.gateway.write_record(operation.id).is_some() && !operation.other_resources.is_empty() {
            return Ok(run);
        }
        let writes = self.lessor.run(run).is_some_and(|run| run.authority == Authority::Write);
        for part in self.leased_parts(operation) {
            let entry = record.write_set.iter().find(|entry| entry.scope.covers(part.resource));
            let entry = entry.ok_or_else(|| Refusal::OutOfScope(part.resource.clone()))?;
            if !(writes && entry.mode.may_write() && entry.actions.allows(part.action)) {
                return Err(Refusal::ActionNotPermitted {
                    resource: part.resource.clone(),
                    action: part.action.clone(),
                });
            }
        }
        Ok(run)
    }

    pub(crate) fn start_operation(
        &mut self,
        context: &RequestContext,
        id: OperationId,
        lease: Option<LeaseId>,
        apply: &mut ApplyContext,
    ) -> Result<OperationId, Refusal> {
        let mut operation = self.own_operation(context, id)?;
        if planted::has(Bug::SecondExecutor) && operation.state == OperationState::Running {
            operation.state = OperationState::Queued;
        }
        let state = operation.state;
        if state == OperationState::Running {
            return Err(
                OperationRefusal::InProgress { operation: id, state, resource: operation.resource }.into()
            );
        }
        if state == OperationState::Unknown {
            return Err(OperationRefusal::OutcomeUnknown(id).into());
        }
        if operation.has_not_begun() {
            check_unfrozen(self.freezes.of_operation(&operation))?;
        }
        let requirements = self.requirements_of(&operation)?;
        if operation.state != OperationState::Queued {
            if state == OperationState::AwaitingApproval || self.operations.was_refused(&operation) {
                self.check_approved(&operation, &requirements)?;
            }
            return Err(Refusal::InvalidTransition(
                format!("cannot start {id} in state {state}; only a queued operation can start").into(),
            ));
        }
        let lease = lease.or(operation.lease).ok_or_else(|| {
            crate::fields::invalid(
                "lease",
                "`lease` is required to start an operation that was created without one",
            )
        })?;
        let run = self.check_lease_covers(context, lease, &operation)?;
        check_unfrozen(self.freeze_of_lease(lease))?;
        self.check_job_start(run, &operation)?;
        self.check_approved(&operation, &requirements)?;
        if (!requirements.needs_no_approval() && self.operations.uses_other_runs_allowance(&operation, run))
            || self.uses_other_runs_budget(&operation, run)
        {
            return Err(ApprovalRefusal::Required.into());
        }
        if !self.is_gateway_call(id) {
            self.check_order(&operation)?;
        }
        // The write can get a grant, or have an effect, without a renewal.
        self.lessor.collect(lease, self.log_ms, &mut self.deadlines);
        self.charge_budgets(&operation, run);
        self.operations.end_approval_of(
            &operation,
            ApprovalState::Consumed,
            None,
            apply,
            self.features(),
            self.log_ms,
        );
        operation.state = OperationState::Running;
        operation.executor = Some(Executor { run, lease, by_creator: context.subject.run.is_none() });
        operation.started_at = Some(apply.wall);
        if self.features().explains_queued_writes() && self.is_gateway_call(id) {
            operation.set_detail(None);
        }
        self.store_operation(operation, apply);
        Ok(id)
    }

    /// Records an operation's outcome. The executor can report it even after the operation has become
    /// `unknown`.
    pub(crate) fn complete_operation(
        &mut self,
        context: &RequestContext,
        id: OperationId,
        ending: CompleteOperation,
        apply: &mut ApplyContext,
    ) -> Result<OperationId, Refusal> {
        let operation = self.started_operation(context, id)?;
        let CompleteOperation { state, result } = ending;
        if operation.state.is_terminal() {
            let is_same = operation.state == state.state() && operation.result == result;
            return if is_same { Ok(id) } else { Err(invalid_transition(&operation)) };
        }
        let was_at_it =
            context.subject.run.is_some() || operation.executor.is_some_and(|executor| executor.by_creator);
        if operation.state == OperationState::Unknown && !was_at_it {
            return Err(Refusal::Forbidden(
                format!(
                    "{id} was started by a run and its outcome is unknown; check the target, then \
                 resolve the operation with evidence"
                )
                .into(),
            ));
        }
        self.end_operation(operation, state.state(), result, apply);
        Ok(id)
    }

    pub(crate) fn resolve_operation(
        &mut self,
        context: &RequestContext,
        id: OperationId,
        resolution: ResolveOperation,
        apply: &mut ApplyContext,
    ) -> Result<OperationId, Refusal> {
        let mut operation = self.operation_of(&context.subject, id)?.as_ref().clone();
        self.jobs.check_worker_resolves_own(&context.subject, &operation)?;
        let ResolveOperation { state, result, evidence } = resolution;
        if operation.state != OperationState::Unknown {
            let is_same = operation.state == state.state() && operation.evidence.as_ref() == Some(&evidence);
            return if is_same { Ok(id) } else { Err(invalid_transition(&operation)) };
        }
        operation.evidence = Some(evidence);
        operation.resolved_by.clone_from(&context.subject.principal);
        let result = result.or_else(|| operation.result.clone());
        self.end_operation(operation, state.state(), result, apply);
        Ok(id)
    }

    pub(crate) fn end_operation(
        &mut self,
        mut operation: Operation,
        state: OperationState,
        result: Option<OperationResult>,
        apply: &mut ApplyContext,
    ) {
        operation.state = state;
        operation.result = result;
        operation.ended_at = Some(apply.wall);
        self.store_operation(operation.clone(), apply);
        if state == OperationState::Succeeded {
            self.supersede_by_operation(&operation, apply);
        }
    }

    pub(crate) fn cancel_operation(
        &mut self,
        context: &RequestContext,
        id: OperationId,
        why: CancelReason,
        apply: &mut ApplyContext,
    ) -> Result<OperationId, Refusal> {
        let operation = match context.subject.caller {
            // The creator may be gone while the operation still blocks others.
            Caller::Role(Role::Admin) => self.operation_of(&context.subject, id)?.as_ref().clone(),
            Caller::Role(_) | Caller::Run | Caller::Gateway => self.own_operation(context, id)?,
        };
        self.check_may_change(context, &operation)?;
        if operation.state == OperationState::Canceled {
            return Ok(id);
        }
        if !operation.has_not_begun() {
            return Err(invalid_transition(&operation));
        }
        self.operations.supersede_approval_of(&operation, None, apply, self.features(), self.log_ms);
        self.set_canceled(operation, why, None, apply);
        Ok(id)
    }

    /// A run that may only propose cannot cancel or change the operation of another run.
    pub(crate) fn check_may_change(
        &self,
        context: &RequestContext,
        operation: &Operation,
    ) -> Result<(), Refusal> {
        let run = context.subject.run.and_then(|run| self.lessor.run(run));
        if self.features().protects_operations_from_proposers()
            && run.is_some_and(|run| run.authority != Authority::Write)
            && operation.run != context.subject.run
        {
            return Err(Refusal::Forbidden(
                format!(
                    "{} belongs to another run, and this run may only propose; use the orchestrator's token",
                    operation.id
                )
                .into(),
            ));
        }
        Ok(())
    }

    /// Cancels an operation that has not started.
    pub(crate) fn set_canceled(
        &mut self,
        mut operation: Operation,
        why: CancelReason,
        note: Option<&str>,
        apply: &mut ApplyContext,
    ) {
        operation.state = OperationState::Canceled;
        operation.cancel_reason = Some(why);
        operation.set_detail(reason(&text::cancellation(why, note)));
        operation.ended_at = Some(apply.wall);
        self.store_operation(operation, apply);
    }

    pub(crate) fn set_unknown(
        &mut self,
        context: &RequestContext,
        id: OperationId,
        doubt: DoubtOperation,
        apply: &mut ApplyContext,
    ) -> Result<OperationId, Refusal> {
        let mut operation = self.started_operation(context, id)?;
        if operation.state.is_terminal() {
            return Err(invalid_transition(&operation));
        }
        operation.state = OperationState::Unknown;
        if doubt.detail.is_some() {
            operation.set_detail(doubt.detail);
        }
        if let Some(reference) = doubt.reference {
            operation.result.get_or_insert_default().reference = Some(reference);
        }
        self.store_operation(operation, apply);
        Ok(id)
    }

    /// Records the running operations of an ended lease as `unknown`, because a write may still be in flight.
    /// Returns whether the lease has any unknown operations.
    pub(crate) fn set_unknown_under(
        &mut self,
        lease: LeaseId,
        why: EndReason,
        apply: &mut ApplyContext,
    ) -> bool {
        let begun: Vec<_> = self.operations.listed(OperationIndex::Under(lease), None).cloned().collect();
        let is_in_doubt = !begun.is_empty();
        for operation in begun.into_iter().filter(|operation| operation.state == OperationState::Running) {
            let mut operation = operation.as_ref().clone();
            operation.state = OperationState::Unknown;
            set_cause(&mut operation, Cause::LeaseEnded(why), self.features());
            self.store_operation(operation, apply);
        }
        is_in_doubt
    }

    /// Returns the operations started under a lease whose outcome is unknown.
    #[must_use]
    pub fn unknown_under(&self, lease: LeaseId) -> Vec<OperationId> {
        self.operations.iter_unknown(lease).take(MAX_UNKNOWN_LISTED).collect()
    }

    /// Processes due expirations and evictions of approvals and operations.
    pub(crate) fn advance_operations(&mut self, apply: &mut ApplyContext) {
        let mut left = limits::MAX_EXPIRATIONS_PER_ENTRY;
        while left > 0
            && let Some(due) = self.operations.pop_due_timer(self.log_ms)
        {
            left -= 1;
            match due {
                ApprovalTimer::EndApproval(approval) => self.expire_approval(approval, apply),
                ApprovalTimer::CallOff(operation, approval) => {
                    self.cancel_superseded(operation, approval, apply);
                }
                ApprovalTimer::ForgetApproval(approval) => self.operations.evict_approval(approval),
            }
        }
        self.apply_retention(apply);
        self.operations.evict_withdrawals(self.log_ms);
        self.expire_gateway_calls(apply);
    }
}

impl Operations {
    /// Returns whether an operation was canceled because its approval was denied or expired.
    fn was_refused(&self, operation: &Operation) -> bool {
        let record = operation.approval.and_then(|id| self.approval(id));
        operation.state == OperationState::Canceled
            && record
                .is_some_and(|record| matches!(record.state, ApprovalState::Denied | ApprovalState::Expired))
    }

    /// Rejects a replayed start if another run of the same principal started the operation with the same key.
    pub(crate) fn check_same_executor(
        &self,
        context: &RequestContext,
        id: OperationId,
    ) -> Result<(), Refusal> {
        let Some(operation) = self.get(id) else { return Ok(()) };
        let (Some(run), Some(executor)) = (context.subject.run, operation.executor) else { return Ok(()) };
        if run == executor.run || operation.state != OperationState::Running {
            return Ok(());
        }
        let (state, resource) = (operation.state, operation.resource.clone());
        Err(OperationRefusal::InProgress { operation: id, state, resource }.into())
    }

    /// Returns whether a lease has an operation whose outcome is unknown.
    pub(crate) fn is_in_doubt(&self, lease: LeaseId) -> bool {
        self.iter_unknown(lease).next().is_some()
    }

    fn iter_unknown(&self, lease: LeaseId) -> impl Iterator<Item = OperationId> {
        let begun = self.listed(OperationIndex::Under(lease), None);
        begun.filter(|operation| operation.state == OperationState::Unknown).map(|operation| operation.id)
    }
}

fn invalid_transition(operation: &Operation) -> Refusal {
    Refusal::InvalidTransition(
        format!("{} is in state {}, which does not allow this request", operation.id, operation.state).into(),
    )
}

/// Explains an operation's state, in the form that all members store at the current level.
pub(crate) fn set_cause(operation: &mut Operation, cause: Cause, features: Features) {
    if features.stores_causes() {
        (operation.detail, operation.cause) = (None, Some(cause.into()));
    } else {
        operation.set_detail(Some(Reason::shortened(&sentences::of_cause(&cause))));
    }
}
