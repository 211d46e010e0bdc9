//! The tenants' policies, the retention periods that follow from them, and the budgets that runs have spent under them.
use super::{Operations, tables::PolicyRecord};
use crate::{
    collections::OrdMap,
    operation::command::retention::Retention,
    stored::{archive_entry::ArchiveEntry, digest::Digest},
};
use ringfence_protocol::{RunId, Tenant, api::Policies};

impl PolicyRecord {
    fn retention(&self) -> Option<Retention> {
        self.policies.operation_retention_days.and_then(Retention::from_days)
    }
}

impl Operations {
    pub(crate) const fn policies(&self) -> &OrdMap<Tenant, PolicyRecord> {
        &self.records.policies
    }

    pub(crate) fn policies_of(&self, tenant: &Tenant) -> Option<&Policies> {
        self.records.policies.get(tenant).map(|record| record.policies.as_ref())
    }

    /// Replaces a tenant's policies. A new retention period also applies to the operations that have ended.
    pub(crate) fn put_policies(&mut self, tenant: Tenant, record: PolicyRecord) {
        let days = record.policies.operation_retention_days;
        let before = self.records.policies.insert(tenant, record);
        if before.and_then(|before| before.policies.operation_retention_days) != days {
            let all = || self.records.policies.values().filter_map(PolicyRecord::retention);
            self.retention_bounds = all().min().zip(all().max());
            self.reschedule_expiry();
        }
    }

    /// Increases the version of each tenant's policies, to at least `floor`.
    pub(crate) fn advance_policy_versions(&mut self, floor: u64) {
        for (tenant, _) in &self.records.policies.clone() {
            if let Some(record) = self.records.policies.get_mut(tenant) {
                record.version = floor.max(record.version + 1);
            }
        }
    }

    /// Returns the retention period for tenants whose policy sets none.
    pub(crate) const fn default_retention(&self) -> Retention {
        self.records.retention
    }

    /// Sets the default retention. Subsequent log entries evict operations that are now past it.
    pub(crate) fn set_default_retention(&mut self, retention: Retention) {
        self.records.retention = retention;
        self.reschedule_expiry();
    }

    pub(crate) fn retention_of(&self, tenant: &Tenant) -> Retention {
        self.records.policies.get(tenant).and_then(PolicyRecord::retention).unwrap_or(self.records.retention)
    }

    /// Returns the shortest and the longest retention of any tenant.
    pub(crate) fn retention_bounds(&self) -> (Retention, Retention) {
        let default = self.records.retention;
        let (shortest, longest) = self.retention_bounds.unwrap_or((default, default));
        (shortest.min(default), longest.max(default))
    }

    /// Returns the log time at which an archive entry expires.
    pub(crate) fn expiry_ms(&self, entry: &ArchiveEntry) -> u64 {
        self.retention_of(&entry.tenant).until_ms(entry.ended_ms)
    }

    fn reschedule_expiry(&mut self) {
        self.archive_cache = self.archive_cache.rescheduled(|entry| self.expiry_ms(entry));
    }

    /// Returns the number of objects that a run has written under a rule.
    pub(crate) fn spent(&self, run: RunId, rule: Digest) -> u64 {
        self.budgets.get(&run).and_then(|spent| spent.get(&rule)).copied().unwrap_or(0)
    }

    pub(crate) fn charge(&mut self, run: RunId, rule: Digest, objects: u32) {
        *self.budgets.get_or_default(&run).get_or_default(&rule) += u64::from(objects);
    }

    pub(crate) fn refund(&mut self, run: RunId, rule: Digest, objects: u32) {
        if let Some(spent) = self.budgets.get_mut(&run).and_then(|spent| spent.get_mut(&rule)) {
            *spent = spent.saturating_sub(objects.into());
        }
    }

    /// Evicts the budgets of a run that has ended.
    pub(crate) fn end_run(&mut self, run: RunId) {
        self.budgets.remove(&run);
    }
}
