//! Policies: which rules a wish meets, and what they ask of it.
//!
//! Of a resource and an action the first rule that matches decides. A wish for a lease may be about many resources: it
//! meets every rule that something within it would meet, so that a broad scope is no way around a narrow rule.
use super::{
    IntentRefusal, IntentReply,
    check::check_claim,
    grant_rules::check_spelling,
    tables::PolicyRecord,
    values::{self, Shown},
};
use crate::{
    ask::Ask,
    check::{check_terms, check_write_set, invalid, narrow},
    command::Terms,
    leases::LeaseWish,
    limits,
    outcome::{Done, Granted, Refusal, Reply},
    state::{State, Turn},
};
use alloc::{
    boxed::Box,
    format,
    string::{String, ToString},
    sync::Arc,
    vec::Vec,
};
use ringfence_protocol::{
    Action, Mode, ResourceId, Scope, Tenant,
    body::{
        Actions, ApprovalRule, BusinessKeyRule, CreateOperation, Json, LeaseRule, Operation, Policies,
        PolicyRule, RequiredBound, Step, WriteSetEntry,
    },
};
use serde::Serialize;

/// What policy asks of an operation that it lets pass.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Demand {
    /// Who has to say yes: the strictest of what its parts ask for.
    pub approval: ApprovalRule,
    /// How long they have for that: the shortest of what its parts ask for.
    pub approve_within_ms: u64,
    /// The resources on which nothing else may be under way.
    pub alone: Vec<ResourceId>,
    /// Whether all of it can be taken back, as far as policy knows.
    pub reversible: Option<bool>,
    /// What would happen, in a line.
    pub effect: String,
    /// The rules that decided, by their places.
    pub rules: Vec<usize>,
}

/// One thing that is done to one resource.
pub(super) struct Part<'a> {
    pub(super) resource: &'a ResourceId,
    pub(super) action: &'a Action,
    command: Option<&'a Json>,
    /// Whether it is sent with the version that was seen, or that the step before it made.
    pub(super) is_versioned: bool,
    /// Whether it is only done if a later part fails.
    takes_back: bool,
    /// Where it is in the request.
    field: String,
}

/// What is asked for where no rule says who has to say yes: nothing is taken back unasked.
const fn unless_said(is_rollback: bool) -> ApprovalRule {
    if is_rollback { ApprovalRule::PerOperation } else { ApprovalRule::None }
}

fn parts<'a>(whole: Part<'a>, steps: &'a [Step]) -> Vec<Part<'a>> {
    // With steps the whole is but a name for them.
    let is_done = steps.is_empty();
    let steps = steps.iter().enumerate().flat_map(|(at, step)| parts_of_step(at, step));
    is_done.then_some(whole).into_iter().chain(steps).collect()
}

/// A step, and what takes it back: the same lease, policy and approval have to cover both.
fn parts_of_step(at: usize, step: &Step) -> [Part<'_>; 2] {
    let Step { resource, action, command, expected_version, compensation } = step;
    let forth = Part {
        resource,
        action,
        command: Some(command),
        is_versioned: expected_version.is_some(),
        takes_back: false,
        field: format!("steps[{at}].command"),
    };
    let back = Part {
        resource,
        action: &compensation.action,
        command: Some(&compensation.command),
        is_versioned: true,
        takes_back: true,
        field: format!("steps[{at}].compensation.command"),
    };
    [forth, back]
}

/// An operation, as policy looks at it.
struct Looked<'a> {
    parts: Vec<Part<'a>>,
    /// The top-level resource and action, if the operation has steps.
    top_level: Option<(&'a ResourceId, &'a Action)>,
    has_business_key: bool,
    is_rollback: bool,
}

impl<'a> From<&'a CreateOperation> for Looked<'a> {
    fn from(wish: &'a CreateOperation) -> Self {
        let whole = Part {
            resource: &wish.resource,
            action: &wish.action,
            command: wish.command.as_ref(),
            is_versioned: wish.expected_version.is_some(),
            takes_back: false,
            field: "command".to_string(),
        };
        Self {
            parts: parts(whole, &wish.steps),
            top_level: (!wish.steps.is_empty()).then_some((&wish.resource, &wish.action)),
            has_business_key: wish.business_key.is_some(),
            is_rollback: wish.undoes.is_some(),
        }
    }
}

