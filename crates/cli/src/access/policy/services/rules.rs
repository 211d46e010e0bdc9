//! Compares one rule with the writes of the services.
use super::published::Writes;
use ringfence_protocol::{
    Action,
    api::{PolicyRule, RuleCondition},
};

const DELETE: &str = "delete";

#[derive(Debug)]
pub(super) enum Finding {
    /// The rule, or one of its actions, matches no write.
    Unmatched(String),
    /// The service does not publish enough to decide.
    Unchecked(String),
}

pub(super) fn check(rule: &PolicyRule, all: &[Writes]) -> Vec<Finding> {
    let in_scope: Vec<_> = all.iter().filter(|writes| writes.resources.meets(&rule.scope)).collect();
    if in_scope.is_empty() {
        let scopes = all.iter().map(|writes| writes.resources.scope_like(&rule.scope));
        let advice = nearest(rule.scope.as_str(), scopes).map(|it| format!("; the nearest scope is `{it}`"));
        let text =
            format!("no route or protected table has a resource in this scope{}", advice.unwrap_or_default());
        return vec![Finding::Unmatched(text)];
    }

    let named: Vec<_> = rule.actions.list().into_iter().flatten().map(Action::as_str).collect();
    let check_actions =
        |actions: &[&str]| actions.iter().filter_map(|action| check_action(action, &in_scope, all)).collect();

    // A gateway in front of the service reports conflicts, whatever the action.
    let Some(when) = rule.when.as_ref().filter(|when| !when.contains(&RuleCondition::Conflict)) else {
        return check_actions(&named);
    };
    if !when.contains(&RuleCondition::Delete) || named.iter().any(|it| !it.eq_ignore_ascii_case(DELETE)) {
        let text = "a guard knows only `when: [delete]`, for the action `delete`; remove `when`, and list the `actions`";
        return vec![Finding::Unmatched(text.to_owned())];
    }

    // The condition holds for an action of that name in any case.
    let spelling = in_scope.iter().flat_map(|it| &it.actions).find(|it| it.eq_ignore_ascii_case(DELETE));
    if named.is_empty() {
        check_actions(&[spelling.map_or(DELETE, String::as_str)])
    } else {
        check_actions(&named)
    }
}

fn check_action(action: &str, in_scope: &[&Writes], all: &[Writes]) -> Option<Finding> {
    if in_scope.iter().any(|writes| writes.actions.contains(action)) {
        return None;
    }
    if let Some(route) = in_scope.iter().find_map(|writes| writes.open_route.as_ref()) {
        let text =
            format!("the action `{action}` was not checked, because the handler of {route} chooses its own");
        return Some(Finding::Unchecked(text));
    }

    let advice = match all.iter().find(|writes| writes.actions.contains(action)) {
        Some(elsewhere) => Some(format!("; the writes of `{}` have it", elsewhere.resources.scope())),
        None => nearest(action, in_scope.iter().flat_map(|writes| writes.actions.iter().cloned()))
            .map(|it| format!("; the nearest action is `{it}`")),
    };
    Some(Finding::Unmatched(format!(
        "no write in this scope has the action `{action}`{}",
        advice.unwrap_or_default()
    )))
}

fn nearest(name: &str, candidates: impl Iterator<Item = String>) -> Option<String> {
    candidates.min_by_key(|candidate| strsim::osa_distance(&name.to_lowercase(), &candidate.to_lowercase()))
}
