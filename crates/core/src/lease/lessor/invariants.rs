//! Full-scan checks of the lessor's invariants, for tests. `apply` never runs them.
use super::{
    Lessor,
    index::{holders::Holders, scopes::ScopeIndex, wait_queue::WaitQueue},
    records::{TenantRecord, TenantUsage},
};
use crate::time::{Deadlines, Timer};
use alloc::{collections::BTreeMap, format, string::String, vec::Vec};
use ringfence_protocol::{
    LeaseId,
    api::{RunState, WriteSetEntry},
};

impl Lessor {
    /// Checks that the indexes match the records, that no incompatible leases overlap, and that every
    /// deadline is scheduled.
    pub(crate) fn check_invariants(&self, now_ms: u64, deadlines: &Deadlines) -> Result<(), String> {
        self.check_overlaps()?;
        self.check_index()?;
        self.check_owners()?;
        self.check_queue(deadlines)?;
        self.check_reserved_members()?;
        self.check_delays(deadlines)?;
        self.check_deadlines(now_ms, deadlines)?;
        self.check_counts()
    }

    fn check_overlaps(&self) -> Result<(), String> {
        let held: Vec<_> = self.leases.iter().filter(|(_, record)| record.is_held()).collect();
        for (at, (a, first)) in held.iter().enumerate() {
            for (b, second) in &held[at + 1..] {
                let clash = first.tenant == second.tenant
                    && first.write_set.iter().any(|x| {
                        let clashes =
                            |y: &&WriteSetEntry| x.scope.overlaps(&y.scope) && !x.mode.is_compatible(y.mode);
                        second.write_set.iter().any(|y| clashes(&y))
                    });
                if clash {
                    return Err(format!("incompatible leases {a} and {b} are both held"));
                }
            }
        }
        Ok(())
    }

    fn check_index(&self) -> Result<(), String> {
        let (mut held, mut ended) = (0, 0);
        for (lease, record) in &self.leases {
            for entry in &*record.write_set {
                let listed = self.index(&record.tenant).is_some_and(|index| {
                    if !record.is_held() {
                        ended += 1;
                        let past = index.history().get(&entry.scope);
                        return past.is_some_and(|past| past.ended().any(|ended| ended == *lease));
                    }
                    held += 1;
                    index.held().get(&entry.scope).is_some_and(|holders| {
                        holders.mode() == Some(entry.mode)
                            && holders.iter().any(|holder| holder == (record.run, *lease))
                    })
                });
                if !listed {
                    return Err(format!("{lease} is missing from the index of {}", entry.scope));
                }
            }
        }
        self.check_nodes(held, ended)
    }

    /// Checks that the index has no stale entries.
    fn check_nodes(&self, held: usize, ended: usize) -> Result<(), String> {
        let indexes = || self.tenants.values().map(|tenant| &tenant.index);
        let is_useless = |index: &ScopeIndex| {
            let is_held = |scope| index.held().get(scope).is_some();
            index.held().nodes().values().any(Holders::is_empty)
                || index
                    .history()
                    .nodes()
                    .iter()
                    .any(|(scope, past)| past.ended().next().is_none() && !is_held(scope))
                || index.predecessors().nodes().iter().any(|(scope, _)| index.history().get(scope).is_none())
        };
        if indexes().any(is_useless) {
            return Err("the index has a scope with no held or ended lease".into());
        }
        let held_by = indexes().flat_map(|index| index.held().nodes().values());
        let indexed = held_by.map(|holders| holders.iter().count()).sum::<usize>();
        let had = indexes().flat_map(|index| index.history().nodes().values());
        let remembered = had.map(|past| past.ended().count()).sum::<usize>();
        if (indexed, remembered, self.ended_entries) == (held, ended, ended as u64) {
            Ok(())
        } else {
            Err(format!(
                "the index has {indexed} held and {remembered} ended entries; expected {held} and {ended}"
            ))
        }
    }

