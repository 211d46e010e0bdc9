//! A job's lifetime, which starts when its write set is reserved.
//!
//! While the reservation waits, the job's run lasts for the whole wait and the lifetime. The grant then subtracts the
//! part of the wait that was not used. That keeps any extension, and needs no further field.
use super::state::{Jobs, ids::Phase};
use crate::{lease::lessor::records::WaiterRecord, state::State};
use ringfence_protocol::{LeaseId, RunId, Tenant};

impl State {
    /// Returns the waiting reservation of the job with this ID.
    fn waiting_reservation(&self, id: RunId) -> Option<&WaiterRecord> {
        let Phase::Reserved(lease) = self.jobs.id_record(id)?.phase else { return None };
        self.lessor.waiter(lease)
    }

    /// Adds the longest wait of a job's reservation to its run, if the reservation waits.
    pub(crate) fn defer_job_lifetime(&mut self, id: RunId) {
        if let Some((waiter, run)) = self.waiting_reservation(id).zip(self.lessor.run(id)) {
            self.lessor.set_run_deadline(
                id,
                run.deadline_ms.saturating_add(waiter.terms.wait_ms),
                &mut self.deadlines,
            );
        }
    }

    /// Returns the part of a run's lifetime that only covers the rest of its job's wait.
    pub(crate) fn unused_wait_ms(&self, run: RunId) -> u64 {
        self.waiting_reservation(run).map_or(0, |waiter| waiter.wait_until_ms.saturating_sub(self.log_ms))
    }

    /// Starts the lifetime of the job whose reservation is being granted. Does nothing for any other waiter.
    pub(crate) fn start_job_lifetime(&mut self, lease: LeaseId, waiter: &WaiterRecord) {
        let is_reservation =
            self.jobs.id_record(waiter.run).is_some_and(|record| record.phase == Phase::Reserved(lease));
        if self.features().starts_lifetime_at_reservation()
            && is_reservation
            && let Some(run) = self.lessor.run(waiter.run)
        {
            let unused_ms = waiter.wait_until_ms.saturating_sub(self.log_ms);
            self.lessor.set_run_deadline(
                waiter.run,
                run.deadline_ms.saturating_sub(unused_ms),
                &mut self.deadlines,
            );
        }
    }
}

impl Jobs {
    /// Returns the run that a request to extend `id` acts on, and the run of its worker if that is a job's.
    pub(crate) fn runs_to_extend(&self, tenant: &Tenant, id: RunId) -> (RunId, Option<RunId>) {
        let worker_of = |job: RunId| {
            let Phase::Taken { run, .. } = self.id_record(job)?.phase else {
                return None;
            };
            Some(run)
        };
        let job = self.job_id_of(id).filter(|job| worker_of(*job) == Some(id));
        let run = job.unwrap_or_else(|| self.latest_id(tenant, id));
        (run, worker_of(run))
    }
}
