//! The freezes in force, and the runs whose limits they pause.
use crate::{collections::OrdMap, lease::lessor::Lessor, stored::tables::stored_tables};
use alloc::{format, string::String, vec::Vec};
use ringfence_protocol::{
    Principal, Reason, RunId, Scope, Tenant, Timestamp,
    api::{Freeze, GatewayOnlyFreeze},
};
use serde::{Deserialize, Serialize};

/// A tenant's freezes. The record outlasts them, so that no number is used twice.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TenantFreezes {
    last_number: u64,
    in_force: Vec<Freeze>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Freezes {
    tenants: OrdMap<Tenant, TenantFreezes>,
    /// The active runs whose limits are paused, each with the log time up to which they have been postponed.
    paused_runs: OrdMap<RunId, u64>,
    /// The freezes of gateway calls alone, oldest first. No list is empty.
    gateway_only: OrdMap<Tenant, Vec<GatewayOnlyFreeze>>,
    /// The paused runs that wait for the freeze of a scope, because it has rejected one of their operations.
    rejected_runs: OrdMap<RunId, Vec<Scope>>,
}

/// The reason, the principal and the time of a new freeze.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Origin<'a> {
    pub(crate) reason: &'a Reason,
    pub(crate) created_by: Option<&'a Principal>,
    pub(crate) since: Timestamp,
}

impl Origin<'_> {
    /// Returns whether an earlier request had this reason and principal, so that this one is its retry.
    pub(crate) fn repeats(self, reason: &Reason, created_by: Option<&Principal>) -> bool {
        self.reason == reason && self.created_by == created_by
    }
}

stored_tables! {
    Freezes {
        tenants: OrdMap<Tenant, TenantFreezes>,
        paused_runs: OrdMap<RunId, u64>,
        gateway_only: OrdMap<Tenant, Vec<GatewayOnlyFreeze>>,
        rejected_runs: OrdMap<RunId, Vec<Scope>>,
    }
    derived {}
}

impl Freezes {
    pub(crate) fn of(&self, tenant: &Tenant) -> &[Freeze] {
        self.tenants.get(tenant).map_or(&[], |record| &record.in_force)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (&Tenant, &Freeze)> {
        self.tenants.iter().flat_map(|(tenant, record)| record.in_force.iter().map(move |it| (tenant, it)))
    }

    pub(crate) fn last_number(&self, tenant: &Tenant) -> u64 {
        self.tenants.get(tenant).map_or(0, |record| record.last_number)
    }

    fn take_number(&mut self, tenant: &Tenant, wall: Timestamp) -> u64 {
        let record = self.tenants.get_or_default(tenant);
        // A restore rewinds the last number, but not the clock, so its freeze also stops the grants of the lost interval.
        record.last_number = wall.unix_ms().max(record.last_number + 1);
        record.last_number
    }

    /// Adds a freeze of a scope or of the tenant.
    pub(crate) fn begin(&mut self, tenant: &Tenant, scope: Option<Scope>, origin: Origin<'_>) {
        let number = self.take_number(tenant, origin.since);
        let mut freeze = Freeze::new(number, scope, origin.reason.clone(), origin.since);
        freeze.created_by = origin.created_by.cloned();
        self.tenants.get_or_default(tenant).in_force.push(freeze);
    }

    /// Changes the reason for the freeze of a scope or of the tenant. Returns whether there is such a freeze.
    pub(crate) fn replace_reason(&mut self, tenant: &Tenant, scope: Option<&Scope>, reason: &Reason) -> bool {
        let in_force = &mut self.tenants.get_or_default(tenant).in_force;
        let Some(known) = in_force.iter_mut().find(|it| it.scope.as_ref() == scope) else { return false };
        known.reason = reason.clone();
        true
    }

    pub(crate) fn lift(&mut self, tenant: &Tenant, is_lifted: impl Fn(&Freeze) -> bool) {
        if let Some(record) = self.tenants.get_mut(tenant) {
            record.in_force.retain(|it| !is_lifted(it));
        }
    }

    pub(crate) fn gateway_only(&self, tenant: &Tenant) -> &[GatewayOnlyFreeze] {
        self.gateway_only.get(tenant).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn tenants_with_gateway_only(&self) -> impl Iterator<Item = &Tenant> {
        self.gateway_only.iter().map(|(tenant, _)| tenant)
    }

    /// Freezes gateway calls alone, unless the request is a retry.
    pub(crate) fn begin_gateway_only(&mut self, tenant: &Tenant, origin: Origin<'_>) {
        if self.gateway_only(tenant).iter().any(|it| origin.repeats(&it.reason, it.created_by.as_ref())) {
            return;
        }
        let mut freeze =
            GatewayOnlyFreeze::new(self.take_number(tenant, origin.since), origin.reason.clone());
        (freeze.since, freeze.created_by) = (Some(origin.since), origin.created_by.cloned());
        self.gateway_only.get_or_default(tenant).push(freeze);
    }

    pub(crate) fn lift_gateway_only(&mut self, tenant: &Tenant, is_lifted: impl Fn(u64) -> bool) {
        let Some(mut freezes) = self.gateway_only.remove(tenant) else { return };
        freezes.retain(|it| !is_lifted(it.number));
        if !freezes.is_empty() {
            self.gateway_only.insert(tenant.clone(), freezes);
        }
    }

    pub(crate) fn postponed_until_ms(&self, run: RunId) -> Option<u64> {
        self.paused_runs.get(&run).copied()
    }

    pub(crate) fn pause(&mut self, run: RunId, postponed_until_ms: u64) {
        self.paused_runs.insert(run, postponed_until_ms);
    }

    pub(crate) fn resume(&mut self, run: RunId) {
        self.paused_runs.remove(&run);
    }

    pub(crate) fn remove_run(&mut self, run: RunId) {
        self.paused_runs.remove(&run);
        self.rejected_runs.remove(&run);
    }

    pub(crate) fn note_rejection(&mut self, run: RunId, scope: &Scope) {
        let scopes = self.rejected_runs.get_or_default(&run);
        if !scopes.contains(scope) {
            scopes.push(scope.clone());
        }
    }

    /// Drops a run's rejections for the scopes that are no longer frozen. Returns whether any remains.
    pub(crate) fn retain_rejections(&mut self, tenant: &Tenant, run: RunId) -> bool {
        let Some(mut scopes) = self.rejected_runs.remove(&run) else { return false };
        scopes.retain(|scope| self.of(tenant).iter().any(|freeze| freeze.scope.as_ref() == Some(scope)));
        if scopes.is_empty() {
            return false;
        }
        self.rejected_runs.insert(run, scopes);
        true
    }

    pub(crate) fn check_invariants(&self, lessor: &Lessor) -> Result<(), String> {
        for (run, _) in &self.rejected_runs {
            if self.postponed_until_ms(*run).is_none() {
                return Err(format!("{run} waits for the end of a freeze, but is not paused"));
            }
        }
        for (run, _) in &self.paused_runs {
            let is_frozen = lessor.run(*run).is_some_and(|record| !self.of(&record.tenant).is_empty());
            if !(is_frozen && lessor.is_active(*run)) {
                return Err(format!("{run} is paused, but has ended or its tenant has no freeze"));
            }
        }
        Ok(())
    }
}
