//! The ends of a job's attempts, and the names of the jobs that runs belong to.
use crate::state::{ApplyContext, State};
use ringfence_protocol::{
    Reason, RunId,
    api::{AttemptEnd, RunState},
    problem::EndReason,
};

/// Returns the end of an attempt that has lost its lease for this reason. Without one, its job has ended first.
pub(super) const fn end_of(lease_end: Option<EndReason>) -> AttemptEnd {
    match lease_end {
        Some(EndReason::Expired) => AttemptEnd::Expired,
        Some(EndReason::Stalled) => AttemptEnd::Stalled,
        Some(EndReason::MaxHold) => AttemptEnd::MaxHold,
        Some(EndReason::Revoked | EndReason::BreakGlass) => AttemptEnd::Revoked,
        Some(_) => AttemptEnd::Failed,
        None => AttemptEnd::JobEnded,
    }
}

impl State {
    /// Records how the attempt of a run has ended. The first end counts, because each also ends the run and its lease.
    pub(super) fn note_attempt_end(&mut self, run: RunId, end: AttemptEnd, apply: &ApplyContext) {
        let Some(id) = self.jobs.job_id_of(run).filter(|_| self.features().records_attempt_ends()) else {
            return;
        };
        // The run is evicted long before its job.
        let reason = self.lessor.run(run).and_then(|record| record.reason.clone());

        self.jobs.update(id, |record| {
            if let Some(attempt) = record.attempts.last_mut().filter(|it| it.run == run && it.end.is_none()) {
                (attempt.end, attempt.ended_at, attempt.reason) = (Some(end), Some(apply.wall), reason);
            }
        });
    }

    pub(super) fn note_end_of_run(&mut self, run: RunId, apply: &ApplyContext) {
        let end = match self.lessor.run(run).map(|record| record.state) {
            Some(RunState::Ended) => AttemptEnd::Failed,
            Some(RunState::Revoked) => AttemptEnd::Revoked,
            // A worker's run has the deadline of its job.
            Some(RunState::Expired) => AttemptEnd::JobEnded,
            Some(RunState::Active) | None => return,
        };
        self.note_attempt_end(run, end, apply);
    }

    /// Returns the name of the job that a run stands for, or is an attempt at.
    #[must_use]
    pub fn job_name(&self, run: RunId) -> Option<&Reason> {
        self.jobs.job_of_run(run)?;
        self.lessor.run(run).map(|record| &record.name)
    }
}
