//! The limits on held and waiting leases, and each tenant's share of them.
use super::{
    Lessor,
    blockers::LeaseRequestRef,
    records::{TenantRecord, TenantUsage},
};
use crate::{
    capacity::SharedCapacity, collections::OrdSet, lease::command::LeaseRequest, limits, outcome::Refusal,
};
use ringfence_protocol::{Fence, Scope, Tenant, TokenId, refusal::Limit};

impl Lessor {
    /// Checks that the lease ID is unused and that the cluster-wide limits allow another lease.
    pub(crate) fn may_grant(&self, request: &LeaseRequest) -> Result<(), Refusal> {
        let id = request.id;
        if self.leases.contains_key(&id)
            || self.waiters.contains_key(&id)
            || self.ended_waits.contains_key(&id)
        {
            return Err(Refusal::IdTaken);
        }

        // Waiters count, because a handoff checks no limit.
        if self.live_leases + self.waiters.len() as u64 >= limits::MAX_LIVE_LEASES {
            return Err(Limit::Leases(limits::MAX_LIVE_LEASES).into());
        }
        if self.live_entries + request.entry_count() > limits::MAX_LIVE_ENTRIES {
            return Err(Limit::Entries(limits::MAX_LIVE_ENTRIES).into());
        }
        if self.last_fence >= Fence::MAX - limits::RESERVED_FENCES {
            return Err(Limit::Fences.into());
        }
        Ok(())
    }

    /// Checks that the run, the cluster and the queue of each scope and the tenant have room for another waiter.
    pub(crate) fn may_wait(&self, request: LeaseRequestRef<'_>) -> Result<(), Refusal> {
        let waiting = self.runs.get(&request.run).map_or(0, |run| run.waiting.len());
        if waiting >= limits::MAX_WAITERS_PER_RUN {
            return Err(Limit::WaitersPerRun(limits::MAX_WAITERS_PER_RUN).into());
        }
        if self.waiters.len() >= limits::MAX_WAITERS {
            return Err(Limit::Waiters(limits::MAX_WAITERS).into());
        }

        let queues = self.tenants.get(request.tenant).map(|tenant| &tenant.queues);
        let is_full = |scope: &Scope| {
            let queue = queues.and_then(|queues| queues.get(scope));
            queue.is_some_and(|queue| queue.len() >= limits::MAX_WAITERS_PER_SCOPE)
        };
        let is_full_member = |scope: &Scope| {
            let queue = self.pool_waiters.of(request.tenant, scope);
            queue.is_some_and(|queue| queue.len() >= limits::MAX_WAITERS_PER_SCOPE)
        };
        let fixed = request.write_set.iter().find(|entry| is_full(&entry.scope));
        match fixed.or_else(|| request.pool.iter().find(|member| is_full_member(&member.scope))) {
            Some(entry) => {
                Err(Limit::WaitersPerScope(limits::MAX_WAITERS_PER_SCOPE, entry.scope.clone()).into())
            }
            None => self.check_waiter_quota(request.tenant),
        }
    }

    /// Returns the number of held leases.
    pub(crate) const fn live_leases(&self) -> u64 {
        self.live_leases
    }

    /// Returns the number of write set entries in held and waiting leases.
    pub(crate) const fn live_entries(&self) -> u64 {
        self.live_entries
    }

    /// Returns the number of retained ended leases.
    pub(crate) fn ended_lease_count(&self) -> usize {
        self.ended_leases.len()
    }

    // A tenant's stored record also has the two values below. The lessor keeps them, but never reads them.

    /// Adds an idempotency key to a tenant's usage.
    pub(crate) fn count_key(&mut self, tenant: &Tenant) {
        self.tenants.get_or_default(tenant).uses.keys += 1;
    }

    /// Subtracts idempotency keys from a tenant's usage.
    pub(crate) fn discount_keys(&mut self, tenant: &Tenant, keys: u64) {
        if let Some(record) = self.tenants.get_mut(tenant) {
            record.uses.keys -= keys;
        }
    }

    /// Returns the index of a tenant's tokens, and adds the tenant if it is new.
    pub(crate) fn tokens_mut(&mut self, tenant: &Tenant) -> &mut OrdSet<TokenId> {
        &mut self.tenants.get_or_default(tenant).tokens
    }

    /// Returns the counters from which a tenant's quotas are computed.
    pub(crate) fn usage(&self, tenant: &Tenant) -> TenantUsage {
        self.tenant(tenant).map(|record| record.uses).unwrap_or_default()
    }

    /// Checks the tenant's lease quotas. Break-glass requests skip this check.
    pub(crate) fn check_lease_quota(&self, tenant: &Tenant, request: &LeaseRequest) -> Result<(), Refusal> {
        let leases = SharedCapacity {
            bound: limits::MAX_LIVE_LEASES,
            used: self.live_leases() + self.waiters().len() as u64,
        };
        let entries = SharedCapacity { bound: limits::MAX_LIVE_ENTRIES, used: self.live_entries() };
        if leases.allows_any_tenant(1) && entries.allows_any_tenant(request.entry_count()) {
            return Ok(());
        }
        let uses = self.usage(tenant);
        if !leases.allows(uses.leases, 1) {
            return Err(Limit::LeaseShare(leases.bound, uses.leases).into());
        }
        if !entries.allows(uses.entries, request.entry_count()) {
            return Err(Limit::EntryShare(entries.bound, uses.entries).into());
        }
        Ok(())
    }

    /// Checks the tenant's waiter quota.
    pub(crate) fn check_waiter_quota(&self, tenant: &Tenant) -> Result<(), Refusal> {
        let (own, bound) = (self.usage(tenant).waiting, limits::MAX_WAITERS as u64);
        if (SharedCapacity { bound, used: self.waiters().len() as u64 }).allows(own, 1) {
            return Ok(());
        }
        Err(Limit::WaiterShare(bound, own).into())
    }
}

impl TenantRecord {
    /// Adds a held or waiting lease to the usage counters.
    pub(super) const fn count_lease(&mut self, entries: usize) {
        self.uses.leases += 1;
        self.uses.entries += entries as u64;
    }

    /// Subtracts a lease from the usage counters.
    pub(super) const fn discount_lease(&mut self, entries: usize) {
        self.uses.leases -= 1;
        self.uses.entries -= entries as u64;
    }
}
