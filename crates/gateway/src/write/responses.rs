//! The responses to a write, for each state of its operation.
use super::decide::Rejection;
use crate::{
    response::{self, Buffered},
    syntax::{exec::ADVICE, headers::set},
};
use axum::{
    Json,
    response::{IntoResponse, Response},
};
use http::HeaderMap;
use ringfence_protocol::{
    CREATED_HEADER, ErrorCode, OperationState, Problem, REPLAYED_HEADER,
    api::{CancelReason, Operation},
    gateway::GatewayClaim,
};
use serde_json::{Value, json};

fn operation_problem(operation: &Operation, code: ErrorCode, detail: &str) -> Problem {
    let mut problem =
        Problem::new(code, format!("{} {detail}", operation.id)).with_resource(operation.resource.as_str());
    problem.operation = Some(operation.id);
    problem.state = Some(operation.state);
    problem
}

fn unknown_outcome(operation: &Operation) -> Problem {
    let advice = response::advise_on_unknown_outcome(Some(operation.id), Some("retry with the same key"));
    let detail = format!("may have taken effect; {advice}");
    let mut problem = operation_problem(operation, ErrorCode::OutcomeUnknown, &detail);
    problem.state = Some(OperationState::Unknown);
    problem.title = "The outcome of this write is unknown".into();
    problem
}

/// The error for a request whose business key belongs to a different one that has not been sent.
fn holds_business_key(operation: &Operation) -> Problem {
    let is_pending = operation.state == OperationState::AwaitingApproval;
    operation_problem(
        operation,
        if is_pending { ErrorCode::ApprovalPending } else { ErrorCode::OperationInProgress },
        &format!(
            "is {} and has this business key, but its content differs from this request; retry once it has ended, \
             or cancel it with `ringfence op cancel`",
            operation.state
        ),
    )
}

/// The origin of a request's idempotency key.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Key<'a> {
    Client,
    /// The gateway may have made it, and the client must send it with a retry.
    Generated(&'a str),
    /// The cluster recognizes a retry without one.
    None,
}

fn transparent_advice(operation: &Operation, retry_helps: bool) -> String {
    response::advise_on_unknown_outcome(Some(operation.id), retry_helps.then_some("retry the request"))
}

/// Adds the advice to an upstream's own response, such as a 504, which reads as if nothing had happened.
pub(super) fn with_unknown_advice(
    mut response: Response,
    operation: &Operation,
    retry_helps: bool,
) -> Response {
    let (id, advice) = (operation.id, transparent_advice(operation, retry_helps));
    let text = format!("{id} may have taken effect despite the upstream's error; {advice}");
    response::set_text(response.headers_mut(), ADVICE, &text);
    response
}

/// The error in transparent mode for an unknown outcome, if the upstream gave no response to pass on.
pub(super) fn unknown_without_response(
    operation: &Operation,
    retry_helps: bool,
    refusal: Option<&Problem>,
) -> Response {
    let advice = transparent_advice(operation, retry_helps);
    let refusal =
        refusal.map(|refusal| format!(" (it was not resent: {})", refusal.detail)).unwrap_or_default();

    let mut problem = unknown_outcome(operation);
    problem.detail = format!(
        "{}, sent at {}, may have taken effect{refusal}; {advice}",
        operation.id, operation.created_at
    );

    if retry_helps {
        problem.status = 503;
        problem.retryable = true;
        problem.retry_after_ms = Some(1000);
    } else if let Some(status) = operation.result.as_ref().and_then(|result| result.status) {
        problem.detail += &format!(
            ". The upstream responded with {status}; if that means that nothing happened, add it to the route's `status.no_effect`"
        );
    }
    response::problem(&problem)
}

/// The response for a write of unknown outcome that can be neither resent nor resolved any more.
pub(super) fn archived(operation: &Operation) -> Response {
    let detail = "may have taken effect, and has been archived; ask a person to check the upstream, and only if it did not, send the request with a new key";
    labelled(
        response::problem(&operation_problem(operation, ErrorCode::OutcomeUnknown, detail)),
        operation,
        operation.state,
        false,
    )
}

fn canceled(operation: &Operation, key: Key<'_>) -> Problem {
    let code = match operation.cancel_reason {
        Some(CancelReason::ApprovalExpired) => ErrorCode::ApprovalExpired,
        Some(CancelReason::ApprovalDenied) => ErrorCode::ApprovalDenied,
        Some(CancelReason::StaleRead) => ErrorCode::StaleVersion,
        Some(CancelReason::NotSent) if matches!(key, Key::None) => ErrorCode::Busy,
        _ => ErrorCode::Canceled,
    };

    let why = operation.detail.as_ref().map_or("", |detail| detail.as_str());
    let advice = if let Key::None = key {
        "the next such request is a new write"
    } else {
        "a new request needs a new key"
    };
    let mut problem = operation_problem(operation, code, &format!("was not sent ({why}); {advice}"));
    // The stored detail of a denial is a fixed sentence, a colon and the approver's words.
    if let Some((_, reason)) = why.split_once(": ").filter(|_| code == ErrorCode::ApprovalDenied) {
        problem.members = Some((&serde_json::json!({"denial": reason})).into());
    }
    problem
}

