//! What a model is told: what became of it, under which key, what to do next, and the rules of repeating every time.
use ringfence_client::{
    Error,
    agent::{AgentError, Heard, Note, NotebookError, Outcome, RULES},
};
use rmcp::model::CallToolResult;
use serde::Serialize;
use serde_json::{Map, Value, json};

/// One answer on its way.
#[derive(Debug)]
pub(super) struct Told {
    members: Map<String, Value>,
    is_error: bool,
}

impl Told {
    /// What was read, or was done under no key.
    pub(super) fn of(name: &str, value: &impl Serialize) -> Self {
        Self { members: Map::new(), is_error: false }.with(name, value)
    }

    /// How an intended action stands.
    pub(super) fn of_note(note: &Note) -> Self {
        let outcome = note.outcome();
        let told = Self::came_to(outcome).with("key", &note.key.as_str()).with("slot", &note.slot);
        match note.standing.as_ref().map(|standing| &standing.heard) {
            Some(Heard::Operation(operation)) => told.with("operation", operation),
            Some(Heard::Lease(lease)) => told.with("lease", lease),
            Some(Heard::Problem(problem)) => told.with("problem", problem),
            Some(Heard::Silence(what)) => told.with("detail", what),
            None => told,
        }
    }

    /// Why there is nothing else to tell.
    pub(super) fn of_failure(failure: &AgentError) -> Self {
        match failure {
            // The earlier one is what has to be looked after now.
            AgentError::Notebook(NotebookError::NotOver(first)) => {
                let mut told = Self::of_note(first).with("detail", &failure.to_string());
                told.is_error = true;
                told.with("outcome", &Outcome::InProgress).with("next", &Outcome::InProgress.rule().then)
            }
            AgentError::Call(error) => Self::of_error(error),
            AgentError::Notebook(NotebookError::NoSuchNote) => Self::came_to(Outcome::Unknown)
                .with("detail", &failure.to_string())
                .with("next", &"Check the key: `list_mine` shows the keys of unfinished operations."),
            // Something may have been sent before that.
            AgentError::Notebook(_) | AgentError::NoOperation | _ => {
                Self::came_to(Outcome::Unknown).with("detail", &failure.to_string())
            }
        }
    }

    /// A call that gave no result.
    pub(super) fn of_error(error: &Error) -> Self {
        let mut told = Self::came_to(Outcome::of_error(error)).with("detail", &error.to_string());
        told.is_error = true;
        match error.problem() {
            Some(problem) => told.with("problem", problem).with("advice", &problem.error.advice()),
            None => told,
        }
    }

    fn came_to(outcome: Outcome) -> Self {
        let is_error = matches!(outcome, Outcome::Refused | Outcome::Changed);
        Self { is_error, ..Self::of("outcome", &outcome) }.with("next", &outcome.rule().then)
    }

    /// The same where it is just what was asked for.
    pub(super) fn wished_for(self, next: &str) -> Self {
        Self { is_error: false, ..self.with("next", &next) }
    }

    /// The same with one member more, or with another value of it.
    pub(super) fn with(mut self, name: &str, value: &impl Serialize) -> Self {
        self.members.insert(name.to_owned(), json!(value));
        self
    }
}

impl From<Told> for CallToolResult {
    fn from(told: Told) -> Self {
        let Told { members, is_error } = told.with("rules", &RULES);
        let members = Value::Object(members);
        if is_error { Self::structured_error(members) } else { Self::structured(members) }
    }
}
