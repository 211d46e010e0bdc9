//! Policy evaluation for operations and leases.
//!
//! The first rule that matches a resource and action applies. A lease request can cover many resources, and
//! is subject to every rule that applies to any of them, so a broad scope cannot bypass a narrow rule.
mod budgets;
mod checks;
mod deletions;
pub(crate) mod discards;
mod effects;
pub(crate) mod grant_rules;
pub(crate) mod input;
mod matching;
mod pools;
mod reachability;
pub(crate) mod requirements;
pub(crate) mod retention_classes;
mod row_actions;
mod subgroups;
pub(crate) mod values;

use super::{
    command::validation::check_claim,
    state::{Operations, tables::PolicyRecord},
};
use crate::{
    access::RequestContext,
    fields::{check_min_segments, check_write_set, invalid},
    gateway::state::calls::CallRecord,
    lease::command::{LeaseRequest, Terms, check_terms},
    limits,
    outcome::{
        Refusal, Reply, Success,
        operation::{OperationRefusal, OperationReply},
    },
    state::{ApplyContext, State},
    stored::text,
    upgrade::features::Features,
};
use alloc::{boxed::Box, format, string::String, sync::Arc, vec::Vec};
use checks::{Checks, policy_checks};
use effects::Conditions;
use input::{Part, PolicyInput};
use matching::{applicable_rules, check_spelling, holds_under};
use requirements::{Requirements, stricter};
use ringfence_protocol::{
    Action, Mode, ResourceId, Scope, Tenant,
    api::{
        ApprovalRule, BusinessKeyRule, CreateOperation, LeaseRule, Operation, Policies, PolicyRule,
        RequiredBound, WriteSetEntry,
    },
    gateway::WriteReach,
    refusal::{Detail, Violation},
};
use values::ShownValue;

pub(crate) const ADMIT: &str = "admit";

/// Returns the default approval rule. Rollbacks require approval by default.
const fn default_approval_rule(is_rollback: bool) -> ApprovalRule {
    if is_rollback { ApprovalRule::PerOperation } else { ApprovalRule::None }
}

/// An offline policy evaluator, which needs no cluster.
#[derive(Debug)]
pub struct PolicyEvaluator<'a>(pub &'a Policies);

impl PolicyEvaluator<'_> {
    /// Evaluates the policy requirements for an operation.
    ///
    /// # Errors
    /// The validation or policy error with which the operation would be rejected.
    pub fn operation(&self, request: &CreateOperation) -> Result<Requirements, Refusal> {
        self.operation_reaching(request, &WriteReach::default())
    }

    /// Evaluates a gateway write, as if its run had no budget left.
    ///
    /// # Errors
    /// As [`Self::operation`].
    pub fn operation_reaching(
        &self,
        request: &CreateOperation,
        reach: &WriteReach,
    ) -> Result<Requirements, Refusal> {
        check_claim(request)?;
        demand(self.0, &request.into(), reach, Checks::ALL)
    }

    /// Evaluates a lease request. Returns the indexes of the applicable rules and, for each entry, the
    /// actions that require approval.
    ///
    /// # Errors
    /// The validation or policy error with which the request would be rejected.
    pub fn lease(
        &self,
        write_set: &[WriteSetEntry],
        terms: &Terms,
    ) -> Result<(Vec<usize>, Vec<Vec<Action>>), Refusal> {
        check_terms(terms)?;
        check_write_set(write_set)?;
        write_set.iter().try_for_each(|entry| check_entry(self.0, entry, terms, true))?;
        let deciding: Vec<_> = write_set
            .iter()
            .flat_map(|entry| applicable_rules(self.0, entry).chain(matching::guarding_rules(self.0, entry)))
            .map(|(rule, _)| rule)
            .collect();
        let is_met = |rule: &PolicyRule| deciding.iter().any(|met| core::ptr::eq(*met, rule));
        let places = self.0.rules.iter().enumerate().filter(|(_, rule)| is_met(rule)).map(|(at, _)| at);
        Ok((
            places.collect(),
            write_set.iter().map(|entry| actions_requiring_approval(self.0, entry)).collect(),
        ))
    }

    /// Returns the actions that require approval for each write set entry, or an empty list if no entry has any.
    #[must_use]
    pub fn required_approvals(&self, write_set: &[WriteSetEntry]) -> Vec<Vec<Action>> {
        let wanted: Vec<_> =
            write_set.iter().map(|entry| actions_requiring_approval(self.0, entry)).collect();
        if wanted.iter().all(Vec::is_empty) { Vec::new() } else { wanted }
    }
}

