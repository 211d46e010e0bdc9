//! Pools: lists of scopes of which a request needs any one, or any few.
//!
//! A waiter keeps later requests away from its fixed scopes, but not from the members. It may never need a given
//! member, so reserving all of them would leave most idle. The order of arrival holds because the waiters
//! [choose in that order](super::handoff) whenever a member becomes free. Only a waiter for several members
//! [reserves some](super::reserved_members).
use super::{
    Lessor,
    blockers::{Blocker, LeaseRequestRef},
    index::{pool_waiters::MemberQueue, wait_queue::Seq},
    rechecks::Rechecks,
    records::WaiterRecord,
};
use crate::{collections::scope_map::ScopeMap, lease::command::Pool};
use alloc::{collections::BTreeSet, vec::Vec};
use ringfence_protocol::{
    LeaseId, Scope, Tenant,
    api::WriteSetEntry,
    planted::{self, Bug},
};

/// Whether a request can be granted now.
pub(crate) enum Availability {
    Blocked,
    /// The request has no pool, and no blocker.
    Free,
    /// The fixed entries are free, and so are these members.
    FreeWith(Vec<WriteSetEntry>),
}

impl LeaseRequestRef<'_> {
    /// A request that lacks members skips the rest too, or it would reserve members that it cannot use.
    fn skips(self, member: &WriteSetEntry) -> bool {
        self.lacks_members() || self.skipped.binary_search(&member.scope).is_ok()
    }
}

impl Lessor {
    /// Returns whether a request can be granted now, and with which members of its pool.
    pub(crate) fn availability(&self, request: LeaseRequestRef<'_>) -> Availability {
        if self.blockers_of(request).next().is_some() {
            return Availability::Blocked;
        }
        if request.pool.is_empty() {
            return Availability::Free;
        }
        let members: Vec<_> = self.free_members(request).cloned().collect();
        if members.len() == request.count { Availability::FreeWith(members) } else { Availability::Blocked }
    }

    /// Returns the members that are not skipped, and that the run neither holds nor awaits, so that it can take more.
    pub(super) fn usable_members<'a>(
        &'a self,
        request: LeaseRequestRef<'a>,
    ) -> impl Iterator<Item = &'a WriteSetEntry> + 'a {
        request.pool.iter().filter(move |member| self.is_usable(request, member))
    }

    pub(super) fn is_usable(&self, request: LeaseRequestRef<'_>, member: &WriteSetEntry) -> bool {
        !request.skips(member) && self.check_self_overlap(request.for_member(member)).is_ok()
    }

    /// Returns whether a request could get enough members only by waiting for its own run.
    pub(super) fn has_too_few_usable_members(&self, request: LeaseRequestRef<'_>) -> bool {
        !request.lacks_members() && self.usable_members(request).take(request.count).count() < request.count
    }

    pub(super) fn is_free(&self, request: LeaseRequestRef<'_>, member: &WriteSetEntry) -> bool {
        !request.skips(member)
            && (planted::has(Bug::PoolMemberTwice)
                || self.blockers_of(request.for_member(member)).next().is_none())
            && self.is_usable(request, member)
    }

    /// Returns the first free members, up to the number that the request needs.
    fn free_members<'a>(
        &'a self,
        request: LeaseRequestRef<'a>,
    ) -> impl Iterator<Item = &'a WriteSetEntry> + 'a {
        request.pool.iter().filter(move |member| self.is_free(request, member)).take(request.count)
    }

    /// Gives a waiter the same pool with other skipped members.
    pub(crate) fn replace_pool(&mut self, lease: LeaseId, pool: Pool, rechecks: &mut Rechecks) {
        let Some(waiter) = self.waiters.get_mut(&lease) else { return };
        self.meter.add(pool.len());
        waiter.attributes.pool = pool;
        // The holders of the remaining members may be waiting for this run.
        rechecks.suspect(waiter.run);
    }

    /// Returns the blockers of the fixed entries and then, unless enough members are free, those of each member.
    pub(crate) fn all_blockers_of<'a>(
        &'a self,
        request: LeaseRequestRef<'a>,
    ) -> impl Iterator<Item = Blocker<'a>> + 'a {
        let members =
            (self.free_members(request).count() < request.count).then(|| self.usable_members(request));
        let of_members =
            members.into_iter().flatten().flat_map(move |it| self.blockers_of(request.for_member(it)));
        self.blockers_of(request).chain(of_members)
    }

    /// Returns all awaited members of a tenant, with their waiters.
    pub(crate) fn awaited_members(&self, tenant: &Tenant) -> Option<&ScopeMap<MemberQueue>> {
        self.pool_waiters.members(tenant)
    }

    /// Returns the awaited members that overlap a scope, with their waiters.
    pub(crate) fn member_queues<'a>(
        &'a self,
        tenant: &Tenant,
        scope: &'a Scope,
    ) -> impl Iterator<Item = (&'a Scope, &'a MemberQueue)> + use<'a> {
        let members = self.pool_waiters.members(tenant);
        members.into_iter().flat_map(|members| self.meter.overlapping(members, scope))
    }

    /// Returns whether the lock delay of a request's own run applies to it.
    ///
    /// It usually does not, because it only keeps other runs away from that run's late writes. But a waiter does not
    /// reserve its members, so a run that keeps losing one and asking again would overtake that waiter for ever.
    pub(super) fn is_delayed_by_own_lease(&self, request: LeaseRequestRef<'_>, delayed: &Scope) -> bool {
        let is_earlier = |(seq, _): (&Seq, _)| request.seq.is_none_or(|own| *seq < own);
        self.rules.delays_own_members
            && self
                .member_queues(request.tenant, delayed)
                .any(|(_, it)| it.first_key_value().is_some_and(is_earlier))
    }

    /// Schedules a recheck of the lock delays that may have [applied to their own runs](Self::is_delayed_by_own_lease)
    /// only because of a waiter that has left.
    pub(super) fn free_delayed_members(&self, waiter: &WaiterRecord, rechecks: &mut Rechecks) {
        if !self.rules.delays_own_members || waiter.attributes.pool.is_empty() {
            return;
        }
        let Some(tenant) = self.tenants.get(&waiter.tenant) else { return };

        let mut freed = BTreeSet::new();
        for member in waiter.attributes.pool.iter().filter(|_| !tenant.delays.is_empty()) {
            for (lease, (run, _)) in
                self.meter.overlapping(&tenant.delays, &member.scope).flat_map(|(_, it)| it)
            {
                self.meter.add(1);
                if self.runs.get(run).is_some_and(|run| !run.waiting.is_empty())
                    && freed.insert(lease)
                    && let Some(delay) = self.delays.get(lease)
                {
                    rechecks.free(waiter.tenant.clone(), delay.write_set.clone());
                }
            }
        }
    }
}
