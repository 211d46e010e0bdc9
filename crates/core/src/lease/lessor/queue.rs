//! The fair wait queue.
//!
//! A waiter never overtakes an earlier conflicting waiter, holds no part of its write set while waiting, and
//! waits only for overlapping scopes. When a lease, wait or lock delay ends, the waiters that it unblocks are
//! [granted](super::handoff) in the same command.
use super::{
    LeaseContext, Lessor,
    index::wait_queue::{QueueEntry, Seq},
    records::{WaitRecord, WaiterRecord},
};
use crate::{
    lease::command::LeaseRequest,
    limits,
    outcome::{Event, WaitEnd},
    stored::digest::KeyId,
    time::{Deadlines, Timer},
};
use alloc::boxed::Box;
use ringfence_protocol::{
    LeaseId, RunId, Scope, Tenant,
    api::WriteSetEntry,
    planted::{self, Bug},
};

/// A wait that has just ended without a lease.
pub(crate) struct EndedWait {
    pub(crate) run: RunId,
    /// The idempotency key of the request.
    pub(crate) key: Option<KeyId>,
}

impl Lessor {
    /// Returns the next arrival number.
    pub(crate) const fn take_seq(&mut self) -> Seq {
        self.next_seq += 1;
        self.next_seq - 1
    }

    /// Queues a blocked request behind all waiters. It is dropped at `present_until_ms`, unless its client shows
    /// that it is [still waiting](super::presence).
    pub(crate) fn join_queue(
        &mut self,
        tenant: Tenant,
        run: RunId,
        request: LeaseRequest,
        key: Option<KeyId>,
        present_until_ms: u64,
        context: &mut LeaseContext<'_>,
    ) {
        let LeaseRequest { id, write_set, terms, attributes } = request;
        let (seq, now) = (self.take_seq(), context.now);
        let waiter = WaiterRecord {
            tenant,
            run,
            seq: if planted::has(Bug::QueueOvertaking) { Seq::MAX - seq } else { seq },
            write_set,
            terms,
            attributes,
            key,
            arrived_ms: now.log_ms,
            arrived_at: now.wall,
            wait_until_ms: now.log_ms.saturating_add(terms.wait_ms),
            present_until_ms,
            is_absent: false,
        };

        // The handoff lets it reserve the members that are already free.
        if waiter.attributes.pool.count() > 1 {
            context.rechecks.waiters.push((waiter.seq, id));
        }

        let (tenant, write_set) = (waiter.tenant.clone(), waiter.write_set.clone());
        self.insert_waiter(id, waiter, context.deadlines);
        let details = if self.rules.records_blockers { self.describe_wait(id, now.log_ms) } else { None };
        context.events.push(Event::Queued {
            tenant,
            lease: id,
            run,
            write_set: write_set.clone(),
            details: details.map(Box::new),
        });

        self.follow_backlog(id);
        self.note_new_scopes(run, &write_set, context.rechecks);
    }

    /// Ends a wait without granting the lease. Returns `None`, and changes nothing, if the lease is not waiting.
    pub(crate) fn leave_queue(
        &mut self,
        lease: LeaseId,
        why: WaitEnd,
        context: &mut LeaseContext<'_>,
    ) -> Option<EndedWait> {
        let position = self.queue_position(lease)?;
        let waiter = self.dequeue(lease, context)?;
        self.automatic.remove(&lease);

        // A waiter holds nothing, but it blocks those behind it.
        context.rechecks.free(waiter.tenant.clone(), waiter.write_set.clone());
        self.suspect_after_any_change(waiter.run, context.rechecks);
        context.events.push(Event::LeftQueue {
            tenant: waiter.tenant.clone(),
            lease,
            run: waiter.run,
            write_set: waiter.write_set.clone(),
            why,
        });

        // Leave eviction to the next entry even if over the limit, because the response still needs this record.
        let ended = EndedWait { run: waiter.run, key: waiter.key };
        let evict_at_ms = context.now.log_ms.saturating_add(limits::LEASE_RETENTION_MS);
        self.ended_waits_by_time.insert((evict_at_ms, lease));
        self.ended_wait_entries += waiter.entry_count() as u64;
        self.ended_waits.insert(lease, WaitRecord { waiter, why, position });
        Some(ended)
    }

    /// Takes a waiter out of the queue without an event, because the caller grants it next.
    pub(crate) fn dequeue(&mut self, lease: LeaseId, context: &mut LeaseContext<'_>) -> Option<WaiterRecord> {
        let waiter = self.remove_waiter(lease, context.deadlines)?;
        self.presence.remove_waiter(lease);
        self.free_reserved_members(lease, &waiter, context.rechecks);
        self.free_delayed_members(&waiter, context.rechecks);
        Some(waiter)
    }

