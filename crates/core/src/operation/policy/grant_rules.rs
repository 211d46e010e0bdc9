//! Agreement between the cluster and its targets on which writes need approval, and which are denied.
use super::matching::{CREATE, DELETE, EDIT, guarded_actions, of_guarded_action};
use crate::{operation::state::Operations, state::State};
use alloc::{collections::BTreeSet, string::String, vec::Vec};
use ringfence_protocol::{
    Action, Mode, ResourceId, Scope, Tenant,
    api::{Actions, Policies, PolicyRule, WriteSetEntry},
    claims::GrantRule,
};

/// Beyond this, a rule keeps its wildcards, so that the grant stays small.
const MAX_FORMS: usize = 8;
/// Beyond this, `omitted_rules` names all first segments with `*`.
const MAX_OMITTED_ROOTS: usize = 16;

/// The rules that a grant has for the resources outside its write set, in which a write can insert rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuleExtent {
    /// Every rule that can hold or deny such a write.
    Complete,
    /// Only the denials of the lease's own actions.
    Denials,
    /// None.
    Leased,
}

/// The claims of a grant that come from the rules. `GrantPayload` describes each.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RulesOfGrant {
    /// The claim `rules`.
    pub rules: Vec<GrantRule>,
    /// The claim `judges_rows`.
    pub judges_rows: bool,
    /// The claim `omitted_rules`.
    pub omitted_rules: Vec<String>,
    /// The claim `deletions`.
    pub deletions: Vec<GrantRule>,
}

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

/// A guard matches the actions of a rule that holds writes case-insensitively.
fn names(actions: &Actions, name: &str) -> bool {
    actions.list().is_none_or(|list| list.iter().any(|it| it.as_str().eq_ignore_ascii_case(name)))
}

/// Whether a rule names an action with which the holder of a write set could insert rows.
fn names_inserts(rule: &PolicyRule, write_set: &[WriteSetEntry]) -> bool {
    let can_insert = |entry: &WriteSetEntry| {
        let is_named_insert = |action: &Action| {
            let name = action.as_str();
            !name.eq_ignore_ascii_case(DELETE) && names(&rule.actions, name) && names(&entry.actions, name)
        };
        let candidates = rule.actions.list().or_else(|| entry.actions.list());
        entry.mode != Mode::Shared && candidates.is_none_or(|list| list.iter().any(is_named_insert))
    };
    rule.when.is_none() && write_set.iter().any(can_insert)
}

/// Whether a rule can hold a change that needs no lease: a new resource, or an edit of only ignored columns.
fn holds_unleased(rule: &PolicyRule, write_set: &[WriteSetEntry]) -> bool {
    let names_rows = rule.when.is_none() && (names(&rule.actions, CREATE) || names(&rule.actions, EDIT));
    rule.holds_writes() && (names_rows || names_inserts(rule, write_set))
}

fn omitted_roots<'a>(rules: impl Iterator<Item = &'a PolicyRule>) -> Vec<String> {
    let roots: BTreeSet<_> = rules.filter_map(|rule| rule.scope.as_str().split('/').next()).collect();
    if roots.len() > MAX_OMITTED_ROOTS {
        return Vec::from([String::from("*")]);
    }
    roots.into_iter().map(String::from).collect()
}

/// Returns the form of a rule for its whole scope.
fn whole_form(rule: &PolicyRule) -> Option<GrantRule> {
    // With the `s` of an exemption, a guard that does not know `p` finds no match, and asks for no needless approval.
    let mut form = GrantRule::of_pattern(rule.scope.clone(), guarded_actions(rule)?, false);
    (form.apr, form.deny) = (rule.holds_writes(), rule.deny);
    Some(form)
}

/// Returns the rules for a guard that judges only a write's own actions, or none if the per-scope `apr` lists are exact and
/// nothing is denied.
///
/// A write can create resources outside its write set, so the result includes the denials for those.
#[must_use]
pub fn grant_rules(policies: &Policies, write_set: &[WriteSetEntry]) -> Vec<GrantRule> {
    let rules = select_rules(policies, write_set, |rule| rule.deny && names_inserts(rule, write_set));
    unless_exact(rules, write_set)
}

