//! The claim `deletions`, which a guard of 0.1.9 applies to the resources that a route with a summary deletes.
//! Later guards [judge every change](super::row_actions) by the claim `rules`. A node cannot recognize an outdated
//! guard, which without this claim would let each deletion pass.
use super::{
    grant_rules::grant_forms,
    matching::{DELETE, guarded_actions},
};
use crate::state::State;
use alloc::vec::Vec;
use ringfence_protocol::{
    Action,
    api::{Actions, Policies, PolicyRule, WriteSetEntry},
    claims::GrantRule,
};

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

impl State {
    /// Returns the rules on deletions that the grant of a write set carries, whatever actions it allows.
    pub(super) fn deletion_rules(&self, policies: &Policies, write_set: &[WriteSetEntry]) -> Vec<GrantRule> {
        if !self.features().finds_deletions() { Vec::new() } else { deletion_rules(policies, write_set) }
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
