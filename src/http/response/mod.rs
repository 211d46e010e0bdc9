//! Conversion of handler results to HTTP responses.
//!
//! Handlers return [`ApiResponse`] or [`ApiError`]. The middleware renders error bodies last, because they include
//! the request ID. Details of internal errors are logged and never sent to the client.
pub(crate) mod large;

use crate::{
    raft::{MembersError, Unavailable},
    stages::Stage,
};
use axum::{
    body::Body,
    http::{
        HeaderName, HeaderValue, StatusCode,
        header::{CONTENT_TYPE, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE},
    },
    response::{IntoResponse, Response},
};
use ringfence_core::{Refusal, Reply};
use ringfence_protocol::{
    ErrorCode, KEY_WARNING_HEADER, Problem, REPLAYED_HEADER, ResourceId, api::LastWrite,
    idempotency::KeyWarning, problem::Applied,
};
use serde::Serialize;

/// Initial header capacity. The header and body capacities fit a lease with its grant without reallocating.
const HEADER_CAPACITY: usize = 8;
const BODY_CAPACITY: usize = 1280;

/// Response extension with the log index to report in `Ringfence-Revision`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResponseIndex(pub(crate) u64);

/// A successful response with a JSON body.
#[derive(Debug)]
pub(crate) struct ApiResponse<T> {
    /// Response body.
    pub(crate) body: T,
    /// Log index of the state that produced the response.
    pub(crate) index: u64,
    /// Location of the created object. If set, the status is `201`, or `202` if it is pending.
    pub(crate) location: Option<String>,
    /// Whether the request was accepted but has not completed.
    pub(crate) pending: bool,
    /// Whether this replays an earlier request with the same idempotency key. `None` if no key was sent.
    pub(crate) replayed: Option<bool>,
    /// Reason why the idempotency key is a poor identifier, if any.
    pub(crate) key_warning: Option<KeyWarning>,
}

impl<T> ApiResponse<T> {
    /// Creates a `200` response from the state at `index`.
    pub(crate) const fn ok(body: T, index: u64) -> Self {
        Self { body, index, location: None, pending: false, replayed: None, key_warning: None }
    }

    /// Sets status `201` and the location of the created object.
    pub(crate) fn created_at(mut self, location: String) -> Self {
        self.location = Some(location);
        self
    }

    /// Sets status `202` and the location to poll for the outcome.
    pub(crate) fn pending_at(mut self, location: String) -> Self {
        self.location = Some(location);
        self.pending = true;
        self
    }

    /// Sets whether the response replays an earlier outcome.
    pub(crate) const fn replayed(mut self, replayed: Option<bool>) -> Self {
        self.replayed = replayed;
        self
    }
}

impl<T: Serialize> IntoResponse for ApiResponse<T> {
    fn into_response(self) -> Response {
        let status = match (&self.location, self.pending) {
            (_, true) => StatusCode::ACCEPTED,
            (Some(_), false) => StatusCode::CREATED,
            (None, false) => StatusCode::OK,
        };
        let mut response = match Stage::Encode.timed(|| encode_json(&self.body)) {
            Ok(json) => with_body(status, "application/json", json),
            Err(error) => ApiError::internal("failed to serialize the response", error).into_response(),
        };
        let headers = response.headers_mut();
        if let Some(location) = self.location.and_then(|location| HeaderValue::try_from(location).ok()) {
            headers.insert(LOCATION, location);
        }
        if let Some(replayed) = self.replayed {
            let replayed = if replayed { "true" } else { "false" };
            headers.insert(HeaderName::from_static(REPLAYED_HEADER), HeaderValue::from_static(replayed));
        }
        if let Some(warning) = self.key_warning {
            let warning = HeaderValue::from_static(warning.as_str());
            headers.insert(HeaderName::from_static(KEY_WARNING_HEADER), warning);
        }
        response.extensions_mut().insert(ResponseIndex(self.index));
        response
    }
}

/// A successful response without a body.
#[derive(Debug)]
pub(crate) struct NoContent {
    /// Log index at which the request was applied.
    pub(crate) index: u64,
}

impl IntoResponse for NoContent {
    fn into_response(self) -> Response {
        let mut response = StatusCode::NO_CONTENT.into_response();
        response.extensions_mut().insert(ResponseIndex(self.index));
        response
    }
}

