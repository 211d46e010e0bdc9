//! Jobs whose attempts apply no write.
//!
//! Without `max_attempts`, such a job is only reported. It has no `attention`, whose causes released clients decode strictly, and of which it
//! must not hide a more specific one.
use crate::{
    limits,
    outcome::JobChange,
    state::{ApplyContext, State},
};
use ringfence_protocol::{RunId, api::RunState};

impl State {
    /// Counts the attempt of a run that stops without finishing its job, or that pauses it for an approver.
    pub(crate) fn count_attempt(&mut self, run: RunId, awaits_approver: bool, apply: &mut ApplyContext) {
        let Some((worker, _)) = self.job_of(run).filter(|_| self.features().counts_idle_attempts()) else {
            return;
        };
        let id = worker.job_id;
        let is_canceled =
            self.lessor.run(id).is_none_or(|own| matches!(own.state, RunState::Ended | RunState::Revoked));
        if is_canceled {
            return;
        }

        // A frozen attempt could not have applied a write.
        let is_frozen = self.freezes.postponed_until_ms(run).is_some();
        self.count_failure(id, is_frozen || awaits_approver, apply);
        let Some(history) = self.jobs.history(id).filter(|_| !is_frozen) else { return };

        let (done, is_reported) =
            (history.done_writes(), history.attention.is_some() || history.is_stopped());
        let idle = if done > history.applied_writes { 0 } else { history.idle_attempts + 1 };
        self.jobs
            .update_history(id, |history| (history.idle_attempts, history.applied_writes) = (idle, done));
        self.index_job(id, None);
        if idle == limits::MAX_IDLE_ATTEMPTS && !is_reported {
            self.emit_job_change(id, JobChange::Idle, apply);
        }
    }

    /// Stops reporting an idle job if it has applied a write since its last attempt ended.
    pub(super) fn note_applied_writes(&mut self, id: RunId) {
        if self.jobs.history(id).is_some_and(|it| it.is_idle() && it.done_writes() > it.applied_writes) {
            self.jobs.update_history(id, |history| history.idle_attempts = 0);
            self.index_job(id, None);
        }
    }
}
