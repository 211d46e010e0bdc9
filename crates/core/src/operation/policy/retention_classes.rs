//! Retention classes: policy-defined retention periods for audit records.
use super::applicable_rules;
use crate::{
    collections::OrdMap,
    operation::{command::retention::DAY_MS, state::tables::PolicyRecord},
    state::State,
};
use alloc::vec::Vec;
use ringfence_protocol::{
    Action, Mode, Name, Scope, Tenant, Timestamp,
    api::{Actions, Policies, WriteSetEntry},
};

/// The class used if no rule names one.
const DEFAULT: &str = "default";

/// A snapshot of all tenants' retention classes, for the audit journal writer. Cheap to create and clone.
#[derive(Debug, Clone, Default)]
pub struct RetentionClasses(OrdMap<Tenant, PolicyRecord>);

/// A retention class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetentionClass<'a> {
    /// The class name.
    pub name: &'a Name,
    /// The retention period, in days.
    pub days: u16,
}

impl State {
    /// Returns the current retention classes.
    #[must_use]
    pub fn classes(&self) -> RetentionClasses {
        RetentionClasses(self.operations.policies().clone())
    }
}

impl RetentionClasses {
    /// Returns the longest retention class that applies within `scopes` to `action`, or to any action if it
    /// is `None`.
    #[must_use]
    pub fn of(
        &self,
        tenant: &Tenant,
        scopes: &[Scope],
        action: Option<&Action>,
    ) -> Option<RetentionClass<'_>> {
        let policies = &*self.0.get(tenant)?.policies;
        if policies.retention_days.is_empty() {
            return None;
        }
        if scopes.is_empty() {
            return named(policies, None);
        }
        let actions = action.and_then(|action| Actions::new(Vec::from([action.clone()]))).unwrap_or_default();
        let entry = |scope: &Scope| WriteSetEntry {
            scope: scope.clone(),
            mode: Mode::Exclusive,
            actions: actions.clone(),
        };
        scopes
            .iter()
            .filter_map(|scope| longest_within(policies, &entry(scope)))
            .max_by_key(|class| class.days)
    }
}

impl RetentionClass<'_> {
    /// Returns the retention deadline of a record written at `written`.
    #[must_use]
    pub fn until(self, written: Timestamp) -> Timestamp {
        written.plus_ms(u64::from(self.days) * DAY_MS)
    }
}

fn longest_within<'a>(policies: &'a Policies, entry: &WriteSetEntry) -> Option<RetentionClass<'a>> {
    let rules: Vec<_> = applicable_rules(policies, entry).collect();
    let is_all_ruled =
        rules.iter().any(|(rule, actions)| rule.scope.includes(&entry.scope) && *actions == entry.actions);
    let names = rules.iter().map(|(rule, _)| rule.retention.as_ref()).chain((!is_all_ruled).then_some(None));
    names.filter_map(|name| named(policies, name)).max_by_key(|class| class.days)
}

fn named<'a>(policies: &'a Policies, name: Option<&Name>) -> Option<RetentionClass<'a>> {
    let wanted = name.map_or(DEFAULT, Name::as_str);
    let (name, days) = policies.retention_days.iter().find(|(name, _)| name.as_str() == wanted)?;
    Some(RetentionClass { name, days: *days })
}
