//! The usage of the tables that can be full, and the [quota](crate::capacity) of idempotency keys.
use crate::{
    access::{RequestContext, state::records::RequestRecord},
    capacity::SharedCapacity,
    limits,
    outcome::Refusal,
    permission::Permission,
    state::{State, digest::KeyId},
};

impl State {
    /// Returns the name, size and limit of each table that rejects requests when it is full.
    #[must_use]
    pub fn table_usage(&self) -> [(&'static str, u64, u64); 10] {
        let (summaries, max_summaries) = self.operations.summary_usage(self.features());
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
                if !keys.allows(self.lessor.usage(tenant).keys, 1)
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
    use crate::{
        access::Subject,
        lease::{
            command::{LeaseRequest, Terms},
            lessor::records::TenantUsage,
        },
        permission::Caller,
    };
    use alloc::sync::Arc;
    use ringfence_protocol::{LeaseId, Role, Tenant, Timestamp};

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
            assert_eq!(state.lessor.check_lease_quota(tenant, &request).is_ok(), may);
            assert_eq!(state.lessor.check_waiter_quota(tenant).is_ok(), may);
        }
    }
}
