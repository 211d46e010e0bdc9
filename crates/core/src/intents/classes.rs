//! Retention classes: for how long policy wants the audit records about something to be kept.
use super::{policies::met, retention::DAY_MS, tables::PolicyRecord};
use crate::{ordered::OrdMap, state::State};
use alloc::vec::Vec;
use ringfence_protocol::{
    Action, Mode, Name, Scope, Tenant, Timestamp,
    body::{Actions, Policies, WriteSetEntry},
};

/// The class of what no rule names one for.
const DEFAULT: &str = "default";

/// The classes of all tenants at one position in the log, for whoever writes the journal. Cheap to take and to clone.
#[derive(Debug, Clone, Default)]
pub struct Classes(OrdMap<Tenant, PolicyRecord>);

/// A retention class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Class<'a> {
    /// What it is called.
    pub name: &'a Name,
    /// For how many days it keeps a record.
    pub days: u16,
}

impl State {
    /// The retention classes as they are now.
    #[must_use]
    pub fn classes(&self) -> Classes {
        Classes(self.intents.policies.clone())
    }
}

impl Classes {
    /// The class of a record about these scopes and this action, or any action: the longest that anything within them has.
    #[must_use]
    pub fn of(&self, tenant: &Tenant, scopes: &[Scope], action: Option<&Action>) -> Option<Class<'_>> {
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

impl Class<'_> {
    /// Until when it keeps a record of that time.
    #[must_use]
    pub fn until(self, written: Timestamp) -> Timestamp {
        written.plus_ms(u64::from(self.days) * DAY_MS)
    }
}

fn longest_within<'a>(policies: &'a Policies, entry: &WriteSetEntry) -> Option<Class<'a>> {
    let rules: Vec<_> = met(policies, entry).collect();
    let is_all_ruled =
        rules.iter().any(|(rule, actions)| rule.scope.contains(&entry.scope) && *actions == entry.actions);
    let names = rules.iter().map(|(rule, _)| rule.retention.as_ref()).chain((!is_all_ruled).then_some(None));
    names.filter_map(|name| named(policies, name)).max_by_key(|class| class.days)
}

fn named<'a>(policies: &'a Policies, name: Option<&Name>) -> Option<Class<'a>> {
    let wanted = name.map_or(DEFAULT, Name::as_str);
    let (name, days) = policies.retention_days.iter().find(|(name, _)| name.as_str() == wanted)?;
    Some(Class { name, days: *days })
}
