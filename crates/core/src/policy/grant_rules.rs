//! Agreement between the cluster and its targets on which writes need approval.
use crate::{command::validation::invalid, outcome::Refusal, state::State, stored::text};
use alloc::vec::Vec;
use ringfence_protocol::{
    Action, ResourceId, Scope, Tenant,
    api::{ApprovalRule, Policies, PolicyRule, WriteSetEntry},
    claims::GrantRule,
    refusal::Violation,
};

fn grant_rule(rule: &PolicyRule) -> GrantRule {
    GrantRule::new(
        rule.scope.clone(),
        rule.actions.clone(),
        !matches!(rule.approval, None | Some(ApprovalRule::None)),
    )
}

/// Returns the rules that a grant has to carry, or none if its per-scope `apr` lists are exact.
#[must_use]
pub fn grant_rules(policies: &Policies, write_set: &[WriteSetEntry]) -> Vec<GrantRule> {
    let relevant =
        policies.rules.iter().filter(|rule| write_set.iter().any(|entry| entry.scope.overlaps(&rule.scope)));
    let mut rules: Vec<_> = relevant.map(grant_rule).collect();
    rules.truncate(rules.iter().rposition(|rule| rule.apr).map_or(0, |last| last + 1));
    let is_exact = |rule: &GrantRule| {
        rule.apr
            && write_set.iter().all(|entry| rule.s.contains(&entry.scope) || !rule.s.overlaps(&entry.scope))
    };
    if rules.iter().all(is_exact) { Vec::new() } else { rules }
}

/// Rejects an action that would bypass a rule only because of its case.
pub(crate) fn check_spelling(policies: &Policies, scope: &Scope, action: &Action) -> Result<(), Refusal> {
    for (index, rule) in policies.rules.iter().enumerate().filter(|(_, rule)| rule.scope.overlaps(scope)) {
        if rule.actions.allows(action) {
            if rule.scope.contains(scope) {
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

impl State {
    /// [`grant_rules`] under the tenant's current policies.
    #[must_use]
    pub fn grant_rules(&self, tenant: &Tenant, write_set: &[WriteSetEntry]) -> Vec<GrantRule> {
        self.policies(tenant).map(|policies| grant_rules(policies, write_set)).unwrap_or_default()
    }

    /// Whether the tenant's current policies require approval of a write.
    #[must_use]
    pub fn requires_approval(&self, tenant: &Tenant, resource: &ResourceId, action: &Action) -> bool {
        let rules = self.policies(tenant).into_iter().flat_map(|policies| &policies.rules);
        let rules: Vec<_> = rules.filter(|rule| rule.scope.covers(resource)).map(grant_rule).collect();
        GrantRule::require_approval(&rules, resource, action)
    }
}