impl State {
    /// Returns the policies of a tenant, if it has any.
    #[must_use]
    pub fn policies(&self, tenant: &Tenant) -> Option<&Policies> {
        self.operations.policies_of(tenant)
    }

    /// Returns the version of a tenant's policies, or 0 if it has none.
    #[must_use]
    pub fn policy_version(&self, tenant: &Tenant) -> u64 {
        self.operations.policies().get(tenant).map_or(0, |record| record.version)
    }

    pub(crate) fn requirements_of(&self, operation: &Operation) -> Result<Requirements, Refusal> {
        let call = self.gateway.call(operation.id);
        let requirements = self.operations.demand(
            &operation.tenant,
            operation.into(),
            call.map(|call| &call.reach),
            self.features(),
        )?;
        Ok(self.with_gateway_rules((&operation.tenant, operation.run), call, requirements))
    }

    /// Returns the requirements of a gateway write as they are known before its guard has named any.
    pub(crate) fn requirements_before_guard(
        &self,
        operation: &Operation,
        run: ringfence_protocol::RunId,
    ) -> Result<Requirements, Refusal> {
        let call = self.gateway.call(operation.id);
        let requirements = self.operations.demand(
            &operation.tenant,
            operation.into(),
            call.map(|call| &call.reach),
            self.features(),
        )?;
        let call = call.map(|call| CallRecord { guard: None, ..call.clone() });
        Ok(self.with_gateway_rules(
            (&operation.tenant, operation.run.or(Some(run))),
            call.as_ref(),
            requirements,
        ))
    }

    pub(crate) fn put_policies(
        &mut self,
        context: &RequestContext,
        expected: u64,
        policies: Policies,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let tenant = context.subject.tenant()?.clone();
        let put_by = context.subject.principal.clone().ok_or(Refusal::Unauthenticated)?;
        let current = self.operations.policies().get(&tenant);
        let version = current.map_or(0, |record| record.version);
        // RFC 9110 §13.1.1: a change that the same caller has already applied may be reported as a success.
        let is_again = current.is_some_and(|record| {
            expected.checked_add(1) == Some(record.version)
                && record.put_by == put_by
                && *record.policies == policies
        });
        if version != expected && !is_again {
            return Err(OperationRefusal::StalePolicies { expected, current: version }.into());
        }
        let policies = Arc::new(policies);
        let version = expected.saturating_add(1);
        let reply = OperationReply::Policies(version, policies.clone());
        self.operations.put_policies(tenant.clone(), PolicyRecord { version, policies, put_by });
        self.supersede_unbacked_approvals(&tenant, apply);
        self.recheck_pools(&tenant, apply);
        // A rule can decide whether a pool has to wait for a frozen member.
        if self.features().skips_members()
            && !self.freezes(&tenant).is_empty()
            && self.lessor.awaited_members(&tenant).is_some()
        {
            self.update_pauses(&tenant);
        }
        if self.features().announces_policies() {
            self.announce_policies(&tenant, apply);
        }
        Ok(Success { reply: Reply::Operation(Box::new(reply)), replayed: is_again })
    }
}

/// Returns the actions of an entry that require approval.
fn actions_requiring_approval(policies: &Policies, entry: &WriteSetEntry) -> Vec<Action> {
    let mut wanted: Vec<Action> = Vec::new();
    for (rule, actions) in matching::guarding_rules(policies, entry) {
        // No approval is ever given for a denied write, so every release of the guard rejects it.
        if !rule.holds_writes() || !entry.mode.may_write() {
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
            Err(OperationRefusal::ScopeUnknown(scope.clone()).into())
        }
        Some(_) | None => Ok(()),
    }
}

