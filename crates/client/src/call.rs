//! API requests and their retry semantics.
use crate::error::Error;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, header, uri::PathAndQuery};
use ringfence_protocol::idempotency::{IDEMPOTENCY_KEY_HEADER, IdempotencyKey};
use serde::Serialize;
use std::time::Duration;

/// Generates a unique idempotency key from 128 random bits.
#[must_use]
pub fn fresh_key() -> IdempotencyKey {
    let bits: u128 = rand::random();
    IdempotencyKey::from_header(format!("{bits:032x}").as_bytes()).expect("hexadecimal digits are a bare key")
}

/// Request extension that overrides the maximum response size, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ResponseLimit(pub(crate) usize);

/// An API request, sent unchanged to one node after another until one responds.
///
/// Every constructor creates a request that is safe to retry. Reads and `DELETE` are idempotent, and a
/// [`post`](Self::post) carries an `Idempotency-Key`.
#[derive(Debug, Clone)]
pub struct Call {
    method: Method,
    path: String,
    body: Option<Result<Bytes, String>>,
    key: Option<IdempotencyKey>,
    within: Option<Duration>,
    waits: Duration,
    respond_async: bool,
    preference: Option<&'static str>,
    most: Option<ResponseLimit>,
    if_match: Option<String>,
    traceparent: Option<HeaderValue>,
    tracestate: Option<HeaderValue>,
    changes: bool,
}

impl Call {
    /// Creates a `GET` request. `path` includes the query and must already be percent-encoded.
    pub fn get(path: impl Into<String>) -> Self {
        Self::new(Method::GET, path.into(), false)
    }

    /// Creates an idempotent `DELETE` request.
    pub fn delete(path: impl Into<String>) -> Self {
        Self::new(Method::DELETE, path.into(), true)
    }

    /// Creates a `POST` request that creates or ends an object, with a [`fresh_key`].
    pub fn post<B: Serialize>(path: impl Into<String>, body: &B) -> Self {
        Self::idempotent_post(path, body).key(fresh_key())
    }

    /// Creates a `POST` request that is safe to retry without a key, such as a renewal.
    pub fn idempotent_post<B: Serialize>(path: impl Into<String>, body: &B) -> Self {
        let mut call = Self::new(Method::POST, path.into(), true);
        let json = serde_json::to_vec(body).map(Bytes::from);
        call.body = Some(json.map_err(|error| error.to_string()));
        call
    }

    /// Creates a `PUT` request conditional on an `ETag`, so that it applies at most once.
    pub fn put<B: Serialize>(path: impl Into<String>, body: &B, etag: &str) -> Self {
        let mut call = Self::idempotent_post(path, body);
        call.method = Method::PUT;
        call.if_match = Some(etag.to_owned());
        call
    }

    /// Creates a read-only `POST` request, which needs no key.
    pub fn read_only_post<B: Serialize>(path: impl Into<String>, body: &B) -> Self {
        let mut call = Self::idempotent_post(path, body);
        call.changes = false;
        call
    }

    fn new(method: Method, path: String, changes: bool) -> Self {
        Self {
            method,
            path,
            body: None,
            key: None,
            within: None,
            waits: Duration::ZERO,
            respond_async: false,
            preference: None,
            most: None,
            if_match: None,
            traceparent: None,
            tracestate: None,
            changes,
        }
    }

    /// Adds a token to `Prefer`.
    #[doc(hidden)]
    #[must_use]
    pub const fn prefer(mut self, preference: &'static str) -> Self {
        self.preference = Some(preference);
        self
    }

    /// Sets the idempotency key. Keep it to retry the call later.
    #[must_use]
    pub fn key(mut self, key: IdempotencyKey) -> Self {
        self.key = Some(key);
        self
    }

    /// Overrides the client's deadline. Any [wait time](Self::waiting) is added to it.
    #[must_use]
    pub const fn within(mut self, deadline: Duration) -> Self {
        self.within = Some(deadline);
        self
    }

    /// Makes the request a long poll that the node may hold for `wait` (`wait_ms`).
    ///
    /// The request is not retried during the wait. If the connection breaks, the node stops or `/healthz`
    /// stops responding, it fails over immediately to keep its queue position.
    #[must_use]
    pub const fn waiting(mut self, wait: Duration) -> Self {
        self.waits = wait;
        self
    }

    /// Requests an immediate `202` instead of waiting for the outcome (`Prefer: respond-async`, RFC 7240
    /// §4.1).
    #[must_use]
    pub const fn respond_async(mut self) -> Self {
        self.respond_async = true;
        self
    }

