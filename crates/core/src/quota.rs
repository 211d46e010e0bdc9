//! Per-tenant quotas on cluster-wide capacity.
//!
//! Without quotas, one runaway client could exhaust a table for all tenants, for up to a day in the case of
//! idempotency keys. Each tenant may use three times the remaining free capacity: 75% if it is alone, and
//! less as others use more. Some capacity therefore remains for a new tenant (Choudhury and Hahne, "Dynamic
//! queue length thresholds for shared-memory packet switches", 1998).
use crate::{
    access::{RequestContext, state::records::RequestRecord},
    lease::{command::LeaseRequest, lessor::records::TenantUsage},
    limits,
    outcome::Refusal,
    permission::Permission,
    state::{State, digest::KeyId},
};
use ringfence_protocol::{Tenant, refusal::Limit};

/// A tenant's quota as a multiple of the free capacity.
const QUOTA_FACTOR: u64 = 3;

/// The limit and total usage of a shared resource.
#[derive(Debug, Clone, Copy)]
pub struct SharedCapacity {
    /// The total capacity.
    pub bound: u64,
    /// The capacity in use.
    pub used: u64,
}

impl SharedCapacity {
    /// Returns whether a tenant that uses `own` may take `more`.
    #[must_use]
    pub const fn allows(self, own: u64, more: u64) -> bool {
        let free = self.bound.saturating_sub(self.used.saturating_add(more));
        own.saturating_add(more) <= free.saturating_mul(QUOTA_FACTOR)
    }

    /// Returns whether every tenant may take `more`, even one that accounts for all current usage.
    const fn allows_any_tenant(self, more: u64) -> bool {
        self.allows(self.used, more)
    }
}

impl State {
    /// Returns the name, size and limit of each table that rejects requests when it is full.
    #[must_use]
    pub fn table_usage(&self) -> [(&'static str, u64, u64); 10] {
        let (summaries, max_summaries) = self.summary_usage();
        let counted = |name, used: usize, limit: usize| (name, used as u64, limit as u64);
        [
            ("leases", self.lessor.live_leases(), limits::MAX_LIVE_LEASES),
            ("lease_entries", self.lessor.live_entries(), limits::MAX_LIVE_ENTRIES),
            ("operation_bytes", self.operations.bytes(), limits::MAX_OPERATION_BYTES),
            ("job_history_bytes", self.jobs.records().unfinished_bytes(), limits::MAX_HISTORY_BYTES),
            counted("paused_and_stuck_jobs", self.jobs.index().kept_len(), limits::MAX_KEPT_JOBS),
            counted("waiters", self.lessor.waiters().len(), limits::MAX_WAITERS),
            counted("idempotency_keys", self.access.key_count(), limits::MAX_REQUEST_RECORDS),
            counted("operations", self.operations.count(), limits::MAX_OPERATIONS),
            ("archived_operations", summaries, max_summaries),
            counted("approvals", self.operations.approval_count(), limits::MAX_APPROVALS),
        ]
    }

    fn usage(&self, tenant: &Tenant) -> TenantUsage {
        self.lessor.tenant(tenant).map(|record| record.uses).unwrap_or_default()
    }

    /// Checks the tenant's lease quotas. Break-glass requests skip this check.
    pub(crate) fn check_lease_quota(&self, tenant: &Tenant, request: &LeaseRequest) -> Result<(), Refusal> {
        let leases = SharedCapacity {
            bound: limits::MAX_LIVE_LEASES,
            used: self.lessor.live_leases() + self.lessor.waiters().len() as u64,
        };
        let entries = SharedCapacity { bound: limits::MAX_LIVE_ENTRIES, used: self.lessor.live_entries() };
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
        if (SharedCapacity { bound, used: self.lessor.waiters().len() as u64 }).allows(own, 1) {
            return Ok(());
        }
        Err(Limit::WaiterShare(bound, own).into())
    }

    /// Checks that there is capacity for another idempotency key. Callers with break-glass permission are
    /// exempt from the tenant's quota.
    pub(crate) fn check_key_capacity(&self, context: &RequestContext) -> Result<(), Refusal> {
        let keys = SharedCapacity {
            bound: limits::MAX_REQUEST_RECORDS as u64,
            used: self.access.key_count() as u64,
        };
        if keys.used >= keys.bound {
            return Err(Refusal::RequestRecordsFull);
        }
        match &context.subject.tenant {
            Some(tenant)
                if !keys.allows(self.usage(tenant).keys, 1)
                    && context.subject.require_permission(Permission::BreakGlass).is_err() =>
            {
                Err(Refusal::RequestRecordsFull)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Stores an idempotency record and updates the tenant's usage.
    pub(crate) fn put_key(&mut self, id: KeyId, record: RequestRecord) {
        let tenant = record.tenant.clone();
        let is_new = self.access.insert_key(id, record);
        if let Some(tenant) = tenant.filter(|_| is_new) {
            self.lessor.count_key(&tenant);
        }
    }

    /// Removes an idempotency record and updates the tenant's usage.
    pub(crate) fn drop_key(&mut self, id: KeyId) {
        if let Some(tenant) = self.access.remove_key(id) {
            self.lessor.discount_keys(&tenant, 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{access::Subject, lease::command::Terms, permission::Caller};
    use alloc::sync::Arc;
    use ringfence_protocol::{LeaseId, Role, Timestamp};

    #[test]
    fn sole_tenant_gets_three_quarters_and_later_tenants_get_a_share() {
        let (bound, mut used) = (1_000_000, 0);
        for most in [750_000, 187_500, 46_875, 11_718] {
            let own = (0..=bound).rev().find(|own| SharedCapacity { bound, used }.allows(0, *own)).unwrap();
            assert_eq!(own, most);
            used += own;
        }
        assert!(!SharedCapacity { bound, used: bound }.allows(0, 1));
        assert!(SharedCapacity { bound, used: bound }.allows(0, 0));
    }

    #[test]
    fn exhausted_quota_blocks_neither_other_tenants_nor_break_glass() {
        let mut state = State::default();
        let loud: Tenant = "loud".parse().unwrap();
        let max = u64::MAX / 2;
        let tables = state.lessor.tables_mut();
        tables.tenants.get_or_default(&loud).uses =
            TenantUsage { leases: max, entries: max, waiting: max, keys: max };
        *tables.live_leases = limits::MAX_LIVE_LEASES / 10 * 9;
        let ask = |tenant: &str, role| {
            let caller = Caller::Role(role);
            let (tenant, principal) = (tenant.parse().ok(), "orchestrator:one".parse().ok());
            RequestContext::new(
                Subject { caller, tenant, principal, run: None },
                Timestamp::from_unix_ms(0),
                None,
            )
        };
        let request = LeaseRequest {
            id: LeaseId::from_bits(1),
            write_set: Arc::default(),
            terms: Terms::ttl(1000),
            attributes: Default::default(),
        };
        assert_eq!(
            state.check_key_capacity(&ask("loud", Role::Orchestrator)),
            Err(Refusal::RequestRecordsFull)
        );
        state.check_key_capacity(&ask("loud", Role::Admin)).unwrap();
        state.check_key_capacity(&ask("quiet", Role::Orchestrator)).unwrap();
        let quiet = "quiet".parse().unwrap();
        for (tenant, may) in [(&loud, false), (&quiet, true)] {
            assert_eq!(state.check_lease_quota(tenant, &request).is_ok(), may);
            assert_eq!(state.check_waiter_quota(tenant).is_ok(), may);
        }
    }
}