fn check_rule_segments(rule: &PolicyRule, scope: &Scope) -> Result<(), Refusal> {
    match rule.min_segments {
        Some(least) if scope.segments() < least as usize => {
            Err(OperationRefusal::TooBroad { scope: scope.clone(), least }.into())
        }
        Some(_) | None => Ok(()),
    }
}

fn demand(
    policies: &Policies,
    input: &PolicyInput<'_>,
    reach: &WriteReach,
    checks: Checks,
) -> Result<Requirements, Refusal> {
    let write = input.parts.first().filter(|_| checks.covers_subgroups);
    let adapted = write.map(|write| subgroups::for_write(policies, write.resource, write.action));
    let policies = adapted.as_deref().unwrap_or(policies);

    let mut demand = demand_of_rules(policies, input, reach, checks)?;
    if checks.holds_discards && discards::needs_approval(policies, reach) {
        (demand.approval, demand.by_default) = (ApprovalRule::PerOperation, ApprovalRule::PerOperation);
    }
    Ok(demand)
}

fn demand_of_rules(
    policies: &Policies,
    input: &PolicyInput<'_>,
    reach: &WriteReach,
    checks: Checks,
) -> Result<Requirements, Refusal> {
    let checks_fully = checks.is_full;
    let mut demand = Requirements {
        approval: ApprovalRule::None,
        approve_within_ms: 0,
        alone: Vec::new(),
        reversible: None,
        effect: String::new(),
        rules: Vec::new(),
        holds: Vec::new(),
        by_default: ApprovalRule::None,
    };
    let conditions = Conditions::new(policies, input.parts.first().and_then(|part| part.command), reach);
    let (mut within_ms, mut reversible) = (Vec::new(), Vec::new());
    if let Some((resource, action)) = input.top_level.filter(|_| checks_fully) {
        check_spelling(policies, &resource.scope(), action)?;
        if let Some(rule) =
            apply_rule(policies, input, &conditions, (resource, action), checks_fully, &mut demand)?
        {
            within_ms.extend(rule.approve_within_ms);
            reversible.extend(rule.reversible.map(Some));
            demand.approval = rule.required_approval().unwrap_or(ApprovalRule::None);
        }
    }
    for part in &input.parts {
        let scope = part.resource.scope();
        if checks_fully {
            check_spelling(policies, &scope, part.action)?;
        }
        check_min_segments(&scope)?;
        registered(policies, &scope)?;
        let rule = apply_rule(
            policies,
            input,
            &conditions,
            (part.resource, part.action),
            checks_fully,
            &mut demand,
        )?;
        let check = |rule| {
            values::check(rule, part.command, &part.field).map_err(name_rule(policies, rule, checks_fully))
        };
        let shown = rule.map(check).transpose()?.unwrap_or_default();
        within_ms.extend(rule.and_then(|rule| rule.approve_within_ms));
        let is_reversible = rule.and_then(|rule| rule.reversible);
        if !part.takes_back && (!part.is_further || is_reversible.is_some()) {
            reversible.push(is_reversible);
        }
        let wanted = rule.and_then(PolicyRule::required_approval);
        // A budget does not waive the approval of an undo.
        if wanted.is_none() || rule.is_some_and(|rule| rule.approval_after.is_some()) {
            demand.by_default = default_approval_rule(input.is_rollback);
        }
        demand.approval = stricter(demand.approval, wanted.unwrap_or(demand.by_default));
        describe(&mut demand.effect, part, &shown);
    }
    let own = demand.rules.len();
    demand.add_targets(policies, input, (reach, &conditions))?;
    demand.add_covered_scopes(policies, input, checks)?;
    for rule in demand.rules[own..].iter().map(|index| &policies.rules[*index]) {
        within_ms.extend(rule.approve_within_ms);
        reversible.push(rule.reversible);
    }
    demand.approve_within_ms = within_ms.into_iter().min().unwrap_or(limits::PENDING_APPROVAL_MS);
    demand.reversible = all_reversible(&reversible);
    Ok(demand)
}

