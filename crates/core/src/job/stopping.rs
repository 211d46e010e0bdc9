//! Jobs that stop after `max_attempts` attempts without progress, until a person continues them.
//!
//! A stopped job that is half done stays open. Its reservation keeps other writers from the partial result, and does not
//! expire. Any other stopped job expires at once, which frees its write set. Either keeps its history.
use super::state::{
    Jobs,
    ids::Phase,
    records::{Entry, History},
};
use crate::{
    outcome::{JobChange, Refusal},
    state::{ApplyContext, State},
};
use alloc::vec::Vec;
use ringfence_protocol::{
    RunId, Timestamp,
    api::{ApprovalState, HistoryOutcome},
    refusal::JobRefusal,
};

impl History {
    /// Returns the entries whose writes are done, and are neither undone nor an undo.
    fn writes_in_effect(&self) -> Vec<u64> {
        let is_in_effect = |entry: &Entry| {
            entry.view.outcome == HistoryOutcome::Done
                && entry.view.undoes.is_none()
                && !self.is_undone(entry)
        };
        self.entries.values().filter(|entry| is_in_effect(entry)).map(|entry| entry.view.number).collect()
    }
}

impl Jobs {
    pub(crate) fn is_stopped(&self, id: RunId) -> bool {
        self.history(id).is_some_and(History::is_stopped)
    }

    /// Whether a job has stopped with nothing for its write set to protect.
    pub(super) fn has_stopped_unwritten(&self, id: RunId) -> bool {
        self.history(id).is_some_and(|history| history.is_stopped() && !history.is_half_done())
    }

    /// Lets a stopped job choose from its pool again, because a broken member may be what stopped it. A write or a step's
    /// stored result can depend on the members, so a job with either keeps them.
    fn drop_unused_members(&mut self, id: RunId) {
        let has_result = |history: &History| history.entries.values().any(|entry| entry.view.is_finished);
        if self.has_stopped_unwritten(id) && !self.history(id).is_some_and(has_result) {
            self.update(id, |record| (record.member, record.further_members) = (None, Vec::new()));
        }
    }

    pub(super) fn check_not_stopped(&self, id: RunId) -> Result<(), Refusal> {
        match self.history(id).and_then(|history| history.attempt_limit.as_ref()) {
            Some(limit) if limit.is_reached() => Err(Refusal::Job(id, JobRefusal::Stopped(limit.max))),
            Some(_) | None => Ok(()),
        }
    }
}

impl State {
    /// Counts the end of a job's latest attempt against its limit, and stops the job if that is reached.
    pub(super) fn count_failure(&mut self, id: RunId, has_waited: bool, apply: &mut ApplyContext) {
        let history = self.jobs.history(id).filter(|history| history.attempt_limit.is_some());
        let Some((history, attempt)) = history.zip(self.jobs.latest_attempt(id)) else { return };

        // A freeze of gateway calls alone pauses no run.
        let is_gateway_frozen =
            self.jobs.record(id).is_some_and(|record| self.gateway_freeze_reason(&record.tenant).is_some());
        let has_waited = has_waited
            || is_gateway_frozen
            || history.entries.values().any(|entry| self.has_awaited_approver(entry, attempt.started_at));

        let (number, in_effect) = (attempt.number, history.writes_in_effect());
        self.jobs.update_history(id, |history| {
            if let Some(limit) = &mut history.attempt_limit {
                limit.end_attempt(number, &in_effect, has_waited);
            }
        });
        if self.jobs.is_stopped(id) {
            // A job that is ready would be continued by its queue.
            self.jobs.end_wait(id);
            self.jobs.drop_unused_members(id);
            self.emit_job_change(id, JobChange::Stopped, apply);
        }
    }

    /// Whether the attempt that started at this time has had to wait for a decision about an entry's write.
    fn has_awaited_approver(&self, entry: &Entry, started_at: Timestamp) -> bool {
        let Some((_, request)) = self.approval_of_entry(entry) else { return false };

        // A decision or an expiry can come just before the attempt's end. It excuses no later attempt, or a job that
        // fails at an approved write would never stop.
        let is_own = request.requested_at >= started_at;
        let was_allowed = request.decision.as_ref().is_some_and(|decision| decision.beforehand);
        request.state == ApprovalState::Pending
            || (is_own
                && !was_allowed
                && matches!(request.state, ApprovalState::Approved | ApprovalState::Expired))
    }

    /// Moves the deadlines of a stopped job, of which one is due. Returns `false` for any other run.
    pub(crate) fn keep_stopped_job(&mut self, run: RunId) -> bool {
        let is_kept = self.jobs.is_stopped(run) && self.lessor.is_active(run);
        let Some(record) = self.jobs.id_record(run).filter(|_| is_kept) else { return false };
        self.lessor.postpone_limits(run, record.expires_in_ms, true, &mut self.deadlines);
        true
    }

    /// Gives a stopped job its attempts again. If it has stayed open, its lifetime and its wait for a worker start again too.
    pub(super) fn restart_job(&mut self, id: RunId, lifetime_ms: u64) {
        self.jobs.update_history(id, |history| {
            history.idle_attempts = 0;
            if let Some(limit) = &mut history.attempt_limit {
                limit.reset();
            }
        });
        self.index_job(id, None);

        if let Some(record) = self.jobs.id_record(id)
            && let Phase::Reserved(lease) = record.phase
            && let Some(reservation) = self.lessor.lease(lease)
        {
            let used_ms = (self.log_ms + record.expires_in_ms).saturating_sub(reservation.deadline_ms);
            self.lessor.postpone_limits(id, used_ms, true, &mut self.deadlines);
            self.lessor.restart_run_lifetime(id, lifetime_ms, self.log_ms, &mut self.deadlines);
        }
    }
}
