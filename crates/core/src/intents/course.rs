//! The course of an operation: one executor, and an end that somebody knows.
use super::{
    ApprovalRefusal, IntentRefusal,
    approvals::reason,
    policies::parts_of_operation,
    tables::{Due, List},
};
use crate::{
    ask::{Ask, Subject},
    limits,
    outcome::{Event, Refusal, Thing},
    permission::Caller,
    state::{State, Turn},
};
use alloc::{format, sync::Arc, vec::Vec};
use ringfence_protocol::{
    LeaseId, OperationId, OperationState, Role, RunId,
    body::{
        ApprovalState, Authority, CompleteOperation, DoubtOperation, Executor, Operation, OperationResult,
        ResolveOperation,
    },
    planted::{self, Bug},
    problem::EndReason,
};

/// The most operations in doubt that are listed for one lease.
const MAX_DOUBTED: usize = 100;

impl State {
    /// Puts an operation in place, and tells what became of it.
    pub(super) fn settle_operation(&mut self, operation: Operation, turn: &mut Turn) {
        let before = self.intents.operation(operation.id).map(|before| before.state);
        if before != Some(operation.state) {
            turn.events.push(Event::Operation {
                tenant: operation.tenant.clone(),
                operation: operation.id,
                run: operation.executor.map(|executor| executor.run).or(operation.run),
                resources: operation.resources().cloned().collect(),
                action: operation.action.clone(),
                from: before,
                to: operation.state,
            });
            if operation.state.is_terminal() {
                self.intents.ended.insert((self.log_ms, operation.id));
                if let Some(approval) = operation.approval {
                    self.withdraw(approval, turn);
                }
            }
        }
        self.intents.put(operation);
    }

    /// An operation of the caller's tenant.
    pub(super) fn operation_of(
        &self,
        subject: &Subject,
        id: OperationId,
    ) -> Result<&Arc<Operation>, Refusal> {
        let tenant = subject.tenant()?;
        let operation = self.intents.operation(id).filter(|operation| operation.tenant == *tenant);
        let operation = operation.ok_or(Refusal::NotFound(Thing::Operation))?;
        if self.is_strict() {
            self.check_allowed(subject, &operation.resource, &operation.steps)?;
        }
        Ok(operation)
    }

    /// Whether an operation was called off as nobody said yes to it.
    fn was_refused(&self, operation: &Operation) -> bool {
        let record = operation.approval.and_then(|id| self.intents.approvals.get(&id));
        operation.state == OperationState::Canceled
            && record
                .is_some_and(|record| matches!(record.state, ApprovalState::Denied | ApprovalState::Expired))
    }

    /// Refuses to tell a run that it has begun what another one of its principal has, though both used one key.
    pub(super) fn refuse_second_executor(&self, ask: &Ask, id: OperationId) -> Result<(), Refusal> {
        let Some(operation) = self.intents.operation(id) else { return Ok(()) };
        let (Some(run), Some(executor)) = (ask.subject.run, operation.executor) else { return Ok(()) };
        if run == executor.run || operation.state != OperationState::Running {
            return Ok(());
        }
        let (state, resource) = (operation.state, operation.resource.clone());
        Err(IntentRefusal::InProgress { operation: id, state, resource }.into())
    }

    /// An operation that the caller's principal created.
    fn own_operation(&self, ask: &Ask, id: OperationId) -> Result<Operation, Refusal> {
        let operation = self.operation_of(&ask.subject, id)?;
        if ask.subject.principal.as_ref() == Some(&operation.created_by) {
            return Ok(operation.as_ref().clone());
        }
        Err(Refusal::Forbidden(format!("{id} belongs to {}", operation.created_by)))
    }

    /// One that the caller itself has begun; of a run's, whoever created the run may speak too.
    fn begun_operation(&self, ask: &Ask, id: OperationId) -> Result<Operation, Refusal> {
        let operation = self.own_operation(ask, id)?;
        let Some(executor) = operation.executor else {
            return Err(Refusal::InvalidTransition(format!(
                "{id} is {}: nobody has begun it",
                operation.state
            )));
        };
        if ask.subject.run.is_none_or(|run| run == executor.run) {
            return Ok(operation);
        }
        Err(Refusal::Forbidden(format!(
            "{id} was begun by {}; with evidence, an orchestrator resolves it",
            executor.run
        )))
    }

