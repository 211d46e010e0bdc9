//! The decision of a person about a step that retrying cannot get past.
use crate::{
    access::{
        RequestContext, done,
        state::records::{Owner, RecordedResult},
    },
    collections::OrdMap,
    gateway::state::bases::BasisKey,
    job::state::{
        ids::Phase,
        records::{CallState, Entry, History},
    },
    limits,
    outcome::{ObjectKind, Refusal, Success},
    state::{ApplyContext, State},
};
use alloc::{format, string::String};
use ringfence_protocol::{
    OperationState, Reason, RunId, Timestamp,
    api::{AttentionCause, HistoryOutcome, JobAttention, Json, ResolveStep, RunState, StepResolution},
    refusal::{HistoryRefusal, JobRefusal, OperationRefusal},
};

impl History {
    /// Records until when the unknown writes of an attempt can land. Returns one that no attempt is likely to settle.
    pub(in crate::job) fn note_unknown_writes(&mut self, attempt: u64, quiet_at_ms: u64) -> Option<Reason> {
        let mut unsettled = None;
        for number in 1..=self.entries.len() as u64 {
            let entry = self.entry(number);
            let is_unknown = entry.view.outcome == HistoryOutcome::Unknown;

            // A write that this attempt has sent again can still be settled by the next one's lookup.
            let is_own = entry.view.attempt == attempt;
            let has_survived = entry.quiet_at_ms.is_some() && (!is_own || entry.has_earlier_send);
            if is_unknown && !self.is_resumed && (has_survived || entry.unguarded.is_some()) {
                unsettled = unsettled.or_else(|| Some(entry.label()));
            }

            if is_unknown && (is_own || entry.quiet_at_ms.is_none()) {
                let latest = entry.quiet_at_ms.max(Some(quiet_at_ms));
                self.entry_mut(number).quiet_at_ms = latest;
            }
        }
        unsettled
    }

    /// Returns a step that keeps the job from finishing, whatever its code.
    fn blocker(&self) -> Option<JobAttention> {
        let lost = self.loss.map(|number| (AttentionCause::LostWrite, self.entry(number).label()));
        let repeated =
            self.repeated.iter().next().map(|(step, _)| (AttentionCause::RepeatedName, step.clone()));
        let unknown = self
            .entries
            .values()
            .find(|entry| entry.view.outcome == HistoryOutcome::Unknown && !self.is_resumed);

        let (cause, step) =
            lost.or(repeated).or(unknown.map(|entry| (AttentionCause::UnknownWrite, entry.label())))?;
        Some(JobAttention::new(cause, Some(step)))
    }

    fn entry_to_resolve(&self, step: &Reason) -> Option<&Entry> {
        let by_name = self.current_entry(step).or_else(|| self.entries_of(step).next_back());
        by_name.or_else(|| self.entries.get(&step.as_str().parse().ok()?).map(|entry| &**entry))
    }

    fn resolve_as_done(&mut self, number: u64, result: Option<String>) {
        let entry = self.entry_mut(number);
        if entry.view.target.is_some() || entry.view.tool.is_some() || !entry.is_unwritten() {
            entry.view.outcome = HistoryOutcome::Done;
        }

        // The person's result does not depend on the job's reads.
        if result.is_some() {
            entry.pin = None;
        }
        let result = result.or_else(|| entry.result.clone()).unwrap_or_else(|| "null".into());
        self.set_result(number, Some(result));
    }

    fn resolve_to_run_again(&mut self, number: u64) {
        self.set_result(number, None);
        let entry = self.entry_mut(number);
        entry.pin = None;

        // An unknown write to a guard keeps its key, which still protects it if the person is mistaken.
        entry.is_spent |= entry.view.operation.is_some() || entry.view.outcome == HistoryOutcome::Done;
        if entry.view.outcome == HistoryOutcome::Unknown {
            entry.view.outcome = HistoryOutcome::NotDone;
        }

        // A job that never reads the object has no other way past a change of it.
        if let Some(resource) = entry.view.resource.as_ref().filter(|_| entry.view.is_stale) {
            let key = BasisKey::Object(resource.as_str().into(), None);
            if self.reads.parked.get(&key).is_some_and(|basis| basis.read_version.is_none()) {
                self.reads.parked.remove(&key);
            }
        }
        self.reset_from(number);
    }

    fn resolve(&mut self, number: u64, resolution: ResolveStep) {
        self.calls = OrdMap::default();
        match resolution.outcome {
            StepResolution::Done => self.resolve_as_done(number, resolution.result),
            StepResolution::Again => self.resolve_to_run_again(number),
        }

        // Without a guard, a worker of any release goes on if the write's URL no longer responds.
        let entry = self.entry_mut(number);
        (entry.view.resolution, entry.view.guard, entry.unguarded) = (Some(resolution.outcome), None, None);
        let step = entry.label();
        self.repeated.remove(&step);
        self.unfinished.remove(&step);

        if self.loss == Some(number) {
            let is_open = |entry: &Entry| {
                entry.view.outcome == HistoryOutcome::Lost
                    && entry.view.resolution.is_none()
                    && !entry.may_redo
            };
            self.loss = self.entries.values().find(|entry| is_open(entry)).map(|entry| entry.view.number);
        }
    }
}

