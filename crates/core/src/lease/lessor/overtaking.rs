//! The one exception to the order of arrival: an automatic lease does not wait for the waiters that wait for its run.
use super::{
    LeaseContext, Lessor,
    blockers::{Blocker, BlockerKind},
    index::wait_queue::Seq,
    work::Budget,
};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use ringfence_protocol::{LeaseId, RunId, Scope, Tenant, api::WriteSetEntry};

/// The waiters for some scopes, in order of arrival.
#[derive(Default)]
struct Followers<'a> {
    waiters: BTreeMap<Seq, LeaseId>,
    listed_queues: BTreeSet<&'a Scope>,
    listed_members: BTreeSet<&'a Scope>,
}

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

        // Moving only some would let the others overtake them, so too many all stay.
        let Some(stuck) = self.waiters_behind(new.run, lease) else { return false };
        for id in stuck {
            let Some(mut waiter) = self.remove_waiter(id, context.deadlines) else { continue };
            self.free_reserved_members(id, &waiter, context.rechecks);
            waiter.seq = self.take_seq();
            let (run, has_pool) = (waiter.run, !waiter.attributes.pool.is_empty());
            self.free_delayed_members(&waiter, context.rechecks);
            self.insert_waiter(id, waiter, context.deadlines);
            self.follow_backlog(id);
            // Waiters for its members are now ahead of it.
            if has_pool {
                self.suspect_moved_waiter(run, context.rechecks);
            }
        }
        context.rechecks.free(new.tenant, new.write_set);
        true
    }

    /// Returns the waiters other than `new` that wait for a run's own leases, directly or not, in order of arrival.
    /// Returns `None` if there are too many to find and move in one log entry.
    fn waiters_behind(&self, run: RunId, new: LeaseId) -> Option<Vec<LeaseId>> {
        let (budget, record) = (self.search_budget(), self.runs.get(&run)?);
        let is_own = |lease: &LeaseId| record.leases.contains(lease) && !self.is_automatic(*lease);

        let mut followers = Followers::default();
        for lease in record.leases.iter().filter(|lease| is_own(lease)) {
            self.list_followers(
                &record.tenant,
                &self.leases.get(lease)?.write_set,
                0,
                &mut followers,
                budget,
            )?;
        }

        let (mut stuck, mut in_order) = (BTreeSet::new(), Vec::new());
        while let Some((seq, id)) = followers.waiters.pop_first() {
            let waiter = self.waiters.get(&id)?;
            let leads_to_run = |it: Blocker<'_>| stuck.contains(&it.lease) || is_own(&it.lease);
            let blockers = self.all_blockers_of(waiter.as_request()).inspect(|_| self.meter.add(1));
            if id != new && blockers.take_while(|_| !self.has_spent(budget)).any(leads_to_run) {
                stuck.insert(id);
                in_order.push(id);
                self.meter.add_lease(2 * waiter.entry_count());
                for entries in [&*waiter.write_set, self.reserved_by(id)] {
                    self.list_followers(
                        &record.tenant,
                        entries,
                        seq.checked_add(1)?,
                        &mut followers,
                        budget,
                    )?;
                }
            }
            if self.has_spent(budget) {
                return None;
            }
        }
        Some(in_order)
    }

    /// Adds the waiters from `from` on whose scopes or members overlap these entries. `from` must never decrease.
    fn list_followers<'a>(
        &'a self,
        tenant: &Tenant,
        entries: &'a [WriteSetEntry],
        from: Seq,
        followers: &mut Followers<'a>,
        budget: Budget,
    ) -> Option<()> {
        let Followers { waiters, listed_queues, listed_members } = followers;
        let queues = &self.tenants.get(tenant)?.queues;
        for entry in entries {
            let fixed =
                self.meter.overlapping(queues, &entry.scope).filter(|(it, _)| listed_queues.insert(it));
            let fixed = fixed.flat_map(|(_, queue)| queue.iter().map(|(seq, _, queued)| (seq, queued.lease)));
            let members =
                self.member_queues(tenant, &entry.scope).filter(|(it, _)| listed_members.insert(it));
            let members = members.flat_map(|(_, queue)| queue.iter().map(|(seq, lease)| (*seq, *lease)));
            for (seq, lease) in fixed.chain(members) {
                self.meter.add(1);
                if self.has_spent(budget) {
                    return None;
                }
                if seq >= from {
                    waiters.insert(seq, lease);
                }
            }
        }
        (!self.has_spent(budget)).then_some(())
    }
}
