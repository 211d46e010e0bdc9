//! Parsing of successful responses and problem details.
use crate::{clock::BootInstant, error::Error, transport::Chunks};
use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use http_body_util::{BodyExt, Limited};
use ringfence_protocol::{ErrorCode, KEY_WARNING_HEADER, Problem, REPLAYED_HEADER, REVISION_HEADER};
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::time::timeout;

/// Maximum size of an error response to a stream request, in bytes.
const MAX_ERROR_BODY_BYTES: usize = 1 << 20;

/// A successful response, with metadata from its headers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ApiResponse<T> {
    /// The body.
    pub body: T,
    /// The raw body, including fields that `T` does not have.
    pub raw: Bytes,
    /// The HTTP status, 200 to 299.
    pub status: u16,
    /// Whether this is a replay of an earlier request with the same key.
    pub replayed: bool,
    /// Warning code returned if the idempotency key is poorly chosen.
    pub key_warning: Option<String>,
    /// Opaque revision of the state that produced the response.
    pub revision: Option<String>,
    /// Request ID, as logged by the node.
    pub request_id: Option<String>,
    /// Version of the object read or written, if it has one.
    pub etag: Option<String>,
}

impl<T> ApiResponse<T> {
    /// Transforms the body and keeps the metadata.
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> ApiResponse<U> {
        ApiResponse {
            body: change(self.body),
            raw: self.raw,
            status: self.status,
            replayed: self.replayed,
            key_warning: self.key_warning,
            revision: self.revision,
            request_id: self.request_id,
            etag: self.etag,
        }
    }
}

/// A response with the send time of its request.
#[derive(Debug, Clone)]
pub(crate) struct Reply {
    pub(crate) response: ApiResponse<Bytes>,
    /// Time of the send that received this response.
    pub(crate) sent: BootInstant,
}

/// A classified HTTP response.
#[derive(Debug)]
pub(crate) enum ParsedResponse {
    Success(ApiResponse<Bytes>),
    Problem(Box<Problem>),
    /// A response from outside the API, such as a proxy's error page.
    Foreign {
        status: u16,
        detail: String,
    },
}

pub(crate) fn read(response: http::Response<Bytes>) -> ParsedResponse {
    let (head, body) = response.into_parts();
    if head.status.is_success() {
        return ParsedResponse::Success(ApiResponse {
            raw: body.clone(),
            body,
            status: head.status.as_u16(),
            replayed: header(&head.headers, REPLAYED_HEADER).as_deref() == Some("true"),
            key_warning: header(&head.headers, KEY_WARNING_HEADER),
            revision: header(&head.headers, REVISION_HEADER),
            request_id: header(&head.headers, "x-request-id"),
            etag: header(&head.headers, "etag"),
        });
    }
    match read_problem(head.status, &body) {
        Some(mut problem) => {
            if problem.request_id.is_none() {
                problem.request_id = header(&head.headers, "x-request-id");
            }
            ParsedResponse::Problem(Box::new(problem))
        }
        None => ParsedResponse::Foreign { status: head.status.as_u16(), detail: excerpt(&body) },
    }
}

/// Reads the error response to a stream request. Returns `None` unless it arrives completely and in time.
pub(crate) async fn read_error_response(
    response: http::Response<Chunks>,
    within: Duration,
) -> Option<ParsedResponse> {
    let (head, body) = response.into_parts();
    let body = timeout(within, Limited::new(body, MAX_ERROR_BODY_BYTES).collect()).await.ok()?.ok()?;
    Some(read(http::Response::from_parts(head, body.to_bytes())))
}

/// Reads a body as `T`.
pub(crate) fn decode<T: DeserializeOwned>(response: ApiResponse<Bytes>) -> Result<ApiResponse<T>, Error> {
    match serde_json::from_slice(&response.body) {
        Ok(body) => Ok(response.map(|_| body)),
        Err(error) => Err(Error::Unreadable { status: response.status, detail: error.to_string() }),
    }
}

fn header(headers: &HeaderMap, name: &str) -> Option<String> {
    Some(headers.get(name)?.to_str().ok()?.to_owned())
}

/// Parses a problem, requiring a known code and its matching status so that a proxy's 404 is not attributed
/// to the cluster.
fn read_problem(status: StatusCode, body: &[u8]) -> Option<Problem> {
    let read = serde_json::from_slice(body).ok().or_else(|| read_newer(body))?;
    let problem: Problem = read;
    (problem.status == status.as_u16() && problem.error.status() == problem.status).then_some(problem)
}

/// Parses `lease_ended` from a newer node whose end reason this client does not recognize.
fn read_newer(body: &[u8]) -> Option<Problem> {
    let mut value: serde_json::Value = serde_json::from_slice(body).ok()?;
    let members = value.as_object_mut()?;
    if members.get("error")?.as_str()? != ErrorCode::LeaseEnded.as_str() {
        return None;
    }
    members.remove("reason");
    serde_json::from_value(value).ok()
}

pub(crate) fn excerpt(body: &[u8]) -> String {
    const MAX_CHARS: usize = 200;
    let text = String::from_utf8_lossy(body);
    let line = text.chars().filter(|character| !character.is_control());
    line.take(MAX_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::problem::EndReason;

    fn problem_response(status: u16, problem: &serde_json::Value) -> ParsedResponse {
        let body = Bytes::from(serde_json::to_vec(problem).unwrap());
        read(http::Response::builder().status(status).body(body).unwrap())
    }

    #[test]
    fn lease_ended_is_recognized_with_an_unknown_reason() {
        let mut ended = Problem::new(ErrorCode::LeaseEnded, "over");
        ended.reason = Some(EndReason::Revoked);
        let mut value = serde_json::to_value(&ended).unwrap();
        assert!(
            matches!(problem_response(410, &value), ParsedResponse::Problem(p) if p.reason == Some(EndReason::Revoked))
        );
        value["reason"] = "of_tomorrow".into();
        assert!(matches!(problem_response(410, &value), ParsedResponse::Problem(p) if p.reason.is_none()));
    }

    #[test]
    fn proxy_error_page_is_not_parsed_as_a_problem() {
        let page = Bytes::from_static(b"<html>\nnot found</html>");
        let read_page = read(http::Response::builder().status(404).body(page).unwrap());
        assert!(
            matches!(read_page, ParsedResponse::Foreign { status: 404, detail } if detail == "<html>not found</html>")
        );
        let value = serde_json::to_value(Problem::new(ErrorCode::NotFound, "x")).unwrap();
        assert!(matches!(problem_response(502, &value), ParsedResponse::Foreign { status: 502, .. }));
    }
}
