//! The freezes in force, and the runs whose limits they pause.
use crate::{collections::OrdMap, lease::lessor::Lessor, stored::tables::stored_tables};
use alloc::{format, string::String, vec::Vec};
use ringfence_protocol::{Reason, RunId, Scope, Tenant, Timestamp, api::Freeze};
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
}

stored_tables! {
    Freezes {
        tenants: OrdMap<Tenant, TenantFreezes>,
        paused_runs: OrdMap<RunId, u64>,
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

    /// Freezes a scope or the tenant. If that is frozen already, only the reason changes.
    pub(crate) fn begin(&mut self, tenant: &Tenant, scope: Option<Scope>, reason: Reason, wall: Timestamp) {
        let record = self.tenants.get_or_default(tenant);
        if let Some(known) = record.in_force.iter_mut().find(|it| it.scope == scope) {
            known.reason = reason;
            return;
        }
        // A restore rewinds the last number, but not the clock, so its freeze also stops the grants of the lost interval.
        record.last_number = wall.unix_ms().max(record.last_number + 1);
        record.in_force.push(Freeze::new(record.last_number, scope, reason, wall));
    }

    pub(crate) fn lift(&mut self, tenant: &Tenant, is_lifted: impl Fn(&Freeze) -> bool) {
        if let Some(record) = self.tenants.get_mut(tenant) {
            record.in_force.retain(|it| !is_lifted(it));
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

    pub(crate) fn check_invariants(&self, lessor: &Lessor) -> Result<(), String> {
        for (run, _) in &self.paused_runs {
            let is_frozen = lessor.run(*run).is_some_and(|record| !self.of(&record.tenant).is_empty());
            if !(is_frozen && lessor.is_active(*run)) {
                return Err(format!("{run} is paused, but has ended or its tenant has no freeze"));
            }
        }
        Ok(())
    }
}
