//! The records of assignments. Each has the ID of the run that holds its write set between workers.
use super::{Jobs, records::JobRecord};
use crate::{collections::OrdMap, stored::digest::Digest};
use alloc::{format, string::String, vec::Vec};
use ringfence_protocol::{LeaseId, OperationId, ResourceId, RunId};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// The run needs admission before it can ask for the write set.
    Created,
    /// The assignment's own run holds or waits for this lease.
    Reserved(LeaseId),
    Taken {
        run: RunId,
        lease: LeaseId,
        next_reservation: LeaseId,
    },
    Finished {
        by: RunId,
    },
    /// The assignment's run counts as expired, unless the job was canceled since.
    Paused {
        by: RunId,
    },
}

/// A gateway write without a key that may have taken effect, and that the next worker must not repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobWrite {
    pub(crate) identity: Digest,
    pub(crate) operation: OperationId,
    pub(crate) key: String,
    pub(crate) resource: ResourceId,
    pub(crate) creates: bool,
    pub(crate) sender: RunId,

    /// The last worker that sent the write, or whose next identical request replays it.
    pub(crate) worker: RunId,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AssignmentRecord {
    /// The tenant, principal and name.
    pub(crate) job: Digest,
    /// The settings that a retry must repeat.
    pub(crate) settings: Digest,
    pub(crate) workers: Vec<String>,
    pub(crate) expires_in_ms: u64,
    pub(crate) phase: Phase,
    /// Oldest first.
    pub(crate) writes: Vec<JobWrite>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Assignments {
    records: OrdMap<RunId, AssignmentRecord>,
    /// The latest assignment of each job.
    by_job: OrdMap<Digest, RunId>,
    /// The job of each run that was created for an assignment or for one of its workers.
    jobs: OrdMap<RunId, Digest>,
}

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
}

impl Assignments {
    /// Checks that both indexes match the records, and that nothing has outlived its run.
    pub(super) fn check(&self, is_retained: impl Fn(RunId) -> bool) -> Result<(), String> {
        if let Some((id, _)) = self.records.iter().find(|(id, record)| self.jobs.get(id) != Some(&record.job))
        {
            return Err(format!("the assignment {id} does not lead to its job"));
        }
        for (job, id) in &self.by_job {
            if self.records.get(id).is_none_or(|record| record.job != *job) {
                return Err(format!("{id} is a job's latest assignment, but has no record of that job"));
            }
        }
        match self.jobs.iter().find(|(run, _)| !is_retained(**run)) {
            Some((run, _)) => Err(format!("{run} was evicted, but still leads to a job")),
            None => Ok(()),
        }
    }

    pub(super) fn evict(&mut self, run: RunId) {
        if self.jobs.remove(&run).is_some()
            && let Some(record) = self.records.remove(&run)
            && self.by_job.get(&record.job) == Some(&run)
        {
            self.by_job.remove(&record.job);
        }
    }
}
