//! The approval that a write needs by default if it can drop the commits of others.
use super::matching::{covers, holds_under};
use ringfence_protocol::{
    api::{Policies, RuleCondition},
    gateway::{WriteReach, WriteTarget},
};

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
