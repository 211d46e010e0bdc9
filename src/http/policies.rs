//! `/v1/policies`: what the tenant asks of leases and operations. Changed only by who has read them.
use super::{
    answer::{Answer, Failure},
    app::App,
    body::Json,
    call::{Call, Written},
};
use axum::{
    extract::FromRequestParts,
    http::{
        HeaderValue,
        header::{ETAG, IF_MATCH},
        request::Parts,
    },
    response::{IntoResponse, Response},
};
use ringfence_core::{Intent, IntentReply, Operation, Reply, intents::etag};
use ringfence_protocol::{ErrorCode, body::PoliciesV2};
use std::sync::Arc;

/// Read the policies and their `ETag`.
#[utoipa::path(get, path = "/v1/policies", operation_id = "get_policies", tag = "policies", params(
    ("consistency" = Option<String>, Query, description = "`stale`: from this node's own state, at once.")),
    responses((status = 200, body = PoliciesV2, description = "The policies; none where nobody has put any.",
        headers(("ETag" = String, description = "Their version: name it to change them.")))))]
pub(super) async fn show(call: Call) -> Result<Response, Failure> {
    let consistency = call.parameters()?.consistency()?;
    let ((version, policies), index) =
        call.read(consistency, |state, subject, _| state.read_policies(subject)).await?;
    Ok(answer(&policies, version, index))
}

/// Put other policies in place, if they are still those that were read.
#[utoipa::path(put, path = "/v1/policies", operation_id = "put_policies", tag = "policies", params(
    ("If-Match" = String, Header, description = "The `ETag` that was read.")), request_body = PoliciesV2,
    responses((status = 200, body = PoliciesV2, description = "They hold from here on.",
        headers(("ETag" = String, description = "Their version.")))))]
pub(super) async fn replace(
    call: Call,
    IfMatch(expected): IfMatch,
    Json(policies): Json<PoliciesV2>,
) -> Result<Response, Failure> {
    let intent = Intent::put_policies(expected, policies.clone());
    let Written { reply, index, .. } = call.write(Operation::Intent(Box::new(intent))).await?;
    let Reply::Intent(reply) = reply else { return Err(Failure::unexpected(&reply)) };
    let IntentReply::Policies(version, _) = &*reply else {
        return Err(Failure::unexpected(&Reply::Intent(reply)));
    };
    Ok(answer(&policies, *version, index))
}

fn answer(policies: &PoliciesV2, version: u64, index: u64) -> Response {
    let mut response = Answer::ok(policies, index).into_response();
    if let Ok(value) = HeaderValue::try_from(etag(version)) {
        response.headers_mut().insert(ETAG, value);
    }
    response
}

/// The version that the caller has read. One that can't be any is the greatest there is, which none ever has.
#[derive(Debug)]
pub(super) struct IfMatch(u64);

impl FromRequestParts<Arc<App>> for IfMatch {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, _: &Arc<App>) -> Result<Self, Failure> {
        let mut values = parts.headers.get_all(IF_MATCH).iter();
        let value = match (values.next(), values.next()) {
            (Some(value), None) => value.to_str().unwrap_or_default().trim(),
            (None, _) => return Err(missing()),
            (Some(_), Some(_)) => return Err(malformed()),
        };
        parse(value).map(Self)
    }
}

/// RFC 9110 §8.8.3: a weak tag never matches here, and `*` would match whatever somebody else has put there.
fn parse(value: &str) -> Result<u64, Failure> {
    if value == "*" {
        return Err(missing());
    }
    let (tag, is_weak) = value.strip_prefix("W/").map_or((value, false), |tag| (tag, true));
    let tag = tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"')).filter(|tag| !tag.contains('"'));
    let version = tag.ok_or_else(malformed)?.parse().ok().filter(|version| etag(*version) == value);
    Ok(version.filter(|_| !is_weak).unwrap_or(u64::MAX))
}

fn missing() -> Failure {
    Failure::new(ErrorCode::PreconditionRequired, "read the policies, and send their `ETag` in `If-Match`")
}

fn malformed() -> Failure {
    Failure::new(
        ErrorCode::InvalidPrecondition,
        "`If-Match` takes the one `ETag` that was read, in its quotes",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_strong_tag_as_it_was_read_can_match() {
        assert_eq!(parse("\"41\"").unwrap(), 41);
        for never in ["W/\"41\"", "\"041\"", "\"x\"", "\"\""] {
            assert_eq!(parse(never).unwrap(), u64::MAX, "{never}");
        }
        for (bad, code) in [
            ("*", ErrorCode::PreconditionRequired),
            ("41", ErrorCode::InvalidPrecondition),
            ("\"41", ErrorCode::InvalidPrecondition),
            ("\"40\", \"41\"", ErrorCode::InvalidPrecondition),
        ] {
            assert_eq!(parse(bad).unwrap_err().code(), code, "{bad}");
        }
    }
}