    /// Sets the maximum response size in bytes, for unusually large responses.
    #[must_use]
    pub const fn max_response_bytes(mut self, max: usize) -> Self {
        self.most = Some(ResponseLimit(max));
        self
    }

    /// Sets the W3C trace context, which makes the node's span a child of the caller's.
    #[must_use]
    pub fn traceparent(mut self, value: HeaderValue) -> Self {
        self.traceparent = Some(value);
        self
    }

    /// Sets the vendors' data that accompanies [`Self::traceparent`].
    #[must_use]
    pub fn tracestate(mut self, value: HeaderValue) -> Self {
        self.tracestate = Some(value);
        self
    }

    /// Returns the total timeout, using `otherwise` as the default deadline.
    pub(crate) fn time(&self, otherwise: Duration) -> Duration {
        self.within.unwrap_or(otherwise).saturating_add(self.waits)
    }

    pub(crate) fn outgoing(self, token: Option<&HeaderValue>) -> Result<PreparedRequest, Error> {
        let invalid = |what: String| Error::Invalid(what);
        let path: PathAndQuery =
            (self.path.parse()).map_err(|error| invalid(format!("{}: {error}", self.path)))?;
        let mut headers = HeaderMap::new();
        headers
            .insert(header::ACCEPT, HeaderValue::from_static("application/json, application/problem+json"));
        if let Some(token) = token {
            headers.insert(header::AUTHORIZATION, token.clone());
        }
        if self.body.is_some() {
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        }
        if let Some(key) = &self.key {
            let value = HeaderValue::try_from(key.to_header()).map_err(|error| invalid(error.to_string()))?;
            headers.insert(IDEMPOTENCY_KEY_HEADER, value);
        }
        if let Some(etag) = &self.if_match {
            let value = HeaderValue::try_from(etag).map_err(|error| invalid(error.to_string()))?;
            headers.insert(header::IF_MATCH, value);
        }
        if let Some(value) = self.traceparent {
            headers.insert("traceparent", value);
        }
        if let Some(value) = self.tracestate {
            headers.insert("tracestate", value);
        }
        if self.respond_async {
            headers.insert("prefer", HeaderValue::from_static("respond-async"));
        }
        if let Some(preference) = self.preference {
            headers.append("prefer", HeaderValue::from_static(preference));
        }
        Ok(PreparedRequest {
            method: self.method,
            path,
            headers,
            body: self.body.transpose().map_err(invalid)?.unwrap_or_default(),
            key: self.key,
            waits: self.waits,
            most: self.most,
            changes: self.changes,
        })
    }
}

/// An encoded request, identical for every send.
#[derive(Debug)]
pub(crate) struct PreparedRequest {
    method: Method,
    path: PathAndQuery,
    pub(crate) headers: HeaderMap,
    body: Bytes,
    pub(crate) key: Option<IdempotencyKey>,
    /// Additional time for which the node may hold the request.
    pub(crate) waits: Duration,
    most: Option<ResponseLimit>,
    /// Whether the request can change state. A read-only request is never in doubt.
    pub(crate) changes: bool,
}

impl PreparedRequest {
    pub(crate) fn at(&self, node: &crate::nodes::NodeUrl) -> http::Request<Bytes> {
        let mut request = http::Request::new(self.body.clone());
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = node.join(&self.path);
        *request.headers_mut() = self.headers.clone();
        if let Some(max) = self.most {
            request.extensions_mut().insert(max);
        }
        request
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fresh_keys_differ_and_have_128_bits() {
        let (a, b) = (fresh_key(), fresh_key());
        assert_ne!(a, b);
        assert_eq!(a.as_str().len(), 32);
    }

    #[test]
    fn every_send_is_identical() {
        let call = Call::post("/v1/runs", &serde_json::json!({"name": "n"}));
        let outgoing = call.outgoing(Some(&HeaderValue::from_static("Bearer t"))).unwrap();
        let node = "http://a:1".parse().unwrap();
        let (first, second) = (outgoing.at(&node), outgoing.at(&node));
        assert_eq!(first.headers(), second.headers());
        assert!(first.headers().contains_key(IDEMPOTENCY_KEY_HEADER));
        assert_eq!((first.uri(), first.body()), (second.uri(), second.body()));
    }

    #[test]
    fn invalid_path_is_rejected_before_sending() {
        assert!(matches!(Call::get("/v1/a b").outgoing(None), Err(Error::Invalid(_))));
    }
}
