//! The backlog: handoffs and searches for deadlocks that did not fit the [budget](super::work) of their log entry.
//!
//! Only ticks work on it, so that other requests are not slowed. The leader proposes them back to back until it is
//! empty. Meanwhile, a waiter's fixed scopes are safe from later requests, because it is still in their queues. The
//! members of its pool have no such protection, so the backlog gives it.
use super::{
    Lessor,
    blockers::{Blocker, BlockerKind, LeaseRequestRef},
    handoff::Candidates,
    index::wait_queue::Seq,
    rechecks::Suspects,
    work::{Budget, MAX_LOOP_STEPS, MAX_SEARCH_STEPS, SCANNED_PER_STEP},
};
use core::mem::{swap, take};
use ringfence_protocol::LeaseId;

impl Lessor {
    /// Returns the budget of a loop that starts now.
    pub(crate) fn loop_budget(&self) -> Budget {
        self.budget(MAX_LOOP_STEPS)
    }

    /// Returns the budget of a search that starts now.
    pub(crate) fn search_budget(&self) -> Budget {
        self.budget(MAX_SEARCH_STEPS)
    }

    fn budget(&self, steps: u64) -> Budget {
        if self.rules.limits_work { self.meter.budget(steps) } else { Budget::UNLIMITED }
    }

    /// Counts the comparisons of scopes that the caller has made for a waiter.
    pub(crate) fn count_comparisons(&self, comparisons: usize) {
        self.meter.add(comparisons / SCANNED_PER_STEP);
    }

    pub(crate) fn has_spent(&self, budget: Budget) -> bool {
        self.meter.has_spent(budget)
    }

    pub(crate) const fn has_backlog(&self) -> bool {
        !self.backlog.waiters.is_empty() || !self.backlog.suspects.0.is_empty()
    }

    pub(super) fn is_postponed(&self, seq: Seq) -> bool {
        self.backlog.waiters.contains_key(&seq)
    }

    /// Takes the postponed waiters. They are considered in order, so they need no protection meanwhile.
    pub(crate) fn resume_handoff(&mut self) -> Candidates {
        Candidates { waiters: take(&mut self.backlog.waiters), ..Candidates::default() }
    }

    pub(crate) fn resume_searches(&mut self) -> Suspects {
        take(&mut self.backlog.suspects)
    }

    /// Leaves the rest of a handoff to later entries.
    pub(crate) fn postpone(&mut self, candidates: Candidates) {
        let Candidates { mut waiters, members, mut tenants } = candidates;

        // Listing a tenant's waiters is cheaper than merging the queues of many members.
        tenants.extend(members.into_iter().map(|(_, tenant, _)| tenant));
        if !tenants.is_empty() {
            for (lease, waiter) in self.waiters.iter().filter(|(_, it)| tenants.contains(&it.tenant)) {
                self.meter.add(1);
                waiters.insert(waiter.seq, *lease);
            }
        }

        if waiters.len() > self.backlog.waiters.len() {
            swap(&mut waiters, &mut self.backlog.waiters);
        }
        for (seq, lease) in &waiters {
            self.backlog.waiters.insert(*seq, *lease);
        }
    }

    pub(crate) fn postpone_searches(&mut self, mut suspects: Suspects) {
        if suspects.0.len() > self.backlog.suspects.0.len() {
            swap(&mut suspects, &mut self.backlog.suspects);
        }
        self.backlog.suspects.0.extend(suspects.0.iter().copied());
    }

    /// Asks the leader to search the whole graph, if a search that found nothing has run out of steps.
    pub(crate) fn note_end_of_search(&mut self, budget: Budget) {
        self.backlog.incomplete_searches += u64::from(self.has_spent(budget));
    }

    /// Returns the number of incomplete searches so far, if the leader has not repeated them all.
    pub(crate) fn incomplete_searches(&self) -> Option<u64> {
        Some(self.backlog.incomplete_searches).filter(|count| *count > self.backlog.repeated_searches)
    }

    /// Records that the graph had no deadlock after this many incomplete searches.
    pub(crate) fn note_repeated_searches(&mut self, count: u64) {
        self.backlog.repeated_searches = self.backlog.repeated_searches.max(count);
    }

    /// Adds a blocked waiter to the backlog if that may be what blocks it, because no scope is freed when it empties.
    pub(crate) fn follow_backlog(&mut self, lease: LeaseId) {
        if !self.backlog.waiters.is_empty()
            && let Some(waiter) = self.waiters.get(&lease)
            && self.pool_waiters.has_any(&waiter.tenant)
        {
            self.backlog.waiters.insert(waiter.seq, lease);
        }
    }

    /// Returns earlier waiters that can use a request's scopes as members, and may not yet have had their turn.
    pub(super) fn postponed_ahead<'a>(
        &'a self,
        request: LeaseRequestRef<'a>,
    ) -> impl Iterator<Item = Blocker<'a>> + 'a {
        let first = self.backlog.waiters.first_key_value().map(|(seq, _)| *seq);
        let pending = first.map(|first| first..request.seq.unwrap_or(Seq::MAX));
        pending.into_iter().flat_map(move |pending| {
            request.write_set.iter().flat_map(move |entry| {
                let pending = pending.clone();
                self.member_queues(request.tenant, &entry.scope).filter_map(move |(scope, queue)| {
                    let lease = *queue.range(pending.clone()).next()?.1;
                    let mode = self.waiters.get(&lease)?.member(scope)?.mode;
                    Some(Blocker { entry, kind: BlockerKind::Ahead, scope, mode, lease })
                })
            })
        })
    }
}