/// Explains a rejection.
pub(crate) fn rejected(operation: &Operation, rejection: Rejection, key: Key<'_>) -> Problem {
    let retry = match key {
        Key::Client => "retry with the same key".to_owned(),
        Key::Generated(key) => format!("retry with the same key (Idempotency-Key: {key})"),
        Key::None => "send the same request again later".to_owned(),
    };
    let conflict = |detail| operation_problem(operation, ErrorCode::FingerprintConflict, detail);

    match rejection {
        Rejection::KeyReused => conflict(
            "has this key, but its headers, URL or body differ; send that request unchanged, or use a new key",
        ),
        Rejection::Redirected => conflict(
            "was shown to its approver with another URL, account or command line than is configured now; use a \
             new key",
        ),
        Rejection::BusinessKeyHeld => holds_business_key(operation),
        Rejection::BusinessKeyUsed => {
            let mut problem = conflict(&format!(
                "has {} with this business key, but its headers, URL or body differ, so this request was not sent; \
                 to get its response, send it unchanged",
                operation.state
            ));
            problem.field = Some("business_key".into());
            problem
        }
        Rejection::Canceled => canceled(operation, key),
        Rejection::AwaitingApproval => {
            let approval = operation.approval.map(|id| id.to_string()).unwrap_or_default();
            let detail = format!("is waiting for approval {approval}; {retry}");
            operation_problem(operation, ErrorCode::ApprovalPending, &detail)
        }
        Rejection::InProgress => {
            operation_problem(operation, ErrorCode::OperationInProgress, &format!("is in progress; {retry}"))
        }
        Rejection::Unknown => unknown_outcome(operation),
    }
}

/// Names the scope and action of the lease that a write lacks.
pub(super) fn needs_lease(claim: &GatewayClaim) -> Response {
    let scope = format!("{}{}", claim.resource, if claim.needs_subtree { "/**" } else { "" });
    let detail = format!("the run holds no lease on {scope}; acquire one, then retry with the same key");
    let mut response = response::problem(&Problem::new(ErrorCode::OutOfScope, detail).with_resource(scope));
    set(response.headers_mut(), "ringfence-action", &claim.action);
    response
}

pub(super) fn labelled(
    mut response: Response,
    operation: &Operation,
    state: OperationState,
    replayed: bool,
) -> Response {
    set(response.headers_mut(), "ringfence-operation", &operation.id);
    set(response.headers_mut(), "ringfence-state", &state);
    set(response.headers_mut(), REPLAYED_HEADER, &replayed);
    response
}

/// `upstream` has the headers of the response that cannot be returned.
pub(super) fn without_body(operation: &Operation, upstream: &HeaderMap) -> Response {
    let mut response = response::problem(&operation_problem(
        operation,
        ErrorCode::AnswerTooLarge,
        &format!(
            "is {}, but its response was too large, compressed or confidential; read the resource instead",
            operation.state
        ),
    ));
    if let Some(created) = upstream.get(CREATED_HEADER) {
        response.headers_mut().insert(CREATED_HEADER, created.clone());
    }
    response
}

/// Describes a response that did not settle the write, such as a 202 with the ID of a job.
fn describe_response(upstream: &Buffered) -> Value {
    let mut description = upstream.to_json();
    description["status"] = upstream.status.as_u16().into();
    description
}

fn with_headers_of(mut response: Response, upstream: &Buffered) -> Response {
    for name in ["location", "retry-after", response::MASKED_HEADER] {
        if let Some(value) = upstream.headers.get(name) {
            response.headers_mut().insert(name, value.clone());
        }
    }
    response
}

/// Returns the response for an unknown outcome, given the upstream's latest or stored one.
pub(super) fn unsettled(operation: &Operation, upstream: Option<&Buffered>) -> Response {
    let mut problem = unknown_outcome(operation);
    let Some(upstream) = upstream else { return response::problem(&problem) };

    let status = upstream.status.as_u16();
    if let Some(cause) = upstream.explain_incomplete() {
        problem.detail += &format!(" ({cause})");
    } else if !upstream.forbids_resend && status < 400 {
        problem.detail += &format!(
            ". The upstream responded with {status}; if that means success, set `status.succeeded = [{status}]` on the route"
        );
    }
    with_headers_of(response::problem_with(&problem, [("upstream", describe_response(upstream))]), upstream)
}

pub(super) fn replay(operation: &Operation) -> Response {
    let result = operation.result.as_ref();
    let stored = result.and_then(Buffered::from_result).and_then(Buffered::into_response);
    let response = stored.unwrap_or_else(|| replay_without_stored_response(operation));
    labelled(response, operation, operation.state, true)
}

fn replay_without_stored_response(operation: &Operation) -> Response {
    // The upstream's own response has settled the write, but was not stored in full.
    if operation.resolved_by.is_none() && operation.result.is_some() {
        let stored = operation.result.as_ref().and_then(Buffered::from_result);
        return without_body(operation, &stored.map(|it| it.headers).unwrap_or_default());
    }

    let unconfirmed = operation.result.as_ref().and_then(Buffered::unconfirmed);
    let upstream = unconfirmed.map(|upstream| ("upstream", describe_response(&upstream)));
    if operation.state != OperationState::Succeeded {
        let detail = "was resolved as failed; use a new key to try again";
        let problem = operation_problem(operation, ErrorCode::InvalidTransition, detail);
        return response::problem_with(&problem, upstream);
    }

    let mut body = json!({"operation": operation.id, "state": operation.state});
    if let Some((name, value)) = upstream {
        body[name] = value;
    }
    Json(body).into_response()
}
