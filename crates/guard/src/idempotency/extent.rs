//! What a write does besides its own action on its own resource, as its route declares it.
use ringfence_protocol::{Action, Problem, Scope, api::Json, claims::StatementPayload};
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
