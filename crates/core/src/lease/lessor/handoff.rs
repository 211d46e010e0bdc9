//! The order in which waiters are granted after scopes have become free.
//!
//! A change only notes the scopes that it frees, and the handoff follows in the same command. No new request can
//! therefore take a scope from its waiter, and only the queues of those scopes are examined. A handoff that is too large
//! for one command continues from the [backlog](super::backlog).
use super::{
    Lessor,
    index::wait_queue::Seq,
    pools::Availability,
    rechecks::Rechecks,
    records::{RunRecord, WaiterRecord},
    work::Budget,
};
use crate::collections::OrdMap;
use alloc::collections::BTreeSet;
use ringfence_protocol::{LeaseId, Mode, Scope, Tenant, api::RunState};

/// The waiters that the freed scopes may have unblocked.
#[derive(Default)]
pub(crate) struct Candidates {
    /// Waiters by arrival number, such as the first in the queues of those scopes.
    pub(super) waiters: OrdMap<Seq, LeaseId>,
    /// The freed members of pools, each with the arrival number from which its waiters are still to be considered.
    /// They are considered one by one, so that a handoff stops at the one that takes the member.
    pub(super) members: BTreeSet<(Seq, Tenant, Scope)>,
    /// Tenants with more freed scopes than one command can examine. Any of their waiters may be unblocked.
    pub(super) tenants: BTreeSet<Tenant>,
}

impl Lessor {
    /// Returns whether a waiter can be granted now.
    pub(crate) fn availability_for(&self, waiter: &WaiterRecord, now_ms: u64) -> Availability {
        self.meter.add(4);
        if !self.is_ready(waiter, now_ms) {
            return Availability::Blocked;
        }
        self.availability(waiter.as_request())
    }

    /// Returns whether a waiter could use a lease now.
    pub(super) fn is_ready(&self, waiter: &WaiterRecord, now_ms: u64) -> bool {
        // A disconnected waiter still blocks later ones. A run can be about to expire in this command.
        let is_active = |run: &RunRecord| run.state == RunState::Active && run.deadline_ms > now_ms;
        !waiter.is_absent && self.runs.get(&waiter.run).is_some_and(is_active)
    }

    /// Removes and returns the candidate that arrived first. The caller grants it if it is unblocked, and asks again,
    /// so that each waiter chooses its member of a pool after the earlier ones have chosen theirs.
    ///
    /// After `None`, any candidates that the budget did not cover belong in the [backlog](Self::postpone).
    pub(crate) fn next_candidate(
        &self,
        candidates: &mut Candidates,
        rechecks: &mut Rechecks,
        budget: Budget,
    ) -> Option<LeaseId> {
        // A grant seldom frees anything. But if the last candidate was rejected instead, it has freed its scopes.
        self.collect_candidates(candidates, rechecks);

        while candidates.tenants.is_empty() && !self.has_spent(budget) {
            let first_waiter = candidates.waiters.first_key_value().map(|(seq, _)| *seq);
            let first_member = candidates.members.first().map(|(seq, ..)| *seq);
            if first_member.is_none_or(|member| first_waiter.is_some_and(|waiter| waiter < member)) {
                self.meter.add(2);
                return candidates.waiters.pop_first().map(|(_, lease)| lease);
            }

            // The member's next waiter becomes a candidate once its turn has come.
            let (from, tenant, scope) = candidates.members.pop_first()?;
            match self.next_waiter_for(&tenant, &scope, from) {
                Some((seq, lease)) if seq == from => {
                    candidates.waiters.insert(seq, lease);
                    candidates.members.extend(seq.checked_add(1).map(|next| (next, tenant, scope)));
                }
                Some((seq, _)) => {
                    candidates.members.insert((seq, tenant, scope));
                }
                None => {}
            }
        }
        None
    }

    fn collect_candidates(&self, candidates: &mut Candidates, rechecks: &mut Rechecks) {
        for (seq, lease) in rechecks.waiters.drain(..) {
            candidates.waiters.insert(seq, lease);
        }

        let budget = self.loop_budget();
        for tenant in rechecks.pools.drain(..) {
            let queues = self.awaited_members(&tenant).into_iter().flat_map(|it| it.nodes().values());
            for (seq, lease) in queues.flatten().take_while(|_| !self.has_spent(budget)) {
                self.meter.add(1);
                candidates.waiters.insert(*seq, *lease);
            }
            if self.has_spent(budget) {
                candidates.tenants.insert(tenant);
            }
        }
        while let Some((tenant, write_set)) = rechecks.freed.pop() {
            let Some(record) = self.tenants.get(&tenant).filter(|record| record.uses.waiting > 0) else {
                continue;
            };
            let has_steps = || !self.has_spent(budget);
            for entry in write_set.iter().take_while(|_| has_steps()) {
                let queues = self.meter.overlapping(&record.queues, &entry.scope);
                for (seq, lease) in queues.flat_map(|(_, queue)| queue.heads()).take_while(|_| has_steps()) {
                    self.meter.add(1);
                    candidates.waiters.insert(seq, lease);
                }
                for (scope, _) in self.member_queues(&tenant, &entry.scope).take_while(|_| has_steps()) {
                    self.meter.add(2);
                    candidates.members.insert((0, tenant.clone(), scope.clone()));
                }
            }
            if !has_steps() {
                candidates.tenants.insert(tenant);
            }
        }
    }

    /// Returns the first waiter from `from` on that can use a member, unless the member is taken or reserved.
    fn next_waiter_for(&self, tenant: &Tenant, member: &Scope, from: Seq) -> Option<(Seq, LeaseId)> {
        self.meter.add(4);
        let mut holders = self.meter.overlapping(self.index(tenant)?.held(), member);
        if holders.any(|(_, holders)| holders.mode() == Some(Mode::Exclusive))
            || self.is_reserved_before(tenant, member, from)
        {
            return None;
        }
        let queue = self.pool_waiters.of(tenant, member)?;
        queue.range(from..).next().map(|(seq, lease)| (*seq, *lease))
    }
}