/// Finds the rule for a resource and action, and applies its requirements that do not concern the command.
fn apply_rule<'a>(
    policies: &'a Policies,
    input: &PolicyInput<'_>,
    conditions: &Conditions<'_>,
    (resource, action): (&ResourceId, &Action),
    checks_fully: bool,
    demand: &mut Requirements,
) -> Result<Option<&'a PolicyRule>, Refusal> {
    // An alias is another name of an object that may have been counted.
    let is_counted = input.aliases.contains(resource) || conditions.is_target(resource);
    let is_plain = input.parts.first().is_some_and(|first| !conditions.is_stated(first.resource));
    let (scope, conditions) = (resource.scope(), conditions.of(resource, action));
    let matches = |rule: &PolicyRule| {
        rule.scope.includes(&scope) && rule.actions.allows(action) && holds_under(rule, &conditions)
    };
    let Some(index) = policies.rules.iter().position(matches) else { return Ok(None) };
    if let Some(hold) = demand.meet(policies, index, scope, true)? {
        hold.objects = (hold.objects + u32::from(!is_counted)).max(1);
        hold.deleted.extend(
            (is_plain && conditions.contains(&ringfence_protocol::api::RuleCondition::Delete))
                .then(|| resource.clone()),
        );
    }
    let rule = &policies.rules[index];
    let named = name_rule(policies, rule, checks_fully);
    check_rule_segments(rule, &resource.scope()).map_err(named)?;
    if rule.business_key == BusinessKeyRule::Required && !input.has_business_key {
        return Err(named(invalid(
            "business_key",
            Violation::MissingBusinessKey(action.clone(), resource.clone()),
        )));
    }
    if rule.one_at_a_time {
        demand.alone.push(resource.clone());
    }
    demand.rules.push(index);
    Ok(Some(rule))
}

/// Returns `Some(false)` if any part is irreversible, and otherwise `None` if any is unspecified.
fn all_reversible(parts: &[Option<bool>]) -> Option<bool> {
    if parts.contains(&Some(false)) {
        return Some(false);
    }
    parts.iter().all(|part| *part == Some(true)).then_some(true)
}

fn describe(effect: &mut String, part: &Part<'_>, shown: &[ShownValue]) {
    let shown = shown.iter().map(|shown| (shown.name.as_str(), shown.value.as_str()));
    if part.is_further {
        text::append_further_action(effect, part.action, shown);
    } else {
        text::append_effect(effect, part.action, (!part.takes_back).then_some(part.resource), shown);
    }
}

fn check_entry(
    policies: &Policies,
    entry: &WriteSetEntry,
    terms: &Terms,
    checks_fully: bool,
) -> Result<(), Refusal> {
    for action in entry.actions.list().filter(|_| checks_fully).unwrap_or_default() {
        check_spelling(policies, &entry.scope, action)?;
    }
    registered(policies, &entry.scope)?;
    for (rule, _) in applicable_rules(policies, entry) {
        let scope = &rule.scope;
        let named = name_rule(policies, rule, checks_fully);
        if rule.lease == LeaseRule::Forbidden && entry.mode != Mode::Optimistic {
            return Err(named(OperationRefusal::LeaseForbidden(entry.scope.clone()).into()));
        }
        check_rule_segments(rule, &entry.scope).map_err(named)?;
        if let Some(max) = rule.max_ttl_ms.filter(|max| terms.ttl_ms > *max) {
            let detail = format!(
                "policy limits `ttl_ms` on {scope} to {max} ms, but the request has {} ms; use a \
                 shorter TTL",
                terms.ttl_ms
            );
            return Err(named(invalid("ttl_ms", detail)));
        }
        for bound in &rule.require {
            let (field, is_there) = match bound {
                RequiredBound::StallMs => ("stall_ms", terms.stall_ms.is_some()),
                RequiredBound::MaxHoldMs => ("max_hold_ms", terms.max_hold_ms.is_some()),
                RequiredBound::MaxAttempts => continue,
            };
            if !is_there {
                return Err(named(invalid(field, format!("leases on {scope} must set `{field}`"))));
            }
        }
    }
    Ok(())
}