    /// Returns one plus the number of earlier waiters in the longest queue that this one waits in.
    ///
    /// Counting the waiters of all its queues would take each pair of a scope and a waiter, because one waiter can be
    /// ahead on many scopes.
    pub(crate) fn queue_position(&self, lease: LeaseId) -> Option<u64> {
        let waiter = self.waiters.get(&lease)?;
        if !self.rules.reports_longest_queue {
            return Some(self.count_distinct_ahead(waiter) as u64 + 1);
        }

        let queues = &self.tenants.get(&waiter.tenant)?.queues;
        let in_queues = |entry: &WriteSetEntry| {
            let queues = self.meter.overlapping(queues, &entry.scope);
            longest(&entry.scope, queues.map(|(scope, it)| (scope, it.count_ahead(waiter.seq, entry.mode))))
        };
        let in_pools = |member: &WriteSetEntry| {
            let queues = self.member_queues(&waiter.tenant, &member.scope);
            longest(&member.scope, queues.map(|(scope, it)| (scope, it.count_below(&waiter.seq))))
        };
        // Earlier waiters choose their members first, so they are also ahead of a request that names a member itself.
        let ahead = waiter.entries().map(|entry| in_queues(entry) + in_pools(entry));
        Some(ahead.max().unwrap_or(0) as u64 + 1)
    }

    /// Makes a waiter of an ended run due, so that a later log entry ends its wait.
    pub(crate) fn end_wait_later(&mut self, lease: LeaseId, now_ms: u64, deadlines: &mut Deadlines) {
        let Some(waiter) = self.waiters.get_mut(&lease) else { return };
        deadlines.remove(&(waiter.deadline_ms(), Timer::EndWait(lease)));
        waiter.wait_until_ms = waiter.wait_until_ms.min(now_ms);
        deadlines.insert((waiter.deadline_ms(), Timer::EndWait(lease)));
    }

    /// Adds a waiter to the queue of each of its scopes, and to every other index.
    pub(super) fn insert_waiter(&mut self, lease: LeaseId, waiter: WaiterRecord, deadlines: &mut Deadlines) {
        let queued = QueueEntry { run: waiter.run, lease };
        let tenant = self.tenants.get_or_default(&waiter.tenant);
        for entry in &*waiter.write_set {
            tenant.queues.update(&entry.scope, |queue| queue.join(waiter.seq, entry.mode, queued));
        }
        self.pool_waiters.join(&waiter.tenant, &waiter.attributes.pool, waiter.seq, lease);

        tenant.leases.insert(lease);
        tenant.count_lease(waiter.entry_count());
        tenant.uses.waiting += 1;
        self.live_entries += waiter.entry_count() as u64;

        if let Some(run) = self.runs.get_mut(&waiter.run) {
            run.waiting.insert(lease);
        }
        deadlines.insert((waiter.deadline_ms(), Timer::EndWait(lease)));
        self.waiters.insert(lease, waiter);
    }

    /// Reverses [`Self::insert_waiter`].
    pub(super) fn remove_waiter(
        &mut self,
        lease: LeaseId,
        deadlines: &mut Deadlines,
    ) -> Option<WaiterRecord> {
        let waiter = self.waiters.remove(&lease)?;
        let tenant = self.tenants.get_or_default(&waiter.tenant);
        for entry in &*waiter.write_set {
            tenant.queues.change(&entry.scope, |queue| {
                queue.leave(waiter.seq, entry.mode);
                queue.len() == 0
            });
        }
        self.pool_waiters.leave(&waiter.tenant, &waiter.attributes.pool, waiter.seq);

        tenant.leases.remove(&lease);
        tenant.discount_lease(waiter.entry_count());
        tenant.uses.waiting -= 1;
        self.live_entries -= waiter.entry_count() as u64;
        self.meter.add_lease(waiter.entry_count());

        if let Some(run) = self.runs.get_mut(&waiter.run) {
            run.waiting.remove(&lease);
        }
        deadlines.remove(&(waiter.deadline_ms(), Timer::EndWait(lease)));
        Some(waiter)
    }

    /// Returns the reason for which a wait ends when its timer is due, or `None` if the lease is not waiting.
    pub(crate) fn cause_of_expiry(&self, lease: LeaseId) -> Option<WaitEnd> {
        let waiter = self.waiters.get(&lease)?;
        Some(if !self.is_active(waiter.run) {
            // The run had more waiters than one log entry can end.
            WaitEnd::RunEnded
        } else if waiter.wait_until_ms <= waiter.present_until_ms {
            WaitEnd::TimedOut
        } else {
            WaitEnd::Abandoned
        })
    }
}

/// Returns the number of waiters in the queues that cover a scope, plus that of the longest queue inside it.
fn longest<'a>(scope: &Scope, counts: impl Iterator<Item = (&'a Scope, usize)>) -> usize {
    let (mut covering, mut inside) = (0, 0);
    for (queued, count) in counts {
        if !scope.is_subtree() || queued.contains(scope) {
            covering += count;
        } else {
            inside = inside.max(count);
        }
    }
    covering + inside
}
