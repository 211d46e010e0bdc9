//! The parts of jobs that stay in memory while their histories are archived, from feature level 12.
use crate::{
    collections::{OrdMap, OrdSet},
    stored::digest::Digest,
};
use alloc::{sync::Arc, vec::Vec};
use ringfence_protocol::{ApprovalId, OperationId, RunId, Tenant, api::HistoryOutcome};
use serde::{Deserialize, Serialize};

/// Stands for an unknown time of archiving, which stops all expiry until the job has been archived again.
pub(crate) const RENEW_NOW: u64 = 0;

/// The state of an operation, as an entry of a history records it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FollowedOutcome {
    pub(crate) outcome: HistoryOutcome,
    pub(crate) status: Option<u16>,
    /// Whether the operation has ended, and another may take its place if it had no effect.
    pub(crate) is_replaceable: bool,
}

/// The approvals that a job's last pause has named.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobWait {
    pub(crate) approvals: Arc<[ApprovalId]>,
    /// Whether a worker has taken the job's latest assignment since.
    pub(crate) is_taken: bool,
}

/// The parts of an archived job that have arrived so far.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Loading {
    pub(crate) parts: Vec<Arc<[u8]>>,
    /// The log time at which the parts are dropped, because their node has stopped sending.
    pub(crate) until_ms: u64,
}

/// A set of jobs, with a log time for each archived one. That is the time at which it was archived, or [`RENEW_NOW`].
/// Below feature level 13, it is the end of its retention, at which it leaves the set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobSet {
    members: OrdMap<RunId, (Tenant, Option<u64>)>,
    deadlines: OrdSet<(u64, RunId)>,
}

impl JobSet {
    pub(crate) const fn len(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn of(&self, tenant: &Tenant) -> impl Iterator<Item = RunId> {
        self.members.iter().filter(move |(_, (own, _))| own == tenant).map(|(id, _)| *id)
    }

    pub(crate) fn tenant_of(&self, id: RunId) -> Option<&Tenant> {
        self.members.get(&id).map(|(tenant, _)| tenant)
    }

    pub(crate) fn insert(&mut self, id: RunId, tenant: Tenant, until_ms: Option<u64>) {
        self.deadlines.extend(until_ms.map(|until_ms| (until_ms, id)));
        self.members.insert(id, (tenant, until_ms));
    }

    pub(crate) fn remove(&mut self, id: RunId) {
        if let Some((_, Some(until_ms))) = self.members.remove(&id) {
            self.deadlines.remove(&(until_ms, id));
        }
    }

    pub(crate) fn oldest(&self) -> Option<(u64, RunId)> {
        self.deadlines.first().copied()
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobIndex {
    pub(crate) open: OrdSet<RunId>,
    /// Includes the jobs that have expired after a pause for approvals.
    pub(crate) paused: JobSet,
    pub(crate) stuck: JobSet,
    /// The ended runs of strict jobs, by eviction time. Their volume must not displace other runs.
    pub(crate) ended_runs: OrdSet<(u64, RunId)>,
    /// By the key of the job.
    pub(crate) loading: OrdMap<Digest, Loading>,
    /// The jobs that were loaded for a request, by the log time at which they return to the archive.
    pub(crate) loaded: OrdSet<(u64, RunId)>,
    /// The outcomes of operations that ended after their job was archived.
    pub(crate) late_outcomes: OrdMap<OperationId, FollowedOutcome>,
    pub(crate) late_by_age: OrdSet<(u64, OperationId)>,
    pub(crate) has_archived: bool,
}

impl JobIndex {
    pub(crate) const fn kept_len(&self) -> usize {
        self.paused.len() + self.stuck.len()
    }

    /// Returns the tenant of a paused or stuck job that is in the archive.
    pub(crate) fn tenant_of_kept(&self, id: RunId) -> Option<&Tenant> {
        let (tenant, archived_ms) = self.paused.members.get(&id).or_else(|| self.stuck.members.get(&id))?;
        archived_ms.map(|_| tenant)
    }

    /// Makes the leader load every archived job that is paused or stuck, and archive it again.
    pub(crate) fn renew_all(&mut self) {
        for set in [&mut self.paused, &mut self.stuck] {
            for (_, id) in &core::mem::take(&mut set.deadlines) {
                if let Some((tenant, _)) = set.members.remove(id) {
                    set.insert(*id, tenant, Some(RENEW_NOW));
                }
            }
        }
    }
}