impl<'a> From<&'a Operation> for Looked<'a> {
    fn from(operation: &'a Operation) -> Self {
        Self {
            parts: parts_of_operation(operation),
            top_level: (!operation.steps.is_empty()).then_some((&operation.resource, &operation.action)),
            has_business_key: operation.business_key.is_some(),
            is_rollback: operation.undoes.is_some(),
        }
    }
}

pub(super) fn parts_of_operation(operation: &Operation) -> Vec<Part<'_>> {
    let whole = Part {
        resource: &operation.resource,
        action: &operation.action,
        command: operation.command.as_ref(),
        is_versioned: operation.expected_version.is_some(),
        takes_back: false,
        field: "command".to_string(),
    };
    parts(whole, &operation.steps)
}

/// Policies that a question is put to, without a cluster.
#[derive(Debug)]
pub struct Question<'a>(pub &'a Policies);

impl Question<'_> {
    /// What an operation would meet.
    ///
    /// # Errors
    /// What it would be refused with, by policy or whatever the policies are.
    pub fn operation(&self, wish: &CreateOperation) -> Result<Demand, Refusal> {
        check_claim(wish)?;
        demand(self.0, &wish.into(), true)
    }

    /// What a lease would meet: the places of the rules that decide about something in it, and for each entry the actions that
    /// need an approval.
    ///
    /// # Errors
    /// What it would be refused with, by policy or whatever the policies are.
    pub fn lease(
        &self,
        write_set: &[WriteSetEntry],
        terms: &Terms,
    ) -> Result<(Vec<usize>, Vec<Vec<Action>>), Refusal> {
        check_terms(terms)?;
        check_write_set(write_set)?;
        write_set.iter().try_for_each(|entry| check_entry(self.0, entry, terms, true))?;
        let deciding: Vec<_> =
            write_set.iter().flat_map(|entry| met(self.0, entry)).map(|(rule, _)| rule).collect();
        let is_met = |rule: &PolicyRule| deciding.iter().any(|met| core::ptr::eq(*met, rule));
        let places = self.0.rules.iter().enumerate().filter(|(_, rule)| is_met(rule)).map(|(at, _)| at);
        Ok((places.collect(), write_set.iter().map(|entry| wanted(self.0, entry)).collect()))
    }

    /// The places of rules that never decide, as an earlier one always does, and of those earlier ones.
    #[must_use]
    pub fn unreachable(&self) -> Vec<(usize, usize)> {
        let rules = &self.0.rules;
        let elder = |at: usize| {
            let rule = &rules[at];
            rules[..at]
                .iter()
                .position(|other| other.scope.contains(&rule.scope) && covers(&other.actions, &rule.actions))
        };
        (0..rules.len()).filter_map(|at| elder(at).map(|by| (at, by))).collect()
    }
}

impl State {
    pub(super) fn policies(&self, tenant: &Tenant) -> Option<&Policies> {
        self.intents.policies.get(tenant).map(|record| record.policies.as_ref())
    }

    pub(super) fn demand(&self, tenant: &Tenant, wish: &CreateOperation) -> Result<Demand, Refusal> {
        let none = Policies::default();
        demand(self.policies(tenant).unwrap_or(&none), &wish.into(), self.is_strict())
    }

    pub(super) fn demand_of(&self, operation: &Operation) -> Result<Demand, Refusal> {
        let none = Policies::default();
        let policies = self.policies(&operation.tenant).unwrap_or(&none);
        demand(policies, &operation.into(), self.is_strict())
    }

    /// Refuses a lease that policy does not let pass.
    pub(crate) fn lease_under_policy(&self, tenant: &Tenant, wish: &LeaseWish) -> Result<(), Refusal> {
        let Some(policies) = self.policies(tenant) else { return Ok(()) };
        wish.write_set
            .iter()
            .try_for_each(|entry| check_entry(policies, entry, &wish.terms, self.is_strict()))
    }