/// Builds a response with the given status, content type and body.
pub(crate) fn with_body(status: StatusCode, content_type: &'static str, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().reserve(HEADER_CAPACITY);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Serializes a response body as JSON.
pub(crate) fn encode_json(body: &impl Serialize) -> serde_json::Result<Vec<u8>> {
    let mut json = Vec::with_capacity(BODY_CAPACITY);
    serde_json::to_writer(&mut json, body).map(|()| json)
}

/// Returns the problem for a rejection, with what the local state adds to its sentence. A rejection cannot carry that
/// itself, because older nodes must decode it.
pub(crate) fn explained(state: &ringfence_core::State, refusal: Refusal) -> Problem {
    // The conflict of a gateway write has the same code, and already names the run.
    let is_lease_conflict = matches!(refusal, Refusal::Conflict { .. } | Refusal::Abandoned { .. });
    let mut problem = ringfence_messages::problem(refusal);
    if is_lease_conflict
        && let Some(conflict) = problem.conflicts.iter().flatten().next()
        && let Some(name) = state.run_name(conflict.run)
    {
        problem.detail += &ringfence_messages::text::of_blocking_run(conflict, &name);
    }
    if problem.error == ErrorCode::LeaseEnded
        && let Some(lease) = problem.lease.filter(|lease| state.has_ended_with_lifetime(*lease))
    {
        problem.detail = ringfence_messages::text::of_lifetime_end(lease);
    }
    problem
}

/// An error response: the request failed or its outcome is unknown.
#[derive(Debug, Clone)]
pub(crate) struct ApiError {
    problem: Box<Problem>,
    index: Option<u64>,
}

impl ApiError {
    /// Attributes a 401 or 403 to the run that a gateway acts for, and not to the gateway's token.
    pub(crate) fn of_run(mut self) -> Self {
        if matches!(self.problem.status, 401 | 403) {
            self.problem.field.get_or_insert_with(|| "credential".to_owned());
        }
        self
    }

    /// Creates an error with the given code. `detail` describes this occurrence.
    pub(crate) fn new(error: ErrorCode, detail: impl Into<String>) -> Self {
        Problem::new(error, detail).into()
    }

    /// Logs an internal error and returns a response that omits its details.
    pub(crate) fn internal(what: &str, error: impl std::fmt::Display) -> Self {
        tracing::error!(what, %error, "internal error while handling a request");
        Self::new(ErrorCode::Internal, "internal server error; search the node's log for the request ID")
    }

    /// Reports a state machine reply whose type does not match the request.
    pub(crate) fn unexpected(reply: &Reply) -> Self {
        Self::internal("the state machine returned an unexpected reply type", format_args!("{reply:?}"))
    }

    /// Converts a rejection from the state machine.
    pub(crate) fn refused(refusal: Refusal) -> Self {
        ringfence_messages::problem(refusal).into()
    }

    /// Sets whether the request may have been applied.
    pub(crate) fn applied(mut self, applied: Applied) -> Self {
        self.problem.applied = Some(applied);
        self
    }

    /// Corrects a 503 that says that nothing was applied, if an earlier write of the same request was.
    pub(crate) fn after_write(self) -> Self {
        if self.problem.applied.is_some() { self.applied(Applied::Unknown) } else { self }
    }

    /// Sets the log index at which the request was rejected.
    pub(crate) const fn at(mut self, index: u64) -> Self {
        self.index = Some(index);
        self
    }

    /// Returns the resource and log index if the error reports that an approved version was superseded.
    pub(crate) fn superseded_resource(&self) -> Option<(ResourceId, u64)> {
        let Problem { error, operation, resource, .. } = &*self.problem;
        let is_approval = matches!(error, ErrorCode::ApprovalMismatch | ErrorCode::ApprovalRequired);
        operation.filter(|_| is_approval)?;
        Some((resource.as_ref()?.parse().ok()?, self.index?))
    }

    /// Returns the resource if the error reports that it does not have the expected version.
    pub(crate) fn stale_resource(&self) -> Option<ResourceId> {
        self.problem.resource.as_ref().filter(|_| self.code() == ErrorCode::StaleVersion)?.parse().ok()
    }

    /// Names the latest write of that resource.
    pub(crate) fn with_latest_write(mut self, change: ringfence_protocol::refusal::Change) -> Self {
        self.problem.detail +=
            &format!(". {} last wrote it at {} ({})", change.run, change.at, change.operation);
        self
    }

    /// Adds the resource's current version and changed fields.
    pub(crate) fn with_last_write(mut self, there: &LastWrite) -> Self {
        let fields = there.changed_fields.iter().map(ToString::to_string).collect();
        self.problem.current_etag = Some(there.version.to_string());
        self.problem.changed_fields = Some(fields);
        self
    }

    /// Returns the stable error code.
    pub(crate) const fn code(&self) -> ErrorCode {
        self.problem.error
    }

    /// Renders the problem response, including the request ID.
    pub(crate) fn render(mut self, request_id: &str) -> Response {
        self.problem.request_id = Some(request_id.to_owned());
        let status = StatusCode::from_u16(self.problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let json = serde_json::to_vec(&self.problem).unwrap_or_default();
        let mut response = with_body(status, "application/problem+json", json);
        if let Some(wait_ms) = self.problem.retry_after_ms {
            let seconds = HeaderValue::from(wait_ms.div_ceil(1000));
            response.headers_mut().insert(RETRY_AFTER, seconds);
        }
        if status == StatusCode::UNAUTHORIZED {
            // RFC 9110 §11.6.1: a 401 must include an authentication challenge.
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some(index) = self.index {
            response.extensions_mut().insert(ResponseIndex(index));
        }
        response
    }
}

impl From<Problem> for ApiError {
    fn from(problem: Problem) -> Self {
        Self { problem: Box::new(problem), index: None }
    }
}

impl From<Unavailable> for ApiError {
    fn from(why: Unavailable) -> Self {
        let (error, applied) = match why {
            Unavailable::NoLeader => (ErrorCode::NoLeader, Applied::No),
            Unavailable::Overloaded => (ErrorCode::Overloaded, Applied::No),
            Unavailable::StorageFull => (ErrorCode::StorageFull, Applied::No),
            Unavailable::ShuttingDown => (ErrorCode::ShuttingDown, Applied::No),
            Unavailable::Uncertain => (ErrorCode::OutcomeUncertain, Applied::Unknown),
        };
        Problem::new(error, why.to_string()).with_applied(applied).into()
    }
}

impl From<MembersError> for ApiError {
    fn from(why: MembersError) -> Self {
        let code = match &why {
            MembersError::Unavailable(why) => return (*why).into(),
            MembersError::InProgress => ErrorCode::OperationInProgress,
            MembersError::NotAMember(_) => ErrorCode::NotFound,
            MembersError::TooManyRetired(_) => ErrorCode::LimitExceeded,
            MembersError::Retired(_)
            | MembersError::OtherNode { .. }
            | MembersError::AddressTaken { .. }
            | MembersError::Unfit { .. }
            | MembersError::Votes(_)
            | MembersError::LastVoter(_)
            | MembersError::NoMajorityLeft { .. }
            | MembersError::HasNoVote(_)
            | MembersError::NotReadyToLead(_)
            | MembersError::LastWithJournal(_) => ErrorCode::InvalidTransition,
        };
        Self::new(code, why.to_string())
    }
}

impl IntoResponse for ApiError {
    /// Returns a placeholder. The middleware renders the body with the request ID.
    fn into_response(self) -> Response {
        let mut response = Response::new(Body::empty());
        *response.status_mut() =
            StatusCode::from_u16(self.problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        response.extensions_mut().insert(self);
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header<'a>(response: &'a Response, name: &str) -> Option<&'a str> {
        response.headers().get(name).map(|value| value.to_str().unwrap())
    }

    #[test]
    fn unavailable_errors_report_whether_the_request_was_applied() {
        for (why, error, applied) in [
            (Unavailable::NoLeader, ErrorCode::NoLeader, Applied::No),
            (Unavailable::Overloaded, ErrorCode::Overloaded, Applied::No),
            (Unavailable::StorageFull, ErrorCode::StorageFull, Applied::No),
            (Unavailable::ShuttingDown, ErrorCode::ShuttingDown, Applied::No),
            (Unavailable::Uncertain, ErrorCode::OutcomeUncertain, Applied::Unknown),
        ] {
            let failure = ApiError::from(why);
            assert_eq!((failure.code(), failure.problem.applied), (error, Some(applied)));
        }
    }

    #[test]
    fn retry_after_is_in_whole_seconds_rounded_up() {
        for (wait_ms, seconds) in [(1, "1"), (1000, "1"), (1001, "2")] {
            let mut problem = Problem::new(ErrorCode::Overloaded, "x");
            problem.retry_after_ms = Some(wait_ms);
            assert_eq!(header(&ApiError::from(problem).render("id"), "retry-after"), Some(seconds));
        }
    }

    #[test]
    fn internal_errors_do_not_leak_details() {
        let failure = ApiError::internal("reading", "secret detail at /var/lib");
        assert_eq!(failure.code(), ErrorCode::Internal);
        assert!(!failure.problem.detail.contains("secret"));
    }

    #[test]
    fn created_response_has_status_201_location_and_replay_header() {
        let reply = ApiResponse::ok(7, 3).created_at("/v1/runs/x".into()).replayed(Some(true));
        let response = reply.into_response();
        assert_eq!(response.status(), StatusCode::CREATED);
        assert_eq!(header(&response, "location"), Some("/v1/runs/x"));
        assert_eq!(header(&response, "idempotency-replayed"), Some("true"));
        assert_eq!(response.extensions().get::<ResponseIndex>().unwrap().0, 3);
        assert_eq!(header(&ApiResponse::ok(7, 3).into_response(), "idempotency-replayed"), None);
    }
}
