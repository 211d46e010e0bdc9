//! The record of a job, which passes from each of its IDs to the next.
use super::state::{
    Jobs,
    ids::Phase,
    records::{History, JobRecord},
};
use crate::{
    collections::{OrdMap, OrdSet},
    limits,
    outcome::JobChange,
    state::{ApplyContext, State},
    stored::text,
};
use alloc::{sync::Arc, vec::Vec};
use ringfence_protocol::{
    Principal, Reason, RunId, Tenant,
    api::{AttentionCause, HistoryOutcome, JobAttempt, RunState},
    planted::{self, Bug},
};

impl State {
    pub(super) fn open_job(&mut self, tenant: &Tenant, earlier: Option<RunId>, id: RunId, is_strict: bool) {
        let mut record = JobRecord {
            tenant: tenant.clone(),
            attempts: Vec::new(),
            history: is_strict.then(Arc::default),
            retained_until_ms: None,
            is_finished: false,
            member: None,
            further_members: Vec::new(),
        };

        let previous = earlier.and_then(|it| self.jobs.remove_record(it));
        let was_retained = previous.as_ref().is_some_and(|it| it.history.is_some());
        if let Some(previous) = previous {
            (record.attempts, record.history, record.member) =
                (previous.attempts, previous.history, previous.member);
            record.further_members = previous.further_members;
        }
        if self.features().records_attempts() {
            self.jobs.insert_record(id, record);
        }
        if self.features().reports_jobs() {
            self.jobs.list_as_open(id);
        }

        // Without the history, the earlier ID is that of an ordinary ended run.
        if let Some(earlier) = earlier.filter(|_| was_retained) {
            self.schedule_run_eviction(earlier);
            self.clear_attention(id, |attention| attention.cause == AttentionCause::Expired);
            self.index_job(earlier, None);
            self.index_job(id, None);
        }
    }

    /// Whether a run was created for a job, even one that is archived.
    pub(crate) fn is_run_with_history(&self, run: RunId) -> bool {
        if !self.features().attributes_runs_to_jobs() || self.jobs.job_of_run(run).is_none() {
            return false;
        }
        let mut labels = self.lessor.run(run).into_iter().flat_map(|record| record.labels.keys());
        labels.any(|label| label.as_str() == text::STRICT_ATTEMPT_LABEL)
            || self.jobs.job_id_of(run).is_some_and(|id| self.jobs.history(id).is_some())
    }

    /// Lets the next attempt make those writes again that it finds lost, or that failed midway.
    pub(super) fn allow_redo(&mut self, id: RunId, was_retained: bool) {
        self.clear_attention(id, |attention| attention.cause == AttentionCause::LostWrite);
        self.jobs.update_history(id, |history| {
            if !was_retained {
                history.incomplete_since = Some(0);
            }
            for number in 1..=history.entries.len() as u64 {
                let entry = history.entry_mut(number);
                entry.may_redo = true;
                entry.is_spent |= entry.view.outcome == HistoryOutcome::Failed;
            }
        });
    }

    /// A job that has ended is redone after its code was corrected. If it was not, the name is reported again.
    pub(super) fn forget_repeated_names(&mut self, id: RunId) {
        self.clear_attention(id, |attention| attention.cause == AttentionCause::RepeatedName);
        self.jobs.update_history(id, |history| (history.repeated, history.unfinished) = Default::default());
    }

    /// Records the attempt of the worker that has just taken a job.
    pub(super) fn record_attempt(
        &mut self,
        id: RunId,
        worker: &Principal,
        worker_name: Option<Reason>,
        queue_attempt: Option<u64>,
        apply: &mut ApplyContext,
    ) {
        let Some(Phase::Taken { run, lease, .. }) = self.jobs.id_record(id).map(|it| it.phase) else {
            return;
        };
        let Some(lease) = self.lessor.lease(lease) else { return };
        let mut attempt =
            JobAttempt::new(self.jobs.next_attempt(id), run, worker.clone(), lease.fence, apply.wall);
        let tenant = lease.tenant.clone();
        (attempt.worker_name, attempt.queue_attempt) = (worker_name, queue_attempt);

        self.jobs.update(id, |record| {
            if record.attempts.len() == limits::MAX_LISTED_ATTEMPTS {
                record.attempts.remove(0);
            }
            record.attempts.push(attempt);
        });
        let bases = self.jobs.update_history(id, |history| {
            if planted::has(Bug::TakeoverForgetsHistory) {
                *history = History::default();
            }
            history.calls = OrdMap::default();
            history.loss = history.loss.filter(|number| !history.entry(*number).may_redo);
            history.reads.inherited = history.reads.parked.last_serial();
            core::mem::take(&mut history.reads.parked)
        });
        if let Some(bases) = bases.filter(|bases| bases.last_serial() > 0) {
            self.gateway.bases_mut().insert_run(&tenant, run, bases);
        }
        self.jobs.note_wait_taken(id);
        self.emit_job_change(id, JobChange::Attempted, apply);
    }