impl State {
    pub(in crate::job) fn resolve_step(
        &mut self,
        context: &RequestContext,
        id: RunId,
        resolution: ResolveStep,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        // Without a key, a delayed send could make a step run again that has run again already.
        context.key.as_ref().ok_or(OperationRefusal::KeyMissing)?;
        let id = self.jobs.latest_id(context.subject.tenant()?, id);
        self.check_may_resolve(context, id)?;
        if let Some(done) = self.replay(context, &Owner::Run(id))? {
            return Ok(done);
        }
        if let Some(later) = self.jobs.job_id_of(id).filter(|latest| *latest != id) {
            return Err(Refusal::InvalidTransition(
                format!("the job of {id} was assigned again; resolve the step in {later}").into(),
            ));
        }

        let number = self.resolvable_entry(id, &resolution, apply.wall);
        let number = number.map_err(|refusal| Refusal::Job(id, JobRefusal::History(refusal)))?;
        self.resolve_operation_of(context, (id, number), &resolution, apply);
        self.jobs.update_history(id, |history| history.resolve(number, resolution));
        self.settle_approval(id, number, apply);
        self.review_attention(id, apply);

        self.record_key(context, &Owner::Run(id), RecordedResult::Run(id));
        Ok(done(self.run_reply(id).expect("the run was just looked up")))
    }

    /// Replaces the reason that a job needs a person with the one that remains after a decision, if any does.
    fn review_attention(&mut self, id: RunId, apply: &mut ApplyContext) {
        let Some(history) = self.jobs.history(id).filter(|history| history.attention.is_some()) else {
            return;
        };
        let is_expired =
            self.lessor.run(id).is_some_and(|run| run.state == RunState::Expired) && !self.is_paused(id);
        let remaining =
            history.blocker().or((is_expired && history.is_half_done())
                .then(|| JobAttention::new(AttentionCause::Expired, None)));

        self.clear_attention(id, |attention| Some(attention) != remaining.as_ref());
        if let Some(JobAttention { cause, step, .. }) = remaining {
            self.raise_attention(id, cause, step, apply);
        }
    }

    fn check_may_resolve(&self, context: &RequestContext, id: RunId) -> Result<(), Refusal> {
        let (subject, tenant) = (&context.subject, context.subject.tenant()?);
        self.check_job_loaded(tenant, id)?;

        let run = self.lessor.run(id).filter(|run| run.tenant == *tenant && self.jobs.is_job_id(id));
        let run = run.ok_or(Refusal::NotFound(ObjectKind::Run))?;
        if subject.may_inspect(Some(&run.created_by)) || self.assigned_run(subject, id).is_some() {
            return Ok(());
        }
        Err(Refusal::Forbidden(
            format!("cannot resolve a step of {id}; use an approver's token, or that of the job's assigner")
                .into(),
        ))
    }

    fn resolvable_entry(
        &self,
        id: RunId,
        resolution: &ResolveStep,
        wall: Timestamp,
    ) -> Result<u64, HistoryRefusal> {
        if let Some(Phase::Taken { run, .. }) = self.jobs.id_record(id).map(|record| record.phase)
            && self.jobs.index().is_open(id)
            && let Some((worker, _)) = self.job_of(run)
        {
            return Err(HistoryRefusal::InUse(worker.attempt));
        }

        let entry = self.jobs.history(id).and_then(|history| history.entry_to_resolve(&resolution.step));
        let entry = entry.ok_or_else(|| HistoryRefusal::NoStep(resolution.step.clone()))?;
        let wait_ms = self.wait_before_resolving_ms(entry, resolution.outcome, wall);
        if wait_ms > 0 {
            return Err(HistoryRefusal::MayStillLand(entry.label(), wait_ms.div_ceil(1000)));
        }
        Ok(entry.view.number)
    }

    /// Evidence that a write has had no effect is worthless while a send of it is on its way.
    fn wait_before_resolving_ms(&self, entry: &Entry, outcome: StepResolution, wall: Timestamp) -> u64 {
        if entry.view.outcome != HistoryOutcome::Unknown || entry.unguarded == Some(CallState::Interrupted) {
            return 0;
        }

        // A business key can have led to an operation that another run is executing.
        let operation = entry.view.operation.and_then(|id| self.operations.get(id));
        if operation.is_some_and(|operation| operation.state == OperationState::Running) {
            return limits::GRANT_SLACK_MS;
        }
        let until_report_ms = entry.report_by_ms.saturating_sub(self.log_ms);
        if outcome == StepResolution::Done {
            return until_report_ms;
        }

        let settles_at = operation.filter(|it| !it.is_settled).and_then(|it| it.settles_at);
        let until_settled_ms = settles_at.map_or(0, |at| at.unix_ms().saturating_sub(wall.unix_ms()).max(1));
        entry.quiet_at_ms.unwrap_or(0).saturating_sub(self.log_ms).max(until_report_ms).max(until_settled_ms)
    }

    /// Ends the entry's operation, so that it can neither be sent nor block other writes.
    fn resolve_operation_of(
        &mut self,
        context: &RequestContext,
        (id, number): (RunId, u64),
        resolution: &ResolveStep,
        apply: &mut ApplyContext,
    ) {
        self.cancel_operation_of(id, number, apply);
        let operation = self
            .jobs
            .history(id)
            .and_then(|history| self.operations.get(history.entry(number).view.operation?));
        let Some(operation) = operation.filter(|it| it.state == OperationState::Unknown) else { return };

        let mut operation = operation.as_ref().clone();
        operation.evidence = Some(Json::from(&serde_json::Value::from(resolution.evidence.as_str())));
        operation.resolved_by.clone_from(&context.subject.principal);
        let state = match resolution.outcome {
            StepResolution::Done => OperationState::Succeeded,
            StepResolution::Again => OperationState::Failed,
        };
        let result = operation.result.clone();
        self.end_operation(operation, state, result, apply);
    }
}
