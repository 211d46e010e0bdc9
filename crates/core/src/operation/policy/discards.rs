//! The approval that a write needs by default if it can drop the commits of others.
use super::matching::{covers, holds_under};
use ringfence_protocol::{
    api::{Policies, RuleCondition},
    gateway::{WriteReach, WriteTarget},
};

/// Adds a possible discard to each target that a write can force, and to each ref that it can delete.
///
/// `is_ref` decides about a target whose name is like that of a ref.
pub(crate) fn with_possible_discards(
    mut reach: WriteReach,
    is_ref: impl Fn(&WriteTarget) -> bool,
) -> WriteReach {
    for target in &mut reach.targets {
        let may_hold =
            |condition| target.conditions.contains(&condition) || target.possible.contains(&condition);
        let may_delete_ref =
            may_hold(RuleCondition::Delete) && target.scope.as_str().contains("/refs/") && is_ref(target);
        if may_hold(RuleCondition::Force) || may_delete_ref {
            target.possible.push(RuleCondition::Discard);
        }
    }
    reach
}

/// Whether the policy would leave a discard at this target to the default.
///
/// A rule replaces the default only if it is certain to apply to the whole target, and says something about approval.
/// A budget for other writes does not.
pub(crate) fn has_default_rule(policies: &Policies, reach: &WriteReach, target: &WriteTarget) -> bool {
    let conflict = reach.follows_conflict.then_some(RuleCondition::Conflict);
    let first = policies.rules.iter().find(|rule| {
        let holds = holds_under(rule, &target.conditions) || holds_under(rule, conflict.as_slice());
        rule.scope.includes(&target.scope)
            && covers(&rule.actions, &target.actions)
            && (holds || rule.names_discard())
    });
    let is_decided = first.is_some_and(|rule| {
        rule.deny || rule.names_discard() || (rule.approval.is_some() && rule.approval_after.is_none())
    });

    // Another name of a ref only brings in further rules.
    target.min_rule_segments == 0 && !is_decided
}

/// Whether a write needs approval because it can discard commits, and no rule decides that.
pub(crate) fn needs_approval(policies: &Policies, reach: &WriteReach) -> bool {
    reach.targets.iter().any(|target| {
        target.conditions.iter().chain(&target.possible).any(|it| *it == RuleCondition::Discard)
            && has_default_rule(policies, reach, target)
    })
}
