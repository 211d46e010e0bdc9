//! The records of job IDs. Each ID is that of the run that holds its write set between workers.
use crate::{collections::OrdMap, stored::digest::Digest};
use alloc::{format, string::String, vec::Vec};
use ringfence_protocol::{LeaseId, OperationId, ResourceId, RunId};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// The run needs admission before it can ask for the write set.
    Created,
    /// The job's own run holds or waits for this lease.
    Reserved(LeaseId),
    Taken {
        run: RunId,
        lease: LeaseId,
        next_reservation: LeaseId,
    },
    Finished {
        by: RunId,
    },
    /// The job's run counts as expired, unless the job was canceled since.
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
pub(crate) struct IdRecord {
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
pub(crate) struct JobIds {
    pub(super) records: OrdMap<RunId, IdRecord>,
    /// The current ID of each job.
    pub(super) by_job: OrdMap<Digest, RunId>,
    /// The job of each run that was created for the job itself or for one of its workers.
    pub(super) jobs: OrdMap<RunId, Digest>,
}

impl JobIds {
    /// Checks that both indexes match the records, and that nothing has outlived its run.
    pub(super) fn check(&self, is_retained: impl Fn(RunId) -> bool) -> Result<(), String> {
        if let Some((id, _)) = self.records.iter().find(|(id, record)| self.jobs.get(id) != Some(&record.job))
        {
            return Err(format!("the ID {id} does not lead to its job"));
        }
        for (job, id) in &self.by_job {
            if self.records.get(id).is_none_or(|record| record.job != *job) {
                return Err(format!("{id} is a job's current ID, but has no record of that job"));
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
