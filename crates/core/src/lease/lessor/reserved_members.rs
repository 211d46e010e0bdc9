//! The members that a request for several members reserves while it waits.
//!
//! Members become free one at a time, so requests for one would take each before a second is free. A waiter that lacks
//! only further members therefore keeps later requests away from those that are free, which are fewer than it needs.
//!
//! A reservation is a queue position, and not a hold. An earlier waiter can still take the member, so two waiters that
//! each have a part of the pool never block each other.
use super::{
    Lessor,
    blockers::{Blocker, BlockerKind, LeaseRequestRef},
    index::{pool_waiters::MemberQueue, wait_queue::Seq},
    rechecks::Rechecks,
    records::WaiterRecord,
};
use alloc::{collections::BTreeSet, format, string::String, vec::Vec};
use ringfence_protocol::{LeaseId, Mode, RunId, Scope, Tenant, api::WriteSetEntry};

/// One waiter's reservation of one member.
pub(super) struct ReservedMember<'a> {
    pub(super) lease: LeaseId,
    pub(super) run: RunId,
    pub(super) member: &'a WriteSetEntry,
}

impl Lessor {
    /// Updates the reservations of a waiter that cannot be granted yet.
    pub(crate) fn reserve_members(&mut self, lease: LeaseId, now_ms: u64, rechecks: &mut Rechecks) {
        let Some(waiter) = self.waiters.get(&lease).filter(|it| it.attributes.pool.count() > 1) else {
            return;
        };
        let before: BTreeSet<_> = self.reserved_by(lease).iter().map(|it| &it.scope).collect();

        // A further member would only stand idle while the client is away or a fixed scope is taken.
        let request = waiter.as_request();
        let may_add = self.is_ready(waiter, now_ms) && self.blockers_of(request).next().is_none();
        let wanted = request.pool.iter().filter(|member| may_add || before.contains(&member.scope));
        let members: Vec<_> = wanted.filter(|member| self.is_free(request, member)).cloned().collect();
        if members == self.reserved_by(lease) {
            return;
        }

        let (tenant, run, seq) = (waiter.tenant.clone(), waiter.run, waiter.seq);
        let added = members.iter().filter(|member| !before.contains(&member.scope));
        let added: Vec<_> = added.cloned().collect();
        let after: BTreeSet<_> = members.iter().map(|it| &it.scope).collect();
        let dropped = self.reserved_by(lease).iter().filter(|member| !after.contains(&member.scope));
        let dropped: Vec<_> = dropped.cloned().collect();

        self.meter.add_lease(added.len() + dropped.len());
        self.displace_reservations(&tenant, &added, Some(seq), rechecks);
        self.reserved.by_member.leave(&tenant, &dropped, seq);
        self.reserved.by_member.join(&tenant, &added, seq, lease);
        if members.is_empty() {
            self.reserved.by_waiter.remove(&lease);
        } else {
            self.reserved.by_waiter.insert(lease, members.into());
        }

        rechecks.free(tenant, dropped.into());
        if !added.is_empty() {
            // Later waiters for those members now wait for this run.
            rechecks.suspect(run);
        }
    }

    /// Frees the members of a waiter that has lost its queue position.
    pub(super) fn free_reserved_members(
        &mut self,
        lease: LeaseId,
        waiter: &WaiterRecord,
        rechecks: &mut Rechecks,
    ) {
        let Some(members) = self.reserved.by_waiter.remove(&lease) else { return };
        self.meter.add_lease(members.len());
        self.reserved.by_member.leave(&waiter.tenant, &members, waiter.seq);
        rechecks.free(waiter.tenant.clone(), members);
    }

    /// Schedules a recheck of the waiters after `seq` whose reserved members have just gone to another request.
    pub(super) fn displace_reservations(
        &self,
        tenant: &Tenant,
        taken: &[WriteSetEntry],
        seq: Option<Seq>,
        rechecks: &mut Rechecks,
    ) {
        let from = seq.map_or(0, |seq| seq.saturating_add(1));
        for entry in taken {
            for (_, queue) in self.reservations_on(tenant, &entry.scope) {
                let later = queue.range(from..).inspect(|_| self.meter.add(1));
                rechecks.waiters.extend(later.map(|(seq, lease)| (*seq, *lease)));
            }
        }
    }

