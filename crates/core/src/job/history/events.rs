//! The dispatch of a worker's events, and their effects outside the history.
use super::Worker;
use crate::{
    access::{RequestContext, done},
    job::state::{
        Jobs,
        records::{CallState, History},
    },
    limits,
    outcome::{Refusal, Reply, Success},
    state::{ApplyContext, State},
    upgrade::features::Features,
};
use alloc::boxed::Box;
use ringfence_protocol::{
    Reason, RunId,
    api::{AttentionCause, EndStep, HistoryEvent, HistoryOutcome, HistoryUpdate, UpdateHistory},
    refusal::{HistoryRefusal, JobRefusal},
};

impl History {
    /// Returns the entry that the event is about.
    fn record_event(
        &mut self,
        worker: &Worker,
        update: &UpdateHistory,
    ) -> Result<Option<u64>, HistoryRefusal> {
        let sequence = update.sequence;
        if let Some(begin) = &update.begin {
            self.begin_new_step(worker, sequence, begin)?;
        }

        match &update.event {
            HistoryEvent::Begin(begin) => return self.begin_step(worker, sequence, begin),
            HistoryEvent::Send(send) => return self.record_send(worker, sequence, send).map(Some),
            HistoryEvent::End(end) => return self.end_step(worker, sequence, end),
            HistoryEvent::Resume(resume) => self.resume(worker, resume)?,
            HistoryEvent::Report(findings) => {
                findings.iter().for_each(|finding| self.apply_finding(worker, finding));
            }
            HistoryEvent::Repeat(step) => self.record_repeat(worker, sequence, step),
            HistoryEvent::Adopt(_) => self.adopts = true,
            HistoryEvent::Mark(_) => {
                self.check_capacity(worker)?;
                self.reads.has_windows = true;
            }
        }
        Ok(None)
    }

    /// Returns the step whose failure or slowness explains why a worker has called `step` again.
    fn unfinished_step(&self, step: &Reason) -> Option<Reason> {
        if self.call(step.as_str())?.state == CallState::Running {
            return Some(step.clone());
        }
        let latest = self.calls.values().max_by_key(|call| call.sequence)?;
        if latest.state == CallState::Interrupted {
            self.entry(latest.entry?).view.name.clone()
        } else {
            None
        }
    }

    /// A name that is used twice can stand for two writes, of which a later attempt would skip the second. But if a step
    /// is unfinished, the worker was retrying its own body, and the job only has to call that step again.
    fn record_repeat(&mut self, worker: &Worker, sequence: u64, step: &Reason) {
        if worker.features.tolerates_retried_steps() {
            if let Some(unfinished) = self.unfinished_step(step) {
                self.unfinished.insert(unfinished);
                return;
            }
            // The step was still running when the worker sent this, and its end has arrived first.
            if self.call(step.as_str()).is_some_and(|call| call.sequence > sequence) {
                return;
            }
        }
        if self.steps.contains_key(step) && !self.repeated.contains_key(step) {
            self.repeated.insert(step.clone(), worker.attempt);
        }
    }

    /// Whether the job's own progress has solved the problem that it needed a person for.
    fn has_recovered(&self, worker: &Worker) -> bool {
        let Some(attention) = &self.attention else { return false };
        let Some(step) = &attention.step else { return false };
        let call = self.call(step.as_str()).map(|call| call.state);

        match attention.cause {
            AttentionCause::OtherArguments => call == Some(CallState::Returned),
            AttentionCause::UnknownWrite => {
                self.entries_of(step).all(|it| it.view.outcome != HistoryOutcome::Unknown)
            }
            AttentionCause::LostWrite => worker.is_resumed,
            AttentionCause::StaleStep => {
                let mut rejected = self.entries.values().filter(|it| it.stale_condition.is_some());
                rejected.all(|entry| self.entries_of(&entry.label()).any(|it| it.view.is_finished))
            }
            AttentionCause::Expired | AttentionCause::RepeatedName | _ => false,
        }
    }
}

