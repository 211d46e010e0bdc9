//! The collection of a lease that was granted from the queue.
//!
//! A waiter's client can die just before its grant, and no report of its absence is fast enough to prevent that. The
//! lease would then block its scopes for a whole TTL. So it starts with a short deadline, and its first renewal
//! *collects* it. Until then, its holder can get an *early grant*, which ends at that deadline.
//!
//! A lease with a lock delay gets no early grant. So if it is never collected, no write can be on its way, and its
//! scopes pass on without the delay.
use super::{Lessor, records::LeaseRecord};
use crate::{limits, time::Deadlines};
use ringfence_protocol::LeaseId;

fn has_lock_delay(record: &LeaseRecord) -> bool {
    record.extras.as_ref().is_some_and(|extras| extras.lock_delay_ms > 0)
}

impl Lessor {
    /// Makes a lease that has just been granted wait for its first renewal.
    pub(crate) fn await_collection(&mut self, lease: LeaseId, now_ms: u64, deadlines: &mut Deadlines) {
        let Some(record) = self.leases.get(&lease) else { return };

        // With a short TTL and no lock delay, collection would change nothing, and cost each handoff a log entry.
        if u64::from(record.ttl_ms) <= limits::COLLECTION_MS && !has_lock_delay(record) {
            return;
        }
        self.shorten_lease(lease, now_ms.saturating_add(limits::COLLECTION_MS), deadlines);
        self.uncollected.insert(lease);
    }

    pub(crate) fn is_uncollected(&self, lease: LeaseId) -> bool {
        self.uncollected.contains(&lease)
    }

    pub(crate) fn must_collect_first(&self, lease: LeaseId) -> bool {
        self.is_uncollected(lease) && self.leases.get(&lease).is_some_and(has_lock_delay)
    }

    /// Gives an uncollected lease its whole TTL, because its holder is about to use it.
    pub(crate) fn collect(&mut self, lease: LeaseId, now_ms: u64, deadlines: &mut Deadlines) {
        if self.uncollected.remove(&lease)
            && let Some(ttl_ms) = self.leases.get(&lease).map(|record| record.ttl_ms)
        {
            self.extend_lease(lease, ttl_ms.into(), now_ms, deadlines);
        }
    }
}
