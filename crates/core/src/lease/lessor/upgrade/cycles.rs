//! Deadlock detection below feature level 17.
//!
//! A waiter counts as waiting for every member of its pool, although one would do. A run is suspected after each of its
//! changes, and the search is repeated for each of its waiters.
use crate::lease::lessor::{Lessor, blockers::LeaseRequestRef, index::wait_queue::Seq, rechecks::Rechecks};
use alloc::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    vec::Vec,
};
use ringfence_protocol::{LeaseId, RunId, Scope, problem::WaitsFor};

/// The state of a breadth-first search of the wait-for graph.
#[derive(Default)]
struct CycleSearch<'a> {
    /// The edge through which each run was first reached.
    runs: BTreeMap<RunId, WaitsFor>,
    /// Scopes whose holders have all been visited.
    visited_scopes: BTreeSet<&'a Scope>,
}

impl Lessor {
    /// Returns the wait-for cycle that queueing the request would create, starting and ending at the
    /// requesting run.
    pub(in crate::lease::lessor) fn find_cycle_through_any_member<'a>(
        &'a self,
        request: LeaseRequestRef<'a>,
    ) -> Option<Vec<WaitsFor>> {
        // No run waits for one that neither holds a lease nor is queued. So the usual case needs no search.
        if self.runs.get(&request.run).is_some_and(|run| run.leases.is_empty() && run.waiting.is_empty()) {
            return None;
        }
        let mut found = CycleSearch::default();
        let mut open: VecDeque<RunId> = self.visit_blockers(request, &mut found).into();
        while let Some(run) = open.pop_front() {
            if run == request.run {
                return Some(trace_cycle(&found.runs, run));
            }
            for (_, waiter) in self.waiters_of(run) {
                open.extend(self.visit_blockers(waiter.as_request(), &mut found));
            }
        }
        None
    }

    /// Suspects a waiting run that has got or lost a scope, if its tenant has any waiter with a pool.
    pub(in crate::lease::lessor) fn suspect_after_any_change(&self, run: RunId, rechecks: &mut Rechecks) {
        if !self.rules.finds_exact_deadlocks
            && !self.pool_waiters.is_empty()
            && let Some(record) = self.runs.get(&run)
            && !record.waiting.is_empty()
            && self.pool_waiters.has_any(&record.tenant)
            && !rechecks.suspects.contains(&run)
        {
            rechecks.suspect(run);
        }
    }

    /// Suspects the run of a waiter with a pool that has moved to the back of the queue.
    pub(in crate::lease::lessor) fn suspect_moved_waiter(&self, run: RunId, rechecks: &mut Rechecks) {
        if self.rules.finds_exact_deadlocks || !rechecks.suspects.contains(&run) {
            rechecks.suspect(run);
        }
    }

    /// Returns the waiter to reject in order to break a cycle through `run`, if there is one.
    pub(crate) fn deadlocked_waiter(&self, run: RunId) -> Option<LeaseId> {
        // A run that has got every member of its waiter's pool would wait for itself.
        if let Some((lease, _)) =
            self.waiters_of(run).find(|(_, waiter)| self.has_too_few_usable_members(waiter.as_request()))
        {
            return Some(lease);
        }

        // The run that waits for this one gives way, so that an emergency keeps its own requests.
        let cycle = self
            .waiters_of(run)
            .find_map(|(_, waiter)| self.find_cycle_through_any_member(waiter.as_request()))?;
        let deadlocked = self
            .waiters_of(cycle.last()?.run)
            .filter(|(_, it)| self.find_cycle_through_any_member(it.as_request()).is_some());
        deadlocked.max_by_key(|(_, waiter)| waiter.seq).map(|(lease, _)| lease)
    }

    /// Returns the unvisited runs that a request waits for, and records the edges to them.
    fn visit_blockers<'a>(&'a self, request: LeaseRequestRef<'a>, found: &mut CycleSearch<'a>) -> Vec<RunId> {
        let mut new = Vec::new();
        let Some(tenant) = self.tenants.get(request.tenant) else { return new };
        let CycleSearch { runs, visited_scopes: visited } = found;
        let mut add_edge = |waits_for, lease, scope: &Scope| {
            if self.is_automatic(lease) {
                return;
            }
            runs.entry(waits_for).or_insert_with(|| {
                new.push(waits_for);
                WaitsFor { run: request.run, waits_for, lease, scope: scope.clone() }
            });
        };
        for entry in request.write_set.iter().chain(self.usable_members(request)) {
            // All holders of a scope use the same mode, so either all of them conflict or none does.
            for (scope, holders) in tenant.index.held().overlapping(&entry.scope) {
                if holders.conflicts_with(entry.mode) && visited.insert(scope) {
                    holders.iter().for_each(|(run, lease)| add_edge(run, lease, scope));
                }
            }
            // All earlier conflicting waiters are reachable through the immediate predecessors, unless one is excluded.
            for (scope, queue) in tenant.queues.overlapping(&entry.scope) {
                let (position, mut is_excluded) = (request.seq.unwrap_or(Seq::MAX), false);
                for (_, queued) in queue.immediate_predecessors(position, entry.mode) {
                    is_excluded |= self.is_automatic(queued.lease);
                    add_edge(queued.run, queued.lease, scope);
                }
                if is_excluded {
                    queue
                        .ahead(position, entry.mode)
                        .for_each(|(_, queued)| add_edge(queued.run, queued.lease, scope));
                }
            }
        }
        new
    }
}

/// Reconstructs the cycle through `start`, in wait-for order.
fn trace_cycle(found: &BTreeMap<RunId, WaitsFor>, start: RunId) -> Vec<WaitsFor> {
    let mut steps = Vec::new();
    let mut at = start;
    while let Some(step) = found.get(&at) {
        steps.push(step.clone());
        at = step.run;
        if at == start {
            break;
        }
    }
    steps.reverse();
    steps
}
