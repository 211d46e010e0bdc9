//! Reads of assigned jobs.
use super::state::{
    ids::Phase,
    private_scopes::requested_entries,
    records::{Entry, History},
};
use crate::{
    access::Subject,
    outcome::Refusal,
    permission::Permission,
    state::{Now, State},
};
use alloc::{boxed::Box, vec::Vec};
use ringfence_protocol::{
    Principal, RunId, Tenant,
    api::{HistoryEntry, HistoryOutcome, JobDetails, JobFilter, JobState, RunState},
    refusal::{JobRefusal, ObjectKind},
};

/// The filters and the order of a list of jobs.
#[derive(Debug, Clone, Default)]
pub struct JobQuery {
    /// The state.
    pub state: Option<JobFilter>,
    /// The exact name.
    pub job: Option<ringfence_protocol::Reason>,
    /// Whether the list starts with the newest.
    pub newest_first: bool,
}

/// The numbers of jobs that have work left.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "each field is named after a filter of the list of jobs")]
pub struct JobCounts {
    pub waiting: u64,
    pub reserved: u64,
    pub taken: u64,
    pub paused: u64,
    pub stuck: u64,
}

/// A write to a guard whose outcome was unknown when its job was canceled. No attempt will look it up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AbandonedWrite<'a> {
    /// The job's tenant.
    pub tenant: &'a Tenant,
    /// The job's ID.
    pub job_id: RunId,
    /// The principal that owns the key.
    pub principal: &'a Principal,
    /// The write's entry in the job's history.
    pub entry: &'a HistoryEntry,
}