    /// Keeps what the next attempt needs of a run, if that holds a job.
    pub(crate) fn end_attempt(&mut self, run: RunId, apply: &mut ApplyContext) {
        let Some((worker, _)) = self.job_of(run) else { return };
        let (id, attempt) = (worker.job_id, worker.attempt);
        self.note_end_of_run(run, apply);
        let Some(lease) = self.lessor.lease(worker.lease) else { return };
        let quiet_at_ms = self.log_ms + u64::from(lease.ttl_ms) + limits::GRANT_SLACK_MS;
        let bases = self.gateway.bases_mut().remove_run(&lease.tenant, run).unwrap_or_default();

        let unsettled = self.jobs.update_history(id, |history| {
            let reads = &mut history.reads;
            (reads.parked, reads.pins, reads.stale_pins, reads.tool) =
                (bases, OrdMap::default(), OrdSet::default(), None);
            history.adopts = false;
            history.note_unknown_writes(attempt, quiet_at_ms)
        });

        self.settle_approvals(id, apply);

        let is_open = self.lessor.run(id).is_some_and(|own| own.state == RunState::Active);
        if let Some(step) = unsettled.flatten().filter(|_| is_open) {
            self.raise_attention(id, AttentionCause::UnknownWrite, Some(step), apply);
        }
    }

    /// Keeps the ended run of a job with a history until it is archived. Returns `false` for any other run.
    pub(crate) fn retain_job(&mut self, tenant: &Tenant, run: RunId) -> bool {
        if self.jobs.history(run).is_none() {
            return false;
        }
        let until_ms = if self.features().archives_jobs() {
            self.log_ms.saturating_add(limits::RECENT_JOB_MS)
        } else {
            self.retention_of(tenant).until_ms(self.log_ms)
        };
        let phase = self.jobs.id_record(run).map(|record| record.phase);

        self.jobs.update_history(run, |history| history.calls = OrdMap::default());
        self.jobs.update(run, |record| {
            record.retained_until_ms = Some(until_ms);
            record.is_finished = matches!(phase, Some(Phase::Finished { .. }));
        });
        true
    }

    /// An unfinished job may have written more after the backup.
    pub(crate) fn restore_jobs(&mut self) {
        for id in self.jobs.records().ids() {
            if self.jobs.record(id).is_some_and(|record| !record.is_finished) {
                self.jobs.update_history(id, |history| history.incomplete_since = Some(0));
                self.cancel_restored_job(id);
            }
        }

        // An archived job is canceled when it is loaded.
        if self.features().keeps_paused_jobs() {
            self.jobs.refresh_kept();
        }
    }

    /// Cancels a paused or expired job, which an orchestrator would otherwise continue from an outdated history.
    pub(super) fn cancel_restored_job(&mut self, id: RunId) {
        if self.jobs.history(id).is_some()
            && self.lessor.close_expired_run(id, RunState::Ended, Reason::shortened(text::RESTORED))
        {
            self.clear_attention(id, |_| true);
            self.jobs.close_job(id, self.features());
            self.index_job(id, None);
        }
    }
}

impl Jobs {
    pub(super) fn latest_attempt(&self, id: RunId) -> Option<&JobAttempt> {
        self.record(id)?.attempts.last()
    }

    pub(super) fn next_attempt(&self, id: RunId) -> u64 {
        self.latest_attempt(id).map_or(1, |attempt| attempt.number + 1)
    }

    /// Lets other jobs use the private scope of one that has ended. If a write may still be on its way, the job keeps
    /// the scope until every grant has expired, so that its next attempt can fence that write out.
    pub(super) fn retire_private_scope(&mut self, id: RunId, log_ms: u64) {
        let has_unknown = self.history(id).is_some_and(|history| {
            history.entries.values().any(|entry| entry.view.outcome == HistoryOutcome::Unknown)
        });
        let delay_ms = if has_unknown { limits::TTL_MS.end() + limits::GRANT_SLACK_MS } else { 0 };
        self.release_private_scope(id, log_ms + delay_ms);
    }
}
