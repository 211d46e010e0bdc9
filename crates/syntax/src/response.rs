//! The responses with which the gateway and the proxy report their own errors.
use crate::headers::set;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use ringfence_protocol::{ErrorCode, Problem, problem::Applied};
use serde_json::{Value, json};

pub fn unavailable(detail: impl Into<String>) -> Problem {
    let mut problem = Problem::new(ErrorCode::Busy, detail).with_applied(Applied::No);
    problem.title = "The upstream is unavailable".into();
    problem
}

pub fn problem(problem: &Problem) -> Response {
    problem_with(problem, [])
}

/// `Ringfence-Error` distinguishes the gateway's errors from the upstream's. Many clients print only `message`.
pub fn problem_with(problem: &Problem, members: impl IntoIterator<Item = (&'static str, Value)>) -> Response {
    let mut body = json!(problem);
    members.into_iter().for_each(|(name, value)| body[name] = value);
    body["message"] = problem.detail.clone().into();
    let mut response = (
        StatusCode::from_u16(problem.status).unwrap_or(StatusCode::BAD_GATEWAY),
        [("content-type", "application/problem+json"), ("ringfence-error", problem.error.as_str())],
        body.to_string(),
    )
        .into_response();
    response.extensions_mut().insert(problem.clone());
    if let Some(wait_ms) = problem.retry_after_ms {
        set(response.headers_mut(), "retry-after", &wait_ms.div_ceil(1000));
    }
    // Only the endpoint of an MCP upstream has this error.
    if problem.error == ErrorCode::MethodNotAllowed {
        set(response.headers_mut(), "allow", "GET, POST");
    }
    if problem.status == 401 {
        set(
            response.headers_mut(),
            "www-authenticate",
            "Basic realm=\"ringfence\", Bearer realm=\"ringfence\"",
        );
    }
    response
}

/// Gives an error of the gateway the status and headers with which a client retries it only if that can help.
pub fn advise_on_retry(response: &mut Response) {
    let Some(mut problem) = response.extensions_mut().remove::<Problem>() else { return };
    if matches!(problem.error, ErrorCode::WriteSetConflict | ErrorCode::OperationInProgress) {
        (problem.status, problem.retry_after_ms) = (503, Some(1000));
        let (head, body) = self::problem(&problem).into_parts();
        response.headers_mut().extend(head.headers);
        (*response.status_mut(), *response.body_mut()) = (head.status, body);
    }
    // Some libraries retry a 409 unless one of these forbids it.
    for name in ["stripe-should-retry", "x-should-retry"] {
        set(response.headers_mut(), name, &matches!(problem.status, 429 | 503));
    }
    response.extensions_mut().insert(problem);
}
