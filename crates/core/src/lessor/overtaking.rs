//! The one exception to the order of arrival: an automatic lease does not wait for the waiters that wait for its run.
use super::{
    LeaseContext, Lessor,
    blockers::{Blocker, BlockerKind},
};
use alloc::{collections::BTreeSet, vec::Vec};
use ringfence_protocol::LeaseId;

impl Lessor {
    /// Moves behind a new automatic lease every waiter that cannot be granted before its run releases another lease.
    ///
    /// They keep their order. Any later waiter that conflicts with one of them moves too, so nothing else overtakes.
    /// Returns whether the lease may now be unblocked, in which case the caller must run the handoff.
    pub(crate) fn overtake_own_waiters(&mut self, lease: LeaseId, context: &mut LeaseContext<'_>) -> bool {
        let Some(new) = self.waiters.get(&lease).cloned() else { return false };
        let Some(held) = self.runs.get(&new.run).map(|run| &run.leases) else { return false };
        if held.iter().all(|own| self.is_automatic(*own))
            || self.blockers_of(new.as_request()).all(|it| it.kind != BlockerKind::Ahead)
        {
            return false;
        }

        let mut earlier: Vec<_> =
            self.waiters.iter().filter(|(id, it)| it.tenant == new.tenant && **id != lease).collect();
        earlier.sort_unstable_by_key(|(_, waiter)| waiter.seq);
        let (mut stuck, mut in_order) = (BTreeSet::new(), Vec::new());
        for (id, waiter) in earlier {
            let leads_to_run = |it: Blocker<'_>| {
                stuck.contains(&it.lease) || (held.contains(&it.lease) && !self.is_automatic(it.lease))
            };
            if self.all_blockers_of(waiter.as_request()).any(leads_to_run) {
                stuck.insert(*id);
                in_order.push(*id);
            }
        }

        for id in in_order {
            let Some(mut waiter) = self.remove_waiter(id, context.deadlines) else { continue };
            waiter.seq = self.take_seq();
            let (run, has_pool) = (waiter.run, !waiter.attributes.pool.is_empty());
            self.insert_waiter(id, waiter, context.deadlines);
            // Waiters for its members are now ahead of it.
            if has_pool {
                self.note_pool_change(run, context.rechecks);
            }
        }
        context.rechecks.free(new.tenant, new.write_set);
        true
    }
}