    /// The actions for which policy wants an approval, for each entry of a lease; nothing at all where there are none.
    #[must_use]
    pub fn approvals_wanted(&self, granted: &Granted) -> Vec<Vec<Action>> {
        let Some(policies) = self.policies(&granted.tenant) else { return Vec::new() };
        let wanted: Vec<_> = granted.lease.write_set.iter().map(|entry| wanted(policies, entry)).collect();
        if wanted.iter().all(Vec::is_empty) { Vec::new() } else { wanted }
    }

    pub(super) fn put_policies(
        &mut self,
        ask: &Ask,
        expected: u64,
        policies: Policies,
        statement_at_start: Vec<usize>,
        turn: &mut Turn,
    ) -> Result<Done, Refusal> {
        let tenant = ask.subject.tenant()?.clone();
        let put_by = ask.subject.principal.clone().ok_or(Refusal::Unauthenticated)?;
        let current = self.intents.policies.get(&tenant);
        let version = current.map_or(0, |record| record.version);
        // RFC 9110 §13.1.1: what has been done already by the same caller may be told as a success.
        let is_again = current.is_some_and(|record| {
            expected.checked_add(1) == Some(record.version)
                && record.put_by == put_by
                && *record.policies == policies
                && self.statement_at_start(&tenant) == statement_at_start
        });
        if version != expected && !is_again {
            return Err(IntentRefusal::StalePolicies { expected, current: version }.into());
        }
        let policies = Arc::new(policies);
        let version = expected.saturating_add(1);
        let reply = IntentReply::Policies(version, policies.clone());
        self.intents.policies.insert(tenant.clone(), PolicyRecord { version, policies, put_by });
        if statement_at_start.is_empty() {
            self.extensions.statement_at_start.remove(&tenant);
        } else {
            self.extensions.statement_at_start.insert(tenant.clone(), statement_at_start);
        }
        self.supersede_unbacked_approvals(&tenant, turn);
        Ok(Done { reply: Reply::Intent(Box::new(reply)), replayed: is_again })
    }
}

/// The actions of an entry for which an approval is wanted.
fn wanted(policies: &Policies, entry: &WriteSetEntry) -> Vec<Action> {
    let mut wanted: Vec<Action> = Vec::new();
    for (rule, actions) in met(policies, entry) {
        let is_free = matches!(rule.approval, None | Some(ApprovalRule::None));
        if is_free || !entry.mode.may_write() {
            continue;
        }
        let Some(list) = actions.list() else {
            return Vec::from(["*".parse().expect("`*` is an action")]);
        };
        wanted.extend_from_slice(list);
    }
    wanted.sort();
    wanted.dedup();
    wanted
}

fn registered(policies: &Policies, scope: &Scope) -> Result<(), Refusal> {
    match &policies.registered {
        Some(scopes) if !scopes.iter().any(|known| known.contains(scope)) => {
            Err(IntentRefusal::ScopeUnknown(scope.clone()).into())
        }
        Some(_) | None => Ok(()),
    }
}

fn long_enough(rule: &PolicyRule, scope: &Scope) -> Result<(), Refusal> {
    match rule.min_segments {
        Some(least) if scope.segments() < least as usize => {
            Err(IntentRefusal::TooBroad { scope: scope.clone(), least }.into())
        }
        Some(_) | None => Ok(()),
    }
}

