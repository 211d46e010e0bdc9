//! The history of a job. Only the worker knows whether two requests are one action, so it either names each
//! write in a step, or reads the history and then makes only new writes.
//!
//! A write to a guarded service is recorded by the worker, before it is sent and again with its outcome. A write that
//! is an operation, through the gateway or in a run-once function, is recorded by the cluster itself.
mod adoption;
mod approvals;
mod events;
mod operations;
mod resolve;
mod stale;
mod steps;
mod writes;

use super::state::{
    Jobs,
    ids::Phase,
    records::{CallState, History},
};
use crate::{capacity::SharedCapacity, limits, outcome::Refusal, state::State, upgrade::features::Features};
use ringfence_protocol::{
    LeaseId, Reason, RunId, Tenant,
    api::{HistoryOutcome, ResumeJob},
    refusal::{HistoryRefusal, JobRefusal},
};

/// The attempt that holds a job.
pub(crate) struct Worker {
    pub(crate) job_id: RunId,
    run: RunId,
    job: Reason,
    pub(super) lease: LeaseId,
    pub(crate) attempt: u64,
    is_resumed: bool,
    /// Whether the tenant's histories may grow.
    has_memory: bool,
    features: Features,
}

impl Worker {
    const fn reject(&self, refusal: HistoryRefusal) -> Refusal {
        Refusal::Job(self.job_id, JobRefusal::History(refusal))
    }
}

impl State {
    /// Returns the attempt of a run that was created for the worker of a job, and `None` for any other run.
    fn job_worker(&self, run: RunId) -> Result<Option<(Worker, &History)>, Refusal> {
        let is_worker = |_: &RunId| !self.jobs.is_job_id(run);
        let Some(id) = self.jobs.job_id_of(run).filter(is_worker) else {
            // The job has ended and was archived.
            return if is_worker(&run) && self.is_run_with_history(run) {
                Err(Refusal::RunEnded(run))
            } else {
                Ok(None)
            };
        };
        let Some((record, history)) = self.jobs.record(id).zip(self.jobs.history(id)) else {
            return Ok(None);
        };

        // A worker's run stays active for a moment after it has finished the job.
        let phase = self.jobs.id_record(id).map(|job_id| job_id.phase);
        let attempt = record.attempts.last().filter(|attempt| attempt.run == run);
        let (Some(Phase::Taken { lease, .. }), Some(attempt), Some(own)) =
            (phase, attempt, self.lessor.run(id))
        else {
            return Err(Refusal::RunEnded(run));
        };

        let worker = Worker {
            job_id: id,
            run,
            job: own.name.clone(),
            lease,
            attempt: attempt.number,
            is_resumed: attempt.is_resumed,
            has_memory: self.jobs.has_history_memory(&record.tenant),
            features: self.features(),
        };
        Ok(Some((worker, history)))
    }

    /// Returns the attempt of a run that holds a job.
    pub(crate) fn job_of(&self, run: RunId) -> Option<(Worker, &History)> {
        if !self.features().attributes_runs_to_jobs() {
            return None;
        }
        self.job_worker(run).ok()?
    }

    /// Keeps a job from finishing while one of its writes is lost, or may be missing without its worker's knowledge.
    pub(super) fn check_history_complete(&self, run: RunId, pauses: bool) -> Result<(), Refusal> {
        let Some((worker, history)) = self.job_worker(run)? else { return Ok(()) };
        history.check_may_continue(&worker).map_err(|refusal| worker.reject(refusal))?;

        // A resumed attempt was shown the unknown writes of earlier ones, and has seen the errors of its own.
        for entry in history.entries.values().filter(|_| !worker.is_resumed) {
            if history.is_running(entry) {
                return Err(worker.reject(HistoryRefusal::Running(entry.label())));
            }
            if entry.view.outcome == HistoryOutcome::Unknown {
                return Err(worker.reject(entry.unsettled()));
            }
        }
        match history.unfinished.first() {
            Some(step) if !(pauses || worker.is_resumed) => {
                Err(worker.reject(HistoryRefusal::Unfinished(step.clone())))
            }
            Some(_) | None => Ok(()),
        }
    }
}

impl Jobs {
    pub(super) fn has_history_memory(&self, tenant: &Tenant) -> bool {
        let memory =
            SharedCapacity { bound: limits::MAX_HISTORY_BYTES, used: self.records().unfinished_bytes() };
        memory.allows(self.records().unfinished_bytes_of(tenant), limits::HISTORY_ENTRY_BYTES)
    }
}

impl History {
    fn check_capacity(&self, worker: &Worker) -> Result<(), HistoryRefusal> {
        if self.keys.len().max(self.calls.len()) >= limits::MAX_HISTORY_KEYS {
            return Err(HistoryRefusal::Full(limits::MAX_HISTORY_KEYS as u64));
        }
        if worker.has_memory { Ok(()) } else { Err(HistoryRefusal::NoMemory) }
    }

    fn check_may_continue(&self, worker: &Worker) -> Result<(), HistoryRefusal> {
        // The attempt that used a name twice has seen the error. A later one can start at the second use, and replay it.
        if let Some((step, _)) = self.repeated.iter().find(|(_, attempt)| **attempt < worker.attempt) {
            return Err(HistoryRefusal::RepeatedEarlier(step.clone()));
        }

        // A later write may have survived the restore, so only the assigner can decide to make the lost one again.
        self.loss.map_or(Ok(()), |number| Err(HistoryRefusal::Lost(self.entry(number).label())))
    }

    fn resume(&mut self, worker: &Worker, resume: &ResumeJob) -> Result<(), HistoryRefusal> {
        if !worker.is_resumed && !self.calls.is_empty() {
            return Err(HistoryRefusal::Mixed);
        }
        // A delayed send of the request must not acknowledge a loss that was found since.
        if !worker.is_resumed {
            (self.is_resumed, self.loss) = (true, None);
        }

        match resume.command {
            Some(true) => self.incomplete_since = self.incomplete_since.or(Some(worker.attempt)),
            Some(false) => self.incomplete_since = self.incomplete_since.filter(|it| *it != worker.attempt),
            None => {}
        }
        Ok(())
    }

    /// Returns the entry of a step whose function is running, unless the request is older than another about that step.
    fn running_entry(&self, step: &Reason, sequence: u64) -> Result<u64, HistoryRefusal> {
        self.call(step.as_str())
            .filter(|call| call.state == CallState::Running && call.sequence < sequence)
            .and_then(|call| call.entry)
            .ok_or(HistoryRefusal::Unnamed)
    }
}
