//! Extractors for path parameters.
use crate::http::{middleware::RequestMetadata, response::ApiError};
use axum::{extract::FromRequestParts, http::request::Parts};
use ringfence_protocol::{ErrorCode, Problem, ResourceId};
use std::str::FromStr;

/// An ID in the path. A malformed ID is rejected with `not_found`.
#[derive(Debug)]
pub(crate) struct Id<T>(pub(crate) T);

impl<S: Send + Sync, T: FromStr> FromRequestParts<S> for Id<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let parsed = segment(parts).and_then(|text| text.parse().ok());
        parsed.map(Self).ok_or_else(|| {
            ApiError::new(
                ErrorCode::NotFound,
                "the ID in the path is not valid for this endpoint; check the URL",
            )
        })
    }
}

/// A resource ID taken from the remainder of the path.
#[derive(Debug)]
pub(crate) struct ResourcePath(pub(crate) ResourceId);

impl<S: Send + Sync> FromRequestParts<S> for ResourcePath {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let malformed = |detail: String| ApiError::from(Problem::new(ErrorCode::InvalidResource, detail));
        // Generated clients send `/` as `%2F`. That is unambiguous, because an ID cannot contain `%`.
        let text = segment(parts).unwrap_or_default();
        text.parse().map(Self).map_err(|error: <ResourceId as FromStr>::Err| malformed(error.explain(text)))
    }
}

/// Returns the percent-decoded path parameter.
fn segment(parts: &Parts) -> Option<&str> {
    RequestMetadata::of(parts).ok()?.parameter.as_deref()
}