    fn check_owners(&self) -> Result<(), String> {
        for (lease, record) in &self.leases {
            let of_run = self.runs.get(&record.run).is_none_or(|run| {
                (run.leases.contains(lease), run.ended.contains(lease))
                    == (record.is_held(), !record.is_held())
            });
            let of_tenant = self.tenants.get(&record.tenant).is_some_and(|of| of.leases.contains(lease));
            if !(of_run && of_tenant) {
                return Err(format!("{lease} is missing from its run's or tenant's index"));
            }
        }
        let of_runs: usize = self.runs.values().map(|run| run.leases.len() + run.ended.len()).sum();
        let of_tenants = |count: fn(&TenantRecord) -> usize| self.tenants.values().map(count).sum::<usize>();
        let sets = [
            (of_tenants(|tenant| tenant.leases.len()), self.leases.len() + self.waiters.len()),
            (of_tenants(|tenant| tenant.runs.len()), self.runs.len()),
        ];
        if of_runs > self.leases.len() || sets.iter().any(|(listed, there)| listed != there) {
            return Err(format!(
                "owner indexes do not match the records: runs list {of_runs} leases; (indexed, actual) \
                 counts are {sets:?}"
            ));
        }
        Ok(())
    }

    /// Checks that every waiter is indexed, and is blocked unless it is disconnected, is in the backlog or lacks members.
    fn check_queue(&self, deadlines: &Deadlines) -> Result<(), String> {
        for (lease, waiter) in &self.waiters {
            let tenant = self.tenants.get(&waiter.tenant);
            let run = self.runs.get(&waiter.run).filter(|run| run.state == RunState::Active);
            let is_queued = |entry: &WriteSetEntry| {
                let queue = tenant.and_then(|tenant| tenant.queues.get(&entry.scope));
                queue.is_some_and(|queue| {
                    queue.iter().any(|(seq, mode, queued)| {
                        (seq, mode, queued.lease, queued.run) == (waiter.seq, entry.mode, *lease, waiter.run)
                    })
                })
            };
            if !waiter.write_set.iter().all(is_queued)
                || !tenant.is_some_and(|tenant| tenant.leases.contains(lease))
                || !run.is_some_and(|run| run.waiting.contains(lease))
                || !deadlines.contains(&(waiter.deadline_ms(), Timer::EndWait(*lease)))
            {
                return Err(format!("waiter {lease} is missing from an index"));
            }
            if !waiter.is_absent
                && !self.is_postponed(waiter.seq)
                && !waiter.as_request().lacks_members()
                && self.all_blockers_of(waiter.as_request()).next().is_none()
            {
                return Err(format!("{lease} is waiting but has no blocker"));
            }
            if (waiter.present_until_ms == u64::MAX) != self.presence.of(*lease).next().is_some() {
                return Err(format!("the keepalive deadline of {lease} does not match the nodes' reports"));
            }
        }
        if let Some(lease) = self.presence.waiters().find(|lease| !self.waiters.contains_key(lease)) {
            return Err(format!("{lease} is reported as present, but is not waiting"));
        }
        let is_over = |lease: LeaseId| !self.is_waiting(lease) && !self.is_held(lease);
        if let Some((lease, _)) = self.automatic.iter().find(|(lease, _)| is_over(**lease)) {
            return Err(format!("{lease} is recorded as automatic, but is neither held nor waiting"));
        }
        if let Some(lease) = self.uncollected.iter().find(|lease| !self.is_held(**lease)) {
            return Err(format!("{lease} awaits its collection, but is not held"));
        }
        let members: usize = self.waiters.values().map(|waiter| waiter.attributes.pool.len()).sum();
        if members != self.pool_waiters.entry_count() {
            return Err("the index of pools does not match the waiters".into());
        }
        let entries: usize = self.waiters.values().map(|waiter| waiter.write_set.len()).sum();
        let queues = self.tenants.values().flat_map(|tenant| tenant.queues.nodes().values());
        let listed: usize = queues.map(WaitQueue::len).sum();
        let of_runs: usize = self.runs.values().map(|run| run.waiting.len()).sum();
        if (listed, of_runs) == (entries, self.waiters.len()) {
            Ok(())
        } else {
            Err(format!(
                "{listed} queue entries and {of_runs} run index entries do not match {} waiters",
                self.waiters.len()
            ))
        }
    }