    /// The run of a lease of the caller's under which all of the operation may be done.
    pub(super) fn run_that_works(
        &self,
        ask: &Ask,
        lease: LeaseId,
        operation: &Operation,
    ) -> Result<RunId, Refusal> {
        let run = self.run_of_lease(ask, lease)?;
        self.acts_for(ask, lease, run)?;
        let Some(record) = self.leases.get(&lease) else {
            return Err(Refusal::InvalidTransition(format!(
                "{lease} is not held: it waits, or waited in vain"
            )));
        };
        if let Some(end) = record.end() {
            return Err(Refusal::LeaseEnded { lease, reason: end.reason });
        }
        let writes = self.runs.get(&run).is_some_and(|run| run.authority == Authority::Write);
        for part in parts_of_operation(operation) {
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

    pub(super) fn start_operation(
        &mut self,
        ask: &Ask,
        id: OperationId,
        lease: Option<LeaseId>,
        turn: &mut Turn,
    ) -> Result<OperationId, Refusal> {
        let mut operation = self.own_operation(ask, id)?;
        if planted::has(Bug::SecondExecutor) && operation.state == OperationState::Running {
            operation.state = OperationState::Queued;
        }
        let state = operation.state;
        if state == OperationState::Running {
            return Err(
                IntentRefusal::InProgress { operation: id, state, resource: operation.resource }.into()
            );
        }
        if state == OperationState::Unknown {
            return Err(IntentRefusal::OutcomeUnknown(id).into());
        }
        let demand = self.demand_of(&operation)?;
        if operation.state != OperationState::Queued {
            if state == OperationState::AwaitingApproval || self.was_refused(&operation) {
                self.refuse_unapproved(&operation, &demand)?;
            }
            return Err(Refusal::InvalidTransition(format!("{id} is {state}")));
        }
        let lease = lease
            .or(operation.lease)
            .ok_or_else(|| crate::check::invalid("lease", "name the lease under which it runs".into()))?;
        let run = self.run_that_works(ask, lease, &operation)?;
        self.refuse_unapproved(&operation, &demand)?;
        if !demand.is_free() && self.was_allowed_to_another(&operation, run) {
            return Err(ApprovalRefusal::Required.into());
        }
        self.end_approval_of(&operation, ApprovalState::Consumed, None, turn);
        operation.state = OperationState::Running;
        operation.executor = Some(Executor { run, lease, by_creator: ask.subject.run.is_none() });
        operation.started_at = Some(turn.wall);
        self.settle_operation(operation, turn);
        Ok(id)
    }

    /// Says what came of it: also late, when it was `unknown` already, as whoever began it knows.
    pub(super) fn complete_operation(
        &mut self,
        ask: &Ask,
        id: OperationId,
        ending: CompleteOperation,
        turn: &mut Turn,
    ) -> Result<OperationId, Refusal> {
        let operation = self.begun_operation(ask, id)?;
        let CompleteOperation { state, result } = ending;
        if operation.state.is_terminal() {
            let is_same = operation.state == state.state() && operation.result == result;
            return if is_same { Ok(id) } else { Err(over(&operation)) };
        }
        let was_at_it =
            ask.subject.run.is_some() || operation.executor.is_some_and(|executor| executor.by_creator);
        if operation.state == OperationState::Unknown && !was_at_it {
            return Err(Refusal::Forbidden(format!(
                "{id} is unknown, and a run began it: find out at the target what came of it, and resolve it with that evidence"
            )));
        }
        self.end_operation(operation, state.state(), result, turn);
        Ok(id)
    }

    pub(super) fn resolve_operation(
        &mut self,
        ask: &Ask,
        id: OperationId,
        resolution: ResolveOperation,
        turn: &mut Turn,
    ) -> Result<OperationId, Refusal> {
        let mut operation = self.operation_of(&ask.subject, id)?.as_ref().clone();
        let ResolveOperation { state, result, evidence } = resolution;
        if operation.state != OperationState::Unknown {
            let is_same = operation.state == state.state() && operation.evidence.as_ref() == Some(&evidence);
            return if is_same { Ok(id) } else { Err(over(&operation)) };
        }
        operation.evidence = Some(evidence);
        operation.resolved_by.clone_from(&ask.subject.principal);
        let result = result.or_else(|| operation.result.clone());
        self.end_operation(operation, state.state(), result, turn);
        Ok(id)
    }

    fn end_operation(
        &mut self,
        mut operation: Operation,
        state: OperationState,
        result: Option<OperationResult>,
        turn: &mut Turn,
    ) {
        operation.state = state;
        operation.result = result;
        operation.ended_at = Some(turn.wall);
        self.settle_operation(operation.clone(), turn);
        if state == OperationState::Succeeded {
            self.overtake_by_operation(&operation, turn);
        }
    }

    pub(super) fn cancel_operation(
        &mut self,
        ask: &Ask,
        id: OperationId,
        turn: &mut Turn,
    ) -> Result<OperationId, Refusal> {
        let operation = match ask.subject.caller {
            // Whoever created it may be gone, and it keeps others away.
            Caller::Role(Role::Admin) => self.operation_of(&ask.subject, id)?.as_ref().clone(),
            Caller::Role(_) | Caller::Run => self.own_operation(ask, id)?,
        };
        self.check_may_change(ask, &operation)?;
        if operation.state == OperationState::Canceled {
            return Ok(id);
        }
        if !operation.has_not_begun() {
            return Err(over(&operation));
        }
        self.supersede_approval_of(&operation, None, turn);
        self.call_off(operation, "it was canceled", turn);
        Ok(id)
    }

    /// A run that may only propose cannot cancel or change the operation of another run.
    pub(super) fn check_may_change(&self, ask: &Ask, operation: &Operation) -> Result<(), Refusal> {
        let run = ask.subject.run.and_then(|run| self.runs.get(&run));
        if self.is_strict()
            && run.is_some_and(|run| run.authority != Authority::Write)
            && operation.run != ask.subject.run
        {
            return Err(Refusal::Forbidden(format!(
                "{} belongs to another run, and this run may only propose; use the orchestrator's token",
                operation.id
            )));
        }
        Ok(())
    }

    /// An operation that has not begun never will.
    pub(super) fn call_off(&mut self, mut operation: Operation, why: &str, turn: &mut Turn) {
        operation.state = OperationState::Canceled;
        operation.detail = reason(why);
        operation.ended_at = Some(turn.wall);
        self.settle_operation(operation, turn);
    }

    pub(super) fn doubt_operation(
        &mut self,
        ask: &Ask,
        id: OperationId,
        doubt: DoubtOperation,
        turn: &mut Turn,
    ) -> Result<OperationId, Refusal> {
        let mut operation = self.begun_operation(ask, id)?;
        if operation.state.is_terminal() {
            return Err(over(&operation));
        }
        operation.state = OperationState::Unknown;
        operation.detail = doubt.detail.or(operation.detail);
        if let Some(reference) = doubt.reference {
            operation.result.get_or_insert_default().reference = Some(reference);
        }
        self.settle_operation(operation, turn);
        Ok(id)
    }

    /// A lease is over, and nobody knows what comes of what was being done under it: a late call may still be on its way. Gives back
    /// whether there is something of which nobody knows.
    pub(crate) fn doubt_all_under(&mut self, lease: LeaseId, why: EndReason, turn: &mut Turn) -> bool {
        let begun: Vec<_> = self.intents.listed(List::Under(lease), None).cloned().collect();
        let is_in_doubt = !begun.is_empty();
        for operation in begun.into_iter().filter(|operation| operation.state == OperationState::Running) {
            let mut operation = operation.as_ref().clone();
            operation.state = OperationState::Unknown;
            operation.detail = reason(&format!("its lease ended: {why}"));
            self.settle_operation(operation, turn);
        }
        is_in_doubt
    }

    /// The operations that were begun under a lease and of which nobody knows what came of them.
    #[must_use]
    pub fn doubted_under(&self, lease: LeaseId) -> Vec<OperationId> {
        self.doubted(lease).take(MAX_DOUBTED).collect()
    }

    /// Whether there is one.
    pub(crate) fn is_in_doubt(&self, lease: LeaseId) -> bool {
        self.doubted(lease).next().is_some()
    }

    fn doubted(&self, lease: LeaseId) -> impl Iterator<Item = OperationId> {
        let begun = self.intents.listed(List::Under(lease), None);
        begun.filter(|operation| operation.state == OperationState::Unknown).map(|operation| operation.id)
    }

    /// Ends and forgets what is due.
    pub(crate) fn advance_intents(&mut self, turn: &mut Turn) {
        let mut left = limits::DUE_IN_ENTRY;
        while left > 0
            && self.intents.due.first().is_some_and(|(at, _)| *at <= self.log_ms)
            && let Some((_, due)) = self.intents.due.pop_first()
        {
            left -= 1;
            match due {
                Due::EndApproval(approval) => self.expire_approval(approval, turn),
                Due::CallOff(operation, approval) => self.call_off_unasked(operation, approval, turn),
                Due::ForgetApproval(approval) => self.intents.forget_approval(approval),
            }
        }
        turn.archived.extend(self.intents.let_go(self.log_ms));
        self.intents.forget_archived(self.log_ms);
        self.evict_withdrawals();
    }
}

fn over(operation: &Operation) -> Refusal {
    Refusal::InvalidTransition(format!("{} is {}", operation.id, operation.state))
}