    pub(super) fn reserved_by(&self, lease: LeaseId) -> &[WriteSetEntry] {
        self.reserved.by_waiter.get(&lease).map_or(&[], |members| members)
    }

    /// Returns the reservations of the waiters before `seq` that overlap a scope, in any mode.
    pub(super) fn reserved_before<'a>(
        &'a self,
        tenant: &Tenant,
        scope: &'a Scope,
        seq: Option<Seq>,
    ) -> impl Iterator<Item = ReservedMember<'a>> + use<'a> {
        self.reservations_on(tenant, scope).flat_map(move |(scope, queue)| {
            queue.range(..seq.unwrap_or(Seq::MAX)).filter_map(move |(_, lease)| {
                let waiter = self.waiters.get(lease)?;
                self.meter.add(2 + waiter.attributes.pool.len() / super::work::SCANNED_PER_STEP);
                Some(ReservedMember { lease: *lease, run: waiter.run, member: waiter.member(scope)? })
            })
        })
    }

    /// Returns the earlier waiters whose reserved members conflict with a request's fixed entries.
    pub(super) fn reserved_ahead<'a>(
        &'a self,
        request: LeaseRequestRef<'a>,
    ) -> impl Iterator<Item = Blocker<'a>> + 'a {
        let entries = request.write_set.iter().filter(|_| !self.reserved.by_waiter.is_empty());
        entries.flat_map(move |entry| {
            let reserved = self.reserved_before(request.tenant, &entry.scope, request.seq);
            reserved.filter(|it| !it.member.mode.is_compatible(entry.mode)).map(move |it| Blocker {
                entry,
                kind: BlockerKind::Ahead,
                scope: &it.member.scope,
                mode: it.member.mode,
                lease: it.lease,
            })
        })
    }

    /// Returns whether an earlier waiter keeps all waiters from `seq` on away from a member.
    pub(super) fn is_reserved_before(&self, tenant: &Tenant, member: &Scope, seq: Seq) -> bool {
        self.reserved_before(tenant, member, Some(seq))
            .next()
            .is_some_and(|it| it.member.mode == Mode::Exclusive)
    }

    fn reservations_on<'a>(
        &'a self,
        tenant: &Tenant,
        scope: &'a Scope,
    ) -> impl Iterator<Item = (&'a Scope, &'a MemberQueue)> + use<'a> {
        let members = self.reserved.by_member.members(tenant);
        members.into_iter().flat_map(|members| self.meter.overlapping(members, scope))
    }

    /// Checks that each reservation is indexed, and that no waiter reserves a member that it cannot use.
    pub(super) fn check_reserved_members(&self) -> Result<(), String> {
        for (lease, members) in &self.reserved.by_waiter {
            let waiter =
                self.waiters.get(lease).ok_or_else(|| format!("{lease} reserves, but is not waiting"))?;
            let is_indexed = |member: &WriteSetEntry| {
                let queue = self.reserved.by_member.of(&waiter.tenant, &member.scope);
                queue.and_then(|queue| queue.get(&waiter.seq)) == Some(lease)
            };
            if !(1..waiter.attributes.pool.count()).contains(&members.len())
                || !members.iter().all(is_indexed)
            {
                return Err(format!("{lease} reserves too many members, or is missing from their index"));
            }
            if !self.has_backlog() && !members.iter().all(|member| self.is_free(waiter.as_request(), member))
            {
                return Err(format!("{lease} reserves a member that is not free"));
            }
        }
        let entries: usize = self.reserved.by_waiter.values().map(|members| members.len()).sum();
        if entries != self.reserved.by_member.entry_count() {
            return Err("the index of reserved members does not match the waiters".into());
        }
        Ok(())
    }
}
