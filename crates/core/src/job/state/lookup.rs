//! The lookups of a job by its IDs and its runs, and the changes that keep them consistent.
use super::{
    Jobs,
    ids::{IdRecord, JobWrite, Phase},
    records::JobRecord,
};
use crate::{collections::OrdMap, stored::digest::Digest};
use alloc::vec::Vec;
use ringfence_protocol::RunId;

impl Jobs {
    pub(crate) fn id_record(&self, id: RunId) -> Option<&IdRecord> {
        self.ids.records.get(&id)
    }

    pub(crate) fn is_job_id(&self, id: RunId) -> bool {
        self.ids.records.contains_key(&id)
    }

    pub(crate) const fn id_records(&self) -> &OrdMap<RunId, IdRecord> {
        &self.ids.records
    }

    /// Returns the current ID of a job that is in memory.
    pub(crate) fn current_id(&self, job: Digest) -> Option<RunId> {
        self.ids.by_job.get(&job).copied()
    }

    /// Returns the job for which a run was created, as its own or for a worker.
    pub(crate) fn job_of_run(&self, run: RunId) -> Option<Digest> {
        self.ids.jobs.get(&run).copied()
    }

    /// Returns the current ID of the job for which a run was created.
    pub(crate) fn job_id_of(&self, run: RunId) -> Option<RunId> {
        self.current_id(self.job_of_run(run)?)
    }

    /// Adds the current ID of a job. It takes over the earlier one's writes, which its workers must not repeat.
    pub(crate) fn insert_id(&mut self, id: RunId, mut record: IdRecord) {
        self.add_run(id, record.job);
        record.writes = self.writes_mut(id).map(core::mem::take).unwrap_or_default();
        self.ids.by_job.insert(record.job, id);
        self.ids.records.insert(id, record);
    }

    /// Adds a job ID from the archive. Only the latest one comes with its job's record.
    pub(crate) fn reinsert_id(&mut self, id: RunId, id_record: IdRecord, record: Option<JobRecord>) {
        self.add_run(id, id_record.job);
        if let Some(record) = record {
            self.ids.by_job.insert(id_record.job, id);
            self.records.insert(id, record);
        }
        self.ids.records.insert(id, id_record);
    }

    /// Records that a run was created for a job.
    pub(crate) fn add_run(&mut self, run: RunId, job: Digest) {
        self.ids.jobs.insert(run, job);
    }

    /// Returns the writes without a key of the job for which a run was created.
    pub(crate) fn writes_mut(&mut self, run: RunId) -> Option<&mut Vec<JobWrite>> {
        let id = self.job_id_of(run)?;
        Some(&mut self.ids.records.get_mut(&id)?.writes)
    }

    pub(crate) fn set_phase(&mut self, id: RunId, phase: Phase) {
        if let Some(record) = self.ids.records.get_mut(&id) {
            record.phase = phase;
        }
    }

    /// Moves a job ID to its last phase, and drops its writes.
    pub(crate) fn end_id(&mut self, id: RunId, phase: Phase) {
        if let Some(record) = self.ids.records.get_mut(&id) {
            (record.phase, record.writes) = (phase, Vec::new());
        }
    }

    /// Returns the job in memory that has continued an earlier ID.
    pub(crate) fn job_of_earlier_id(&self, id: RunId) -> Option<Digest> {
        self.earlier_ids.get(&id).copied()
    }

    /// Makes the earlier IDs in a job's history lead to its job.
    pub(crate) fn index_earlier_ids(&mut self, id: RunId) {
        let Some((history, job)) = self.records.history(id).zip(self.job_of_run(id)) else { return };
        for earlier in &history.earlier_ids {
            self.earlier_ids.insert(earlier.id, job);
        }
    }

    /// Returns the IDs that were removed from the index.
    pub(crate) fn unindex_earlier_ids(&mut self, id: RunId) -> Vec<RunId> {
        let earlier = self.history(id).into_iter().flat_map(|history| &history.earlier_ids);
        let ids: Vec<_> = earlier.map(|earlier| earlier.id).collect();
        for id in &ids {
            self.earlier_ids.remove(id);
        }
        ids
    }
}
