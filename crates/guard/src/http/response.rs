//! HTTP responses for errors, operation results and versioned resources.
use crate::{
    error::GuardError,
    idempotency::{
        command::Command,
        response::{Done, Outcome},
    },
    precondition::etag::Version,
    refusal::Refusal,
    telemetry::requests::UncountedRejection,
};
use crate::{
    headers::{KEPT_HEADERS, VERSION_HEADER},
    idempotency::extent::{add_members, with_members},
};
use axum_core::response::{IntoResponse, Response};
use http::{
    HeaderMap, HeaderName, HeaderValue, StatusCode,
    header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, RETRY_AFTER, WWW_AUTHENTICATE},
};
use ringfence_protocol::{ErrorCode, Problem, REPLAYED_HEADER, RESOURCE_HEADER, problem::Resolver};
use serde::Deserialize;

/// An `application/problem+json` error response. Never cacheable, as RFC 6585 §3 requires for 428.
#[derive(Debug)]
pub struct Rejection(Box<Problem>);

impl Rejection {
    /// Returns the problem in the response body.
    #[must_use]
    pub const fn problem(&self) -> &Problem {
        &self.0
    }
}

impl From<Problem> for Rejection {
    fn from(problem: Problem) -> Self {
        Self(Box::new(problem))
    }
}

impl From<Refusal> for Rejection {
    fn from(refusal: Refusal) -> Self {
        Problem::from(refusal).into()
    }
}

/// Logs store errors without exposing them to the client.
impl<E: std::error::Error + 'static> From<GuardError<E>> for Rejection {
    fn from(error: GuardError<E>) -> Self {
        if let GuardError::Store(source) | GuardError::Uncertain(source) = &error {
            tracing::error!(error = source as &dyn std::error::Error, "guard store failed");
        }
        #[cfg(any(feature = "postgres", feature = "sqlx"))]
        if matches!(&error, GuardError::Store(source) if crate::postgres::driver::is_outage(source)) {
            let detail = "the database is unavailable; retry with the same idempotency key";
            return Problem::new(ErrorCode::Busy, detail).into();
        }
        error.into_problem().into()
    }
}

impl IntoResponse for Rejection {
    fn into_response(self) -> Response {
        let mut problem = *self.0;
        let kept = take_kept_headers(&mut problem);
        let body = match problem.members {
            Some(_) => with_members(&problem).to_string().into_bytes(),
            None => serde_json::to_vec(&problem).expect("a problem always serializes to JSON"),
        };
        let mut response = Response::new(body.into());
        *response.status_mut() =
            StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        append_valid(headers, kept);
        if let Some((name, value)) = extra_header(&problem) {
            headers.insert(name, value);
        }

        response.extensions_mut().insert(UncountedRejection(problem.error));
        if problem.error == ErrorCode::ApprovalRequired {
            response.extensions_mut().insert(MissingApproval(problem));
        } else if is_conflict(problem.error) {
            response.extensions_mut().insert(Conflict(problem));
        }
        response
    }
}

/// Takes the headers out of an `answer_too_large`, which has no other member.
fn take_kept_headers(problem: &mut Problem) -> Vec<(String, String)> {
    let members = problem.members.take_if(|_| problem.error == ErrorCode::AnswerTooLarge);
    members.and_then(|members| Vec::deserialize(&members.value()[KEPT_HEADERS]).ok()).unwrap_or_default()
}

fn append_valid(headers: &mut HeaderMap, pairs: Vec<(String, String)>) {
    for (name, value) in pairs {
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) {
            headers.append(name, value);
        }
    }
}

/// A response extension that identifies a write conflict to the layer.
#[derive(Clone)]
struct Conflict(Problem);

/// A response extension that lets the layer add the command which needs approval.
#[derive(Clone)]
struct MissingApproval(Problem);

/// Adds to `approval_required` what its caller must have approved, unless the error is about another row.
pub(super) fn describe_approval(command: &Command, read_positions: Option<&str>, response: &mut Response) {
    let Some(MissingApproval(problem)) = response.extensions_mut().remove() else { return };
    if problem.resource.as_deref() == Some(command.request().resource.as_str()) {
        let mut body = serde_json::json!(problem);
        command.extent.add_to(&mut body);
        add_members(&problem, &mut body);
        body["action"] = command.request().action.as_str().into();
        body["command"] = command.form().clone();
        if let Some(positions) = read_positions {
            body["read_positions"] = positions.into();
        }
        *response.body_mut() = body.to_string().into();
        response.headers_mut().remove(http::header::CONTENT_LENGTH);
    }
}

