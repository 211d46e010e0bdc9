//! Preview (dry run) responses: the canonical command, and the error that the write would return, if any.
use super::{
    attempt::Attempt,
    extent::{add_members, with_members},
    response::{Done, Outcome, WriteResponse},
};
use crate::{
    error::GuardError,
    precondition::{Expected, etag::Version},
    refusal::{MissingVersion, Reason, Refusal},
};
use ringfence_protocol::{ErrorCode, OperationState, Problem};
use serde_json::json;

/// Builds the preview result from the observed version and any rejection.
pub(crate) fn build_result<E>(
    attempt: &Attempt,
    seen: Option<Version>,
    refused: Option<GuardError<E>>,
) -> Result<Done, GuardError<E>> {
    let resource = &attempt.command.request().resource;
    let refused = match refused {
        // The client sent no version, so report it as missing rather than stale.
        Some(GuardError::Refused(Refusal { reason: Reason::StaleVersion { .. }, .. }))
            if attempt.expected.as_ref().is_some_and(Expected::is_unstated) =>
        {
            Some(Problem::from(MissingVersion::Missing))
        }
        Some(error @ (GuardError::Busy | GuardError::Store(_) | GuardError::Uncertain(_))) => {
            return Err(error);
        }
        Some(error) => Some(error.about(resource).into_problem()),
        None => None,
    };
    let response = response_of(attempt, seen, refused.as_ref())?;
    Ok(Done { outcome: Outcome::Previewed, state: OperationState::Queued, response })
}

fn response_of(
    attempt: &Attempt,
    seen: Option<Version>,
    refused: Option<&Problem>,
) -> Result<WriteResponse, Problem> {
    let command = &attempt.command;
    let mut preview = json!({
        "command": command.form(),
        "fingerprint": attempt.fingerprint,
        "resource": command.request().resource,
        "action": command.request().action,
        "version": seen.map(|version| version.get().to_string()),
        "refused": refused.map(with_members),
    });
    command.extent.add_to(&mut preview);
    if let Some(problem) = refused.filter(|problem| problem.error == ErrorCode::ApprovalRequired) {
        add_members(problem, &mut preview);
    }
    Ok(WriteResponse::json(200, &preview)?.with_header("cache-control", "no-store"))
}