/// Returns a function that adds the rule's index and scope to a rejection.
fn name_rule<'a>(
    policies: &'a Policies,
    rule: &'a PolicyRule,
    checks_fully: bool,
) -> impl Fn(Refusal) -> Refusal + Copy + 'a {
    move |mut refusal| {
        let index = policies.rules.iter().take_while(|other| !core::ptr::eq(*other, rule)).count();
        let name = text::rule_name(index, &rule.scope);
        if let Refusal::InvalidField { detail, .. } = &mut refusal {
            *detail = match &*detail {
                Detail::Text(text) => format!("{name}: {text}").into(),
                Detail::Typed(violation) => Violation::InRule(name, violation.clone()).into(),
            };
        } else if let Refusal::Operation(cause) = &refusal
            && checks_fully
        {
            return OperationRefusal::Rule(name, cause.clone()).into();
        }
        refusal
    }
}

impl Operations {
    fn demand(
        &self,
        tenant: &Tenant,
        input: PolicyInput<'_>,
        reach: Option<&WriteReach>,
        features: Features,
    ) -> Result<Requirements, Refusal> {
        demand(
            self.policies_of(tenant).unwrap_or(&Policies::default()),
            &self.with_row_actions(tenant, input, features),
            reach.unwrap_or(&WriteReach::default()),
            policy_checks(features),
        )
    }

    /// Returns the requirements before any budget.
    pub(crate) fn requirements_for(
        &self,
        tenant: &Tenant,
        request: &CreateOperation,
        reach: Option<&WriteReach>,
        features: Features,
    ) -> Result<Requirements, Refusal> {
        self.demand(tenant, request.into(), reach, features)
    }

    /// Checks a lease request against the tenant's policies.
    pub(crate) fn check_lease_policy(
        &self,
        tenant: &Tenant,
        request: &LeaseRequest,
        features: Features,
    ) -> Result<(), Refusal> {
        let Some(policies) = self.policies_of(tenant) else { return Ok(()) };
        let check = |entry| check_entry(policies, entry, &request.terms, features.checks_policies_fully());
        request.write_set.iter().try_for_each(check)?;

        // Forbidden members are skipped, unless too few others remain.
        let pool = &request.attributes.pool;
        let skipped =
            if features.skips_members() { self.forbidden_members(tenant, pool).0 } else { Vec::new() };
        let has_enough = skipped.len() + pool.count() <= pool.len();
        pool.iter().filter(|member| !(has_enough && skipped.contains(&member.scope))).try_for_each(check)
    }

    /// Checks that a job without `max_attempts` may reserve these entries.
    pub(crate) fn check_unlimited_attempts<'a>(
        &self,
        tenant: &Tenant,
        entries: impl Iterator<Item = &'a WriteSetEntry>,
    ) -> Result<(), Refusal> {
        let Some(policies) = self.policies_of(tenant) else { return Ok(()) };
        let mut rules = entries.flat_map(|entry| applicable_rules(policies, entry)).map(|(rule, _)| rule);
        let Some(rule) = rules.find(|rule| rule.require.contains(&RequiredBound::MaxAttempts)) else {
            return Ok(());
        };
        let detail = format!("jobs on {} must set `max_attempts`; assign the job with it", rule.scope);
        Err(name_rule(policies, rule, true)(invalid("max_attempts", detail)))
    }

    /// Returns the actions that require approval for each write set entry, or an empty list if no entry has any.
    pub(crate) fn required_approvals(
        &self,
        tenant: &Tenant,
        write_set: &[WriteSetEntry],
    ) -> Vec<Vec<Action>> {
        let policies = self.policies_of(tenant).map(PolicyEvaluator);
        policies.map(|it| it.required_approvals(write_set)).unwrap_or_default()
    }
}
