//! The grant of one gateway write, which states what the cluster has decided by itself. It goes only to the upstream.
//!
//! A guard cannot count a budget, and does not know every reason for which policy holds a gateway write.
use ringfence_core::State;
use ringfence_protocol::{
    Action, Mode, Scope,
    api::{Actions, Operation, Policies},
    claims::{GrantPayload, GrantRule, GrantScope},
    gateway::GuardedAttempt,
};
use std::{collections::BTreeSet, slice};

/// The cluster's decision about a write.
#[derive(Debug)]
pub(crate) enum Decision {
    /// The write needs an approval that it lacks, so the guard must reject it.
    Held,
    /// The write has an approval, which the guard must check.
    Approved(GrantRule),
    /// The write has started on a budget. If its guard has no say in the approval, that budget also waives its rule for the
    /// other rows of the write, and these policies replace the tenant's.
    Counted(GrantRule, Option<Box<Policies>>),
}

impl Decision {
    pub(crate) fn of(state: &State, operation: &Operation, guard: Option<GuardedAttempt>) -> Option<Self> {
        let rule = |further: &[Action], needs_approval| {
            let actions = Actions::new([slice::from_ref(&operation.action), further].concat())?;
            Some(GrantRule::new(operation.resource.scope(), actions, needs_approval))
        };
        match (guard.is_some_and(|guard| guard.is_held), operation.approval) {
            (true, None) => Some(Self::Held),
            (true, Some(_)) => rule(&[], true).map(Self::Approved),
            (false, None) if state.is_counted(operation.id) => {
                let policies = guard.is_none().then(|| state.policies_within_budget(operation)).flatten();
                Some(Self::Counted(rule(&operation.further_actions, false)?, policies.map(Box::new)))
            }
            (false, _) => None,
        }
    }

    /// Returns the policies that replace the tenant's in this grant.
    pub(crate) fn policies(&self) -> Option<&Policies> {
        if let Self::Counted(_, policies) = self { policies.as_deref() } else { None }
    }

    /// Changes the claims that the policy has given a lease.
    pub(crate) fn apply(&self, claims: &mut GrantPayload) {
        match self {
            Self::Held => hold_everything(claims),
            Self::Approved(rule) | Self::Counted(rule, _) => put_first(claims, rule),
        }
    }
}

/// The guard can derive another resource from the request than the gateway has, such as `order/7` for `order/07`. So every
/// write under this grant needs a statement. Denials remain, so that a denied write reaches no approver.
fn hold_everything(claims: &mut GrantPayload) {
    claims.denials = true;
    for entry in &mut claims.base.scopes {
        entry.apr = "*".parse().into_iter().collect();
    }

    if claims.rules.iter().any(|rule| rule.deny) {
        claims.rules.iter_mut().for_each(|rule| rule.apr = true);
        let root = |entry: &GrantScope| format!("{}/**", entry.s.as_str().split('/').next()?).parse().ok();
        let roots: BTreeSet<Scope> = claims.base.scopes.iter().filter_map(root).collect();
        claims.rules.extend(roots.into_iter().map(|root| GrantRule::new(root, Actions::ANY, true)));
    } else {
        claims.rules.clear();
    }

    // A guard confirms a lookup only for a grant with an exclusive scope, so this one gets a private scope, like a job's.
    if claims.base.scopes.iter().all(|entry| entry.m != Mode::Exclusive)
        && let Some(first) = claims.base.scopes.first()
        && let Ok(s) = format!("ringfence-job/{}", claims.base.lease).parse()
    {
        claims.base.scopes.push(GrantScope { s, m: Mode::Exclusive, ..first.clone() });
    }
}

fn put_first(claims: &mut GrantPayload, first: &GrantRule) {
    // A grant without rules applies each `apr` to its whole entry, so those become rules.
    if claims.rules.is_empty() {
        let held = claims.base.scopes.iter().filter(|entry| !entry.apr.is_empty());
        let actions = |entry: &GrantScope| Actions::new(entry.apr.clone()).unwrap_or(Actions::ANY);
        claims.rules = held.map(|entry| GrantRule::new(entry.s.clone(), actions(entry), true)).collect();
    }
    claims.rules.insert(0, first.clone());

    // A guard consults the rules only for an action in an entry's `apr`.
    for entry in claims.base.scopes.iter_mut().filter(|entry| first.apr && entry.s.overlaps(&first.s)) {
        let missing = first.a.list().into_iter().flatten().filter(|action| !entry.apr.contains(action));
        entry.apr.extend(missing.cloned().collect::<Vec<_>>());
        claims.denials = true;
    }
}
