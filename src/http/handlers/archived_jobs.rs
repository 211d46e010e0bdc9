//! Reads of jobs that can be in the archive. They work on a copy of the state, so each sees one log index.
use crate::{
    audit::Archive,
    http::{
        extract::{
            call::{Call, Consistency},
            query::PageRequest,
        },
        response::ApiError,
    },
};
use ringfence_core::{
    ArchiveLookup, JobLocation, JobQuery, LookupKey, Now, Refusal, RunQuery, State, Subject,
};
use ringfence_protocol::{
    RunId, Tenant,
    api::{JobDetails, Run, RunState},
};
use std::ops::ControlFlow;

/// The archive has no index of runs by name or state, so such a filter reads only this many of the newest jobs.
const MAX_SEARCHED_JOBS: usize = 5000;

fn page_of(mut ids: Vec<RunId>, newest_first: bool, after: Option<RunId>, limit: usize) -> Vec<RunId> {
    ids.retain(|id| after.is_none_or(|after| if newest_first { *id < after } else { *id > after }));
    keep_first(&mut ids, |id| *id, newest_first, limit);
    ids
}

fn keep_first<T>(items: &mut Vec<T>, id: fn(&T) -> RunId, newest_first: bool, limit: usize) {
    items.sort_unstable_by_key(id);
    if newest_first {
        items.reverse();
    }
    items.truncate(limit);
}

/// One tenant's view of the archive.
struct JobReader<'a> {
    archive: &'a Archive,
    state: Box<State>,
    tenant: Tenant,
}

impl JobReader<'_> {
    async fn locate(&mut self, key: LookupKey) -> Result<Option<JobLocation>, ApiError> {
        let needed = Vec::from_iter(self.state.needs_lookup(key).then_some(key));
        let mut lookup = ArchiveLookup::default();
        if !needed.is_empty() {
            lookup = self.archive.lookup(needed.clone(), self.state.uncached_numbers()).await?;
        }
        self.state
            .with_lookup(&needed, lookup, |state| Ok(state.locate_job(&self.tenant, key)))
            .map_err(ApiError::refused)
    }

    /// Inserts a job ID, and that job's current one, into the copy of the state.
    async fn load(&mut self, mut id: RunId) -> Result<(), ApiError> {
        // An earlier ID leads to a later ID, whose name then leads to the history.
        for _ in 0..2 {
            let Some(key) = self.state.missing_job_key(id) else { break };
            let Some(location) = self.locate(key).await? else { break };
            let bytes = self.content(location).await?;
            id = self.state.insert_archived_job(key, &bytes).map_err(ApiError::refused)?;
        }
        Ok(())
    }

    async fn content(&self, location: JobLocation) -> Result<Vec<u8>, ApiError> {
        let mut bytes = Vec::new();
        for number in location.numbers {
            bytes.extend(self.archive.read_job(number).await?.1);
        }
        Ok(bytes)
    }

    /// Returns an archived job without its history, unless it has a later ID.
    async fn latest_view(&mut self, id: RunId) -> Result<Option<JobDetails>, ApiError> {
        let Some(location) = self.locate(id.into()).await?.filter(|it| !it.is_in_memory) else {
            return Ok(None);
        };
        if self.locate(location.name).await?.as_ref() != Some(&location) {
            return Ok(None);
        }
        // A job is listed only under its current ID.
        let job = self.archive.read_job(location.numbers.end - 1).await?.0.filter(|job| job.id == id);
        Ok(job.map(|job| self.state.with_readiness(&self.tenant, job)))
    }

    async fn candidates(
        &self,
        query: &JobQuery,
        after: Option<RunId>,
        limit: usize,
    ) -> Result<Vec<RunId>, ApiError> {
        let filter = query.state.filter(|_| query.job.is_none());
        let Some(ids) = filter.and_then(|filter| self.state.indexed_jobs(&self.tenant, filter)) else {
            return Ok(self
                .archive
                .find_jobs(self.tenant.clone(), query, self.state.archived_numbers(), after, limit)
                .await?);
        };

        Ok(page_of(ids, query.newest_first, after, limit))
    }

    /// Returns the next archived jobs whose runs may match a query.
    async fn run_candidates(
        &self,
        query: &RunQuery,
        after: Option<RunId>,
        limit: usize,
    ) -> Result<Vec<RunId>, ApiError> {
        let all = |newest_first| JobQuery { state: None, job: None, newest_first };
        let ids = match &query.ids {
            Some(ids) => ids.clone(),
            None if query.name.is_some() || query.state.is_some() => {
                self.candidates(&all(true), None, MAX_SEARCHED_JOBS).await?
            }
            None => return self.candidates(&all(query.newest_first), after, limit).await,
        };
        Ok(page_of(ids, query.newest_first, after, usize::MAX))
    }

    async fn runs(
        &mut self,
        subject: &Subject,
        query: &RunQuery,
        page: &PageRequest<RunId>,
        now: Now,
    ) -> Result<Vec<Run>, ApiError> {
        let (mut runs, mut after) = (Vec::new(), page.after);
        loop {
            let ids = self.run_candidates(query, after, page.fetch_limit()).await?;
            let Some(last) = ids.last() else { return Ok(runs) };
            after = Some(*last);

            for id in ids {
                let Some(key) = self.state.missing_job_key(id).filter(|key| *key == id.into()) else {
                    continue;
                };
                let Some(location) = self.locate(key).await? else { continue };
                let bytes = self.content(location).await?;
                self.state.insert_archived_job(key, &bytes).map_err(ApiError::refused)?;

                let own = RunQuery { ids: Some(vec![id]), ..query.clone() };
                runs.extend(self.state.read_runs(subject, &own, None, 1, now).map_err(ApiError::refused)?);
                if runs.len() == page.fetch_limit() {
                    return Ok(runs);
                }
            }
        }
    }

    async fn list(
        &mut self,
        query: &JobQuery,
        page: &PageRequest<RunId>,
    ) -> Result<Vec<JobDetails>, ApiError> {
        let (mut jobs, mut after) = (Vec::new(), page.after);
        let is_wanted = |job: &JobDetails| {
            query.state.is_none_or(|filter| filter.matches(job))
                && query.job.as_ref().is_none_or(|name| job.job == *name)
        };

        while jobs.len() < page.fetch_limit() {
            let ids = self.candidates(query, after, page.fetch_limit()).await?;
            let Some(last) = ids.last() else { break };
            after = Some(*last);
            for id in ids {
                jobs.extend(self.latest_view(id).await?.filter(is_wanted));
            }
        }
        Ok(jobs)
    }
}

