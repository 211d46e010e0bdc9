//! The request that is sent to an HTTP upstream. Nothing here does I/O.
use crate::{
    request::{Call, body::Format, json},
    spool::Payload,
    syntax::{encoding::sha256, headers::set},
    upstream::{Attempt, auth::Credential, error::UpstreamError},
};
use axum::body::Body;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request};
use ringfence_protocol::{
    GRANT_HEADER, OperationId, Problem, READ_POSITION_HEADER, WANT_READ_POSITION_HEADER,
};

/// Returns the body to send, with the operation ID added if a lookup needs it.
pub(crate) fn body_of(call: &Call<'_>, operation: OperationId) -> Result<Payload, Problem> {
    let Some(pointer) = call.route.lookup.as_ref().and_then(|lookup| lookup.insert_at.as_ref()) else {
        return Ok(call.body.payload());
    };
    let text = call.body.text().filter(|_| call.body.format == Format::Json);
    text.and_then(|text| json::insert(text, pointer, &operation.to_string()))
        .map(|text| Payload::Memory(text.into()))
        .ok_or_else(|| {
            Problem::invalid_field(
                pointer,
                format!("send a JSON object without {pointer}, which the gateway sets"),
            )
        })
}

pub(super) fn build(
    call: &Call<'_>,
    method: Method,
    target: &str,
    mut headers: HeaderMap,
    body: Payload,
    credential: &Credential,
) -> Result<Request<Body>, UpstreamError> {
    if !call.route.is_faithful {
        set(&mut headers, "accept-encoding", "identity");
    }
    // A guard sends its `ETag` only with a position, so the read before a write asks for one too.
    if call.upstream.guarded && (call.route.is_read() || matches!(method, Method::GET | Method::HEAD)) {
        set(&mut headers, WANT_READ_POSITION_HEADER, "true");
    }
    headers.entry("user-agent").or_insert(HeaderValue::from_static(call.upstream.description().user_agent));
    let url = format!("{}{target}", call.upstream.url);
    let digest = |body: &Payload| match body {
        Payload::Memory(bytes) => sha256(bytes),
        Payload::Disk(_) => call.body.sha256(),
    };
    let credential = if call.has_own_credential { &Credential::None } else { credential };
    assemble(Request::builder().method(method).uri(url).body(())?, headers, body, credential, digest)
}

/// Returns a request whose body the gateway has made.
pub(in crate::upstream) fn text(
    method: Method,
    url: &str,
    headers: HeaderMap,
    body: &str,
    credential: &Credential,
) -> Result<Request<Body>, UpstreamError> {
    let (request, payload) =
        (Request::builder().method(method).uri(url).body(())?, Payload::Memory(body.to_owned().into()));
    assemble(request, headers, payload, credential, |_| sha256(body.as_bytes()))
}

fn assemble(
    mut request: Request<()>,
    mut headers: HeaderMap,
    body: Payload,
    credential: &Credential,
    digest: impl Fn(&Payload) -> String,
) -> Result<Request<Body>, UpstreamError> {
    request.uri().authority().into_iter().for_each(|host| set(&mut headers, "host", host));
    if !headers.contains_key("user-agent") {
        set(&mut headers, "user-agent", "ringfence-gateway");
    }
    if !request.method().is_safe() || body.length() > 0 {
        set(&mut headers, "content-length", &body.length());
    }
    ringfence_trace::inject(&mut headers);
    *request.headers_mut() = headers;
    credential.apply(&mut request, || digest(&body))?;
    // After signing, because later proxies append to it.
    request.headers_mut().append("via", HeaderValue::from_static("1.1 ringfence"));
    Ok(request.map(|()| body.into_body()))
}

/// Returns the agent's headers, and those that identify the attempt.
pub(super) fn write_headers(call: &Call<'_>, attempt: &Attempt) -> Result<HeaderMap, UpstreamError> {
    let mut headers = call.headers.clone();
    set(&mut headers, "ringfence-operation", &attempt.operation);
    set(&mut headers, "ringfence-fence", &attempt.fence);
    if let Some(keys) = &call.route.idempotency {
        let name: HeaderName = keys.header.parse().map_err(http::Error::from)?;
        let key = attempt.upstream_key.clone().unwrap_or_else(|| attempt.operation.to_string());
        headers.insert(name, HeaderValue::try_from(key).map_err(http::Error::from)?);
    }
    if call.upstream.guarded {
        set(&mut headers, GRANT_HEADER, attempt.grant.as_ref().ok_or(UpstreamError::NoGrant)?);
    }
    if let Some(positions) = call.read_positions.as_ref().or(attempt.read_positions.as_ref()) {
        set(&mut headers, READ_POSITION_HEADER, positions);
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fuzzing::CONFIG;

    #[test]
    fn a_request_keeps_its_target_and_body_and_gains_only_the_gateways_headers() {
        let request =
            Request::put("/api/files/a%20b?x=1&x=2").header("x-declared", "kept").header("cookie", "c");
        let (head, ()) =
            request.header("authorization", "Bearer run-credential").body(()).unwrap().into_parts();
        let call = Call::parse(&CONFIG, &head, "text".into()).unwrap();
        let credential =
            Credential::Header(http::header::AUTHORIZATION, HeaderValue::from_static("Bearer upstream"));
        let body = body_of(&call, OperationId::from_bits(1)).unwrap();
        assert!(matches!(&body, Payload::Memory(bytes) if bytes == "text"));
        let sent =
            build(&call, call.method.clone(), &call.target, call.headers.clone(), body, &credential).unwrap();
        assert_eq!(sent.uri(), "http://127.0.0.1:1/files/a%20b?x=1&x=2");
        let mut headers: Vec<_> = sent
            .headers()
            .iter()
            .map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()))
            .collect();
        headers.sort();
        let expected = [
            "accept-encoding: identity",
            "authorization: Bearer upstream",
            "content-length: 4",
            "host: 127.0.0.1:1",
            "user-agent: ringfence-gateway",
            "via: 1.1 ringfence",
            "x-declared: kept",
        ];
        assert_eq!(headers, expected);
    }
}
