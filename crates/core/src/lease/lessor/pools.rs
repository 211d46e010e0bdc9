//! Pools: lists of scopes of which a request needs any one.
//!
//! A waiter keeps later requests away from its fixed scopes, but not from the members. It may never need a given
//! member, so reserving all of them would leave most idle. The order of arrival holds because the waiters
//! [choose in that order](super::handoff) whenever a member becomes free.
use super::{
    Lessor,
    blockers::{Blocker, LeaseRequestRef},
    index::{pool_waiters::MemberQueue, wait_queue::Seq},
    rechecks::Rechecks,
    records::WaiterRecord,
};
use crate::collections::scope_map::ScopeMap;
use alloc::collections::BTreeSet;
use ringfence_protocol::{
    Scope, Tenant,
    api::WriteSetEntry,
    planted::{self, Bug},
};

/// Whether a request can be granted now.
pub(crate) enum Availability {
    Blocked,
    /// The request has no pool, and no blocker.
    Free,
    /// The fixed entries are free, and so is this member.
    FreeWith(WriteSetEntry),
}

impl Lessor {
    /// Returns whether a request can be granted now, and with which member of its pool.
    pub(crate) fn availability(&self, request: LeaseRequestRef<'_>) -> Availability {
        if self.blockers_of(request).next().is_some() {
            return Availability::Blocked;
        }
        if request.pool.is_empty() {
            return Availability::Free;
        }
        self.free_member(request).cloned().map_or(Availability::Blocked, Availability::FreeWith)
    }

    /// Returns the members that the run neither holds nor awaits as a fixed scope, so that it can take a second one.
    pub(super) fn usable_members<'a>(
        &'a self,
        request: LeaseRequestRef<'a>,
    ) -> impl Iterator<Item = &'a WriteSetEntry> + 'a {
        request.pool.iter().filter(move |member| self.is_usable(request, member))
    }

    pub(super) fn is_usable(&self, request: LeaseRequestRef<'_>, member: &WriteSetEntry) -> bool {
        self.check_self_overlap(request.for_member(member)).is_ok()
    }

    fn free_member<'a>(&'a self, request: LeaseRequestRef<'a>) -> Option<&'a WriteSetEntry> {
        request.pool.iter().find(|member| {
            let is_free = planted::has(Bug::PoolMemberTwice)
                || self.blockers_of(request.for_member(member)).next().is_none();
            is_free && self.is_usable(request, member)
        })
    }

    /// Returns the blockers of the fixed entries and then, unless a member is free, those of each member.
    pub(crate) fn all_blockers_of<'a>(
        &'a self,
        request: LeaseRequestRef<'a>,
    ) -> impl Iterator<Item = Blocker<'a>> + 'a {
        let members = self.free_member(request).is_none().then(|| self.usable_members(request));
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
