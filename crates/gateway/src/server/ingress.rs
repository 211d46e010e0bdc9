//! The parts of a request that are addressed to the gateway itself, and the reading of its body.
use super::CLIENT_TIMEOUT;
use crate::{
    config::{Auth, Upstream},
    request::Call,
    syntax::headers::single as header,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::HeaderMap;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::{Body, Incoming};
use ringfence_protocol::{ErrorCode, Problem, idempotency::IdempotencyKey};
use tokio::time::timeout;

/// Finds the run credential wherever the upstream's client library puts its API token.
pub(super) fn credential(headers: &HeaderMap, upstream: Option<&Upstream>) -> Option<String> {
    let custom = upstream.and_then(|upstream| upstream.auth.as_ref()).and_then(Auth::custom_header);
    let value = ["x-amz-security-token", "authorization", "x-api-key"]
        .into_iter()
        .chain(custom)
        .find_map(|name| headers.get(name))?
        .to_str()
        .ok()?;
    let (scheme, token) = value.rsplit_once(' ').unwrap_or(("", value));
    if !scheme.eq_ignore_ascii_case("basic") {
        return Some(token.to_owned());
    }
    let pair = String::from_utf8(BASE64_STANDARD.decode(token).ok()?).ok()?;
    pair.split(':').max_by_key(|part| part.len()).map(str::to_owned)
}

pub(super) fn key(headers: &HeaderMap, call: &Call<'_>) -> Result<IdempotencyKey, Problem> {
    let native =
        call.route.idempotency.as_ref().map(|keys| header(headers, &keys.header)).transpose()?.flatten();
    match header(headers, "idempotency-key")?.or(native) {
        Some(key) => IdempotencyKey::from_header(key.as_bytes())
            .map_err(|error| Problem::new(ErrorCode::IdempotencyKeyInvalid, error.to_string())),
        None if call.route.key_optional => Ok(ringfence_client::fresh_key()),
        None => Err(Problem::new(
            ErrorCode::IdempotencyKeyMissing,
            "this call requires an Idempotency-Key header; use one random key per action, and reuse it on every retry",
        )),
    }
}

pub(super) async fn read_body(body: Incoming, limit: usize) -> Result<Bytes, Problem> {
    let too_large = || {
        Problem::new(
            ErrorCode::BodyTooLarge,
            format!("the body exceeds {limit} bytes (`limits.request_bytes`)"),
        )
    };
    if body.size_hint().lower() > limit as u64 {
        return Err(too_large());
    }
    match timeout(CLIENT_TIMEOUT, Limited::new(body, limit).collect()).await {
        Ok(Ok(body)) if body.trailers().is_some_and(|trailers| !trailers.is_empty()) => {
            Err(Problem::invalid_field(
                "trailer",
                "the gateway does not forward a trailer; remove it, or send it as a header",
            ))
        }
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
        Ok(Err(_)) | Err(_) => Err(Problem::invalid_field(
            "body",
            "the body did not arrive completely within 30 s; send the request again",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_credential_is_found_wherever_a_client_puts_its_token() {
        let basic = format!("Basic {}", BASE64_STANDARD.encode("user:the-credential"));
        for headers in [
            vec![("authorization", "Bearer the-credential")],
            vec![("authorization", "token the-credential")],
            vec![("authorization", &basic)],
            vec![("x-api-key", "the-credential")],
            vec![
                ("authorization", "AWS4-HMAC-SHA256 Signature=1"),
                ("x-amz-security-token", "the-credential"),
            ],
        ] {
            let map =
                headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
            assert_eq!(credential(&map, None).as_deref(), Some("the-credential"), "{headers:?}");
        }
        assert_eq!(credential(&HeaderMap::new(), None), None);
    }
}