fn demand(policies: &Policies, looked: &Looked<'_>, is_strict: bool) -> Result<Demand, Refusal> {
    let mut demand = Demand {
        approval: ApprovalRule::None,
        approve_within_ms: 0,
        alone: Vec::new(),
        reversible: None,
        effect: String::new(),
        rules: Vec::new(),
    };
    let (mut within_ms, mut reversible) = (Vec::new(), Vec::new());
    if let Some((resource, action)) = looked.top_level.filter(|_| is_strict) {
        check_spelling(policies, &resource.scope(), action)?;
        if let Some(rule) = apply_rule(policies, looked, (resource, action), is_strict, &mut demand)? {
            within_ms.extend(rule.approve_within_ms);
            reversible.extend(rule.reversible.map(Some));
            demand.approval = rule.approval.unwrap_or(ApprovalRule::None);
        }
    }
    for part in &looked.parts {
        let scope = part.resource.scope();
        if is_strict {
            check_spelling(policies, &scope, part.action)?;
        }
        narrow(&scope)?;
        registered(policies, &scope)?;
        let rule = apply_rule(policies, looked, (part.resource, part.action), is_strict, &mut demand)?;
        let shown = rule
            .map(|rule| {
                values::check(rule, part.command, &part.field).map_err(name_rule(policies, rule, is_strict))
            })
            .transpose()?
            .unwrap_or_default();
        within_ms.extend(rule.and_then(|rule| rule.approve_within_ms));
        if !part.takes_back {
            reversible.push(rule.and_then(|rule| rule.reversible));
        }
        let wanted = rule.and_then(|rule| rule.approval).unwrap_or(unless_said(looked.is_rollback));
        demand.approval = stricter(demand.approval, wanted);
        describe(&mut demand.effect, part, &shown);
    }
    demand.approve_within_ms = within_ms.into_iter().min().unwrap_or(limits::PENDING_APPROVAL_MS);
    demand.reversible = all_reversible(&reversible);
    Ok(demand)
}

/// Finds the rule for a resource and action, and applies its requirements that do not concern the command.
fn apply_rule<'a>(
    policies: &'a Policies,
    looked: &Looked<'_>,
    (resource, action): (&ResourceId, &Action),
    is_strict: bool,
    demand: &mut Demand,
) -> Result<Option<&'a PolicyRule>, Refusal> {
    let matches = |rule: &PolicyRule| rule.scope.covers(resource) && rule.actions.allows(action);
    let Some(index) = policies.rules.iter().position(matches) else { return Ok(None) };
    let rule = &policies.rules[index];
    let named = name_rule(policies, rule, is_strict);
    long_enough(rule, &resource.scope()).map_err(named)?;
    if rule.business_key == BusinessKeyRule::Required && !looked.has_business_key {
        return Err(named(invalid(
            "business_key",
            format!("{action} on {resource} requires a `business_key`"),
        )));
    }
    if rule.one_at_a_time {
        demand.alone.push(resource.clone());
    }
    demand.rules.push(index);
    Ok(Some(rule))
}

/// One part that can't be taken back is enough; one of which nobody knows leaves it open.
fn all_reversible(parts: &[Option<bool>]) -> Option<bool> {
    if parts.contains(&Some(false)) {
        return Some(false);
    }
    parts.iter().all(|part| *part == Some(true)).then_some(true)
}

const fn stricter(a: ApprovalRule, b: ApprovalRule) -> ApprovalRule {
    match (a, b) {
        (ApprovalRule::PerOperation, _) | (_, ApprovalRule::PerOperation) => ApprovalRule::PerOperation,
        (ApprovalRule::PerRun, _) | (_, ApprovalRule::PerRun) => ApprovalRule::PerRun,
        (ApprovalRule::None, ApprovalRule::None) => ApprovalRule::None,
    }
}

/// `deploy release/prod-eu (environment: "prod-eu")`, and for a step with what takes it back: `…, undone by restore`
fn describe(effect: &mut String, part: &Part<'_>, shown: &[Shown]) {
    let Part { action, resource, .. } = part;
    if part.takes_back {
        effect.push_str(&format!(", undone by {action}"));
    } else {
        let before = if effect.is_empty() { "" } else { ", then " };
        effect.push_str(&format!("{before}{action} {resource}"));
    }
    for (at, Shown { name, value }) in shown.iter().enumerate() {
        let before = if at == 0 { " (" } else { ", " };
        effect.push_str(&format!("{before}{name}: {value}"));
    }
    if !shown.is_empty() {
        effect.push(')');
    }
}

