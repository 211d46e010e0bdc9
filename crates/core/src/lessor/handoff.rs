//! The order in which waiters are granted after scopes have become free.
//!
//! A change only notes the scopes that it frees, and the handoff follows in the same command. No new request can
//! therefore take a scope from its waiter, and only the queues of those scopes are examined.
use super::{Lessor, index::wait_queue::Seq, pools::Availability, records::WaiterRecord};
use alloc::{collections::BTreeMap, sync::Arc, vec::Vec};
use ringfence_protocol::{LeaseId, Mode, RunId, Scope, Tenant, api::WriteSetEntry};
use smallvec::SmallVec;

/// The scopes and runs that changes have affected, and that must be examined before the command ends.
#[derive(Default)]
pub(crate) struct Rechecks {
    /// Scopes whose waiters may be unblocked.
    freed: SmallVec<[FreedScopes; 1]>,
    /// Waiting runs that may have become part of a wait-for cycle without a new request.
    suspects: Vec<RunId>,
}

type FreedScopes = (Tenant, Arc<[WriteSetEntry]>);

impl Rechecks {
    pub(super) fn free(&mut self, tenant: Tenant, scopes: Arc<[WriteSetEntry]>) {
        self.freed.push((tenant, scopes));
    }

    /// Discards the freed scopes, if their waiters are about to end anyway.
    pub(crate) fn discard_freed(&mut self) {
        self.freed.clear();
    }

    /// Schedules a search for a cycle through a run.
    pub(crate) fn suspect(&mut self, run: RunId) {
        self.suspects.push(run);
    }

    /// Like [`Self::suspect`], unless that search is already scheduled.
    pub(super) fn suspect_once(&mut self, run: RunId) {
        if !self.suspects.contains(&run) {
            self.suspects.push(run);
        }
    }

    pub(crate) fn next_suspect(&mut self) -> Option<RunId> {
        self.suspects.pop()
    }
}

/// The waiters that the freed scopes may have unblocked.
#[derive(Default)]
pub(crate) struct Candidates {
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

impl Lessor {
    /// Returns whether a waiter can be granted now.
    pub(crate) fn availability_for(&self, waiter: &WaiterRecord, now_ms: u64) -> Availability {
        // A disconnected waiter still blocks later ones. A run can be about to expire in this command.
        if waiter.is_absent || self.runs.get(&waiter.run).is_none_or(|run| run.deadline_ms <= now_ms) {
            return Availability::Blocked;
        }
        self.availability(waiter.as_request())
    }

    fn collect_candidates(&self, candidates: &mut Candidates, rechecks: &mut Rechecks) {
        while let Some((tenant, write_set)) = rechecks.freed.pop() {
            let queues = self.tenants.get(&tenant).map(|record| &record.queues).filter(|it| !it.is_empty());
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

    /// Removes and returns the candidate that arrived first. The caller grants it if it is unblocked, and asks again,
    /// so that each waiter chooses its member of a pool after the earlier ones have chosen theirs.
    pub(crate) fn next_candidate(
        &self,
        candidates: &mut Candidates,
        rechecks: &mut Rechecks,
    ) -> Option<LeaseId> {
        // A grant frees nothing. But if the last candidate was rejected instead, it has freed its scopes.
        self.collect_candidates(candidates, rechecks);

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
}
