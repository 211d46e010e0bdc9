//! The records of assignments. Each has the ID of the run that holds its write set between workers.
use crate::{collections::OrdMap, stored::digest::Digest};
use alloc::{string::String, vec::Vec};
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
    pub(crate) records: OrdMap<RunId, AssignmentRecord>,
    /// The latest assignment of each job.
    pub(crate) by_job: OrdMap<Digest, RunId>,
    /// The job of each run that was created for an assignment or for one of its workers.
    pub(crate) jobs: OrdMap<RunId, Digest>,
}

impl Assignments {
    /// Returns the latest assignment of the job for which a run was created.
    pub(crate) fn of_run(&self, run: RunId) -> Option<RunId> {
        self.by_job.get(self.jobs.get(&run)?).copied()
    }

    pub(crate) fn writes_of(&mut self, run: RunId) -> Option<&mut Vec<JobWrite>> {
        let id = self.of_run(run)?;
        Some(&mut self.records.get_mut(&id)?.writes)
    }

    pub(crate) fn set_phase(&mut self, id: RunId, phase: Phase) {
        if let Some(record) = self.records.get_mut(&id) {
            record.phase = phase;
        }
    }

    pub(crate) fn evict(&mut self, run: RunId) {
        if self.jobs.remove(&run).is_some()
            && let Some(record) = self.records.remove(&run)
            && self.by_job.get(&record.job) == Some(&run)
        {
            self.by_job.remove(&record.job);
        }
    }
}
