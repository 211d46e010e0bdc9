//! Deadlock detection in the wait-for graph.
//!
//! Detection runs when a request would join the wait queue, and after a grant that overtakes waiters: by break-glass,
//! or of a member of their pool. The graph's nodes are runs, not leases, because a run that waits for one lease keeps
//! its others. Lock delays and automatic leases are excluded because they end on their own.
//!
//! A waiter counts as waiting for every member of its pool, although one would do. That can report a cycle that would
//! have resolved itself, which is better than a hang.
use super::{Lessor, blockers::LeaseRequestRef, index::wait_queue::Seq, records::WaiterRecord};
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
    pub(crate) fn find_cycle<'a>(&'a self, request: LeaseRequestRef<'a>) -> Option<Vec<WaitsFor>> {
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

    /// Returns the requests that a run has queued itself.
    fn waiters_of(&self, run: RunId) -> impl Iterator<Item = (LeaseId, &WaiterRecord)> {
        let waiting = self.runs.get(&run).into_iter().flat_map(|record| &record.waiting);
        waiting
            .filter(|lease| !self.is_automatic(**lease))
            .filter_map(|lease| Some((*lease, self.waiters.get(lease)?)))
    }

    /// Returns the waiter to reject in order to break a cycle through `run`, if there is one.
    pub(crate) fn deadlocked_waiter(&self, run: RunId) -> Option<LeaseId> {
        // A run that has got every member of its waiter's pool would wait for itself.
        let has_no_member = |waiter: &WaiterRecord| {
            !waiter.attributes.pool.is_empty() && self.usable_members(waiter.as_request()).next().is_none()
        };
        if let Some((lease, _)) = self.waiters_of(run).find(|(_, waiter)| has_no_member(waiter)) {
            return Some(lease);
        }

        // The run that waits for this one gives way, so that an emergency keeps its own requests.
        let cycle = self.waiters_of(run).find_map(|(_, waiter)| self.find_cycle(waiter.as_request()))?;
        let deadlocked =
            self.waiters_of(cycle.last()?.run).filter(|(_, it)| self.find_cycle(it.as_request()).is_some());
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
