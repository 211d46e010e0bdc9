//! The jobs that need a person, and the events and indexes with which operators find them.
use super::{
    command::Unapplied,
    state::{ids::Phase, records::History},
};
use crate::{
    outcome::{Event, JobChange},
    state::{ApplyContext, State},
};
use ringfence_protocol::{
    Reason, RunId,
    api::{AttentionCause, JobAttention, JobState, RunState},
};

impl History {
    /// Whether a write may be in effect that the job has not undone.
    pub(super) fn is_half_done(&self) -> bool {
        self.incomplete_since.is_some()
            || self
                .entries
                .values()
                .any(|entry| !entry.is_unwritten() && entry.view.undoes.is_none() && !self.is_undone(entry))
    }
}

impl State {
    pub(crate) fn is_paused(&self, id: RunId) -> bool {
        self.jobs.id_record(id).is_some_and(|record| matches!(record.phase, Phase::Paused { .. }))
            && self.lessor.run(id).is_some_and(|run| run.state == RunState::Expired)
    }

    /// Updates the sets of paused and stuck jobs. `until_ms` is the time that they store for a job that is being archived.
    pub(super) fn index_job(&mut self, id: RunId, until_ms: Option<u64>) {
        let is_paused = self.is_paused(id) || self.awaits_continuation(id);
        self.jobs.reindex(id, is_paused, until_ms);
    }

    pub(super) fn emit_job_change(&self, job_id: RunId, change: JobChange, apply: &mut ApplyContext) {
        if let Some(run) = self.lessor.run(job_id).filter(|_| self.features().reports_jobs()) {
            apply.events.push(Event::Job { tenant: run.tenant.clone(), job_id, change });
        }
    }

    /// Stores the calls that a finishing job has not applied, so that they outlast its worker.
    pub(super) fn store_unapplied(&mut self, id: RunId, unapplied: &Unapplied, apply: &mut ApplyContext) {
        self.jobs.update_history(id, |history| history.unapplied = Some(unapplied.clone().into()));
        if unapplied.count > 0 {
            self.emit_job_change(id, JobChange::Unapplied(unapplied.count), apply);
        }
    }

    /// Only the first problem is reported, so that a job which keeps failing causes one message.
    pub(super) fn raise_attention(
        &mut self,
        id: RunId,
        cause: AttentionCause,
        step: Option<Reason>,
        apply: &mut ApplyContext,
    ) {
        if !self.features().reports_jobs()
            || self.jobs.history(id).is_none_or(|history| history.attention.is_some())
        {
            return;
        }

        let attention = JobAttention::new(cause, step);
        self.jobs.update_history(id, |history| history.attention = Some(attention.clone()));
        self.index_job(id, None);
        self.emit_job_change(id, JobChange::Stuck(attention), apply);
    }

    pub(super) fn clear_attention(&mut self, id: RunId, is_solved: impl FnOnce(&JobAttention) -> bool) {
        if self.jobs.history(id).and_then(|history| history.attention.as_ref()).is_some_and(is_solved) {
            self.jobs.update_history(id, |history| history.attention = None);
            self.index_job(id, None);
        }
    }

    /// Handles the end of a run, if it is that of a job.
    pub(crate) fn note_job_end(&mut self, id: RunId, apply: &mut ApplyContext) {
        if !self.features().reports_jobs() || !self.jobs.is_job_id(id) {
            return;
        }
        let Some(state) = self.lessor.run(id).and_then(|run| self.job_state(&run.tenant, id)) else { return };

        let change = if self.is_paused(id) { JobChange::Paused } else { JobChange::Ended(state) };
        if state != JobState::Expired {
            self.clear_attention(id, |_| true);
            self.jobs.close_job(id, self.features());
        } else if change != JobChange::Paused && self.jobs.history(id).is_some_and(History::is_half_done) {
            self.raise_attention(id, AttentionCause::Expired, None, apply);
        }

        if self.features().has_private_scopes() {
            self.jobs.retire_private_scope(id, self.log_ms);
            self.withdraw_requests(id, state, apply);
        }

        self.jobs.unlist_as_open(id);
        self.index_job(id, None);
        self.emit_job_change(id, change, apply);
    }
}
