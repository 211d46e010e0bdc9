//! Finds the rules that apply to a set of resources and actions.
use crate::{fields::invalid, outcome::Refusal, stored::text};
use alloc::vec::Vec;
use ringfence_protocol::{
    Action, Scope,
    api::{Actions, Policies, PolicyRule, RuleCondition, WriteSetEntry},
    gateway::WriteTarget,
    refusal::Violation,
};

pub(super) const DELETE: &str = "delete";

/// A rule that is the first to match some of the writes.
pub(super) struct Match {
    pub(super) index: usize,
    pub(super) region: Scope,
    actions: Actions,
    /// Whether its `when` holds for certain. Otherwise a later rule may apply instead.
    is_certain: bool,
}

/// Whether a rule's `when` holds.
pub(super) fn holds_under(rule: &PolicyRule, conditions: &[RuleCondition]) -> bool {
    rule.when.as_ref().is_none_or(|when| when.iter().any(|condition| conditions.contains(condition)))
}

/// Returns the actions on which a rule binds a guarded service. A guard knows a deletion by its action, and accepts no write
/// over an unseen version.
pub(super) fn guarded_actions(rule: &PolicyRule) -> Option<Actions> {
    if rule.when.is_none() {
        return Some(rule.actions.clone());
    }
    let usual =
        [DELETE, "Delete", "DELETE"].into_iter().filter_map(|spelling| spelling.parse::<Action>().ok());
    let named = rule.actions.list().map_or_else(|| usual.collect(), <[Action]>::to_vec);
    let deletes = named.into_iter().filter(|action| action.as_str().eq_ignore_ascii_case(DELETE));
    Actions::new(deletes.collect()).filter(|_| holds_under(rule, &[RuleCondition::Delete]))
}

/// `applies` returns the actions of a rule that can apply, and whether it does for certain.
fn matches(
    policies: &Policies,
    (scope, wanted): (&Scope, &Actions),
    applies: impl Fn(&PolicyRule) -> Option<(Actions, bool)>,
) -> Vec<Match> {
    let mut found: Vec<Match> = Vec::new();
    for (index, rule) in policies.rules.iter().enumerate() {
        if let Some(region) = rule.scope.intersection(scope)
            && let Some((own, is_certain)) = applies(rule)
            && let Some(actions) = common(&own, wanted)
            && !found.iter().any(|elder| {
                elder.is_certain && elder.region.includes(&region) && covers(&elder.actions, &actions)
            })
        {
            found.push(Match { index, region, actions, is_certain });
        }
    }
    found
}

/// Returns the rules that limit the lease of an entry and set its retention, which no rule with `when` does.
pub(super) fn applicable_rules<'a>(
    policies: &'a Policies,
    entry: &WriteSetEntry,
) -> impl Iterator<Item = (&'a PolicyRule, Actions)> + use<'a> {
    let found = matches(policies, (&entry.scope, &entry.actions), |rule| {
        rule.when.is_none().then(|| (rule.actions.clone(), true))
    });
    found.into_iter().map(|found| (&policies.rules[found.index], found.actions))
}

/// Returns the rules that bind a guard on any part of an entry, each with the actions that it governs.
pub(super) fn guarding_rules<'a>(
    policies: &'a Policies,
    entry: &WriteSetEntry,
) -> impl Iterator<Item = (&'a PolicyRule, Actions)> + use<'a> {
    let found =
        matches(policies, (&entry.scope, &entry.actions), |rule| Some((guarded_actions(rule)?, true)));
    found.into_iter().map(|found| (&policies.rules[found.index], found.actions))
}

/// Returns the rules that bind a guard on one action anywhere in a scope.
pub(super) fn of_guarded_action(policies: &Policies, scope: &Scope, action: &Action) -> Vec<Match> {
    let actions = Actions::new(Vec::from([action.clone()])).unwrap_or_default();
    matches(policies, (scope, &actions), |rule| Some((guarded_actions(rule)?, true)))
}

/// Returns every rule that a gateway write could meet at one of its targets. `general` holds for all of them.
pub(super) fn of_target(policies: &Policies, target: &WriteTarget, general: &[RuleCondition]) -> Vec<Match> {
    let is_meant = |rule: &PolicyRule| rule.scope.segments() >= target.min_rule_segments.into();
    let mut found = matches(policies, (&target.scope, &target.actions), |rule| {
        let is_certain = holds_under(rule, &target.conditions) || holds_under(rule, general);
        // A wider rule still exempts the target from later ones.
        let counts =
            (is_meant(rule) || !rule.holds_writes()) && (is_certain || holds_under(rule, &target.possible));
        counts.then(|| (rule.actions.clone(), is_certain))
    });
    found.retain(|found| is_meant(&policies.rules[found.index]));
    found
}

pub(super) fn common(a: &Actions, b: &Actions) -> Option<Actions> {
    match (a.list(), b.list()) {
        (None, _) => Some(b.clone()),
        (_, None) => Some(a.clone()),
        (Some(list), Some(_)) => {
            Actions::new(list.iter().filter(|action| b.allows(action)).cloned().collect())
        }
    }
}

pub(super) fn covers(outer: &Actions, inner: &Actions) -> bool {
    match (outer.list(), inner.list()) {
        (None, _) => true,
        (Some(_), None) => false,
        (Some(_), Some(inner)) => inner.iter().all(|action| outer.allows(action)),
    }
}

/// Rejects an action that would bypass a rule only because of its case.
pub(crate) fn check_spelling(policies: &Policies, scope: &Scope, action: &Action) -> Result<(), Refusal> {
    for (index, rule) in
        policies.rules.iter().enumerate().filter(|(_, rule)| rule.scope.intersection(scope).is_some())
    {
        if rule.actions.allows(action) {
            if rule.scope.includes(scope) && rule.when.is_none() {
                break;
            }
        } else if let Some(spelled) = rule
            .actions
            .list()
            .into_iter()
            .flatten()
            .find(|known| known.as_str().eq_ignore_ascii_case(action.as_str()))
        {
            return Err(invalid(
                "action",
                Violation::ActionCase(action.clone(), spelled.clone(), text::rule_name(index, &rule.scope)),
            ));
        }
    }
    Ok(())
}

pub(super) const CREATE: &str = "create";

pub(super) const EDIT: &str = "edit";
