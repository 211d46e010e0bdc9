//! The grant of one gateway write, which states what the cluster has decided by itself. It goes only to the upstream.
//!
//! A guard cannot count a budget, and does not know every reason for which policy holds a gateway write.
use crate::{
    operation::policy::grant_rules::{RuleExtent, RulesOfGrant},
    state::State,
};
use alloc::{boxed::Box, collections::BTreeSet, format, vec::Vec};
use core::slice;
use ringfence_protocol::{
    Action, Fence, Mode, Scope,
    api::{Actions, Operation, Policies, WriteSetEntry},
    claims::{GrantPayload, GrantRule, GrantScope},
    gateway::GuardedAttempt,
};

/// The changes that make a lease's grant that of one gateway request.
#[derive(Debug)]
pub struct WriteGrant(Purpose);

#[derive(Debug)]
enum Purpose {
    /// A send of the write, with the private scope through which a lookup can fence it out.
    Send(Option<Decision>, Option<Scope>),
    /// A lookup. It has only private scopes, so its fence supersedes the earlier sends and nothing else.
    Lookup(Fence, Vec<Scope>),
}

fn private_scope(operation: &Operation, attempt: Option<&u64>) -> Option<Scope> {
    let suffix = attempt.map(|attempt| format!(".{attempt}")).unwrap_or_default();
    format!("ringfence-job/{}{suffix}", operation.id).parse().ok()
}

impl WriteGrant {
    /// Decides what the grant states with which a gateway sends a write.
    #[must_use]
    pub fn of_send(state: &State, operation: &Operation, guard: Option<&GuardedAttempt>) -> Self {
        let scope = guard.and_then(|guard| private_scope(operation, Some(guard.attempts.last()?)));
        Self(Purpose::Send(Decision::of(state, operation, guard), scope))
    }

    /// Decides what the grant states with which a gateway looks a write up.
    ///
    /// A guard confirms a lookup only for a grant with an exclusive scope, so there is one even without an earlier send.
    #[must_use]
    pub fn of_lookup(operation: &Operation, guard: &GuardedAttempt) -> Option<Self> {
        let (_, earlier) = guard.attempts.split_last()?;
        let scopes = earlier.iter().map(Some).chain([None]).map(|attempt| private_scope(operation, attempt));
        Some(Self(Purpose::Lookup(guard.lookup_fence?, scopes.collect::<Option<_>>()?)))
    }

    /// Returns the policies that replace the tenant's in this grant.
    #[must_use]
    pub fn policies(&self) -> Option<&Policies> {
        if let Purpose::Send(Some(Decision::Counted(_, policies)), _) = &self.0 {
            policies.as_deref()
        } else {
            None
        }
    }

    /// Returns the claims to sign in place of those that the policy has given a lease.
    #[must_use]
    pub fn claims(&self, mut claims: GrantPayload) -> GrantPayload {
        let entry = |scope: &Scope, m| GrantScope { s: scope.clone(), m, a: Actions::ANY, apr: Vec::new() };
        match &self.0 {
            Purpose::Send(decision, scope) => {
                match decision {
                    Some(Decision::Held) => hold_everything(&mut claims),
                    Some(Decision::Approved(rule) | Decision::Counted(rule, _)) => {
                        put_first(&mut claims, rule);
                    }
                    None => {}
                }
                // With an exclusive scope, a guard would no longer look for the revocation of an optimistic lease.
                claims.base.scopes.extend(scope.iter().map(|scope| entry(scope, Mode::Optimistic)));
            }
            Purpose::Lookup(fence, scopes) => {
                claims.base.fence = *fence;
                claims.base.scopes = scopes.iter().map(|scope| entry(scope, Mode::Exclusive)).collect();
                claims.rules.clear();
                claims.omitted_rules.clear();
                claims.deletions.clear();
            }
        }
        claims
    }
}

/// The cluster's decision about a write.
#[derive(Debug)]
enum Decision {
    /// The write needs an approval that it lacks, so the guard must reject it.
    Held,
    /// The write has an approval, which the guard must check.
    Approved(GrantRule),
    /// The write has started on a budget. If its guard has no say in the approval, that budget also waives its rule for the
    /// other rows of the write, and these policies replace the tenant's.
    Counted(GrantRule, Option<Box<Policies>>),
}

impl Decision {
    fn of(state: &State, operation: &Operation, guard: Option<&GuardedAttempt>) -> Option<Self> {
        let rule = |further: &[Action], needs_approval| {
            let actions = Actions::new([slice::from_ref(&operation.action), further].concat())?;
            Some(GrantRule::new(operation.resource.scope(), actions, needs_approval))
        };
        match (guard.is_some_and(|guard| guard.is_held), operation.approval) {
            (true, None) => Some(Self::Held),
            (true, Some(_)) => rule(&[], true).map(Self::Approved),
            (false, None) if state.is_counted(operation.id) => {
                let policies = state.policies_within_budget(operation);
                let mut waived = operation.further_actions.clone();
                let has_say = state.guarded_attempt(operation.id).is_some();
                if has_say {
                    waived.extend(policies.iter().flat_map(|it| free_row_actions(it, operation)));
                }
                let policies = policies.filter(|_| !has_say);
                Some(Self::Counted(rule(&waived, false)?, policies.map(Box::new)))
            }
            (false, _) => None,
        }
    }
}

/// Returns the changes of a write's own resource that these policies do not hold, apart from the write's own actions.
fn free_row_actions(policies: &Policies, operation: &Operation) -> Vec<Action> {
    let entry =
        WriteSetEntry { scope: operation.resource.scope(), mode: Mode::Optimistic, actions: Actions::ANY };
    let rules = RulesOfGrant::judging_rows(policies, &[entry], RuleExtent::Leased).rules;

    let actions = ["create", "edit", "delete"].into_iter().filter_map(|name| name.parse::<Action>().ok());
    let is_own = |action: &Action| *action == operation.action || operation.further_actions.contains(action);
    actions
        .filter(|it| !is_own(it) && !GrantRule::require_approval(&rules, &operation.resource, it))
        .collect()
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
