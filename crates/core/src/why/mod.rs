//! Reads that say what a job, a run or a lease waits for, and which jobs are stuck.
//!
//! All of it is derived from the state when it is read. It shows nothing that a reader of the tenant could not find in
//! the queue, the jobs, the approvals and the operations.
mod causes;
mod stuck;

use crate::{
    access::Subject,
    job::state::{Jobs, ids::Phase},
    limits::MAX_LISTED_BLOCKERS,
    outcome::{ObjectKind, Refusal},
    permission::{Caller, Permission},
    state::{Now, State},
};
use alloc::{collections::BTreeSet, string::ToString, vec::Vec};
use ringfence_protocol::{
    LeaseId, RunId, Tenant,
    api::{LeaseState, LeaseWait, WaitExplanation},
};

impl State {
    /// Explains what a run waits for. Any run of a job stands for that job.
    ///
    /// # Errors
    /// [`Refusal::NotFound`] if it is not in the caller's tenant, or [`Refusal::Forbidden`].
    pub fn explain_run(&self, subject: &Subject, run: RunId, now: Now) -> Result<WaitExplanation, Refusal> {
        let (tenant, _) = self.record_of(subject, Permission::ReadTenant)?;
        let run = self.jobs.latest_id(tenant, run);
        let mut explanation = self.introduce(tenant, run)?;
        explanation.causes = self.causes_of(run, now);

        let records = self.jobs.working_runs(run).into_iter().filter_map(|run| self.lessor.run(run));
        let waiting = records.flat_map(|record| record.waiting.iter().copied()).take(MAX_LISTED_BLOCKERS);
        explanation.waits = waiting.filter_map(|lease| self.lease_wait(lease, now)).collect();
        Ok(explanation)
    }

    /// Explains what a lease waits for. For a held one, that is what its run waits for.
    ///
    /// # Errors
    /// [`Refusal::NotFound`] if it is not in the caller's tenant, or [`Refusal::Forbidden`].
    pub fn explain_lease(
        &self,
        subject: &Subject,
        lease: LeaseId,
        now: Now,
    ) -> Result<WaitExplanation, Refusal> {
        let view = self.read_lease(subject, lease, now)?;
        let mut explanation = if view.state == LeaseState::Held {
            self.explain_run(subject, view.run, now)?
        } else {
            self.introduce(subject.tenant()?, view.run)?
        };
        explanation.state = view.state.to_string();
        if view.state == LeaseState::Waiting && view.lacks_members() {
            explanation.causes.extend(self.freeze_cause(view.run));
        }
        explanation.waits.extend(self.lease_wait(lease, now));
        Ok(explanation)
    }

    /// Authorizes a read of a run's past leases, and returns the runs that had them. A job ID stands for all
    /// IDs and attempts of its job.
    ///
    /// # Errors
    /// As [`Self::read_run_journal`].
    pub fn runs_in_history(
        &self,
        subject: &Subject,
        id: RunId,
    ) -> Result<(Tenant, BTreeSet<RunId>), Refusal> {
        let latest = self.jobs.latest_id(subject.tenant()?, id);
        let tenant = self.read_run_journal(subject, latest)?;
        let mut runs = BTreeSet::from([id]);

        let job =
            self.jobs.record(latest).filter(|job| job.tenant == tenant && subject.caller != Caller::Run);
        if let Some(job) = job {
            runs.insert(latest);
            runs.extend(job.attempts.iter().map(|attempt| attempt.run));
            if let Some(history) = &job.history {
                runs.extend(history.earlier_ids.iter().map(|earlier| earlier.id));
                runs.extend(history.writers.iter().copied());
            }
        }
        Ok((tenant, runs))
    }

    /// Returns how long the oldest request in the queue has waited, in milliseconds.
    #[must_use]
    pub fn longest_wait_ms(&self) -> u64 {
        // Lease IDs start with their time of creation.
        let oldest = self.lessor.waiters().first_key_value();
        oldest.map_or(0, |(_, waiter)| self.log_ms.saturating_sub(waiter.arrived_ms))
    }

    /// Returns an explanation that only names a run and its state.
    fn introduce(&self, tenant: &Tenant, run: RunId) -> Result<WaitExplanation, Refusal> {
        let record = self.lessor.run(run).filter(|record| record.tenant == *tenant);
        let record = record.ok_or(Refusal::NotFound(ObjectKind::Run))?;
        let job = self.jobs.job_id_of(run);
        let status = job.and_then(|job| self.job_view(tenant, job)).map(|job| job.status().as_str());
        let state = status.unwrap_or(record.state.as_str());
        Ok(WaitExplanation::new(run, record.name.clone(), job, state.into()))
    }

    fn lease_wait(&self, lease: LeaseId, now: Now) -> Option<LeaseWait> {
        self.lessor.waiter(lease)?;
        let mut links = self.lessor.chains_of(lease, now.log_ms);
        for link in &mut links {
            let run = link.conflict.run;
            (link.run_name, link.job) = (self.run_name(run), self.jobs.job_id_of(run));
            if link.is_root && link.conflict.state == LeaseState::Held {
                link.causes = self.causes_of(run, now);
            } else if self
                .lessor
                .waiter(link.conflict.lease)
                .is_some_and(|it| it.as_request().lacks_members())
            {
                link.causes.extend(self.freeze_cause(run));
            }
        }
        Some(LeaseWait::new(self.view(lease, now)?, self.lessor.blocker_count(lease), links))
    }
}

impl Jobs {
    /// Returns a run, or for a job its current ID and the run of its worker.
    fn working_runs(&self, run: RunId) -> Vec<RunId> {
        let Some(job) = self.job_id_of(run) else { return Vec::from([run]) };
        if let Some(Phase::Taken { run, .. }) = self.id_record(job).map(|record| record.phase) {
            return Vec::from([job, run]);
        }
        Vec::from([job])
    }
}