/// Reads the state as the caller, with the job `id` loaded if it is archived.
pub(super) async fn read_state<T>(
    call: &Call,
    consistency: Consistency,
    id: RunId,
    read: impl Fn(&State, &Subject, Now) -> Result<T, Refusal>,
) -> Result<(T, u64), ApiError> {
    let found = call.read(consistency, |state, subject, now| {
        Ok(match state.missing_job_key(id) {
            None => ControlFlow::Break(read(state, subject, now)?),
            Some(_) => ControlFlow::Continue((Box::new(state.clone()), subject.clone(), now)),
        })
    });

    match found.await? {
        (ControlFlow::Break(value), index) => Ok((value, index)),
        (ControlFlow::Continue((state, subject, now)), index) => {
            let mut reader =
                JobReader { archive: call.app.consensus.archive(), state, tenant: call.tenant().await? };
            Box::pin(reader.load(id)).await?;
            let value = read(&reader.state, &subject, now);
            Ok((value.map_err(|refusal| ApiError::refused(refusal).at(index))?, index))
        }
    }
}

/// Lists each job under its current ID, in memory or archived.
pub(super) async fn list(
    call: &Call,
    query: &JobQuery,
    page: &PageRequest<RunId>,
) -> Result<(Vec<JobDetails>, u64), ApiError> {
    let (wanted, after, limit) = (query.clone(), page.after, page.fetch_limit());
    let read = call.read_offloaded(Consistency::Linearizable, move |state, subject, now| {
        let jobs = state.read_jobs(subject, &wanted, after, limit, now)?;
        Ok((jobs, state.has_archived_jobs().then(|| Box::new(state.clone()))))
    });
    let ((mut jobs, state), index) = read.await?;

    if let Some(state) = state {
        let mut reader =
            JobReader { archive: call.app.consensus.archive(), state, tenant: call.tenant().await? };
        jobs.extend(Box::pin(reader.list(query, page)).await?);
        keep_first(&mut jobs, |job| job.id, query.newest_first, page.fetch_limit());
    }
    Ok((jobs, index))
}

/// Lists the runs in memory, and those that stand for an archived job.
pub(super) async fn list_runs(
    call: &Call,
    consistency: Consistency,
    query: &RunQuery,
    page: &PageRequest<RunId>,
) -> Result<(Vec<Run>, u64), ApiError> {
    let (wanted, after, limit) = (query.clone(), page.after, page.fetch_limit());
    let read = call.read_offloaded(consistency, move |state, subject, now| {
        let runs = state.read_runs(subject, &wanted, after, limit, now)?;
        let needs_archive = state.has_archived_jobs() && wanted.state != Some(RunState::Active);
        Ok((runs, needs_archive.then(|| (Box::new(state.clone()), subject.clone(), now))))
    });
    let ((mut runs, copy), index) = read.await?;

    if let Some((state, subject, now)) = copy {
        let mut reader =
            JobReader { archive: call.app.consensus.archive(), state, tenant: call.tenant().await? };
        runs.extend(Box::pin(reader.runs(&subject, query, page, now)).await?);
        keep_first(&mut runs, |run| run.id, query.newest_first, page.fetch_limit());
    }
    Ok((runs, index))
}
