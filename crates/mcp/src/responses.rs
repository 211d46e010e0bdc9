//! Tool responses: the outcome, the idempotency key, the next step and, in every response, the retry rules.
use ringfence_client::{
    Error,
    agent::{AgentError, IntentRecord, IntentStoreError, LastResponse, Outcome, RULES},
};
use rmcp::model::CallToolResult;
use serde::Serialize;
use serde_json::{Map, Value, json};

/// A tool response under construction.
#[derive(Debug)]
pub(super) struct ToolResponse {
    members: Map<String, Value>,
    is_error: bool,
}

impl ToolResponse {
    /// Creates a response for a read, or for an action without an idempotency key.
    pub(super) fn of(name: &str, value: &impl Serialize) -> Self {
        Self { members: Map::new(), is_error: false }.with(name, value)
    }

    /// Creates a response from the current state of an intent record.
    pub(super) fn from_record(record: &IntentRecord) -> Self {
        let outcome = record.outcome();
        let response =
            Self::from_outcome(outcome).with("key", &record.key.as_str()).with("slot", &record.slot);
        match record.standing.as_ref().map(|standing| &standing.heard) {
            Some(LastResponse::Operation(operation)) => response.with("operation", operation),
            Some(LastResponse::Lease(lease)) => response.with("lease", lease),
            Some(LastResponse::Problem(problem)) => response.with("problem", problem),
            Some(LastResponse::Silence(what)) => response.with("detail", what),
            None => response,
        }
    }

    /// Creates a response for an agent error.
    pub(super) fn from_failure(failure: &AgentError) -> Self {
        match failure {
            // The earlier action must be finished first, so report that one.
            AgentError::Notebook(IntentStoreError::NotOver(first)) => {
                let mut response = Self::from_record(first).with("detail", &failure.to_string());
                response.is_error = true;
                response.with("outcome", &Outcome::InProgress).with("next", &Outcome::InProgress.rule().then)
            }
            AgentError::Call(error) => Self::from_error(error),
            AgentError::Notebook(IntentStoreError::NoSuchNote) => Self::from_outcome(Outcome::Unknown)
                .with("detail", &failure.to_string())
                .with("next", &"Check the key: `list_mine` shows the keys of unfinished operations."),
            // A request may have been sent before the failure.
            AgentError::Notebook(_) | AgentError::NoOperation | _ => {
                Self::from_outcome(Outcome::Unknown).with("detail", &failure.to_string())
            }
        }
    }

    /// Creates a response for a failed API call.
    pub(super) fn from_error(error: &Error) -> Self {
        let mut response = Self::from_outcome(Outcome::of_error(error)).with("detail", &error.to_string());
        response.is_error = true;
        match error.problem() {
            Some(problem) => response.with("problem", problem).with("advice", &problem.error.advice()),
            None => response,
        }
    }

    fn from_outcome(outcome: Outcome) -> Self {
        let is_error = matches!(outcome, Outcome::Refused | Outcome::Changed);
        Self { is_error, ..Self::of("outcome", &outcome) }.with("next", &outcome.rule().then)
    }

    /// Clears the error flag and sets the next step, for an outcome that the caller requested.
    pub(super) fn into_success(self, next: &str) -> Self {
        Self { is_error: false, ..self.with("next", &next) }
    }

    /// Adds or replaces a field.
    pub(super) fn with(mut self, name: &str, value: &impl Serialize) -> Self {
        self.members.insert(name.to_owned(), json!(value));
        self
    }
}

impl From<ToolResponse> for CallToolResult {
    fn from(response: ToolResponse) -> Self {
        let ToolResponse { members, is_error } = response.with("rules", &RULES);
        let members = Value::Object(members);
        if is_error { Self::structured_error(members) } else { Self::structured(members) }
    }
}
