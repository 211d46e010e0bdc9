//! Rules follow the effect: a write gets the strictest requirement across everything that it can change.
use super::{
    input::PolicyInput,
    matching::{self, DELETE, check_spelling},
    requirements::{Hold, Requirements, stricter},
};
use crate::{Refusal, stored::text};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::ToString,
    vec::Vec,
};
use ringfence_protocol::{
    Action, ResourceId, Scope,
    api::{Actions, ApprovalRule, Json, Policies, RuleCondition},
    gateway::{MARKER, OperationKind, WriteReach, WriteTarget},
    refusal::Violation,
};

/// The facts about a write by which `when` is decided.
#[derive(Default)]
pub(super) struct Conditions<'a> {
    /// Those that hold for every object.
    general: Vec<RuleCondition>,
    stated: BTreeMap<&'a str, Vec<&'a WriteTarget>>,
    is_delete_request: bool,
    /// Whether the request is a push of which the gateway has not stated the kind.
    is_unexamined_push: bool,
}

impl<'a> Conditions<'a> {
    pub(super) fn new(policies: &Policies, command: Option<&Json>, reach: &'a WriteReach) -> Self {
        if policies.rules.iter().all(|rule| rule.when.is_none() && !rule.holds_writes()) {
            return Self::default();
        }
        let command = command
            .filter(|_| OperationKind::of(command) == OperationKind::Gateway)
            .map(Json::value)
            .unwrap_or_default();
        let (request, mut stated) =
            (command[MARKER]["request"].as_str().unwrap_or_default(), BTreeMap::<_, Vec<_>>::new());
        reach.targets.iter().for_each(|target| stated.entry(target.scope.as_str()).or_default().push(target));
        Self {
            general: Vec::from_iter(reach.follows_conflict.then_some(RuleCondition::Conflict)),
            is_delete_request: request.starts_with("DELETE "),
            is_unexamined_push: stated.is_empty() && request.contains("/git-receive-pack"),
            stated,
        }
    }

    /// Whether a resource only stands for the default branch, which is a target.
    fn is_placeholder(&self, resource: &str) -> bool {
        !self.stated.is_empty() && resource.ends_with("/refs/heads")
    }

    /// Whether a write's own resource is a target too, which shows that the write reaches more than its current content.
    pub(super) fn is_stated(&self, resource: &ResourceId) -> bool {
        self.stated.contains_key(resource.as_str())
    }

    /// Whether a resource is a branch that is counted among the targets, so that a commit of one file counts once.
    pub(super) fn is_target(&self, resource: &ResourceId) -> bool {
        let name = resource.as_str();
        (name.contains("/refs/heads/") && self.stated.contains_key(name)) || self.is_placeholder(name)
    }

    /// Returns those that hold for certain for one of the write's own resources.
    pub(super) fn of(&self, resource: &ResourceId, action: &Action) -> Vec<RuleCondition> {
        // A target knows better: the deletion of a file names its branch too.
        let deletes = (!self.stated.contains_key(resource.as_str())
            && (self.is_delete_request || action.as_str().eq_ignore_ascii_case(DELETE)))
        .then_some(RuleCondition::Delete);
        let stated =
            self.stated.get(resource.as_str()).into_iter().flatten().flat_map(|target| &target.conditions);
        stated.chain(&self.general).copied().chain(deletes).collect()
    }
}

impl Requirements {
    /// Applies a rule's `deny`, and returns its hold if it has one.
    pub(super) fn meet(
        &mut self,
        policies: &Policies,
        index: usize,
        region: Scope,
        is_named: bool,
    ) -> Result<Option<&mut Hold>, Refusal> {
        let rule = &policies.rules[index];
        if rule.deny {
            return Err(Refusal::Forbidden(
                Violation::Denied(
                    text::rule_name(index, &rule.scope),
                    (!is_named).then(|| region.to_string()),
                )
                .into(),
            ));
        }
        let Some(approval) = rule.required_approval().filter(|_| rule.holds_writes()) else {
            return Ok(None);
        };
        if self.holds.iter().all(|hold| hold.rule != index) {
            self.holds.push(Hold {
                rule: index,
                approval,
                regions: Vec::new(),
                objects: 0,
                deleted: Vec::new(),
            });
        }
        let mut hold = self.holds.iter_mut().find(|hold| hold.rule == index);
        if let Some(hold) = &mut hold {
            hold.regions.push(region);
        }
        Ok(hold)
    }

    /// Adds the rules that require approval in the further scopes that an approval covers. A guard enforces a denial there
    /// only if the write changes such a row. An allowance names its own scopes, so it cannot stand in for this approval.
    pub(super) fn add_covered_scopes(
        &mut self,
        policies: &Policies,
        input: &PolicyInput<'_>,
        checks: super::checks::Checks,
    ) -> Result<(), Refusal> {
        // No guard sees what a command changes.
        let is_unguarded = checks.denies_covering_commands
            && !input.covers.is_empty()
            && input.parts.iter().any(|part| OperationKind::of(part.command) == OperationKind::Exec);
        for scope in input.covers {
            let stated = || input.parts.iter().map(|part| part.action).chain(&input.covered_action);
            stated().try_for_each(|action| check_spelling(policies, scope, action))?;

            for action in stated().chain(&input.row_actions) {
                for found in matching::of_guarded_action(policies, scope, action) {
                    let rule = &policies.rules[found.index];
                    if rule.deny && is_unguarded {
                        return self.meet(policies, found.index, found.region, false).map(drop);
                    }
                    if rule.deny || !rule.holds_writes() {
                        continue;
                    }
                    (self.approval, self.by_default) =
                        (ApprovalRule::PerOperation, ApprovalRule::PerOperation);
                    if !self.rules.contains(&found.index) {
                        self.rules.push(found.index);
                    }
                }
            }
        }
        text::append_covered_scopes(&mut self.effect, input.covers);
        Ok(())
    }

    /// Adds the rules of the further objects. Their other requirements concern a command that this write does not have.
    pub(super) fn add_targets(
        &mut self,
        policies: &Policies,
        input: &PolicyInput<'_>,
        (reach, conditions): (&WriteReach, &Conditions<'_>),
    ) -> Result<(), Refusal> {
        let pushed = input.parts.iter().filter(|_| conditions.is_unexamined_push).filter_map(|part| {
            let target =
                WriteTarget::new(part.resource.scope(), Actions::new(Vec::from([part.action.clone()]))?);
            Some(WriteTarget {
                possible: Vec::from([RuleCondition::Force, RuleCondition::Delete, RuleCondition::Discard]),
                ..target
            })
        });
        let pushed: Vec<_> = pushed.collect();
        // Targets with different actions, or with wildcards, can be other names for one change.
        let mut alike = BTreeMap::<_, BTreeSet<_>>::new();
        for target in reach.targets.iter().chain(&pushed) {
            for found in matching::of_target(policies, target, &conditions.general) {
                if let Some(hold) = self.meet(policies, found.index, found.region, false)? {
                    let named = alike.entry((found.index, target.actions.list())).or_default();
                    named.extend(Some(&target.scope).filter(|scope| {
                        !scope.is_subtree()
                            && !scope.has_wildcard()
                            && !conditions.is_placeholder(scope.as_str())
                    }));
                    let objects = u32::try_from(named.len().max(1)).ok().filter(|_| !target.is_unbounded);
                    hold.objects = hold.objects.max(objects.unwrap_or(u32::MAX));
                    self.approval = stricter(hold.approval, self.approval);
                    if !self.rules.contains(&found.index) {
                        self.rules.push(found.index);
                    }
                }
            }
        }
        Ok(())
    }
}