    fn check_delays(&self, deadlines: &Deadlines) -> Result<(), String> {
        for (lease, delay) in &self.delays {
            let kept = |entry: &WriteSetEntry| {
                let tenant = self.tenants.get(&delay.tenant);
                let delayed = tenant.and_then(|tenant| tenant.delays.get(&entry.scope));
                delayed.is_some_and(|delayed| delayed.get(lease) == Some(&(delay.run, entry.mode)))
            };
            if !delay.write_set.iter().all(kept)
                || !deadlines.contains(&(delay.until_ms, Timer::EndDelay(*lease)))
            {
                return Err(format!("the lock delay of {lease} is missing from an index"));
            }
        }
        let entries: usize = self.delays.values().map(|delay| delay.write_set.len()).sum();
        let nodes = self.tenants.values().flat_map(|tenant| tenant.delays.nodes().values());
        let listed: usize = nodes.map(BTreeMap::len).sum();
        if entries == listed {
            Ok(())
        } else {
            Err(format!("{listed} delayed scopes are indexed; expected {entries}"))
        }
    }

    fn check_deadlines(&self, now_ms: u64, deadlines: &Deadlines) -> Result<(), String> {
        for (lease, record) in &self.leases {
            let listed = deadlines.contains(&(record.deadline_ms, Timer::EndLease(*lease)));
            if listed != record.is_held() {
                return Err(format!(
                    "{lease} ends at {}, which does not match the deadline index",
                    record.deadline_ms
                ));
            }
            if record.is_held() && record.deadline_ms <= now_ms {
                return Err(format!(
                    "{lease} is still held at {now_ms}, past its deadline {}",
                    record.deadline_ms
                ));
            }
        }
        for (run, record) in &self.runs {
            let listed = deadlines.contains(&(record.deadline_ms, Timer::EndRun(*run)));
            if listed != (record.state == RunState::Active) {
                return Err(format!("{run} is {}, which does not match the deadline index", record.state));
            }
        }
        Ok(())
    }

    /// Checks each tenant's usage counters, except that of idempotency keys.
    fn check_usage(&self) -> Result<(), String> {
        let mut uses: BTreeMap<_, TenantUsage> = BTreeMap::new();
        let held = self.leases.values().filter(|record| record.is_held());
        let held = held.map(|record| (&record.tenant, record.write_set.len(), 0));
        let waiting = self.waiters.values().map(|waiter| (&waiter.tenant, waiter.entry_count(), 1));
        for (tenant, entries, waiting) in held.chain(waiting) {
            let of_tenant = uses.entry(tenant).or_default();
            of_tenant.leases += 1;
            of_tenant.entries += entries as u64;
            of_tenant.waiting += waiting;
        }
        let wrong = |(tenant, record): &(&_, &TenantRecord)| {
            record.uses
                != TenantUsage { keys: record.uses.keys, ..uses.get(*tenant).copied().unwrap_or_default() }
        };
        self.tenants.iter().find(wrong).map_or(Ok(()), |(tenant, record)| {
            Err(format!("{tenant} has incorrect usage counters: {:?}", record.uses))
        })
    }

    fn check_counts(&self) -> Result<(), String> {
        let live = self.leases.values().filter(|record| record.is_held()).count() as u64;
        if live != self.live_leases {
            return Err(format!("{live} leases are held, but the counter is {}", self.live_leases));
        }
        let held =
            self.leases.values().filter(|record| record.is_held()).map(|record| record.write_set.len());
        let waiting = self.waiters.values().map(|waiter| waiter.entry_count());
        let entries = held.chain(waiting).sum::<usize>() as u64;
        let ended = self.ended_waits.values().map(|ended| ended.waiter.entry_count() as u64).sum::<u64>();
        if (entries, ended) != (self.live_entries, self.ended_wait_entries) {
            return Err("the write set entry counters do not match the records".into());
        }
        if self.ended_waits.len() != self.ended_waits_by_time.len() {
            return Err("the ended waits do not match their eviction deadlines".into());
        }
        self.check_usage()?;
        let mut active: BTreeMap<_, u64> = BTreeMap::new();
        for record in self.runs.values().filter(|record| record.state == RunState::Active) {
            *active.entry(&record.tenant).or_default() += 1;
        }
        for (tenant, record) in &self.tenants {
            if record.active_runs != active.get(tenant).copied().unwrap_or(0) {
                return Err(format!("{tenant} has an incorrect active run count of {}", record.active_runs));
            }
        }
        let ended = self.leases.len() - usize::try_from(live).unwrap_or(usize::MAX);
        if ended != self.ended_leases.len() {
            return Err(format!(
                "{ended} leases have ended, but {} are scheduled for eviction",
                self.ended_leases.len()
            ));
        }
        Ok(())
    }
}
