//! Lookups of the lessor's records, and the previous holders of a scope.
use super::{
    Lessor,
    index::scopes::ScopeIndex,
    records::{LeaseRecord, RunRecord, TenantRecord, WaitRecord, WaiterRecord},
};
use crate::{collections::OrdMap, outcome::Refusal};
use alloc::vec::Vec;
use ringfence_protocol::{
    Action, LeaseId, Mode, OperationId, ResourceId, RunId, Scope, Tenant,
    api::{Authority, Previous, WriteSetEntry},
};

/// Maximum number of previous holders listed in a response.
const MAX_PREVIOUS: usize = 100;

impl Lessor {
    pub(crate) const fn last_fence(&self) -> u64 {
        self.last_fence
    }

    pub(crate) const fn fence_skips(&self) -> u64 {
        self.fence_skips
    }

    pub(crate) fn tenant(&self, tenant: &Tenant) -> Option<&TenantRecord> {
        self.tenants.get(tenant)
    }

    pub(crate) const fn tenants(&self) -> &OrdMap<Tenant, TenantRecord> {
        &self.tenants
    }

    /// Returns a tenant's held and retained leases by scope.
    pub(crate) fn index(&self, tenant: &Tenant) -> Option<&ScopeIndex> {
        self.tenants.get(tenant).map(|tenant| &tenant.index)
    }

    pub(crate) fn run(&self, run: RunId) -> Option<&RunRecord> {
        self.runs.get(&run)
    }

    pub(crate) const fn runs(&self) -> &OrdMap<RunId, RunRecord> {
        &self.runs
    }

    /// Returns a lease that is held, or has ended and is still retained.
    pub(crate) fn lease(&self, lease: LeaseId) -> Option<&LeaseRecord> {
        self.leases.get(&lease)
    }

    pub(crate) const fn leases(&self) -> &OrdMap<LeaseId, LeaseRecord> {
        &self.leases
    }

    pub(crate) fn waiter(&self, lease: LeaseId) -> Option<&WaiterRecord> {
        self.waiters.get(&lease)
    }

    pub(crate) const fn waiters(&self) -> &OrdMap<LeaseId, WaiterRecord> {
        &self.waiters
    }

    pub(crate) fn ended_wait(&self, lease: LeaseId) -> Option<&WaitRecord> {
        self.ended_waits.get(&lease)
    }

    pub(crate) fn is_held(&self, lease: LeaseId) -> bool {
        self.leases.get(&lease).is_some_and(LeaseRecord::is_held)
    }

    pub(crate) fn is_waiting(&self, lease: LeaseId) -> bool {
        self.waiters.contains_key(&lease)
    }

    pub(crate) fn is_automatic(&self, lease: LeaseId) -> bool {
        self.automatic.contains_key(&lease)
    }

    pub(crate) const fn automatic_leases(&self) -> &OrdMap<LeaseId, OperationId> {
        &self.automatic
    }

    /// Returns the tenant and the run of a lease that is held, is waiting, has ended or was never granted.
    pub(crate) fn owner_of(&self, lease: LeaseId) -> Option<(&Tenant, RunId)> {
        let granted = self.leases.get(&lease).map(|record| (&record.tenant, record.run));
        let waits = || self.waiters.get(&lease).map(|waiter| (&waiter.tenant, waiter.run));
        let waited = || self.ended_waits.get(&lease).map(|wait| (&wait.waiter.tenant, wait.waiter.run));
        granted.or_else(waits).or_else(waited)
    }

    /// Returns the earlier leases on overlapping scopes of which a new holder must know, because they may have left
    /// work unfinished: all that are still in doubt, and the latest on each scope if it ended uncleanly.
    pub(crate) fn previous_holders(
        &self,
        run: RunId,
        write_set: &[WriteSetEntry],
        is_in_doubt: impl Fn(LeaseId) -> bool,
    ) -> Vec<Previous> {
        let Some(index) = self.runs.get(&run).and_then(|run| self.index(&run.tenant)) else {
            return Vec::new();
        };
        let previous_of = |scope: &Scope, lease: LeaseId| {
            let record = self.leases.get(&lease)?;
            let (scope, run, ended) = (scope.clone(), record.run, record.end()?.reason);
            Some(Previous { scope, lease, run, ended, unknown_operations: Vec::new() })
        };

        let (mut in_doubt, mut unclean) = (Vec::new(), Vec::new());
        let scopes =
            write_set.iter().flat_map(|entry| self.meter.overlapping(index.predecessors(), &entry.scope));
        for (scope, predecessors) in scopes {
            let doubtful = predecessors.in_doubt().filter(|lease| is_in_doubt(*lease));
            in_doubt.extend(doubtful.filter_map(|lease| previous_of(scope, lease)).take(MAX_PREVIOUS));
            if in_doubt.len() >= MAX_PREVIOUS {
                break;
            }
            if let Some(last) = predecessors.last()
                && !is_in_doubt(last)
                && unclean.len() < MAX_PREVIOUS
            {
                unclean.extend(previous_of(scope, last));
            }
        }

        // Those in doubt matter more, so they survive the truncation.
        in_doubt.append(&mut unclean);
        in_doubt.truncate(MAX_PREVIOUS);
        in_doubt
    }

    /// Replaces the previous holders that a lease reports, for a holder that continues another's work.
    pub(crate) fn set_previous_holders(&mut self, lease: LeaseId, previous: Vec<Previous>) {
        if let Some(record) = self.leases.get_mut(&lease) {
            record.extras.get_or_insert_default().previous = previous;
        }
    }

    /// Returns a lease that the run has acquired itself, and that permits a write.
    pub(crate) fn covering_lease(
        &self,
        tenant: &Tenant,
        run: RunId,
        resource: &ResourceId,
        action: &Action,
        needs_subtree: bool,
    ) -> Result<(LeaseId, Mode), Refusal> {
        let scope = resource.scope();
        let may_write = self.run(run).is_some_and(|run| run.authority == Authority::Write);
        let mut refusal = Refusal::OutOfScope(resource.clone());
        let held = self.index(tenant).into_iter().flat_map(|index| index.held().overlapping(&scope));
        for id in held.flat_map(|(_, holders)| holders.of(run)).filter(|id| !self.is_automatic(*id)) {
            let lease = self.lease(id);
            let Some(entry) =
                lease.and_then(|lease| lease.write_set.iter().find(|entry| entry.scope.covers(resource)))
            else {
                continue;
            };
            if needs_subtree && !(entry.scope.is_subtree() && entry.mode == Mode::Exclusive) {
                continue;
            }
            if may_write && entry.mode.may_write() && entry.actions.allows(action) {
                return Ok((id, entry.mode));
            }
            refusal = Refusal::ActionNotPermitted { resource: resource.clone(), action: action.clone() };
        }
        Err(refusal)
    }
}
