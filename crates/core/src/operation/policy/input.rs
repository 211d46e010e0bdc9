//! An operation as policy sees it: its parts, each of which is one action on one resource.
use alloc::{
    format,
    string::{String, ToString},
    vec::Vec,
};
use ringfence_protocol::{
    Action, ResourceId, Scope,
    api::{ChangeSummary, CreateOperation, Json, Operation, Step},
};

/// One action on one resource.
pub(crate) struct Part<'a> {
    pub(crate) resource: &'a ResourceId,
    pub(crate) action: &'a Action,
    pub(super) command: Option<&'a Json>,
    /// Whether the write is conditional on an expected version, or on the version that the preceding step
    /// produced.
    pub(crate) is_versioned: bool,
    /// Whether this is a compensation, which runs only if a later part fails.
    pub(super) takes_back: bool,
    /// Whether this is a further action of the first part's write.
    pub(super) is_further: bool,
    /// The path of the command in the request.
    pub(super) field: String,
}

fn parts<'a>(whole: Part<'a>, steps: &'a [Step], others: &'a [ResourceId]) -> Vec<Part<'a>> {
    // If there are steps, the top-level action only names them and is not executed.
    let is_done = steps.is_empty();
    let steps = steps.iter().enumerate().flat_map(|(at, step)| parts_of_step(at, step));
    let others: Vec<_> =
        others.iter().map(|resource| Part { resource, field: whole.field.clone(), ..whole }).collect();
    is_done.then_some(whole).into_iter().chain(steps).chain(others).collect()
}

fn with_further_actions<'a>(mut parts: Vec<Part<'a>>, actions: &'a [Action]) -> Vec<Part<'a>> {
    for action in actions {
        let further = parts.first().map(|whole| Part {
            action,
            is_further: true,
            field: whole.field.clone(),
            ..*whole
        });
        parts.extend(further);
    }
    parts
}

/// Adds the other names of a gateway write, so that the rules on either match.
fn with_aliases<'a>(mut parts: Vec<Part<'a>>, aliases: &'a [ResourceId]) -> Vec<Part<'a>> {
    for resource in aliases {
        let alias = parts.first().map(|whole| Part { resource, field: whole.field.clone(), ..*whole });
        parts.extend(alias);
    }
    parts
}

/// Returns a step and its compensation. The same lease, policy and approval must cover both.
fn parts_of_step(at: usize, step: &Step) -> [Part<'_>; 2] {
    let Step { resource, action, command, expected_version, compensation } = step;
    let forth = Part {
        resource,
        action,
        command: Some(command),
        is_versioned: expected_version.is_some(),
        takes_back: false,
        is_further: false,
        field: format!("steps[{at}].command"),
    };
    let back = Part {
        resource,
        action: &compensation.action,
        command: Some(&compensation.command),
        is_versioned: true,
        takes_back: true,
        is_further: false,
        field: format!("steps[{at}].compensation.command"),
    };
    [forth, back]
}

/// The properties of an operation that policy evaluates.
pub(super) struct PolicyInput<'a> {
    pub(super) parts: Vec<Part<'a>>,
    /// The top-level resource and action, if the operation has steps.
    pub(super) top_level: Option<(&'a ResourceId, &'a Action)>,
    pub(super) aliases: &'a [ResourceId],
    pub(super) covers: &'a [Scope],
    /// An action that applies to the covered scopes, but to no part.
    pub(super) covered_action: Option<Action>,
    /// Further such actions, in each spelling that a rule has.
    pub(super) row_actions: Vec<Action>,
    pub(super) summary: Option<&'a ChangeSummary>,
    pub(super) has_business_key: bool,
    pub(super) is_rollback: bool,
}

impl<'a> From<&'a CreateOperation> for PolicyInput<'a> {
    fn from(request: &'a CreateOperation) -> Self {
        let whole = Part {
            resource: &request.resource,
            action: &request.action,
            command: request.command.as_ref(),
            is_versioned: request.expected_version.is_some(),
            takes_back: false,
            is_further: false,
            field: "command".to_string(),
        };
        let parts = parts(whole, &request.steps, &request.other_resources);
        Self {
            parts: with_aliases(with_further_actions(parts, &request.further_actions), &request.aliases),
            covers: &request.covers,
            covered_action: None,
            row_actions: Vec::new(),
            summary: request.summary.as_ref(),
            top_level: (!request.steps.is_empty()).then_some((&request.resource, &request.action)),
            aliases: &request.aliases,
            has_business_key: request.business_key.is_some(),
            is_rollback: request.undoes.is_some(),
        }
    }
}

impl<'a> From<&'a Operation> for PolicyInput<'a> {
    fn from(operation: &'a Operation) -> Self {
        Self {
            parts: with_aliases(parts_of_operation(operation), &operation.aliases),
            top_level: (!operation.steps.is_empty()).then_some((&operation.resource, &operation.action)),
            aliases: &operation.aliases,
            covers: &operation.covers,
            covered_action: None,
            row_actions: Vec::new(),
            summary: operation.summary.as_ref(),
            has_business_key: operation.business_key.is_some(),
            is_rollback: operation.undoes.is_some(),
        }
    }
}

pub(crate) fn parts_of_operation(operation: &Operation) -> Vec<Part<'_>> {
    let whole = Part {
        resource: &operation.resource,
        action: &operation.action,
        command: operation.command.as_ref(),
        is_versioned: operation.expected_version.is_some(),
        takes_back: false,
        is_further: false,
        field: "command".to_string(),
    };
    with_further_actions(
        parts(whole, &operation.steps, &operation.other_resources),
        &operation.further_actions,
    )
}
