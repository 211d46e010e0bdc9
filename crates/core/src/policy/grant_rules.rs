//! Agreement between the cluster and its targets on which writes need approval, and which are denied.
use super::matching::{DELETE, guarded_actions, of_guarded_action};
use crate::{command::validation::invalid, outcome::Refusal, state::State, stored::text};
use alloc::{collections::BTreeSet, vec::Vec};
use ringfence_protocol::{
    Action, Mode, ResourceId, Scope, Tenant,
    api::{Actions, Policies, PolicyRule, WriteSetEntry},
    claims::GrantRule,
    refusal::Violation,
};

/// Beyond this, a rule keeps its wildcards, so that the grant stays small.
const MAX_FORMS: usize = 8;

/// Returns the forms of a rule for the parts of `scopes` that it reaches.
pub(super) fn grant_forms<'a>(rule: &PolicyRule, scopes: impl Iterator<Item = &'a Scope>) -> Vec<GrantRule> {
    let Some(actions) = guarded_actions(rule) else { return Vec::new() };
    // Each `*` is replaced by the lease's own segment if there is one, so that a guard needs no wildcard there.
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
    let form = |region| {
        let mut form = GrantRule::of_pattern(region, actions.clone(), rule.holds_writes());
        form.deny = rule.deny;
        form
    };
    regions.into_iter().map(form).collect()
}

/// Whether a rule denies an action with which the holder of a write set could insert rows.
fn denies_inserts(rule: &PolicyRule, write_set: &[WriteSetEntry]) -> bool {
    // A guard matches a denial's actions case-insensitively.
    let names = |actions: &Actions, name: &str| {
        actions.list().is_none_or(|list| list.iter().any(|it| it.as_str().eq_ignore_ascii_case(name)))
    };
    let can_insert = |entry: &WriteSetEntry| {
        let is_denied_insert = |action: &Action| {
            let name = action.as_str();
            !name.eq_ignore_ascii_case(DELETE) && names(&rule.actions, name) && names(&entry.actions, name)
        };
        let candidates = rule.actions.list().or_else(|| entry.actions.list());
        entry.mode != Mode::Shared && candidates.is_none_or(|list| list.iter().any(is_denied_insert))
    };
    rule.deny && rule.when.is_none() && write_set.iter().any(can_insert)
}

/// Returns the form of a rule for its whole scope.
fn whole_form(rule: &PolicyRule) -> Option<GrantRule> {
    // With the `s` of an exemption, a guard that does not know `p` finds no match, and asks for no needless approval.
    let mut form = GrantRule::of_pattern(rule.scope.clone(), guarded_actions(rule)?, false);
    (form.apr, form.deny) = (rule.holds_writes(), rule.deny);
    Some(form)
}

/// Returns the rules that a grant has to carry, or none if its per-scope `apr` lists are exact and nothing is denied.
///
/// A write can create resources outside its write set, so the result includes the denials for those.
#[must_use]
pub fn grant_rules(policies: &Policies, write_set: &[WriteSetEntry]) -> Vec<GrantRule> {
    let denials: Vec<_> =
        policies.rules.iter().enumerate().filter(|(_, rule)| denies_inserts(rule, write_set)).collect();
    // An earlier rule makes an exception to a denial.
    let is_needed_whole = |index, rule: &PolicyRule| {
        denials.iter().any(|(at, denial)| index <= *at && rule.scope.intersection(&denial.scope).is_some())
    };
    select_rules(policies, write_set, is_needed_whole)
}

/// Like [`grant_rules`], for only the resources in the write set.
#[must_use]
pub fn leased_grant_rules(policies: &Policies, write_set: &[WriteSetEntry]) -> Vec<GrantRule> {
    select_rules(policies, write_set, |_, _| false)
}

fn select_rules(
    policies: &Policies,
    write_set: &[WriteSetEntry],
    is_needed_whole: impl Fn(usize, &PolicyRule) -> bool,
) -> Vec<GrantRule> {
    let mut rules = Vec::new();
    for (index, rule) in policies.rules.iter().enumerate() {
        let forms = grant_forms(rule, write_set.iter().map(|entry| &entry.scope));
        let whole = is_needed_whole(index, rule).then(|| whole_form(rule)).flatten();
        let whole = whole.filter(|whole| !forms.contains(whole));
        rules.extend(forms.into_iter().chain(whole));
    }
    rules.truncate(rules.iter().rposition(|rule| rule.apr).map_or(0, |last| last + 1));
    let is_exact = |rule: &GrantRule| {
        rule.apr
            && !rule.deny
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
    /// Whether the tenant's current policies require approval of a write.
    #[must_use]
    pub fn requires_approval(&self, tenant: &Tenant, resource: &ResourceId, action: &Action) -> bool {
        let rules = self.policies(tenant).into_iter().flat_map(|policies| &policies.rules);
        let rules: Vec<_> = rules.flat_map(|rule| grant_forms(rule, [resource.scope()].iter())).collect();
        GrantRule::require_approval(&rules, resource, action)
    }

    /// Whether they require approval of an action in any part of a scope.
    pub(crate) fn requires_approval_within(&self, tenant: &Tenant, scope: &Scope, action: &Action) -> bool {
        self.policies(tenant).is_some_and(|policies| {
            let matches = of_guarded_action(policies, scope, action);
            matches.iter().any(|found| policies.rules[found.index].holds_writes())
        })
    }
}
