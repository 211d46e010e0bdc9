//! Eviction of ended waits, leases and runs, when their retention has passed or there are too many.
//!
//! Each function handles one record, so that the caller can limit the work of one log entry.
use super::{Lessor, index::ended_leases::EvictionClass, work::SCANNED_PER_STEP};
use crate::{limits, stored::digest::KeyId};
use ringfence_protocol::{LeaseId, RunId, problem::EndReason};

impl Lessor {
    /// Returns the log time at which the next retention ends.
    pub(crate) fn next_eviction_ms(&self) -> Option<u64> {
        let runs = self.ended_runs.first().map(|(at, _)| *at);
        let waits = self.ended_waits_by_time.first().map(|(at, _)| *at);
        self.ended_leases.next_ms().into_iter().chain(runs).chain(waits).min()
    }

    /// Evicts the oldest ended wait if it is due, and returns whether it was.
    pub(crate) fn evict_due_wait(&mut self, now_ms: u64) -> bool {
        let is_due = self.ended_waits_by_time.first().is_some_and(|(at, _)| *at <= now_ms)
            || self.ended_waits_by_time.len() > limits::MAX_ENDED_WAITS
            || self.ended_wait_entries > limits::MAX_ENDED_ENTRIES;
        if !is_due {
            return false;
        }
        let Some((_, lease)) = self.ended_waits_by_time.pop_first() else { return false };
        if let Some(ended) = self.ended_waits.remove(&lease) {
            self.ended_wait_entries -= ended.waiter.entry_count() as u64;
            self.meter.add(ended.waiter.entry_count());
        }
        true
    }

    /// If too many leases are retained, returns the one that is needed least, with the end of its retention. The
    /// caller must evict it.
    pub(crate) fn pop_excess_lease(&mut self) -> Option<(u64, LeaseId)> {
        let is_over_limit = self.ended_leases.len() > limits::MAX_ENDED_LEASES
            || self.ended_entries > limits::MAX_ENDED_ENTRIES;
        if is_over_limit { self.ended_leases.pop_lowest_priority() } else { None }
    }

    /// Returns a lease whose retention has passed. The caller must evict it, or retain it again.
    pub(crate) fn pop_due_lease(&mut self, now_ms: u64) -> Option<LeaseId> {
        self.ended_leases.pop_due(now_ms)
    }

    /// Retains a lease for another period, because the next holder of its scopes must learn that it is in doubt.
    pub(crate) fn retain_again(&mut self, lease: LeaseId, now_ms: u64) {
        let until_ms = now_ms.saturating_add(limits::LEASE_RETENTION_MS);
        self.ended_leases.insert(until_ms, lease, EvictionClass::InDoubt);
    }

    /// Evicts an ended lease. Returns its idempotency key, if it has one, and why it ended.
    pub(crate) fn evict_lease(&mut self, lease: LeaseId) -> Option<(KeyId, EndReason)> {
        let record = self.leases.remove(&lease)?;
        if let Some(tenant) = self.tenants.get_mut(&record.tenant) {
            tenant.leases.remove(&lease);
            for entry in &*record.write_set {
                self.meter.add(tenant.index.evict(&entry.scope, lease) / SCANNED_PER_STEP);
            }
        }
        if let Some(run) = self.runs.get_mut(&record.run) {
            run.ended.remove(&lease);
        }
        self.ended_entries -= record.write_set.len() as u64;
        self.meter.add_lease(record.write_set.len());
        record.key.zip(record.end_reason)
    }

    pub(crate) fn schedule_run_eviction(&mut self, run: RunId, at_ms: u64) {
        self.ended_runs.insert((at_ms, run));
    }

    /// Returns the oldest ended run if it is due. The caller must evict it.
    pub(crate) fn pop_due_run(&mut self, now_ms: u64) -> Option<RunId> {
        let is_due = self.ended_runs.first().is_some_and(|(at, _)| *at <= now_ms)
            || self.ended_runs.len() > limits::MAX_ENDED_RUNS;
        if is_due { self.ended_runs.pop_first().map(|(_, run)| run) } else { None }
    }

    pub(crate) fn evict_run(&mut self, run: RunId) {
        if let Some(record) = self.runs.remove(&run)
            && let Some(tenant) = self.tenants.get_mut(&record.tenant)
        {
            tenant.runs.remove(&run);
        }
    }
}
