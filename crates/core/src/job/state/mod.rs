//! The state of jobs. The other files of `job/` have its transitions.
pub(crate) mod attempt_limit;
pub(crate) mod followers;
pub(crate) mod ids;
pub(crate) mod index;
mod indexing;
mod invariants;
mod lookup;
pub(crate) mod private_scopes;
pub(crate) mod reads;
pub(crate) mod records;
mod waits;

use crate::{
    collections::OrdMap,
    stored::{digest::Digest, tables::stored_tables},
};
use alloc::sync::Arc;
use ids::JobIds;
use index::JobIndex;
use private_scopes::PrivateScopes;
use records::{History, JobRecord, JobRecords, JobWait};
use ringfence_protocol::{RunId, Scope, Tenant};

/// Jobs, their IDs and their histories.
///
/// A job is identified by the digest of its tenant, principal and name. Each time it is assigned, it gets a new
/// ID, and its record moves to that ID.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Jobs {
    /// The records of job IDs, for as long as their runs are retained.
    ids: JobIds,
    /// The attempts and histories of their jobs.
    records: JobRecords,
    /// The jobs that are open, paused or stuck, and those on their way back from the archive.
    index: JobIndex,
    /// The approvals for which jobs have paused, by the current ID. They stay here while a job is archived.
    waits: OrdMap<RunId, JobWait>,
    /// The job of each earlier ID in the histories that are in memory.
    earlier_ids: OrdMap<RunId, Digest>,
    /// The private scopes of each tenant's optimistic jobs.
    private_scopes: OrdMap<Tenant, PrivateScopes>,
}

stored_tables! {
    Jobs {
        ids: JobIds,
        records: JobRecords,
        index: JobIndex,
        waits: OrdMap<RunId, JobWait>,
        earlier_ids: OrdMap<RunId, Digest>,
        private_scopes: OrdMap<Tenant, PrivateScopes>,
    }
    derived {}
}

impl Jobs {
    /// Returns the record of a job by its current ID.
    pub(crate) fn record(&self, id: RunId) -> Option<&JobRecord> {
        self.records.get(id)
    }

    /// Returns the history of a job by its current ID.
    pub(crate) fn history(&self, id: RunId) -> Option<&History> {
        self.records.history(id)
    }

    /// Returns all records, for their sizes and deadlines.
    pub(crate) const fn records(&self) -> &JobRecords {
        &self.records
    }

    pub(crate) fn insert_record(&mut self, id: RunId, record: JobRecord) {
        self.records.insert(id, record);
    }

    pub(crate) fn remove_record(&mut self, id: RunId) -> Option<JobRecord> {
        self.records.remove(id)
    }

    /// Changes a record if it exists, and updates the byte counts and deadlines.
    pub(crate) fn update<T>(&mut self, id: RunId, change: impl FnOnce(&mut JobRecord) -> T) -> Option<T> {
        let mut record = self.records.remove(id)?;
        let result = change(&mut record);
        self.records.insert(id, record);
        Some(result)
    }

    /// Changes the history of a job if it has one, and updates the byte counts.
    pub(crate) fn update_history<T>(
        &mut self,
        id: RunId,
        change: impl FnOnce(&mut History) -> T,
    ) -> Option<T> {
        self.update(id, |record| record.history.as_mut().map(Arc::make_mut).map(change))?
    }

    /// Evicts the records that have a run's ID, and the link from that run to its job.
    pub(crate) fn evict_run(&mut self, run: RunId) {
        self.ids.evict(run);
        self.records.remove(run);
    }

    pub(crate) fn take_private_scope(&mut self, tenant: &Tenant, job: Digest, now_ms: u64) -> Scope {
        self.private_scopes.get_or_default(tenant).take(job, now_ms)
    }

    /// Lets other jobs take the private scope of a job from `free_at_ms`.
    pub(crate) fn release_private_scope(&mut self, id: RunId, free_at_ms: u64) {
        if let Some((record, job)) = self.records.get(id).zip(self.job_of_run(id))
            && let Some(scopes) = self.private_scopes.get_mut(&record.tenant)
        {
            scopes.release(job, free_at_ms);
        }
    }
}
