//! Responses that are stored with an operation and replayed to retries.
use super::credentials::has_credential;
pub use crate::headers::{REPLAYED_HEADERS, VERSION_HEADER};
use crate::precondition::etag::Version;
use ringfence_protocol::{
    CHANGED_HEADER, CREATED_HEADER, OperationState, Problem, READ_POSITION_HEADER, RESOURCE_HEADER,
};
use serde::{Deserialize, Serialize};

/// A response to a guarded write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteResponse {
    /// The HTTP status, or its equivalent in a non-HTTP service.
    pub status: u16,
    /// The headers, with lowercase names.
    pub headers: Vec<(String, String)>,
    /// The raw body.
    pub body: Vec<u8>,
}

impl WriteResponse {
    /// Creates a response with no headers or body.
    #[must_use]
    pub const fn new(status: u16) -> Self {
        Self { status, headers: Vec::new(), body: Vec::new() }
    }

    /// Creates a response with a JSON body.
    ///
    /// # Errors
    /// Returns `internal` if serialization fails.
    pub fn json(status: u16, value: &impl Serialize) -> Result<Self, Problem> {
        let no_json = |error| {
            Problem::new(
                ringfence_protocol::ErrorCode::Internal,
                format!("failed to serialize the response as JSON: {error}"),
            )
        };
        let body = serde_json::to_vec(value).map_err(no_json)?;
        Ok(Self::new(status).with_body("application/json", body))
    }

    /// Sets the body and its media type.
    #[must_use]
    pub fn with_body(mut self, media_type: &str, body: impl Into<Vec<u8>>) -> Self {
        self.body = body.into();
        self.with_header("content-type", media_type)
    }

    /// Adds a header. Only [`REPLAYED_HEADERS`] are replayed to retries.
    #[must_use]
    pub fn with_header(mut self, name: &str, value: impl Into<String>) -> Self {
        self.headers.push((name.to_ascii_lowercase(), value.into()));
        self
    }

    /// Reports the resource's new version in a strong `ETag` and `Ringfence-Version`, and forbids proxy
    /// transformations.
    #[must_use]
    pub fn at(self, version: Version) -> Self {
        self.with_header("etag", version.etag())
            .with_header("cache-control", "no-transform")
            .with_header(VERSION_HEADER, version.get().to_string())
    }

    /// Returns the value of a header, given its lowercase name.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Returns whether the body must not be stored. An error issues no credential, but may name the field.
    pub(crate) fn is_confidential(&self, ignores_no_store: bool) -> bool {
        if self.status >= 400 || self.body.is_empty() {
            return false;
        }
        let headers = self.headers.iter().filter(|(name, _)| name == "cache-control");
        let mut directives = headers.flat_map(|(_, value)| value.split(','));
        let is_flagged = directives.any(|each| each.trim().eq_ignore_ascii_case("no-store"));
        (is_flagged && !ignores_no_store) || has_credential(&self.body)
    }

    /// Returns a copy with only the headers stored for replay.
    pub(crate) fn to_stored(&self) -> Self {
        let headers = self.headers.iter().map(|(name, value)| (name.to_ascii_lowercase(), value.clone()));
        let kept = headers.filter(|(name, _)| {
            [RESOURCE_HEADER, READ_POSITION_HEADER, CHANGED_HEADER, CREATED_HEADER].contains(&name.as_str())
                || REPLAYED_HEADERS.contains(&name.as_str())
        });
        Self { status: self.status, headers: kept.collect(), body: self.body.clone() }
    }
}

/// Converts a permanent rejection by the service into a response.
impl From<&Problem> for WriteResponse {
    fn from(problem: &Problem) -> Self {
        let body = serde_json::to_vec(problem).expect("a problem always serializes to JSON");
        Self::new(problem.status)
            .with_body("application/problem+json", body)
            .with_header("cache-control", "no-store")
    }
}

/// The origin of an attempt's response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Outcome {
    /// This attempt executed the operation.
    Created,
    /// An earlier attempt with the same idempotency key executed the operation.
    Replayed,
    /// An operation with the same business key had already executed. Nothing was changed.
    Reused,
    /// The attempt was a preview. Nothing was changed.
    Previewed,
}

impl Outcome {
    /// Returns the wire name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Replayed => "replayed",
            Self::Reused => "reused",
            Self::Previewed => "previewed",
        }
    }
}

/// The result of an attempt that the guard did not reject.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Done {
    /// The origin of the response.
    pub outcome: Outcome,
    /// The operation's state: `succeeded`, `failed` if the service rejected it permanently, or `queued` for a
    /// preview.
    pub state: OperationState,
    /// The response to return to the client.
    pub response: WriteResponse,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_specific_headers_are_not_stored() {
        let response = WriteResponse::new(201)
            .with_header("Location", "/things/1")
            .with_header("Set-Cookie", "session=secret")
            .with_header("X-RateLimit-Remaining", "3")
            .with_header("traceparent", "00-aa-bb-01")
            .at(Version::FIRST);
        let kept = response.to_stored();
        let names: Vec<_> = kept.headers.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["location", "etag", "cache-control", "ringfence-version"]);
        assert_eq!(response.header("set-cookie"), Some("session=secret"));
    }
}
