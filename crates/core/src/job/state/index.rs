//! The parts of jobs that stay in memory while their histories are archived.
use super::{Jobs, followers::FollowedOutcome};
use crate::{
    collections::{OrdMap, OrdSet},
    limits,
    stored::digest::Digest,
};
use alloc::{string::String, sync::Arc, vec::Vec};
use core::ops::Range;
use ringfence_protocol::{OperationId, RunId, Tenant};
use serde::{Deserialize, Serialize};

/// Stands for an unknown time of archiving, which stops all expiry until the job has been archived again.
pub(crate) const RENEW_NOW: u64 = 0;

/// The parts of an archived job that have arrived so far.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Loading {
    parts: Vec<Arc<[u8]>>,
    /// The log time at which the parts are dropped, because their node has stopped sending.
    until_ms: u64,
}

/// A set of jobs, with a log time for each archived one. That is the time at which it was archived, or [`RENEW_NOW`].
/// In an old log, it can be the end of the job's retention, at which the job leaves the set.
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

    /// Returns the tenant of each member.
    pub(crate) fn tenants(&self) -> impl Iterator<Item = &Tenant> {
        self.members.values().map(|(tenant, _)| tenant)
    }

    pub(crate) fn tenant_of(&self, id: RunId) -> Option<&Tenant> {
        self.members.get(&id).map(|(tenant, _)| tenant)
    }

    fn insert(&mut self, id: RunId, tenant: Tenant, until_ms: Option<u64>) {
        self.deadlines.extend(until_ms.map(|until_ms| (until_ms, id)));
        self.members.insert(id, (tenant, until_ms));
    }

    fn remove(&mut self, id: RunId) {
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
    open: OrdSet<RunId>,
    /// Includes the jobs that have expired after a pause for approvals.
    paused: JobSet,
    stuck: JobSet,
    /// The ended runs of strict jobs, by eviction time. Their volume must not displace other runs.
    ended_runs: OrdSet<(u64, RunId)>,
    /// By the key of the job.
    loading: OrdMap<Digest, Loading>,
    /// The jobs that were loaded for a request, by the log time at which they return to the archive.
    loaded: OrdSet<(u64, RunId)>,
    /// The outcomes of operations that ended after their job was archived.
    pub(super) late_outcomes: OrdMap<OperationId, FollowedOutcome>,
    pub(super) late_by_age: OrdSet<(u64, OperationId)>,
    pub(super) has_archived: bool,
}

impl JobIndex {
    /// Returns the assignments whose runs are active.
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

impl Jobs {
    pub(crate) const fn index(&self) -> &JobIndex {
        &self.index
    }

    pub(crate) fn list_as_open(&mut self, id: RunId) {
        self.index.open.insert(id);
    }

    pub(crate) fn unlist_as_open(&mut self, id: RunId) {
        self.index.open.remove(&id);
    }

    /// Updates the sets of paused and stuck jobs. `until_ms` is the time that they store for a job that is being archived.
    pub(crate) fn reindex(&mut self, id: RunId, is_paused: bool, until_ms: Option<u64>) {
        self.index.paused.remove(id);
        self.index.stuck.remove(id);
        let Some((record, history)) = self.records.get(id).zip(self.records.history(id)) else {
            self.end_wait(id);
            return;
        };

        if is_paused {
            self.index.paused.insert(id, record.tenant.clone(), until_ms);
        }
        // An abandoned job that has done nothing must not be kept for ever.
        if history.attention.is_some() || (history.is_idle() && (is_paused || until_ms.is_none())) {
            self.index.stuck.insert(id, record.tenant.clone(), until_ms);
        }
    }

    /// Makes the leader load every archived job that is paused or stuck, and archive it again.
    pub(crate) fn renew_kept(&mut self) {
        for set in [&mut self.index.paused, &mut self.index.stuck] {
            for (_, id) in &core::mem::take(&mut set.deadlines) {
                if let Some((tenant, _)) = set.members.remove(id) {
                    set.insert(*id, tenant, Some(RENEW_NOW));
                }
            }
        }
    }

    pub(crate) const fn mark_archive_used(&mut self) {
        self.index.has_archived = true;
    }

    /// Adds the part with sequence number `number` to the job that is being loaded under `key`, if it is the next of
    /// `numbers`. Returns the job's bytes once it is complete. Until then, its parts are kept until `until_ms`.
    pub(crate) fn add_part(
        &mut self,
        key: Digest,
        numbers: Range<u64>,
        (number, bytes): (u64, Vec<u8>),
        until_ms: u64,
    ) -> Option<Vec<u8>> {
        let mut loading = self.index.loading.remove(&key).unwrap_or_default();
        if number == numbers.start + loading.parts.len() as u64 {
            loading.parts.push(bytes.into());
            loading.until_ms = until_ms;
        }

        if numbers.start + (loading.parts.len() as u64) < numbers.end {
            self.index.loading.insert(key, loading);
            return None;
        }
        Some(loading.parts.concat())
    }

    /// Schedules the return of a loaded job to the archive.
    pub(crate) fn schedule_unloading(&mut self, id: RunId, at_ms: u64) {
        self.index.loaded.insert((at_ms, id));
    }

    pub(crate) fn cancel_unloading(&mut self, id: RunId, at_ms: u64) {
        self.index.loaded.remove(&(at_ms, id));
    }

    pub(crate) fn schedule_run_eviction(&mut self, run: RunId, at_ms: u64) {
        self.index.ended_runs.insert((at_ms, run));
    }

    /// Removes an ended run that is due for eviction, or that exceeds the limit.
    pub(crate) fn pop_ended_run(&mut self, now_ms: u64) -> Option<RunId> {
        let (at_ms, _) = self.index.next_ended_run()?;
        if at_ms > now_ms && self.index.ended_runs.len() <= limits::MAX_ENDED_JOB_RUNS {
            return None;
        }
        self.index.ended_runs.pop_first().map(|(_, run)| run)
    }

    /// Evicts one expired member of the index, and returns whether there was one.
    ///
    /// Late outcomes expire with the archive, at `cutoff_ms`. Paused and stuck jobs expire only with `lists_expire`.
    pub(crate) fn evict_from_index(&mut self, now_ms: u64, cutoff_ms: u64, lists_expire: bool) -> bool {
        let index = &mut self.index;
        let is_due = |(at, _): &(u64, RunId)| *at <= now_ms;
        let abandoned = index.loading.iter().find(|(_, it)| it.until_ms <= now_ms).map(|(job, _)| *job);

        if let Some(job) = abandoned {
            index.loading.remove(&job);
        } else if lists_expire && let Some((_, id)) = index.paused.oldest().filter(is_due) {
            index.paused.remove(id);
        } else if lists_expire && let Some((_, id)) = index.stuck.oldest().filter(is_due) {
            index.stuck.remove(id);
        } else if index.late_by_age.first().is_some_and(|(at, _)| *at < cutoff_ms)
            && let Some((_, operation)) = index.late_by_age.pop_first()
        {
            index.late_outcomes.remove(&operation);
        } else {
            return false;
        }
        true
    }
}
