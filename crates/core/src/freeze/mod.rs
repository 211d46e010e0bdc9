//! The freeze, which stops the writes of a tenant's agents, or those to some scopes.
//!
//! Leases are granted and renewed as usual, so that all work keeps its order. But the grants of a frozen lease permit
//! no write, guards learn to reject its earlier ones, and no operation is claimed or started.
mod approvals;
mod pause;
pub(crate) mod state;

use crate::{
    outcome::{Event, Refusal, Success},
    state::{ApplyContext, State, empty_reply},
};
use alloc::{boxed::Box, collections::BTreeSet, format, vec::Vec};
use ringfence_protocol::{
    LeaseId, ResourceId, Scope, Tenant,
    api::{Freeze, FreezeStatus, MAX_FREEZES, Operation, PolicyChange, SetFreeze, WriteSetEntry},
};
use state::Freezes;

fn written<'a>(entries: impl Iterator<Item = &'a WriteSetEntry>) -> impl Iterator<Item = &'a Scope> {
    entries.filter(|entry| entry.mode.may_write()).map(|entry| &entry.scope)
}

/// Rejects a request if `freeze` is one that stops it.
pub(crate) fn check_unfrozen(freeze: Option<&Freeze>) -> Result<(), Refusal> {
    freeze.map_or(Ok(()), |freeze| Err(Refusal::Frozen(Box::new(freeze.clone()))))
}

impl State {
    /// Returns a tenant's freezes, oldest first.
    #[must_use]
    pub fn freezes(&self, tenant: &Tenant) -> &[Freeze] {
        self.freezes.of(tenant)
    }

    /// Returns the freezes of all tenants.
    pub fn all_freezes(&self) -> impl Iterator<Item = (&Tenant, &Freeze)> {
        self.freezes.all()
    }

    /// Returns the number of a tenant's latest freeze, or 0 if it has had none.
    #[must_use]
    pub fn last_freeze(&self, tenant: &Tenant) -> u64 {
        self.freezes.last_number(tenant)
    }

    /// Returns a tenant's freezes, including that of the gateway alone.
    #[must_use]
    pub fn freeze_status(&self, tenant: &Tenant) -> FreezeStatus {
        let mut status = FreezeStatus::default();
        status.freezes = self.freezes(tenant).to_vec();
        status.gateway = self.gateway.freezes().get(tenant).cloned();
        status
    }

    /// Returns the freeze that stops a lease on a write set.
    #[must_use]
    pub fn freeze_of(&self, tenant: &Tenant, write_set: &[WriteSetEntry]) -> Option<&Freeze> {
        self.freezes(tenant).iter().find(|freeze| freeze.stops(written(write_set.iter())))
    }

    /// Returns the freeze that stops a held lease.
    #[must_use]
    pub fn freeze_of_lease(&self, lease: LeaseId) -> Option<&Freeze> {
        let record = self.lessor.lease(lease).filter(|record| record.is_held())?;
        self.freeze_of(&record.tenant, &record.write_set)
    }

    /// Rejects an attempt at an operation during a freeze of its resources or its lease.
    pub(crate) fn check_may_write(&self, operation: &Operation, lease: LeaseId) -> Result<(), Refusal> {
        check_unfrozen(self.freezes.of_operation(operation).or_else(|| self.freeze_of_lease(lease)))
    }

    /// Returns the state of the policies and the freezes that targets need.
    #[must_use]
    pub fn policy_change(&self, tenant: &Tenant) -> PolicyChange {
        PolicyChange::new(self.policy_version(tenant)).with_freezes(self.freezes(tenant).to_vec())
    }

    pub(crate) fn announce_policies(&self, tenant: &Tenant, apply: &mut ApplyContext) {
        apply
            .events
            .push(Event::PoliciesChanged { tenant: tenant.clone(), change: self.policy_change(tenant) });
    }

    pub(crate) fn set_freeze(
        &mut self,
        tenant: &Tenant,
        request: &SetFreeze,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let before = self.freeze_status(tenant);
        if request.frozen {
            self.begin_freezes(tenant, request, apply)?;
        } else {
            self.lift_freezes(tenant, &request.scopes);
        }
        self.update_pauses(tenant);

        // The request has no key, so a retry is recognized by having no effect.
        let replayed = self.freeze_status(tenant) == before;
        if !replayed {
            self.announce_policies(tenant, apply);
        }
        Ok(Success { replayed, ..empty_reply() })
    }

    fn begin_freezes(
        &mut self,
        tenant: &Tenant,
        request: &SetFreeze,
        apply: &mut ApplyContext,
    ) -> Result<(), Refusal> {
        let known = self.freezes(tenant).iter().filter_map(|freeze| freeze.scope.as_ref());
        if known.chain(&request.scopes).collect::<BTreeSet<_>>().len() > MAX_FREEZES {
            let detail = format!(
                "a tenant can have at most {MAX_FREEZES} frozen scopes; freeze a wider scope, or the whole tenant"
            );
            return Err(Refusal::LimitExceeded(detail.into()));
        }

        let whole_tenant = request.scopes.is_empty().then_some(None);
        for scope in request.scopes.iter().cloned().map(Some).chain(whole_tenant) {
            self.freezes.begin(tenant, scope, request.reason.clone(), apply.wall);
        }
        self.void_frozen_approvals(tenant, apply);
        Ok(())
    }

    /// Lifts the freezes of exactly these scopes, or every freeze if there are none.
    fn lift_freezes(&mut self, tenant: &Tenant, scopes: &[Scope]) {
        if scopes.is_empty() {
            self.gateway.unfreeze(tenant);
        }
        let count = self.freezes(tenant).len();
        self.freezes.lift(tenant, |freeze| {
            scopes.is_empty() || freeze.scope.as_ref().is_some_and(|scope| scopes.contains(scope))
        });
        if self.freezes(tenant).len() < count {
            self.await_new_requests(tenant);
        }
    }
}

impl Freezes {
    /// Returns the freeze that has no scope.
    pub(crate) fn of_tenant(&self, tenant: &Tenant) -> Option<&Freeze> {
        self.of(tenant).iter().find(|freeze| freeze.scope.is_none())
    }

    /// Returns the freeze of any resource that an operation can change.
    pub(crate) fn of_operation(&self, operation: &Operation) -> Option<&Freeze> {
        self.of(&operation.tenant).iter().find(|freeze| {
            let own: Vec<_> = operation.resources().map(ResourceId::scope).collect();
            freeze.stops(own.iter().chain(&operation.covers))
        })
    }
}