pub(super) fn name_resource(resource: &str, response: &mut Response) {
    if let Ok(name) = HeaderValue::from_str(resource) {
        response.headers_mut().entry(RESOURCE_HEADER).or_insert(name);
    }
}

/// Returns whether the route chooses the resolver for this error. Other codes have a fixed resolver.
const fn is_conflict(error: ErrorCode) -> bool {
    matches!(error, ErrorCode::StaleVersion | ErrorCode::StaleFence)
}

/// Applies the route's resolver to a conflict response.
pub(super) fn apply_resolver(resolver: Resolver, mut response: Response) -> Response {
    match response.extensions_mut().remove::<Conflict>() {
        Some(Conflict(mut problem)) if problem.resolver != resolver => {
            problem.resolver = resolver;
            Rejection::from(problem).into_response()
        }
        Some(_) | None => response,
    }
}

/// Returns the `WWW-Authenticate`, `Ringfence-Resource` or `Retry-After` header for a problem, if any.
fn extra_header(problem: &Problem) -> Option<(HeaderName, HeaderValue)> {
    if problem.status == 401 {
        return Some((WWW_AUTHENTICATE, HeaderValue::from_static("Ringfence-Grant")));
    }
    // The header asks the client for a version, which does not resolve a conflict of read positions.
    if matches!(problem.error, ErrorCode::StaleVersion | ErrorCode::PreconditionRequired)
        && problem.resources.is_none()
    {
        return Some((HeaderName::from_static(RESOURCE_HEADER), problem.resource.as_ref()?.parse().ok()?));
    }
    let seconds = problem.retry_after_ms?.div_ceil(1000);
    Some((RETRY_AFTER, seconds.into()))
}

/// The header that reports a response's origin: `created`, `replayed`, `reused` or `previewed`.
pub const OUTCOME_HEADER: &str = "ringfence-outcome";

/// The header that reports a published route's retry policy: `never`, or for example
/// `same-key; for_ms=86400000`.
pub const RETRY_HEADER: &str = "ringfence-retry";

/// The first request receives the full response. Retries receive the stored part, flagged as replayed.
impl IntoResponse for Done {
    fn into_response(self) -> Response {
        let Self { outcome, response: reply, .. } = self;
        let mut response = Response::new(reply.body.into());
        let Ok(status) = StatusCode::from_u16(reply.status) else {
            return internal("the handler returned an invalid HTTP status code").into_response();
        };
        *response.status_mut() = status;
        let headers = response.headers_mut();
        append_valid(headers, reply.headers);
        let replayed = if outcome == Outcome::Replayed { "true" } else { "false" };
        headers.insert(REPLAYED_HEADER, HeaderValue::from_static(replayed));
        headers.insert(OUTCOME_HEADER, HeaderValue::from_static(outcome.as_str()));
        response
    }
}

/// A response for a specific version of a resource.
///
/// Sets a strong `ETag` and `Ringfence-Version`. Also sets `Cache-Control: no-transform`, because a
/// compressing proxy would change or weaken the tag.
#[derive(Debug, Clone, Copy)]
pub struct Versioned<R>(pub Version, pub R);

impl<R: IntoResponse> IntoResponse for Versioned<R> {
    fn into_response(self) -> Response {
        let Self(version, inner) = self;
        let mut response = inner.into_response();
        let headers = response.headers_mut();
        if let Ok(tag) = HeaderValue::from_str(&version.etag()) {
            headers.insert(ETAG, tag);
        }
        headers.insert(VERSION_HEADER, version.get().into());
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-transform"));
        response
    }
}

/// A `304 Not Modified` response. Wrap it in [`Versioned`].
#[derive(Debug, Clone, Copy)]
pub struct NotModified;

impl IntoResponse for NotModified {
    fn into_response(self) -> Response {
        StatusCode::NOT_MODIFIED.into_response()
    }
}

/// Logs an internal error and returns a generic response.
pub(super) fn internal(what: &'static str) -> Rejection {
    tracing::error!("{what}");
    Problem::new(ErrorCode::Internal, "internal service error; check the service's log").into()
}
