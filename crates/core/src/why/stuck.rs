//! Open jobs that hold their write set and do nothing with it.
//!
//! These are only reported, and stop being stuck as soon as they move. The jobs that need a person to get past a step
//! are recorded by `apply`, in `job/attention.rs`.
use super::causes::denial;
use crate::{
    job::state::ids::Phase,
    lease::lessor::records::LeaseRecord,
    limits,
    state::{Now, State},
};
use alloc::{collections::BTreeMap, vec::Vec};
use ringfence_protocol::{
    RunId, Tenant,
    api::{HistoryOutcome, JobAttempt, StuckBecause, WaitCause, WaitCauseKind},
};

fn held_for_ms(lease: &LeaseRecord, now: Now) -> u64 {
    now.wall.unix_ms().saturating_sub(lease.granted_at.unix_ms())
}

impl State {
    /// Returns why an open job is stuck, apart from its `attention` and its attempts without a write.
    #[must_use]
    pub fn stuck_because(&self, job: RunId, now: Now) -> Option<StuckBecause> {
        let cause = self.worker_cause(job, now)?;
        if cause.kind == WaitCauseKind::Denied {
            return Some(StuckBecause::Denied);
        }
        if cause.kind == WaitCauseKind::HungWorker {
            return Some(StuckBecause::HungWorker);
        }

        // A job can sit in its queue's backlog for long. That is a problem only if another request waits for it.
        let is_late = cause.for_ms >= Some(limits::STUCK_AFTER_MS) && self.freeze_cause(job).is_none();
        (is_late && self.lessor.blocks_a_waiter(self.lease_of_job(job)?)).then_some(StuckBecause::NoWorker)
    }

    /// Counts the stuck jobs of each tenant that has any, whatever their reason.
    #[must_use]
    pub fn stuck_jobs(&self, now: Now) -> BTreeMap<Tenant, u64> {
        let (index, mut counts) = (self.jobs.index(), BTreeMap::<Tenant, u64>::new());
        let is_further =
            |job: &RunId| index.stuck().tenant_of(*job).is_none() && self.stuck_because(*job, now).is_some();
        let further = index.open().filter(is_further).filter_map(|job| Some(&self.lessor.run(job)?.tenant));
        for tenant in index.stuck().tenants().chain(further) {
            *counts.entry(tenant.clone()).or_default() += 1;
        }
        counts
    }

    /// Returns the held lease of an open job, which is either its reservation or that of its worker.
    fn lease_of_job(&self, job: RunId) -> Option<&LeaseRecord> {
        let (Phase::Reserved(lease) | Phase::Taken { lease, .. }) = self.jobs.id_record(job)?.phase else {
            return None;
        };
        self.lessor.lease(lease).filter(|lease| lease.is_held())
    }

    /// Returns the cause of a job that holds its write set while no worker makes progress.
    pub(super) fn worker_cause(&self, job: RunId, now: Now) -> Option<WaitCause> {
        let lease = self.lease_of_job(job).filter(|_| !self.jobs.is_stopped(job))?;
        if lease.run != job {
            return self.hung_worker(job, lease, now);
        }

        let mut cause = self.denial_of(job, &lease.tenant).unwrap_or(WaitCause::new(WaitCauseKind::NoWorker));
        cause.for_ms = Some(held_for_ms(lease, now));
        if cause.kind == WaitCauseKind::NoWorker {
            cause.failures = self.idle_attempts_of(job);
        }
        Some(cause)
    }

    /// Returns the latest attempts of a job that keeps failing, which another worker is unlikely to finish.
    fn idle_attempts_of(&self, job: RunId) -> Vec<JobAttempt> {
        let idle = self.jobs.history(job).filter(|it| it.is_idle()).map_or(0, |it| it.idle_attempts);
        let attempts = self.jobs.record(job).map_or(&[][..], |record| &record.attempts);
        let count = usize::try_from(idle).unwrap_or(usize::MAX);
        attempts[attempts.len().saturating_sub(count)..].to_vec()
    }

    fn hung_worker(&self, job: RunId, lease: &LeaseRecord, now: Now) -> Option<WaitCause> {
        // A stall limit declares how long the worker may be silent, and ends its lease after that.
        let has_stall_limit = lease.extras.as_ref().is_some_and(|extras| extras.stall.is_some());
        if has_stall_limit || !self.features().notes_job_activity() {
            return None;
        }
        let since_step_ms = self.jobs.history(job)?.active_ms.map(|at_ms| now.log_ms.saturating_sub(at_ms));
        let silent_ms = held_for_ms(lease, now).min(since_step_ms.unwrap_or(u64::MAX));
        if silent_ms < limits::STUCK_AFTER_MS {
            return None;
        }

        // A worker that waits for something else is silent for a good reason.
        let is_waiting = self.lessor.run(lease.run).is_some_and(|run| !run.waiting.is_empty())
            || self.freeze_cause(job).is_some()
            || !self.pending_approvals(job, now).is_empty();
        if is_waiting {
            return None;
        }

        let mut cause = WaitCause::new(WaitCauseKind::HungWorker);
        (cause.run, cause.for_ms) = (Some(lease.run), Some(silent_ms));
        Some(cause)
    }

    /// Returns the denial of a write after which the job has applied no other. Every retry would get it again.
    fn denial_of(&self, job: RunId, tenant: &Tenant) -> Option<WaitCause> {
        // A job that has paused for the request can still catch the denial, once a worker takes it.
        if self.is_ready(tenant, job) {
            return None;
        }

        let entries = self.jobs.history(job)?.entries.iter_backwards().map(|(_, entry)| entry);
        entries.take_while(|entry| entry.view.outcome != HistoryOutcome::Done).find_map(|entry| {
            let (approval, record) = self.approval_of_entry(entry)?;
            denial(WaitCauseKind::Denied, approval, record)
        })
    }
}
