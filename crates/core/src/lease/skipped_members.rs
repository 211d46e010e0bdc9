//! The members that a freeze or a rule takes out of their pools.
//!
//! The lessor knows neither. It gets the skipped members with each pool, and they are derived again whenever a waiter
//! is considered, so a change only has to schedule that.
use super::{
    command::pool::Pool,
    lessor::{blockers::LeaseRequestRef, records::WaiterRecord},
};
use crate::{
    outcome::Refusal,
    state::{ApplyContext, State},
};
use alloc::{boxed::Box, vec::Vec};
use ringfence_protocol::{
    LeaseId, Tenant,
    api::{Freeze, WriteSetEntry},
};

fn stops(freeze: &Freeze, member: &WriteSetEntry) -> bool {
    freeze.stops(member.mode.may_write().then_some(&member.scope).into_iter())
}

impl State {
    /// Returns a pool without the members that are frozen or forbidden now.
    pub(crate) fn with_skipped_members(&self, tenant: &Tenant, pool: &Pool) -> Pool {
        if pool.is_empty() || !self.features().skips_members() {
            return pool.clone();
        }
        let freezes: Vec<_> = self.freezes_of_members(tenant, pool).collect();
        let (forbidden, comparisons) = self.operations.forbidden_members(tenant, pool);
        self.lessor.count_comparisons(comparisons + self.freezes(tenant).len() * pool.len());

        let frozen = pool.iter().filter(|member| freezes.iter().any(|freeze| stops(freeze, member)));
        let mut skipped: Vec<_> = frozen.map(|member| member.scope.clone()).chain(forbidden).collect();
        skipped.sort_unstable();
        skipped.dedup();
        pool.skipping(skipped)
    }

    /// Returns the freezes that stop some members of a pool. One that stops them all leaves no better member to choose,
    /// so the lease is then granted and frozen like any other.
    fn freezes_of_members<'a>(
        &'a self,
        tenant: &Tenant,
        pool: &'a [WriteSetEntry],
    ) -> impl Iterator<Item = &'a Freeze> + use<'a> {
        self.freezes(tenant).iter().filter(|freeze| {
            let is_stopped = |member| stops(freeze, member);
            pool.iter().any(is_stopped) && !pool.iter().all(is_stopped)
        })
    }

    /// Returns a freeze that has to end before a pool has enough members.
    pub(crate) fn awaited_freeze<'a>(&'a self, request: LeaseRequestRef<'a>) -> Option<&'a Freeze> {
        if request.lacks_members() {
            self.freezes_of_members(request.tenant, request.pool).next()
        } else {
            None
        }
    }

    /// Returns whether a waiter cannot write before a freeze ends, whichever members it gets.
    pub(crate) fn is_frozen_request(&self, request: LeaseRequestRef<'_>) -> bool {
        let stops_pool = |freeze| {
            let is_stopped = |member| stops(freeze, member);
            if self.features().skips_members() {
                !request.pool.is_empty() && request.pool.iter().all(is_stopped)
            } else {
                request.pool.iter().any(is_stopped)
            }
        };
        self.freeze_of(request.tenant, request.write_set).is_some()
            || self.freezes(request.tenant).iter().any(stops_pool)
            || self.awaited_freeze(request).is_some()
    }

    /// Returns the error for a request that is blocked, and waits no longer.
    pub(crate) fn refusal_of_blocked(
        &self,
        request: LeaseRequestRef<'_>,
        queue_position: Option<u64>,
    ) -> Refusal {
        match self.awaited_freeze(request) {
            Some(freeze) => Refusal::Frozen(Box::new(freeze.clone())),
            None => self.lessor.conflicts_of(request, queue_position, self.log_ms),
        }
    }

    /// Schedules a recheck of a tenant's pools, after a change of its freezes or policies.
    pub(crate) fn recheck_pools(&self, tenant: &Tenant, apply: &mut ApplyContext) {
        if self.features().skips_members() {
            apply.rechecks.recheck_pools(tenant.clone());
        }
    }

    pub(super) fn update_skipped_members(&mut self, lease: LeaseId, apply: &mut ApplyContext) {
        let Some(WaiterRecord { tenant, attributes, .. }) = self.lessor.waiter(lease) else { return };
        let pool = self.with_skipped_members(tenant, &attributes.pool);
        if pool.skipped() != attributes.pool.skipped() {
            self.lessor.replace_pool(lease, pool, &mut apply.rechecks);
        }
    }
}
