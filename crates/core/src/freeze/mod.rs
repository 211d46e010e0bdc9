//! The freeze, which stops the writes of a tenant's agents, or those to some scopes.
//!
//! Leases are granted and renewed as usual, so that all work keeps its order. But the grants of a frozen lease permit
//! no write, guards learn to reject its earlier ones, and no operation is claimed or started.
mod approvals;
pub(crate) mod command;
mod gateway;
mod pause;
pub(crate) mod state;

use crate::{
    access::Subject,
    outcome::{Event, Refusal, Success},
    state::{ApplyContext, State, empty_reply},
};
use alloc::{boxed::Box, collections::BTreeSet, format, vec::Vec};
use command::FreezeRequest;
use ringfence_protocol::{
    LeaseId, ResourceId, Scope, Tenant,
    api::{Freeze, FreezeStatus, MAX_FREEZES, Operation, PolicyChange, WriteSetEntry},
};
use state::{Freezes, Origin};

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

    /// Returns a tenant's freezes, including those of the gateway alone.
    #[must_use]
    pub fn freeze_status(&self, tenant: &Tenant) -> FreezeStatus {
        let mut status = FreezeStatus::default();
        status.freezes = self.freezes(tenant).to_vec();
        status.gateway = self.gateway_freeze_reason(tenant).cloned();
        status.gateway_freezes = self.gateway_freezes(tenant);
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
        subject: &Subject,
        request: &FreezeRequest,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let (tenant, scopes) = (subject.tenant()?, &request.scopes);
        let before = self.freeze_status(tenant);

        if request.frozen {
            if self.features().keeps_each_freeze() {
                let origin = Origin {
                    reason: &request.reason,
                    created_by: subject.principal.as_ref(),
                    since: apply.wall,
                };
                self.add_freezes(tenant, scopes, origin)?;
            } else {
                let origin = Origin { reason: &request.reason, created_by: None, since: apply.wall };
                self.replace_freezes(tenant, scopes, origin)?;
            }
            self.void_frozen_approvals(tenant, apply);
        } else if scopes.is_empty() {
            self.lift_gateway_freezes(tenant, |_| true);
            self.lift_freezes(tenant, |_| true);
        } else {
            self.lift_freezes(tenant, |freeze| freeze.scope.as_ref().is_some_and(|it| scopes.contains(it)));
        }
        Ok(self.finish_freeze_change(tenant, &before, apply))
    }

    /// Lifts the freeze with this number, if it is in force.
    pub(crate) fn unfreeze(&mut self, tenant: &Tenant, number: u64, apply: &mut ApplyContext) -> Success {
        let before = self.freeze_status(tenant);
        self.lift_gateway_freezes(tenant, |other| other == number);
        self.lift_freezes(tenant, |freeze| freeze.number == number);
        self.finish_freeze_change(tenant, &before, apply)
    }

    fn finish_freeze_change(
        &mut self,
        tenant: &Tenant,
        before: &FreezeStatus,
        apply: &mut ApplyContext,
    ) -> Success {
        self.update_pauses(tenant);

        // The request has no key, so a retry is recognized by having no effect.
        let replayed = self.freeze_status(tenant) == *before;
        if !replayed {
            self.recheck_pools(tenant, apply);
            self.announce_policies(tenant, apply);
        }
        Success { replayed, ..empty_reply() }
    }

    /// Begins a freeze of each scope. One that is frozen for another reason gets a second freeze, so that the end of one
    /// incident does not lift the freeze of the other.
    fn add_freezes(&mut self, tenant: &Tenant, scopes: &[Scope], origin: Origin<'_>) -> Result<(), Refusal> {
        let known = self.freezes(tenant);
        let mut new = Vec::new();
        for scope in extents(scopes) {
            let is_retry = known
                .iter()
                .any(|it| it.scope == scope && origin.repeats(&it.reason, it.created_by.as_ref()));
            if !is_retry && !new.contains(&scope) {
                new.push(scope);
            }
        }

        // No limit may keep an admin from stopping all agents.
        let stops_everything = scopes.is_empty() && self.freezes.of_tenant(tenant).is_none();
        if !new.is_empty() && !stops_everything && known.len() + new.len() > MAX_FREEZES {
            let detail = format!(
                "a tenant can have at most {MAX_FREEZES} freezes; freeze the whole tenant, and then lift the others"
            );
            return Err(Refusal::LimitExceeded(detail.into()));
        }
        for scope in new {
            self.freezes.begin(tenant, scope, origin);
        }
        Ok(())
    }

    /// Begins a freeze of each scope. If one is frozen already, only its reason changes.
    fn replace_freezes(
        &mut self,
        tenant: &Tenant,
        scopes: &[Scope],
        origin: Origin<'_>,
    ) -> Result<(), Refusal> {
        let known = self.freezes(tenant).iter().filter_map(|freeze| freeze.scope.as_ref());
        if known.chain(scopes).collect::<BTreeSet<_>>().len() > MAX_FREEZES {
            let detail = format!(
                "a tenant can have at most {MAX_FREEZES} frozen scopes; freeze a wider scope, or the whole tenant"
            );
            return Err(Refusal::LimitExceeded(detail.into()));
        }

        for scope in extents(scopes) {
            if !self.freezes.replace_reason(tenant, scope.as_ref(), origin.reason) {
                self.freezes.begin(tenant, scope, origin);
            }
        }
        Ok(())
    }

    fn lift_freezes(&mut self, tenant: &Tenant, is_lifted: impl Fn(&Freeze) -> bool) {
        let count = self.freezes(tenant).len();
        self.freezes.lift(tenant, is_lifted);
        if self.freezes(tenant).len() < count {
            self.await_new_requests(tenant);
        }
    }
}

/// Returns the scope of each freeze that a request begins. `None` stands for the whole tenant.
fn extents(scopes: &[Scope]) -> impl Iterator<Item = Option<Scope>> {
    scopes.iter().cloned().map(Some).chain(scopes.is_empty().then_some(None))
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
