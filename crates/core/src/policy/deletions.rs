//! Rules on deletions, for a guarded route that deletes a resource under another action.
//!
//! A route such as `POST /devices/bulk-delete` has the action `post`. If it has a summary, its guard sees which resources
//! cease to exist, and applies the grant's `deletions` to them. Its rejection then names `delete` as a further action, lists
//! those resources in `covers`, and says so in the summary's seal. Unlike a further action that the route declares, this
//! one does not concern the route's own resource, and the lease need not allow it.
use super::{
    Part, PolicyInput,
    grant_rules::grant_forms,
    matching::{DELETE, guarded_actions},
    parts_of_operation,
};
use crate::state::State;
use alloc::vec::Vec;
use ringfence_protocol::{
    Action,
    api::{Actions, ChangeSummary, Operation, Policies, PolicyRule, WriteSetEntry},
    claims::GrantRule,
};

/// The field of a seal with which a guard reports such deletions. The seal's MAC keeps a worker from removing it.
const SEAL_FIELD: &str = ";deletes=";

/// Whether a rule matches a deletion at a guard, which ignores the case of a rule that holds writes.
fn matches_deletion(rule: &PolicyRule) -> bool {
    let is_delete = |action: &Action| {
        action.as_str() == DELETE || (rule.holds_writes() && action.as_str().eq_ignore_ascii_case(DELETE))
    };
    guarded_actions(rule).is_some_and(|actions| actions.list().is_none_or(|list| list.iter().any(is_delete)))
}

/// Whether a rule also decides every other action on its resources, so that a deletion adds nothing.
fn decides_all_actions(rule: &PolicyRule, earlier: &[PolicyRule]) -> bool {
    let makes_exception = |other: &PolicyRule| {
        guarded_actions(other).is_some()
            && !matches_deletion(other)
            && other.scope.intersection(&rule.scope).is_some()
    };
    rule.when.is_none() && rule.actions.list().is_none() && !earlier.iter().any(makes_exception)
}

fn deletion_rules(policies: &Policies, write_set: &[WriteSetEntry]) -> Vec<GrantRule> {
    let mut forms = Vec::new();
    for (index, rule) in policies.rules.iter().enumerate().filter(|(_, rule)| matches_deletion(rule)) {
        let scopes = write_set.iter().filter(|entry| entry.mode.may_write()).map(|entry| &entry.scope);
        for mut form in grant_forms(rule, scopes) {
            form.a = Actions::ANY;
            // Such a rule still shadows the later ones.
            if decides_all_actions(rule, &policies.rules[..index]) {
                (form.apr, form.deny) = (false, false);
            }
            forms.push(form);
        }
    }
    forms.truncate(forms.iter().rposition(|form| form.apr).map_or(0, |last| last + 1));
    forms
}

fn remove_further_deletion(parts: &mut Vec<Part<'_>>) {
    parts.retain(|part| !(part.is_further && part.action.as_str() == DELETE));
}

impl State {
    /// Returns the rules on deletions that the grant of a write set carries, whatever actions it allows.
    #[must_use]
    pub fn deletion_rules(&self, policies: &Policies, write_set: &[WriteSetEntry]) -> Vec<GrantRule> {
        if !self.features().finds_deletions() { Vec::new() } else { deletion_rules(policies, write_set) }
    }

    fn has_found_deletions(&self, summary: Option<&ChangeSummary>) -> bool {
        self.features().finds_deletions() && summary.is_some_and(|it| it.content().seal.contains(SEAL_FIELD))
    }

    /// Moves the deletions that a guard has found from the write's own resource to its covered scopes.
    pub(super) fn with_found_deletions<'a>(&self, mut input: PolicyInput<'a>) -> PolicyInput<'a> {
        if self.has_found_deletions(input.summary) {
            remove_further_deletion(&mut input.parts);
            input.covered_action = DELETE.parse().ok();
        }
        input
    }

    /// Returns the parts of an operation that its lease must allow.
    pub(crate) fn leased_parts<'a>(&self, operation: &'a Operation) -> Vec<Part<'a>> {
        let mut parts = parts_of_operation(operation);
        if self.has_found_deletions(operation.summary.as_ref()) {
            remove_further_deletion(&mut parts);
        }
        parts
    }

    /// Returns the further actions that belong to a command. Whether it deletes a resource depends on the rows of the moment.
    pub(crate) fn declared_actions<'a>(
        &self,
        further_actions: &'a [Action],
        summary: Option<&ChangeSummary>,
    ) -> Vec<&'a Action> {
        let is_found = self.has_found_deletions(summary);
        further_actions.iter().filter(|action| !(is_found && action.as_str() == DELETE)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    fn claim(rules: &Value, mode: &str) -> Value {
        let entry = from_value(json!({"scope": "shop/**", "mode": mode, "actions": ["post"]})).unwrap();
        json!(deletion_rules(&from_value(json!({"rules": rules})).unwrap(), &[entry]))
    }

    #[test]
    fn a_lease_that_omits_delete_gets_the_rules_on_deletions() {
        let rules = json!([
            {"scope": "shop/draft/**"},
            {"scope": "shop/**", "actions": ["put"], "deny": true},
            {"scope": "shop/order/**", "when": ["delete"], "deny": true},
            {"scope": "shop/**", "actions": ["delete"], "approval": "per_operation"},
            {"scope": "other/**", "actions": ["delete"], "deny": true},
        ]);
        let expected = json!([
            {"s": "shop/draft/**", "apr": false},
            {"s": "shop/order/**", "apr": true, "deny": true},
            {"s": "shop/**", "apr": true},
        ]);
        assert_eq!(claim(&rules, "optimistic"), expected);
        assert_eq!(claim(&rules, "shared"), json!([]));
    }

    #[test]
    fn a_rule_for_all_actions_counts_only_after_an_exception() {
        let all = json!({"scope": "shop/**", "approval": "per_operation"});
        assert_eq!(claim(&json!([all]), "exclusive"), json!([]));

        let rules = json!([{"scope": "shop/**", "actions": ["post"]}, all]);
        assert_eq!(claim(&rules, "exclusive"), json!([{"s": "shop/**", "apr": true}]));
    }
}
