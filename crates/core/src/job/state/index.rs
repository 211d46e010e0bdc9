//! The parts of jobs that stay in memory while their histories are archived.
use crate::{
    collections::{OrdMap, OrdSet},
    stored::digest::Digest,
};
use alloc::{string::String, sync::Arc, vec::Vec};
use ringfence_protocol::{OperationId, RunId, Tenant, api::HistoryOutcome};
use serde::{Deserialize, Serialize};

/// Stands for an unknown time of archiving, which stops all expiry until the job has been archived again.
pub(crate) const REFRESH_NOW: u64 = 0;

/// The parts of an archived job that have arrived so far.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Loading {
    pub(super) parts: Vec<Arc<[u8]>>,
    /// The log time at which the parts are dropped, because their node has stopped sending.
    pub(super) until_ms: u64,
}

/// A set of jobs, with a log time for each archived one. That is the time at which it was archived, or [`REFRESH_NOW`].
/// In an old log, it can be the end of the job's retention, at which the job leaves the set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobSet {
    pub(super) members: OrdMap<RunId, (Tenant, Option<u64>)>,
    pub(super) deadlines: OrdSet<(u64, RunId)>,
}

impl JobSet {
    pub(crate) const fn len(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn of(&self, tenant: &Tenant) -> impl Iterator<Item = RunId> {
        self.members.iter().filter(move |(_, (own, _))| own == tenant).map(|(id, _)| *id)
    }

    /// Returns the tenant of each member.
    pub(crate) fn tenants(&self) -> impl Iterator<Item = &Tenant> {
        self.members.values().map(|(tenant, _)| tenant)
    }

    pub(crate) fn tenant_of(&self, id: RunId) -> Option<&Tenant> {
        self.members.get(&id).map(|(tenant, _)| tenant)
    }

    pub(super) fn insert(&mut self, id: RunId, tenant: Tenant, until_ms: Option<u64>) {
        self.deadlines.extend(until_ms.map(|until_ms| (until_ms, id)));
        self.members.insert(id, (tenant, until_ms));
    }

    pub(super) fn remove(&mut self, id: RunId) {
        if let Some((_, Some(until_ms))) = self.members.remove(&id) {
            self.deadlines.remove(&(until_ms, id));
        }
    }

    pub(crate) fn oldest(&self) -> Option<(u64, RunId)> {
        self.deadlines.first().copied()
    }

    fn is_consistent(&self) -> bool {
        let archived = self.members.iter().filter_map(|(id, (_, at_ms))| Some(((*at_ms)?, *id)));
        archived.collect::<OrdSet<_>>() == self.deadlines
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobIndex {
    pub(super) open: OrdSet<RunId>,
    /// Includes the jobs that have expired after a pause for approvals.
    pub(super) paused: JobSet,
    pub(super) stuck: JobSet,
    /// The ended runs of jobs, by eviction time. Their volume must not displace other runs.
    pub(super) ended_runs: OrdSet<(u64, RunId)>,
    /// By the key of the job.
    pub(super) loading: OrdMap<Digest, Loading>,
    /// The jobs that were loaded for a request, by the log time at which they return to the archive.
    pub(super) loaded: OrdSet<(u64, RunId)>,
    /// The outcomes of operations that ended after their job was archived.
    pub(super) late_outcomes: OrdMap<OperationId, FollowedOutcome>,
    pub(super) late_by_age: OrdSet<(u64, OperationId)>,
    pub(super) has_archived: bool,
}

impl JobIndex {
    /// Returns the jobs whose runs are active.
    pub(crate) fn open(&self) -> impl Iterator<Item = RunId> {
        self.open.iter().copied()
    }

    pub(crate) fn is_open(&self, id: RunId) -> bool {
        self.open.contains(&id)
    }

    pub(crate) const fn paused(&self) -> &JobSet {
        &self.paused
    }

    pub(crate) const fn stuck(&self) -> &JobSet {
        &self.stuck
    }

    /// Whether the archive has ever received a job.
    pub(crate) const fn has_archived(&self) -> bool {
        self.has_archived
    }

    /// Returns the loaded job that returns to the archive first, with that log time.
    pub(crate) fn next_loaded(&self) -> Option<(u64, RunId)> {
        self.loaded.first().copied()
    }

    /// Returns the ended run that is evicted first, with that log time.
    pub(crate) fn next_ended_run(&self) -> Option<(u64, RunId)> {
        self.ended_runs.first().copied()
    }

    pub(crate) const fn kept_len(&self) -> usize {
        self.paused.len() + self.stuck.len()
    }

    /// Returns the tenant of a paused or stuck job that is in the archive.
    pub(crate) fn tenant_of_kept(&self, id: RunId) -> Option<&Tenant> {
        let (tenant, archived_ms) = self.paused.members.get(&id).or_else(|| self.stuck.members.get(&id))?;
        archived_ms.map(|_| tenant)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        if !self.paused.is_consistent() || !self.stuck.is_consistent() {
            return Err("the paused or stuck jobs do not match their deadlines".into());
        }
        let scheduled = self.late_by_age.iter().map(|(_, id)| id);
        if scheduled.collect::<OrdSet<_>>() != self.late_outcomes.iter().map(|(id, _)| id).collect() {
            return Err("the late outcomes do not match their deadlines".into());
        }
        Ok(())
    }
}

/// The state of an operation, as an entry of a history records it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FollowedOutcome {
    pub(crate) outcome: HistoryOutcome,
    pub(crate) status: Option<u16>,
    /// Whether the operation has ended, and another may take its place if it had no effect.
    pub(crate) is_replaceable: bool,
}