impl State {
    pub(in crate::job) fn update_history(
        &mut self,
        context: &RequestContext,
        id: RunId,
        request: &UpdateHistory,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let found = context.subject.run.map(|run| self.job_worker(run)).transpose()?.flatten();
        let Some((worker, history)) = found.filter(|(worker, _)| worker.job_id == id) else {
            return Err(Refusal::Job(id, JobRefusal::NotTaken));
        };
        let (event, earlier_loss) = (&request.event, history.loss);

        // A step that has begun can still end after its tenant has used its share, so that jobs finish and free it.
        if matches!(event, HistoryEvent::End(end) if end.result.is_some())
            && self.jobs.records().unfinished_bytes() >= limits::MAX_HISTORY_BYTES
        {
            return Err(worker.reject(HistoryRefusal::NoMemory));
        }
        let is_retry = matches!(event, HistoryEvent::End(end) if history.call(end.step.as_str()).is_some_and(|call| call.sequence == request.sequence));

        let number = self.jobs.change_history(&worker, |history| history.record_event(&worker, request));
        self.update_attention(&worker, number.as_ref().err(), earlier_loss, apply);
        let number = number.map_err(|refusal| worker.reject(refusal))?;

        let mut update = HistoryUpdate::default();
        match event {
            HistoryEvent::Resume(_) => {
                self.jobs.update(id, |record| record.attempts.last_mut().map(|it| it.is_resumed = true));
            }
            HistoryEvent::Report(findings) => {
                for finding in findings {
                    self.settle_approval(id, finding.number, apply);
                    self.cancel_spent_operation(id, finding.number, apply);
                }
            }
            HistoryEvent::End(end) => {
                number.into_iter().for_each(|number| self.cancel_spent_operation(id, number, apply));
                if let Some(number) = number.filter(|_| self.features().pins_reads() && !is_retry) {
                    update = self.pin_or_reset(&worker, number, end, apply);
                    self.note_step_end(&worker, number, end, apply);
                }
            }
            HistoryEvent::Mark(_) => update.mark = Some(self.advance_cursor(&worker)),
            HistoryEvent::Repeat(step) => {
                if !self.features().tolerates_retried_steps()
                    || self.jobs.history_of(&worker).repeated.contains_key(step)
                {
                    self.raise_attention(id, AttentionCause::RepeatedName, Some(step.clone()), apply);
                }
            }
            HistoryEvent::Send(send) if send.target.is_some() => {
                self.jobs.note_writer(id, worker.run, self.features());
            }
            HistoryEvent::Begin(_) | HistoryEvent::Send(_) | HistoryEvent::Adopt(_) => {}
        }

        self.note_applied_writes(id);
        self.jobs.note_activity(&worker, self.features(), self.log_ms);

        let history = self.jobs.history_of(&worker);
        if let Some(entry) = number.map(|number| history.entry(number)) {
            update.entry = Some(history.view(entry, self.log_ms));
            if matches!(event, HistoryEvent::Begin(_)) {
                update.result.clone_from(&entry.result);
                update.read_positions.clone_from(&entry.read_positions);
            }
        }
        Ok(done(Reply::History(Box::new(update))))
    }

    fn note_step_end(&mut self, worker: &Worker, number: u64, end: &EndStep, apply: &mut ApplyContext) {
        if !self.features().approves_guarded_writes() {
            return;
        }
        if self.jobs.history_of(worker).entry(number).view.is_finished {
            self.lessor.note_progress(worker.lease, self.log_ms, &mut self.deadlines);
        }

        self.settle_approval(worker.job_id, number, apply);
        if end.stale.is_some() {
            self.withdraw_approval(worker.job_id, number, apply);
        }
    }

    fn advance_cursor(&mut self, worker: &Worker) -> u64 {
        let bases = self.gateway.bases().of(worker.run).cloned();
        self.jobs.change_history(worker, |history| history.reads.cursor(bases.as_ref()))
    }

    fn update_attention(
        &mut self,
        worker: &Worker,
        refusal: Option<&HistoryRefusal>,
        earlier_loss: Option<u64>,
        apply: &mut ApplyContext,
    ) {
        let (id, history) = (worker.job_id, self.jobs.history_of(worker));
        let (cause, step) = if let Some(HistoryRefusal::OtherArguments(step)) = refusal {
            (AttentionCause::OtherArguments, step.clone())
        } else if let Some(HistoryRefusal::RepeatedEarlier(step)) = refusal {
            (AttentionCause::RepeatedName, step.clone())
        } else if let Some(lost) = history.loss.filter(|_| earlier_loss.is_none()) {
            (AttentionCause::LostWrite, history.entry(lost).label())
        } else {
            let has_recovered = history.has_recovered(worker);
            return self.clear_attention(id, |_| has_recovered);
        };
        self.raise_attention(id, cause, Some(step), apply);
    }

    /// Pins the reads behind the result of a step that has just ended, or resets the steps behind its stale write.
    fn pin_or_reset(
        &mut self,
        worker: &Worker,
        number: u64,
        end: &EndStep,
        apply: &mut ApplyContext,
    ) -> HistoryUpdate {
        let entry = self.jobs.history_of(worker).entry(number);
        if entry.is_draft() {
            let cursor = self.advance_cursor(worker);
            self.jobs.change_history(worker, |history| history.pin_draft(number, cursor));
            return HistoryUpdate::default();
        }
        if entry.view.is_finished || !entry.is_unwritten() {
            return HistoryUpdate::default();
        }

        let inherited = self.jobs.history_of(worker).reads.inherited;
        let is_unread = entry.view.resource.as_ref().zip(self.gateway.bases().of(worker.run)).is_some_and(
            |(object, bases)| bases.of_object(object.as_str()).all(|basis| basis.serial <= inherited),
        );
        let recovery = self.jobs.change_history(worker, |history| {
            history.recover_from_rejection(worker, number, end.stale.as_deref(), is_unread)
        });
        if let Some(step) = recovery.stuck_at {
            self.raise_attention(worker.job_id, AttentionCause::StaleStep, Some(step), apply);
        }
        HistoryUpdate { reset: recovery.reset, blocked_by: recovery.blocked_by, ..HistoryUpdate::default() }
    }
}

impl Jobs {
    /// Records that a worker does more than renew its lease, so that it is not reported as hung.
    pub(super) fn note_activity(&mut self, worker: &Worker, features: Features, log_ms: u64) {
        if features.notes_job_activity() {
            let now_ms = log_ms;
            self.update_history(worker.job_id, |history| history.active_ms = Some(now_ms));
        }
    }

    pub(super) fn history_of(&self, worker: &Worker) -> &History {
        self.history(worker.job_id).expect("the job is strict")
    }

    pub(crate) fn change_history<T>(&mut self, worker: &Worker, change: impl FnOnce(&mut History) -> T) -> T {
        self.update_history(worker.job_id, change).expect("the job is strict")
    }
}
