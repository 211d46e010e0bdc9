//! Agreement between the cluster and its targets on which writes need approval.
use crate::{command::validation::invalid, outcome::Refusal, state::State, stored::text};
use alloc::{collections::BTreeSet, vec::Vec};
use ringfence_protocol::{
    Action, ResourceId, Scope, Tenant,
    api::{Policies, PolicyRule, WriteSetEntry},
    claims::GrantRule,
    refusal::Violation,
};

/// Beyond this, a rule keeps its wildcards, so that the grant stays small.
const MAX_FORMS: usize = 8;

/// Returns the forms of a rule for the parts of `scopes` that it reaches.
fn grant_forms<'a>(rule: &PolicyRule, scopes: impl Iterator<Item = &'a Scope>) -> Vec<GrantRule> {
    let Some(actions) = super::matching::guarded_actions(rule) else { return Vec::new() };
    // A guard of 0.1.2 does not know `*`, so each is replaced by the lease's own segment if there is one.
    let regions = scopes
        .filter_map(|scope| rule.scope.intersection(scope))
        .map(|region| if rule.scope.has_wildcard() { region } else { rule.scope.clone() });
    // No resource is in a region whose name is too long.
    let mut regions: BTreeSet<_> = regions.filter(|region| Scope::pattern(region.as_str()).is_ok()).collect();
    if regions.len() > MAX_FORMS {
        regions = regions
            .iter()
            .filter_map(|region| rule.scope.intersection(&region.covering_subtrees().next()?.parse().ok()?))
            .collect();
    }
    regions
        .into_iter()
        .map(|region| GrantRule::of_pattern(region, actions.clone(), rule.holds_writes()))
        .collect()
}

/// Returns the rules that a grant has to carry, or none if its per-scope `apr` lists are exact.
#[must_use]
pub fn grant_rules(policies: &Policies, write_set: &[WriteSetEntry]) -> Vec<GrantRule> {
    let mut rules: Vec<_> = policies
        .rules
        .iter()
        .flat_map(|rule| grant_forms(rule, write_set.iter().map(|entry| &entry.scope)))
        .collect();
    rules.truncate(rules.iter().rposition(|rule| rule.apr).map_or(0, |last| last + 1));
    let is_exact = |rule: &GrantRule| {
        rule.apr
            && rule.p.is_none()
            && write_set.iter().all(|entry| rule.s.contains(&entry.scope) || !rule.s.overlaps(&entry.scope))
    };
    if rules.iter().all(is_exact) { Vec::new() } else { rules }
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
        let rules: Vec<_> = rules.flat_map(|rule| grant_forms(rule, [resource.scope()].iter())).collect();
        GrantRule::require_approval(&rules, resource, action)
    }
}
