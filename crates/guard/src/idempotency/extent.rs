//! What a write does besides its own action on its own resource, as its route declares it.
use super::attempt::Attempt;
use crate::refusal::Reason;
use ringfence_protocol::{
    Action, Problem, Scope,
    api::Json,
    claims::{GrantPayload, StatementPayload},
};
use serde_json::{Value, json};

/// The further actions of a write, and the further scopes that its approval covers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) actions: Vec<Action>,
    pub(crate) covers: Vec<Scope>,
}

impl Extent {
    /// Adds the fields that a claim of the write needs to a JSON object.
    pub(crate) fn add_to(&self, object: &mut Value) {
        if !self.actions.is_empty() {
            object["further_actions"] = json!(self.actions);
        }
        if !self.covers.is_empty() {
            object["covers"] = json!(self.covers);
        }
    }

    /// Names the first part of the extent that a statement was not issued for.
    pub(crate) fn mismatch(&self, statement: &StatementPayload) -> Option<&'static str> {
        if !self.covers.iter().all(|scope| statement.covers.contains(scope)) {
            Some("the resource")
        } else if !self.actions.iter().all(|action| statement.further_actions.contains(action)) {
            Some("the action")
        } else {
            None
        }
    }
}

/// Adds what the database has found a write to need: its summary, its further actions, and the scopes to cover or to lease.
pub(crate) fn add_members(problem: &Problem, object: &mut Value) {
    if let Some(Value::Object(members)) = problem.members.as_ref().map(Json::value) {
        for (name, value) in members {
            object[name] = value;
        }
    }
}

pub(crate) fn with_members(problem: &Problem) -> Value {
    let mut body = json!(problem);
    add_members(problem, &mut body);
    body
}

impl Attempt {
    /// Returns whether the write's extent requires an approval, or an error if the grant does not permit it.
    pub(crate) fn check_extent(&self) -> Result<bool, Reason> {
        let (grant, request, extent) = (&*self.grant.0, self.command.request(), &self.command.extent);
        let Some(entry) = grant.base.scopes.iter().find(|entry| entry.s.covers(&request.resource)) else {
            return Ok(false);
        };

        let mut needs_approval = false;
        for action in &extent.actions {
            if !entry.a.allows(action) {
                return Err(Reason::ActionNotPermitted { action: action.clone() });
            }
            needs_approval |= entry.needs_approval(action) && !grant.exempts(&request.resource, action);
        }

        for scope in extent.covers.iter().filter(|scope| scope.as_str() != request.resource.as_str()) {
            for action in extent.actions.iter().chain([&request.action]) {
                // Without a check of the changed rows, a holder could avoid a rule by leaving its scope out of the lease.
                if !self.is_protected {
                    check_whole_scope(grant, scope, action)?;
                }
                needs_approval |= grant.denials && grant.needs_approval_within(scope, action);
            }
        }
        Ok(needs_approval)
    }
}

fn check_whole_scope(grant: &GrantPayload, scope: &Scope, action: &Action) -> Result<(), Reason> {
    let entry = grant.base.scopes.iter().find(|entry| entry.s.contains(scope));
    let entry = entry.ok_or_else(|| Reason::CoveredScopeMissing { scope: scope.clone() })?;

    // In a grant that does not mark denials, a need for approval may be one.
    let may_be_denied =
        grant.denies_within(scope, action) || (!grant.denials && grant.needs_approval_within(scope, action));
    if may_be_denied || !entry.m.may_write() || !entry.a.allows(action) {
        return Err(Reason::CoveredScopeNotPermitted { scope: scope.clone(), action: action.clone() });
    }
    Ok(())
}
