//! The lookups of a job by its IDs and its runs, and the changes that keep them consistent.
use super::{
    Jobs,
    assignments::{AssignmentRecord, JobWrite, Phase},
    records::JobRecord,
};
use crate::{collections::OrdMap, stored::digest::Digest};
use alloc::vec::Vec;
use ringfence_protocol::RunId;

impl Jobs {
    pub(crate) fn assignment(&self, id: RunId) -> Option<&AssignmentRecord> {
        self.assignments.records.get(&id)
    }

    pub(crate) fn is_assignment(&self, id: RunId) -> bool {
        self.assignments.records.contains_key(&id)
    }

    pub(crate) const fn assignments(&self) -> &OrdMap<RunId, AssignmentRecord> {
        &self.assignments.records
    }

    /// Returns the latest assignment of a job that is in memory.
    pub(crate) fn latest_assignment(&self, job: Digest) -> Option<RunId> {
        self.assignments.by_job.get(&job).copied()
    }

    /// Returns the job for which a run was created, as an assignment or for a worker.
    pub(crate) fn job_of_run(&self, run: RunId) -> Option<Digest> {
        self.assignments.jobs.get(&run).copied()
    }

    /// Returns the latest assignment of the job for which a run was created.
    pub(crate) fn assignment_of(&self, run: RunId) -> Option<RunId> {
        self.latest_assignment(self.job_of_run(run)?)
    }

    /// Adds the latest assignment of a job. It takes over the earlier one's writes, which its workers must not repeat.
    pub(crate) fn insert_assignment(&mut self, id: RunId, mut record: AssignmentRecord) {
        self.add_run(id, record.job);
        record.writes = self.writes_mut(id).map(core::mem::take).unwrap_or_default();
        self.assignments.by_job.insert(record.job, id);
        self.assignments.records.insert(id, record);
    }

    /// Adds an assignment from the archive. Only the latest one comes with its job's record.
    pub(crate) fn reinsert_assignment(
        &mut self,
        id: RunId,
        assignment: AssignmentRecord,
        record: Option<JobRecord>,
    ) {
        self.add_run(id, assignment.job);
        if let Some(record) = record {
            self.assignments.by_job.insert(assignment.job, id);
            self.records.insert(id, record);
        }
        self.assignments.records.insert(id, assignment);
    }

    /// Records that a run was created for a job.
    pub(crate) fn add_run(&mut self, run: RunId, job: Digest) {
        self.assignments.jobs.insert(run, job);
    }

    /// Returns the writes without a key of the job for which a run was created.
    pub(crate) fn writes_mut(&mut self, run: RunId) -> Option<&mut Vec<JobWrite>> {
        let id = self.assignment_of(run)?;
        Some(&mut self.assignments.records.get_mut(&id)?.writes)
    }

    pub(crate) fn set_phase(&mut self, id: RunId, phase: Phase) {
        if let Some(record) = self.assignments.records.get_mut(&id) {
            record.phase = phase;
        }
    }

    /// Moves an assignment to its last phase, and drops its writes.
    pub(crate) fn end_assignment(&mut self, id: RunId, phase: Phase) {
        if let Some(record) = self.assignments.records.get_mut(&id) {
            (record.phase, record.writes) = (phase, Vec::new());
        }
    }

    /// Returns the job in memory that has continued an earlier assignment.
    pub(crate) fn job_of_earlier_id(&self, id: RunId) -> Option<Digest> {
        self.earlier_ids.get(&id).copied()
    }

    /// Makes the earlier IDs in an assignment's history lead to its job.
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
