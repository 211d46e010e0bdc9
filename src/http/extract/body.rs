//! Strict, size-limited parsing of JSON request bodies.
use crate::{
    http::{app::App, response::ApiError},
    stages::Stage,
};
use axum::{
    body::{Body, HttpBody},
    extract::{FromRef, FromRequest, Request},
    http::{HeaderMap, header::CONTENT_TYPE},
};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use ringfence_protocol::{ErrorCode, json};
use serde::de::DeserializeOwned;
use std::sync::Arc;

/// Maximum body size in bytes. Plans and batch renewals have their own limits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BodyLimit(pub(crate) usize);
/// Maximum number of excess bytes to drain from an oversized body, so that the client receives the error
/// instead of a connection reset.
const MAX_DISCARDED_BYTES: usize = 4 * 1024 * 1024;

/// Body size limit for batch renewals, which may list 10,000 leases. A higher configured limit takes
/// precedence.
pub(crate) const MAX_RENEWALS_BYTES: usize = 1024 * 1024;

/// A required JSON body. The size limit is the greater of the node's limit and `MIN_LIMIT`.
#[derive(Debug)]
pub(crate) struct Json<T, const MIN_LIMIT: usize = 0>(pub(crate) T);

/// An optional JSON body. A missing or empty body is parsed as `{}`.
#[derive(Debug)]
pub(crate) struct OptionalJson<T, const MIN_LIMIT: usize = 0>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned, const MIN_LIMIT: usize> FromRequest<S> for Json<T, MIN_LIMIT>
where
    BodyLimit: FromRef<S>,
{
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let max = BodyLimit::from_ref(state).0.max(MIN_LIMIT);
        let bytes = read(request, max).await?;
        Stage::Decode.timed(|| json::from_slice(&bytes)).map(Self).map_err(ApiError::from)
    }
}

impl<S: Send + Sync, T: DeserializeOwned, const MIN_LIMIT: usize> FromRequest<S>
    for OptionalJson<T, MIN_LIMIT>
where
    BodyLimit: FromRef<S>,
{
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let max = BodyLimit::from_ref(state).0.max(MIN_LIMIT);
        let bytes = read(request, max).await?;
        let bytes: &[u8] = if bytes.is_empty() { b"{}" } else { &bytes };
        Stage::Decode.timed(|| json::from_slice(bytes)).map(Self).map_err(ApiError::from)
    }
}

impl FromRef<Arc<App>> for BodyLimit {
    fn from_ref(app: &Arc<App>) -> Self {
        Self(app.limits.body_bytes)
    }
}

/// Reads a JSON or empty body of up to `max` bytes.
pub(crate) async fn read(request: Request, max: usize) -> Result<Bytes, ApiError> {
    let is_json = is_json(request.headers());
    let bytes = collect(request.into_body(), max).await?;
    if is_json == Some(true) || (is_json.is_none() && bytes.is_empty()) {
        return Ok(bytes);
    }
    Err(ApiError::new(
        ErrorCode::UnsupportedMediaType,
        "the content type is missing or unsupported; send the body as `Content-Type: application/json`",
    ))
}

/// Returns whether the content type is UTF-8 JSON (RFC 8259 §11, §8.1), or `None` if the header is missing.
fn is_json(headers: &HeaderMap) -> Option<bool> {
    let mut values = headers.get_all(CONTENT_TYPE).iter();
    let text = values.next()?.to_str().unwrap_or_default();
    let (media, parameters) = text.split_once(';').unwrap_or((text, ""));
    let is_utf8 = |parameter: &str| {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        name.trim().eq_ignore_ascii_case("charset")
            && value.trim().trim_matches('"').eq_ignore_ascii_case("utf-8")
    };
    let mut parameters = parameters.split(';').filter(|parameter| !parameter.trim().is_empty());
    Some(
        values.next().is_none()
            && media.trim().eq_ignore_ascii_case("application/json")
            && parameters.all(is_utf8),
    )
}

/// Reads a body up to the size limit, regardless of its framing.
async fn collect(mut body: Body, max: usize) -> Result<Bytes, ApiError> {
    let mut bytes = BytesMut::new();
    let mut total = 0_usize;
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_| {
            ApiError::new(ErrorCode::MalformedJson, "the request body is incomplete; send the request again")
        })?;
        let Ok(data) = frame.into_data() else { continue };
        // A body in one piece needs no copy.
        if total == 0 && data.len() <= max && body.is_end_stream() {
            return Ok(data);
        }
        total = total.saturating_add(data.len());
        if total <= max {
            bytes.extend_from_slice(&data);
        } else if total > max + MAX_DISCARDED_BYTES {
            break;
        }
    }
    if total > max {
        let detail = format!("the request body exceeds the limit of {max} bytes; send a smaller request");
        return Err(ApiError::new(ErrorCode::BodyTooLarge, detail));
    }
    Ok(bytes.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::api::RenewLease;

    const MOST: usize = 10_000;

    async fn read_as(content_type: Option<&str>, body: Vec<u8>) -> Result<RenewLease, ErrorCode> {
        let mut request = Request::builder();
        if let Some(content_type) = content_type {
            request = request.header(CONTENT_TYPE, content_type);
        }
        let request = request.body(Body::from(body)).unwrap();
        let read = OptionalJson::<RenewLease>::from_request(request, &BodyLimit(MOST)).await;
        read.map(|OptionalJson(body)| body).map_err(|failure| failure.code())
    }

    #[tokio::test]
    async fn only_utf8_json_or_an_empty_body_is_accepted() {
        let ok = Ok(RenewLease::new(None));
        for good in [
            "application/json",
            "Application/JSON",
            "application/json; charset=utf-8",
            "application/json;charset=\"UTF-8\"",
            "application/json;",
        ] {
            assert_eq!(read_as(Some(good), b"{}".to_vec()).await, ok, "{good}");
        }
        assert_eq!(read_as(None, Vec::new()).await, ok);
        let refused = Err(ErrorCode::UnsupportedMediaType);
        for bad in [
            "text/plain",
            "application/json; charset=latin1",
            "application/jsonx",
            "application/json; v=1",
            "",
        ] {
            assert_eq!(read_as(Some(bad), b"{}".to_vec()).await, refused, "{bad}");
        }
        assert_eq!(read_as(None, b"{}".to_vec()).await, refused);
    }

    #[tokio::test]
    async fn body_just_over_the_limit_is_rejected() {
        let padded = |bytes: usize| format!("{{}}{}", " ".repeat(bytes - 2)).into_bytes();
        assert!(read_as(Some("application/json"), padded(MOST)).await.is_ok());
        assert_eq!(read_as(Some("application/json"), padded(MOST + 1)).await, Err(ErrorCode::BodyTooLarge));
    }
}
