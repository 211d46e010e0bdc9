//! The granting of waiters after scopes have become free.
use super::pools::Availability;
use crate::{
    command::LeaseRequest,
    level,
    outcome::WaitEnd,
    state::{ApplyContext, State, wait_queue::Seq},
};
use alloc::{collections::BTreeMap, vec::Vec};
use ringfence_protocol::{LeaseId, Mode, Scope, Tenant};

/// The waiters that the freed scopes may have unblocked.
#[derive(Default)]
struct Candidates {
    /// The first waiters in the queues of those scopes.
    heads: BTreeMap<Seq, LeaseId>,
    members: Vec<FreedMember>,
}

/// A member of a pool whose waiters are considered one by one, so that a handoff stops at the one that takes it.
struct FreedMember {
    tenant: Tenant,
    scope: Scope,
    /// The waiters before this one have been considered.
    next: Seq,
}

impl State {
    /// Grants the unblocked waiters on all freed scopes, in arrival order. Each chooses its member of a pool after the
    /// earlier ones have chosen theirs.
    ///
    /// A grant frees nothing, and a granted waiter blocks the same requests as before. But a waiter that is rejected
    /// instead frees its scopes, so each step collects candidates again.
    pub(crate) fn grant_waiters(&mut self, apply: &mut ApplyContext) {
        let mut candidates = Candidates::default();
        loop {
            self.recover_assignments(apply);
            self.collect_candidates(&mut candidates, apply);

            if let Some(lease) = self.next_candidate(&mut candidates) {
                self.grant_if_unblocked(lease, apply);
            } else if let Some(run) = apply.may_deadlock.pop() {
                self.break_cycle(run, apply);
            } else {
                return;
            }
        }
    }

    fn collect_candidates(&self, candidates: &mut Candidates, apply: &mut ApplyContext) {
        while let Some((tenant, write_set)) = apply.freed.pop() {
            let queues = self.tenants.get(&tenant).map(|record| &record.lines).filter(|it| !it.is_empty());
            for entry in &*write_set {
                if let Some(queues) = queues {
                    candidates
                        .heads
                        .extend(queues.overlapping(&entry.scope).flat_map(|(_, queue)| queue.heads()));
                }
                for (scope, _) in self.pool_waiters.overlapping(&tenant, &entry.scope) {
                    candidates.members.retain(|member| member.scope != *scope || member.tenant != tenant);
                    candidates.members.push(FreedMember {
                        tenant: tenant.clone(),
                        scope: scope.clone(),
                        next: 0,
                    });
                }
            }
        }
    }

    /// Removes and returns the candidate that arrived first.
    fn next_candidate(&self, candidates: &mut Candidates) -> Option<LeaseId> {
        let mut first = candidates.heads.first_key_value().map(|(seq, lease)| (*seq, *lease));
        candidates.members.retain(|member| {
            let Some(waiter) = self.next_waiter_for(member) else { return false };
            first = Some(first.map_or(waiter, |first| first.min(waiter)));
            true
        });

        let (seq, lease) = first?;
        candidates.heads.remove(&seq);
        candidates.members.iter_mut().for_each(|member| member.next = member.next.max(seq.saturating_add(1)));
        Some(lease)
    }

    fn next_waiter_for(&self, member: &FreedMember) -> Option<(Seq, LeaseId)> {
        let mut holders = self.index(&member.tenant)?.held().overlapping(&member.scope);
        if holders.any(|(_, holders)| holders.mode() == Some(Mode::Exclusive)) {
            return None;
        }
        let queue = self.pool_waiters.of(&member.tenant, &member.scope)?;
        queue.range(member.next..).next().map(|(seq, lease)| (*seq, *lease))
    }

    fn grant_if_unblocked(&mut self, lease: LeaseId, apply: &mut ApplyContext) {
        let Some(waiter) = self.waiters.get(&lease) else { return };
        // A disconnected waiter still blocks later ones. A run can be about to expire in this command.
        if waiter.is_absent || self.runs.get(&waiter.run).is_none_or(|run| run.deadline_ms <= self.log_ms) {
            return;
        }
        let member = match self.availability(waiter.as_request()) {
            Availability::Blocked => return,
            Availability::Free => None,
            Availability::FreeWith(member) => Some(member),
        };

        // The policy can have changed during the wait. A gateway checks its own writes when it starts them.
        if self.level >= level::QUEUE
            && !self.is_automatic(lease)
            && self.check_lease_policy(&waiter.tenant, &waiter.to_request(lease)).is_err()
        {
            return self.leave_queue(lease, WaitEnd::Forbidden, apply);
        }

        let Some(waiter) = self.dequeue(lease) else { return };
        self.start_job_lifetime(lease, &waiter);
        let mut request = LeaseRequest {
            id: lease,
            write_set: waiter.write_set,
            terms: waiter.terms,
            attributes: waiter.attributes,
        };
        if let Some(member) = member {
            request.choose(member);
            // Later waiters for the member now wait for this run.
            apply.may_deadlock.push(waiter.run);
        }
        self.grant(waiter.run, request, waiter.key, apply);
    }
}
