//! Deadlock detection in the wait-for graph.
//!
//! A run keeps its leases while it waits, so it can finish only if each of its waiters can be granted. A waiter can be
//! granted if the runs that block its fixed scopes can finish, and so can those that block *enough* members of its pool.
//! Lock delays and automatic leases end on their own, and so block nothing here. Neither does a freeze for which a
//! request waits.
//!
//! A log entry [searches](search) from one run, within a budget. If that is not enough, the leader searches the whole
//! graph on a copy of the state, and proposes the waiters to reject.
mod search;

use super::{
    Lessor, blockers::LeaseRequestRef, index::wait_queue::Seq, rechecks::Rechecks, records::WaiterRecord,
    work::Budget,
};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use ringfence_protocol::{LeaseId, RunId, Tenant, api::WriteSetEntry, problem::WaitsFor};
use search::Search;

/// Number of a run's entries that are examined to show that no request waits for it.
const MAX_EXAMINED_ENTRIES: usize = 1024;

impl Lessor {
    /// Returns the wait-for cycle that queueing the request would create, starting and ending at the requesting run.
    pub(crate) fn find_cycle<'a>(
        &'a self,
        request: LeaseRequestRef<'a>,
        budget: Budget,
    ) -> Option<Vec<WaitsFor>> {
        if !self.rules.finds_exact_deadlocks {
            return self.find_cycle_through_any_member(request);
        }
        if !self.may_be_awaited(request.run) {
            return None;
        }

        let mut search = Search::from_request(self, request, budget);
        let last = search.next_cycle()?;
        Some(search.trace(last))
    }

    /// Returns waiters to reject in order to break the cycles through a run. Further cycles can remain, so the caller
    /// searches again unless there are none.
    pub(crate) fn deadlocked_waiters(&self, run: RunId, budget: Budget) -> Vec<LeaseId> {
        // A run that has got too many members of its waiter's pool would wait for itself.
        let mut waiters = self.waiters_of(run).take_while(|_| !self.has_spent(budget));
        if let Some((lease, _)) =
            waiters.find(|(_, waiter)| self.has_too_few_usable_members(waiter.as_request()))
        {
            return Vec::from([lease]);
        }
        if self.waiters_of(run).next().is_none() || !self.may_be_awaited(run) {
            return Vec::new();
        }

        // The runs that wait for this one give way, so that an emergency keeps its own requests.
        let mut search = Search::from_run(self, run, budget);
        let (mut victims, rejections) = (Vec::new(), self.loop_budget());
        while let Some(last) = search.next_cycle()
            && let Some(victim) = search.reject_waiter_of(last)
        {
            victims.push(victim);

            // Without it, the waiters behind it lose an edge, and its run's pools can regain members.
            let Some(waiter) = self.waiters.get(&victim) else { break };
            let changes_graph = |entry: &WriteSetEntry| {
                self.has_waiter_behind(&waiter.tenant, entry, Some(waiter.seq), Budget::UNLIMITED)
                    || self.member_queues(&waiter.tenant, &entry.scope).next().is_some()
            };
            self.meter.add_lease(waiter.entry_count());
            if self.has_spent(rejections)
                || waiter.write_set.iter().any(changes_graph)
                || !self.reserved_by(victim).is_empty()
            {
                break;
            }
        }
        victims
    }

    /// Searches the whole graph, and returns the latest waiter of each cycle. Their removal can uncover further cycles.
    pub(crate) fn find_all_deadlocks(&self) -> Vec<LeaseId> {
        let mut waiting: BTreeMap<&Tenant, BTreeSet<RunId>> = BTreeMap::new();
        for waiter in self.waiters.values() {
            waiting.entry(&waiter.tenant).or_default().insert(waiter.run);
        }
        waiting.into_values().flat_map(|runs| Search::from_all(self, runs).reject_all_cycles()).collect()
    }

    /// Schedules a search if a waiting run now blocks members of pools, or can no longer use some of its own.
    ///
    /// With fixed scopes alone, every edge of the graph exists from the moment that a request is queued. But a member
    /// can go to a later request.
    pub(super) fn note_new_scopes(&self, run: RunId, scopes: &[WriteSetEntry], rechecks: &mut Rechecks) {
        if !self.rules.finds_exact_deadlocks {
            return self.suspect_after_any_change(run, rechecks);
        }
        if !self.pool_waiters.is_empty()
            && let Some(record) = self.runs.get(&run).filter(|record| !record.waiting.is_empty())
            && scopes.iter().any(|it| self.member_queues(&record.tenant, &it.scope).next().is_some())
        {
            rechecks.suspect(run);
        }
    }

    /// Returns the requests that a run has queued itself.
    pub(super) fn waiters_of(&self, run: RunId) -> impl Iterator<Item = (LeaseId, &WaiterRecord)> {
        let waiting = self.runs.get(&run).into_iter().flat_map(|record| &record.waiting);
        waiting
            .inspect(|_| self.meter.add(2))
            .filter(|lease| !self.is_automatic(**lease))
            .filter_map(|lease| Some((*lease, self.waiters.get(lease)?)))
    }

    /// Returns `false` if no request waits for a run, which is then in no cycle. So the usual case needs no search.
    fn may_be_awaited(&self, run: RunId) -> bool {
        let Some(record) = self.runs.get(&run) else { return false };

        // A holder is ahead of all waiters.
        let held = record.leases.iter().filter_map(|lease| Some((None, &*self.leases.get(lease)?.write_set)));
        let waiting = self.waiters_of(run).flat_map(|(lease, waiter)| {
            [&*waiter.write_set, self.reserved_by(lease)].map(|it| (Some(waiter.seq), it))
        });
        let entries = held.chain(waiting).flat_map(|(seq, entries)| entries.iter().map(move |it| (seq, it)));

        let budget = self.loop_budget();
        entries.enumerate().any(|(examined, (seq, entry))| {
            examined == MAX_EXAMINED_ENTRIES || self.has_waiter_behind(&record.tenant, entry, seq, budget)
        })
    }

    /// Returns `false` if no waiter after `seq` has a scope or a member that overlaps an entry.
    fn has_waiter_behind(
        &self,
        tenant: &Tenant,
        entry: &WriteSetEntry,
        seq: Option<Seq>,
        budget: Budget,
    ) -> bool {
        let Some(record) = self.tenants.get(tenant) else { return false };
        let fixed = self.meter.overlapping(&record.queues, &entry.scope).map(|(_, queue)| queue.last());
        let members = self.member_queues(tenant, &entry.scope).map(|(_, queue)| queue.last_key().copied());
        fixed.chain(members).any(|last| last > seq || self.has_spent(budget))
    }
}
