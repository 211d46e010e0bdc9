//! Responses to agents, and the form in which they are stored for replay.
use crate::mask::Mask;
use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use ringfence_protocol::{ErrorCode, Problem, body::OperationResult, problem::Applied};
use serde_json::{Value, json};

/// Maximum size of a stored response. A larger one is returned once, and cannot be replayed.
const MAX_STORED_BYTES: usize = 96 << 10;
const STORED_HEADERS: [&str; 5] = ["content-type", "location", "content-location", "link", "etag"];
const DROPPED_HEADERS: &str = "accept-ranges alt-svc authentication-info authorization connection idempotency-replayed keep-alive \
    proxy-authenticate set-cookie set-cookie2 strict-transport-security trailer transfer-encoding upgrade www-authenticate";

pub(crate) fn set(headers: &mut HeaderMap, name: &'static str, value: &(impl ToString + ?Sized)) {
    if let Ok(value) = HeaderValue::try_from(value.to_string()) {
        headers.insert(name, value);
    }
}

pub(crate) fn unavailable(detail: impl Into<String>) -> Problem {
    let mut problem = Problem::new(ErrorCode::Busy, detail).with_applied(Applied::No);
    problem.title = "The upstream is unavailable".into();
    problem
}

/// `Ringfence-Error` distinguishes the gateway's errors from the upstream's. Many clients print only `message`.
pub(crate) fn problem(problem: &Problem) -> Response {
    let mut body = json!(problem);
    body["message"] = problem.detail.clone().into();
    let mut response = (
        StatusCode::from_u16(problem.status).unwrap_or(StatusCode::BAD_GATEWAY),
        [("content-type", "application/problem+json"), ("ringfence-error", problem.error.as_str())],
        body.to_string(),
    )
        .into_response();
    if let Some(wait_ms) = problem.retry_after_ms {
        set(response.headers_mut(), "retry-after", &wait_ms.div_ceil(1000));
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

/// Drops cookies and hop-by-hop headers, and masks the others.
pub(crate) fn sanitize(headers: &HeaderMap, mask: &Mask) -> HeaderMap {
    let is_kept = |name: &str| {
        !DROPPED_HEADERS.split(' ').any(|dropped| dropped == name)
            && (!name.starts_with("ringfence-") || name == "ringfence-version")
            && mask.text(name) == name
    };
    headers
        .iter()
        .filter(|(name, _)| is_kept(name.as_str()))
        .filter_map(|(name, value)| {
            Some((name.clone(), HeaderValue::from_bytes(&mask.apply(value.as_bytes())).ok()?))
        })
        .collect()
}

/// Points links to the upstream at the gateway instead.
pub(crate) fn rewrite_links(headers: &mut HeaderMap, upstream: &str, gateway: &str) {
    let base_path = upstream.match_indices('/').nth(2).map_or("", |(start, _)| &upstream[start..]);
    let rewrite = |link: &str| {
        let rest = link.strip_prefix(upstream).or_else(|| {
            link.strip_prefix(base_path).filter(|_| link.starts_with('/') && !link.starts_with("//"))
        });
        rest.filter(|rest| rest.is_empty() || rest.starts_with(['/', '?', '>']))
            .map_or_else(|| link.to_owned(), |rest| format!("{gateway}{rest}"))
    };
    for (_, value) in headers
        .iter_mut()
        .filter(|(name, _)| matches!(name.as_str(), "location" | "content-location" | "link"))
    {
        if let Some(new) = value
            .to_str()
            .ok()
            .and_then(|text| text.split('<').map(rewrite).collect::<Vec<_>>().join("<").parse().ok())
        {
            *value = new;
        }
    }
}

/// A buffered and masked upstream response.
pub(crate) struct Buffered {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    /// `None` if it was too large, compressed or incomplete.
    pub(crate) body: Option<Vec<u8>>,
}

impl Buffered {
    /// Masks a token that only this request carried.
    pub(crate) fn hide(&mut self, token: &[u8]) {
        let hide = |bytes: &mut [u8]| {
            for start in 0..bytes.len() {
                if bytes[start..].starts_with(token) {
                    bytes[start..][..token.len()].fill(b'*');
                }
            }
        };
        self.body.iter_mut().for_each(|body| hide(body));
        for value in self.headers.values_mut() {
            let mut bytes = value.as_bytes().to_vec();
            hide(&mut bytes);
            *value = HeaderValue::from_bytes(&bytes).expect("`*` is valid in a header");
        }
    }

    pub(crate) fn to_result(&self) -> OperationResult {
        let stored = self.body.as_deref().filter(|body| body.len() <= MAX_STORED_BYTES).map(|body| {
            let headers: Value = STORED_HEADERS
                .into_iter()
                .filter_map(|name| Some((name, self.headers.get(name)?.to_str().ok()?)))
                .collect();
            match str::from_utf8(body) {
                Ok(text) => json!({"headers": headers, "text": text}),
                Err(_) => json!({"headers": headers, "base64": BASE64_STANDARD.encode(body)}),
            }
        });
        OperationResult {
            status: Some(self.status.as_u16()),
            body: stored.as_ref().map(Into::into),
            reference: self.headers.get("location").and_then(|location| location.to_str().ok()?.parse().ok()),
        }
    }

    pub(crate) fn from_result(result: &OperationResult) -> Option<Self> {
        let stored = result.body.as_ref()?.value();
        let body = stored["text"]
            .as_str()
            .map(Into::into)
            .or_else(|| BASE64_STANDARD.decode(stored["base64"].as_str()?).ok())?;
        let headers = STORED_HEADERS
            .into_iter()
            .filter_map(|name| {
                Some((HeaderName::from_static(name), stored["headers"][name].as_str()?.parse().ok()?))
            })
            .collect();
        Some(Self { status: StatusCode::from_u16(result.status?).ok()?, headers, body: Some(body) })
    }

    pub(crate) fn into_response(mut self) -> Option<Response> {
        self.headers.remove("content-length");
        Some((self.status, self.headers, Body::from(self.body?)).into_response())
    }
}