impl State {
    /// Returns the abandoned writes of the canceled jobs that are not archived yet, newest job first.
    pub fn abandoned_writes(&self) -> impl Iterator<Item = AbandonedWrite<'_>> {
        let canceled = self.jobs.records().ended_unfinished().filter_map(|id| {
            let run =
                self.lessor.run(id).filter(|run| matches!(run.state, RunState::Ended | RunState::Revoked))?;
            Some((id, run, self.jobs.history(id)?))
        });
        canceled.flat_map(|(job_id, run, history)| {
            // An operation is reported by itself.
            let is_abandoned = |entry: &&HistoryEntry| {
                entry.outcome == HistoryOutcome::Unknown
                    && entry.target.is_some()
                    && entry.operation.is_none()
            };
            let entries = history.entries.values().map(|entry| &entry.view).filter(is_abandoned);
            entries.map(move |entry| AbandonedWrite {
                tenant: &run.tenant,
                job_id,
                principal: &run.created_by,
                entry,
            })
        })
    }

    /// Counts the jobs of all tenants.
    #[must_use]
    pub fn job_counts(&self) -> JobCounts {
        let index = self.jobs.index();
        let mut counts = JobCounts {
            paused: index.paused().len() as u64,
            stuck: index.stuck().len() as u64,
            ..JobCounts::default()
        };
        for record in index.open().filter_map(|id| self.jobs.id_record(id)) {
            match record.phase {
                Phase::Taken { .. } => counts.taken += 1,
                Phase::Reserved(lease) if !self.lessor.is_waiting(lease) => counts.reserved += 1,
                Phase::Reserved(_) | Phase::Created => counts.waiting += 1,
                Phase::Finished { .. } | Phase::Paused { .. } => {}
            }
        }
        counts
    }

    /// Returns the IDs of a tenant's archived jobs that pass a filter, in ascending order, if the state has them all.
    #[must_use]
    pub fn indexed_jobs(&self, tenant: &Tenant, filter: JobFilter) -> Option<Vec<RunId>> {
        let set = match filter {
            JobFilter::Paused | JobFilter::Ready => self.jobs.index().paused(),
            JobFilter::Stuck => self.jobs.index().stuck(),
            JobFilter::State(JobState::Waiting | JobState::Reserved | JobState::Taken) => {
                return Some(Vec::new());
            }
            JobFilter::State(_) | _ => return None,
        };
        let may_match = |id: &RunId| filter != JobFilter::Ready || self.is_ready(tenant, *id);
        Some(set.of(tenant).filter(|id| !self.lessor.runs().contains_key(id) && may_match(id)).collect())
    }

    /// Returns a job with its history.
    ///
    /// # Errors
    /// [`Refusal::NotFound`] if it is not in the caller's tenant, or [`Refusal::Forbidden`].
    pub fn read_job(&self, subject: &Subject, id: RunId) -> Result<JobDetails, Refusal> {
        let (tenant, _) = self.record_of(subject, Permission::ReadTenant)?;
        // Each of a job's IDs shows its present state.
        let (requested, id) = (id, self.jobs.latest_id(tenant, id));
        let mut job = self.job_view(tenant, id).ok_or(Refusal::NotFound(ObjectKind::Run))?;
        // Programs find the latest ID in `continued_by`, for as long as the earlier ID has its own record.
        if requested != id && self.lessor.runs().contains_key(&requested) {
            (job.id, job.continued_by) = (requested, Some(id));
        }

        // A run or a worker can be confined to other resources than those of this job.
        let is_outsider = match subject.run {
            Some(run) => self.jobs.job_id_of(run) != Some(id),
            None => subject.is_worker() && self.assigned_run(subject, id).is_none(),
        };
        job.may_be_incomplete |= is_outsider;
        if let Some(history) = self.jobs.history(id).filter(|_| !is_outsider) {
            let view = |entry: &Entry| {
                let mut view = history.view(entry, self.log_ms);
                view.approval_operation = entry.approval_operation;
                view
            };
            job.history = history.entries.values().map(|entry| view(entry)).collect();
            job.unapplied_calls = history.unapplied.as_ref().map(|it| it.calls.clone()).unwrap_or_default();
            let is_listed = |run: &RunId| job.attempts.iter().any(|attempt| attempt.run == *run);
            job.earlier_runs = history.writers.iter().copied().filter(|run| !is_listed(run)).collect();
        }

        // The details of a request have the same readers as in a gateway operation.
        if !subject.may_inspect(Some(&job.created_by)) && self.assigned_run(subject, id).is_none() {
            for entry in job.history.iter_mut().filter(|entry| entry.operation.is_some()) {
                entry.target = entry.target.as_ref().and_then(|it| it.split(' ').next()).map(Into::into);
            }
            for entry in &mut job.history {
                entry.route = None;
                entry.tool.iter_mut().for_each(|tool| tool.arguments.clear());
            }
            job.unapplied_calls.iter_mut().for_each(|call| call.arguments.clear());
        }
        Ok(job)
    }

    /// Lists each job in memory under its current ID, without its history.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`].
    pub fn read_jobs(
        &self,
        subject: &Subject,
        query: &JobQuery,
        after: Option<RunId>,
        limit: usize,
        now: Now,
    ) -> Result<Vec<JobDetails>, Refusal> {
        let (tenant, _) = self.record_of(subject, Permission::ReadTenant)?;
        let records = self.jobs.id_records();
        let ids: Box<dyn Iterator<Item = RunId>> = if query.newest_first {
            Box::new(records.iter_backwards().map(|(id, _)| *id).filter(|id| after.is_none_or(|it| *id < it)))
        } else {
            Box::new(records.iter().map(|(id, _)| *id).filter(|id| Some(*id) > after))
        };

        let is_wanted = |&id: &RunId| {
            query.job.as_ref().is_none_or(|name| self.lessor.run(id).is_some_and(|run| run.name == *name))
                && query.state.is_none_or(|filter| self.passes_filter(tenant, id, filter, now))
                && self.jobs.job_id_of(id) == Some(id)
        };
        let view = |id| {
            let mut job = self.job_view(tenant, id)?;
            job.stuck_because = self.stuck_because(id, now);
            Some(job)
        };
        Ok(ids.filter(is_wanted).filter_map(view).take(limit).collect())
    }

    fn passes_filter(&self, tenant: &Tenant, id: RunId, filter: JobFilter, now: Now) -> bool {
        if filter == JobFilter::Stuck {
            self.jobs.history(id).is_some_and(History::is_stuck) || self.stuck_because(id, now).is_some()
        } else if filter == JobFilter::Ready {
            self.is_ready(tenant, id)
        } else if self.is_paused(id) {
            filter == JobFilter::Paused
        } else {
            self.job_state(tenant, id).map(JobFilter::State) == Some(filter)
        }
    }

    pub(super) fn job_state(&self, tenant: &Tenant, id: RunId) -> Option<JobState> {
        Some(match self.open_id_record(tenant, id).map(|record| record.phase) {
            Ok(Phase::Taken { .. }) => JobState::Taken,
            Ok(Phase::Reserved(lease)) if self.lessor.leases().contains_key(&lease) => JobState::Reserved,
            Ok(_) => JobState::Waiting,
            Err(JobRefusal::Finished) => JobState::Finished,
            Err(JobRefusal::Canceled) => JobState::Canceled,
            Err(JobRefusal::Expired | JobRefusal::Paused) => JobState::Expired,
            Err(_) => return None,
        })
    }

    pub(crate) fn job_view(&self, tenant: &Tenant, id: RunId) -> Option<JobDetails> {
        let state = self.job_state(tenant, id)?;
        let mut job = JobDetails::new(self.lessor.run_view(id, self.log_ms)?, state);
        job.continued_by = self.jobs.job_id_of(id).filter(|latest| *latest != id);
        job.is_paused = self.is_paused(id);
        job.attention = self.jobs.history(id).and_then(|history| history.attention.clone());
        job.idle_attempts = self.jobs.history(id).filter(|it| it.is_idle()).map(|it| it.idle_attempts);
        job.max_attempts = self.jobs.history(id).and_then(|it| Some(it.attempt_limit.as_ref()?.max));
        job.is_stopped = self.jobs.is_stopped(id);
        let unapplied = self.jobs.history(id).and_then(|history| history.unapplied.as_ref());
        job.unapplied_count = unapplied.map(|it| it.count).filter(|count| *count > 0);
        job.strict = self.jobs.history(job.continued_by.unwrap_or(id)).is_some();
        job.may_be_incomplete = self.jobs.history(id).is_some_and(|it| it.incomplete_since.is_some());

        if let Phase::Reserved(lease) | Phase::Taken { lease, .. } = self.jobs.id_record(id)?.phase
            && let Some(lease) = self.lessor.lease(lease).filter(|lease| lease.is_held())
        {
            job.write_set = requested_entries(&lease.write_set).to_vec();
        }

        job.attempts = self.jobs.record(id).map(|record| record.attempts.clone()).unwrap_or_default();
        for attempt in &mut job.attempts {
            attempt.reason =
                self.lessor.run(attempt.run).and_then(|run| run.reason.clone()).or(attempt.reason.take());
        }
        Some(self.with_readiness(tenant, job))
    }
}