fn check_entry(
    policies: &Policies,
    entry: &WriteSetEntry,
    terms: &Terms,
    is_strict: bool,
) -> Result<(), Refusal> {
    for action in entry.actions.list().filter(|_| is_strict).unwrap_or_default() {
        check_spelling(policies, &entry.scope, action)?;
    }
    registered(policies, &entry.scope)?;
    for (rule, _) in met(policies, entry) {
        let scope = &rule.scope;
        let named = name_rule(policies, rule, is_strict);
        if rule.lease == LeaseRule::Forbidden && entry.mode != Mode::Optimistic {
            return Err(named(IntentRefusal::LeaseForbidden(entry.scope.clone()).into()));
        }
        long_enough(rule, &entry.scope).map_err(named)?;
        if let Some(most) = rule.max_ttl_ms.filter(|most| terms.ttl_ms > *most) {
            let detail = format!(
                "policy lets leases on {scope} live at most {most} ms without a renewal, this is {}",
                terms.ttl_ms
            );
            return Err(named(invalid("ttl_ms", detail)));
        }
        for bound in &rule.require {
            let (field, is_there) = match bound {
                RequiredBound::StallMs => ("stall_ms", terms.stall_ms.is_some()),
                RequiredBound::MaxHoldMs => ("max_hold_ms", terms.max_hold_ms.is_some()),
            };
            if !is_there {
                return Err(named(invalid(field, format!("leases on {scope} must set `{field}`"))));
            }
        }
    }
    Ok(())
}

/// The rules that decide about something within an entry, each with the actions that it decides about.
pub(super) fn met<'a>(
    policies: &'a Policies,
    entry: &'a WriteSetEntry,
) -> impl Iterator<Item = (&'a PolicyRule, Actions)> + 'a {
    let touches = |rule: &'a PolicyRule| {
        let actions = common(&rule.actions, &entry.actions).filter(|_| rule.scope.overlaps(&entry.scope))?;
        // Of two scopes that overlap one contains the other.
        let region = if rule.scope.contains(&entry.scope) { &entry.scope } else { &rule.scope };
        Some((rule, region, actions))
    };
    let touched: Vec<_> = policies.rules.iter().filter_map(touches).collect();
    let decides = |at: usize| {
        let (_, region, actions) = &touched[at];
        !touched[..at]
            .iter()
            .any(|(elder, _, _)| elder.scope.contains(region) && covers(&elder.actions, actions))
    };
    let deciding: Vec<usize> = (0..touched.len()).filter(|at| decides(*at)).collect();
    deciding.into_iter().map(move |at| (touched[at].0, touched[at].2.clone()))
}

fn common(a: &Actions, b: &Actions) -> Option<Actions> {
    match (a.list(), b.list()) {
        (None, _) => Some(b.clone()),
        (_, None) => Some(a.clone()),
        (Some(list), Some(_)) => {
            Actions::new(list.iter().filter(|action| b.allows(action)).cloned().collect())
        }
    }
}

fn covers(outer: &Actions, inner: &Actions) -> bool {
    match (outer.list(), inner.list()) {
        (None, _) => true,
        (Some(_), None) => false,
        (Some(_), Some(inner)) => inner.iter().all(|action| outer.allows(action)),
    }
}

/// Returns a function that adds the rule's index and scope to a rejection.
fn name_rule<'a>(
    policies: &'a Policies,
    rule: &'a PolicyRule,
    is_strict: bool,
) -> impl Fn(Refusal) -> Refusal + Copy + 'a {
    move |mut refusal| {
        let index = policies.rules.iter().take_while(|other| !core::ptr::eq(*other, rule)).count();
        let name = format!("rules[{index}] ({})", rule.scope);
        if let Refusal::InvalidField { detail, .. } = &mut refusal {
            *detail = format!("{name}: {detail}");
        } else if let Refusal::Intent(cause) = &refusal
            && is_strict
        {
            return IntentRefusal::Rule(name, cause.clone()).into();
        }
        refusal
    }
}
