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
use ringfence_core::{ArchiveLookup, JobLocation, JobQuery, LookupKey, Now, Refusal, State, Subject};
use ringfence_protocol::{RunId, Tenant, api::AssignedJob};
use std::ops::ControlFlow;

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

    /// Inserts an assignment, and the latest one of its job, into the copy of the state.
    async fn load(&mut self, id: RunId) -> Result<(), ApiError> {
        while let Some(key) = self.state.missing_job_key(id)
            && let Some(location) = self.locate(key).await?
        {
            let mut bytes = Vec::new();
            for number in location.numbers {
                bytes.extend(self.archive.read_job(number).await?.1);
            }

            // An ID that a caller has made up can equal the key of a name.
            if self.state.insert_archived_job(key, &bytes).map_err(ApiError::refused)? != id {
                break;
            }
        }
        Ok(())
    }

    /// Returns an archived assignment without its history, unless its job has moved on.
    async fn latest_view(&mut self, id: RunId) -> Result<Option<AssignedJob>, ApiError> {
        let Some(location) = self.locate(id.into()).await?.filter(|it| !it.is_in_memory) else {
            return Ok(None);
        };
        if self.locate(location.name).await?.as_ref() != Some(&location) {
            return Ok(None);
        }
        Ok(self.archive.read_job(location.numbers.end - 1).await?.0)
    }

    async fn candidates(
        &self,
        query: &JobQuery,
        after: Option<RunId>,
        limit: usize,
    ) -> Result<Vec<RunId>, ApiError> {
        let filter = query.state.filter(|_| query.job.is_none());
        let Some(mut ids) = filter.and_then(|filter| self.state.indexed_jobs(&self.tenant, filter)) else {
            return Ok(self
                .archive
                .find_jobs(self.tenant.clone(), query, self.state.archived_numbers(), after, limit)
                .await?);
        };

        if query.newest_first {
            ids.reverse();
        }
        ids.retain(|id| after.is_none_or(|after| if query.newest_first { *id < after } else { *id > after }));
        ids.truncate(limit);
        Ok(ids)
    }

    async fn list(
        &mut self,
        query: &JobQuery,
        page: &PageRequest<RunId>,
    ) -> Result<Vec<AssignedJob>, ApiError> {
        let (mut jobs, mut after) = (Vec::new(), page.after);
        let is_wanted = |job: &AssignedJob| {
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

/// Reads the state as the caller, with the assignment `id` loaded if it is archived.
pub(super) async fn read_state<T>(
    call: &Call,
    consistency: Consistency,
    id: RunId,
    read: impl Fn(&State, &Subject, Now) -> Result<T, Refusal>,
) -> Result<(T, u64), ApiError> {
    let attempt = call.read(consistency, |state, subject, now| {
        Ok(match state.missing_job_key(id) {
            None => ControlFlow::Break(read(state, subject, now)?),
            Some(_) => ControlFlow::Continue((Box::new(state.clone()), subject.clone(), now)),
        })
    });

    match attempt.await? {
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

/// Lists the latest assignment of each job, in memory or archived.
pub(super) async fn list(
    call: &Call,
    query: &JobQuery,
    page: &PageRequest<RunId>,
) -> Result<(Vec<AssignedJob>, u64), ApiError> {
    let read = call.read(Consistency::Linearizable, |state, subject, _| {
        let jobs = state.read_jobs(subject, query, page.after, page.fetch_limit())?;
        Ok((jobs, state.has_archived_jobs().then(|| Box::new(state.clone()))))
    });
    let ((mut jobs, state), index) = read.await?;

    if let Some(state) = state {
        let mut reader =
            JobReader { archive: call.app.consensus.archive(), state, tenant: call.tenant().await? };
        jobs.extend(Box::pin(reader.list(query, page)).await?);
        jobs.sort_unstable_by_key(|job| job.id);
        if query.newest_first {
            jobs.reverse();
        }
        jobs.truncate(page.fetch_limit());
    }
    Ok((jobs, index))
}
