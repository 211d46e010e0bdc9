//! Rules that never apply, because earlier ones match all of their requests.
use super::{PolicyEvaluator, matching::holds_under};
use crate::{fields::invalid, outcome::Refusal};
use alloc::{format, vec::Vec};
use ringfence_protocol::{
    Action,
    api::{Policies, PolicyRule, RuleCondition},
};

/// Returns the items of a rule's list, or one `None` if it has no list and so matches everything.
fn cases<T>(list: Option<&[T]>) -> Vec<Option<&T>> {
    list.map_or_else(|| Vec::from([None]), |list| list.iter().map(Some).collect())
}

fn matches_all(rule: &PolicyRule, action: Option<&Action>, condition: Option<&RuleCondition>) -> bool {
    let has_action = match action {
        // Only a rule that names the action applies to a new run.
        Some(action) if action.as_str().eq_ignore_ascii_case(super::ADMIT) => {
            rule.actions.list().is_some_and(|list| list.contains(action))
        }
        Some(action) => rule.actions.allows(action),
        None => rule.actions.list().is_none(),
    };
    has_action && holds_under(rule, condition.copied().as_slice())
}

/// Returns the last of the earlier rules that together match every request of a rule.
fn shadow(earlier: &[PolicyRule], rule: &PolicyRule) -> Option<usize> {
    let mut last = None;
    for action in cases(rule.actions.list()) {
        for condition in cases(rule.when.as_deref()) {
            let is_first = |other: &PolicyRule| {
                other.scope.includes(&rule.scope) && matches_all(other, action, condition)
            };
            last = last.max(Some(earlier.iter().position(is_first)?));
        }
    }
    last
}

impl PolicyEvaluator<'_> {
    /// Returns the index of each unreachable rule, paired with that of an earlier rule that shadows it.
    #[must_use]
    pub fn unreachable(&self) -> Vec<(usize, usize)> {
        let rules = &self.0.rules;
        (0..rules.len()).filter_map(|at| Some((at, shadow(&rules[..at], &rules[at])?))).collect()
    }

    /// Checks that every rule can apply, except those that are already unreachable in the `stored` policy.
    ///
    /// # Errors
    /// Names the first rule that cannot.
    pub fn check_reachable(&self, stored: &Policies) -> Result<(), Refusal> {
        let known = PolicyEvaluator(stored).unreachable();
        let is_new =
            |(at, _): &(usize, usize)| known.iter().all(|(old, _)| stored.rules[*old] != self.0.rules[*at]);
        let Some((at, by)) = self.unreachable().into_iter().find(is_new) else { return Ok(()) };
        let detail = format!(
            "rules[{at}] is unreachable, because only the first matching rule applies, and rules[{by}] comes first; \
             move it before that rule, or remove it"
        );
        Err(invalid(&format!("rules[{at}]"), detail))
    }
}