/// Returns the forms of the rules that reach a write set, and the whole of those for which `is_whole` holds.
fn select_rules(
    policies: &Policies,
    write_set: &[WriteSetEntry],
    is_whole: impl Fn(&PolicyRule) -> bool,
) -> Vec<GrantRule> {
    let wholes: Vec<_> = policies.rules.iter().enumerate().filter(|(_, rule)| is_whole(rule)).collect();

    let mut rules = Vec::new();
    for (index, rule) in policies.rules.iter().enumerate() {
        let forms = grant_forms(rule, write_set.iter().map(|entry| &entry.scope));
        // An earlier rule makes an exception to a whole one.
        let is_needed_whole =
            wholes.iter().any(|(at, whole)| index <= *at && rule.scope.intersection(&whole.scope).is_some());
        let whole = is_needed_whole.then(|| whole_form(rule)).flatten();
        let whole = whole.filter(|whole| !forms.contains(whole));
        rules.extend(forms.into_iter().chain(whole));
    }
    rules.truncate(rules.iter().rposition(|rule| rule.apr).map_or(0, |last| last + 1));
    rules
}

fn unless_exact(rules: Vec<GrantRule>, write_set: &[WriteSetEntry]) -> Vec<GrantRule> {
    let is_exact = |rule: &GrantRule| {
        rule.apr
            && !rule.deny
            && rule.p.is_none()
            && write_set.iter().all(|entry| rule.s.contains(&entry.scope) || !rule.s.overlaps(&entry.scope))
    };
    if rules.iter().all(is_exact) { Vec::new() } else { rules }
}

impl RulesOfGrant {
    /// Returns the claims for a guard that also judges each changed resource, without `deletions`.
    #[must_use]
    pub fn judging_rows(policies: &Policies, write_set: &[WriteSetEntry], extent: RuleExtent) -> Self {
        let is_whole = |rule: &PolicyRule| extent.includes(rule, write_set);
        let rules = select_rules(policies, write_set, is_whole);
        let omitted_rules = omitted_roots(
            policies.rules.iter().filter(|rule| holds_unleased(rule, write_set) && !is_whole(rule)),
        );
        let judges_rows = !(rules.is_empty() && omitted_rules.is_empty());
        Self { rules, judges_rows, omitted_rules, deletions: Vec::new() }
    }
}

impl RuleExtent {
    fn includes(self, rule: &PolicyRule, write_set: &[WriteSetEntry]) -> bool {
        match self {
            Self::Complete => holds_unleased(rule, write_set),
            Self::Denials => rule.deny && names_inserts(rule, write_set),
            Self::Leased => false,
        }
    }
}

impl State {
    /// Returns the claims with which the grant of a write set states these policies.
    #[must_use]
    pub fn rules_of_grant(
        &self,
        policies: &Policies,
        write_set: &[WriteSetEntry],
        extent: RuleExtent,
    ) -> RulesOfGrant {
        let deletions = self.deletion_rules(policies, write_set);
        if self.features().judges_rows() && write_set.iter().any(|entry| entry.mode.may_write()) {
            return RulesOfGrant { deletions, ..RulesOfGrant::judging_rows(policies, write_set, extent) };
        }

        let rules = match extent {
            RuleExtent::Complete | RuleExtent::Denials => grant_rules(policies, write_set),
            RuleExtent::Leased => unless_exact(select_rules(policies, write_set, |_| false), write_set),
        };
        RulesOfGrant { rules, deletions, ..RulesOfGrant::default() }
    }

    /// Whether the tenant's current policies require approval of a write.
    #[must_use]
    pub fn requires_approval(&self, tenant: &Tenant, resource: &ResourceId, action: &Action) -> bool {
        let rules = self.policies(tenant).into_iter().flat_map(|policies| &policies.rules);
        let rules: Vec<_> = rules.flat_map(|rule| grant_forms(rule, [resource.scope()].iter())).collect();
        GrantRule::require_approval(&rules, resource, action)
    }
}

impl Operations {
    /// Whether they require approval of an action in any part of a scope.
    pub(crate) fn requires_approval_within(&self, tenant: &Tenant, scope: &Scope, action: &Action) -> bool {
        self.policies_of(tenant).is_some_and(|policies| {
            let matches = of_guarded_action(policies, scope, action);
            matches.iter().any(|found| policies.rules[found.index].holds_writes())
        })
    }
}
