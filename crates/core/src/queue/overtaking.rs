//! The one exception to the order of arrival: a run's gateway write does not wait for those who wait for that run.
use super::blockers::{Blocker, BlockerKind};
use crate::state::{ApplyContext, State};
use alloc::{collections::BTreeSet, vec::Vec};
use ringfence_protocol::LeaseId;

impl State {
    /// Moves behind a new automatic lease every waiter that cannot be granted before its run releases another lease.
    ///
    /// They keep their order, and any later waiter that conflicts with one of them moves too, so nothing else overtakes them.
    pub(crate) fn overtake_own_waiters(&mut self, lease: LeaseId, apply: &mut ApplyContext) {
        let Some(new) = self.waiters.get(&lease).cloned() else { return };
        let Some(held) = self.runs.get(&new.run).map(|run| &run.leases) else { return };
        if held.iter().all(|own| self.is_automatic(*own))
            || self.blockers_of(new.as_request()).all(|it| it.kind != BlockerKind::Ahead)
        {
            return;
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
            let Some(mut waiter) = self.unlist(id) else { continue };
            waiter.seq = self.next_seq;
            self.next_seq += 1;
            let (run, has_pool) = (waiter.run, !waiter.attributes.pool.is_empty());
            self.enqueue(id, waiter);
            // Waiters for its members are now ahead of it.
            if has_pool {
                self.note_pool_change(run, apply);
            }
        }
        apply.freed.push((new.tenant, new.write_set));
        self.grant_waiters(apply);
    }
}
