//! Handlers for `/v1/policies`: the tenant's rules for leases and operations. Updates require `If-Match`.
use crate::http::{
    app::App,
    extract::{
        body::Json,
        call::{Call, Consistency, WriteOutcome},
    },
    response::{ApiError, ApiResponse},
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
use ringfence_core::{OperationReply, OperationRequest, PolicyEvaluator, Reply, RequestKind};
use ringfence_messages::etag;
use ringfence_protocol::{ErrorCode, api::Policies};
use std::sync::Arc;

/// Get the tenant's policies and their `ETag`.
#[utoipa::path(get, path = "/v1/policies", operation_id = "get_policies", tag = "policies", params(
    ("consistency" = Option<String>, Query, description = "Set to `stale` to read this node's local state without contacting the leader. Default: \
         linearizable.")),
    responses((status = 200, body = Policies, description = "The policies, empty if none have been set.",
        headers(("ETag" = String, description = "Version of the policies. Send it in `If-Match` to replace them.")))))]
pub(crate) async fn show(call: Call) -> Result<Response, ApiError> {
    let consistency = call.parameters()?.consistency()?;
    let ((version, policies), index) =
        call.read(consistency, |state, subject, _| state.read_policies(subject)).await?;
    Ok(response_with_etag(&policies, version, index))
}

/// Replace the tenant's policies if their version matches `If-Match`.
///
/// A rule that can never apply is rejected, unless the current policies already shadow it.
#[utoipa::path(put, path = "/v1/policies", operation_id = "put_policies", tag = "policies", params(
    ("If-Match" = String, Header, description = "The `ETag` returned by `GET /v1/policies`.")), request_body = Policies,
    responses((status = 200, body = Policies, description = "The new policies are in effect.",
        headers(("ETag" = String, description = "New version of the policies.")))))]
pub(crate) async fn replace(
    call: Call,
    IfMatch(expected): IfMatch,
    Json(policies): Json<Policies>,
) -> Result<Response, ApiError> {
    let request = OperationRequest::PutPolicies { expected, policies: Box::new(policies.clone()) };
    let request = RequestKind::Operation(Box::new(request));
    // The state machine accepts such rules, because old logs have them.
    if request.check().is_ok() && !PolicyEvaluator(&policies).unreachable().is_empty() {
        let ((_, stored), _) =
            call.read(Consistency::Linearizable, |state, subject, _| state.read_policies(subject)).await?;
        PolicyEvaluator(&policies).check_reachable(&stored).map_err(ringfence_messages::problem)?;
    }

    let WriteOutcome { reply, index, .. } = call.write(request).await?;
    let Reply::Operation(reply) = reply else { return Err(ApiError::unexpected(&reply)) };
    let OperationReply::Policies(version, _) = &*reply else {
        return Err(ApiError::unexpected(&Reply::Operation(reply)));
    };
    Ok(response_with_etag(&policies, *version, index))
}

fn response_with_etag(policies: &Policies, version: u64, index: u64) -> Response {
    let mut response = ApiResponse::ok(policies, index).into_response();
    if let Ok(value) = HeaderValue::try_from(etag(version)) {
        response.headers_mut().insert(ETAG, value);
    }
    response
}

/// The expected policy version. A tag that cannot be a version maps to `u64::MAX`, which never matches.
#[derive(Debug)]
pub(crate) struct IfMatch(u64);

impl FromRequestParts<Arc<App>> for IfMatch {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &Arc<App>) -> Result<Self, ApiError> {
        let mut values = parts.headers.get_all(IF_MATCH).iter();
        let value = match (values.next(), values.next()) {
            (Some(value), None) => value.to_str().unwrap_or_default().trim(),
            (None, _) => return Err(missing()),
            (Some(_), Some(_)) => return Err(malformed()),
        };
        parse(value).map(Self)
    }
}

/// Parses an entity tag (RFC 9110 §8.8.3). Weak tags never match, and `*` is rejected because it would
/// overwrite concurrent changes.
fn parse(value: &str) -> Result<u64, ApiError> {
    if value == "*" {
        return Err(missing());
    }
    let (tag, is_weak) = value.strip_prefix("W/").map_or((value, false), |tag| (tag, true));
    let tag = tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"')).filter(|tag| !tag.contains('"'));
    let version = tag.ok_or_else(malformed)?.parse().ok().filter(|version| etag(*version) == value);
    Ok(version.filter(|_| !is_weak).unwrap_or(u64::MAX))
}

fn missing() -> ApiError {
    ApiError::new(
        ErrorCode::PreconditionRequired,
        "the expected policy version is missing; read the policies and send their `ETag` in `If-Match`",
    )
}

fn malformed() -> ApiError {
    ApiError::new(
        ErrorCode::InvalidPrecondition,
        "the `If-Match` header is malformed; send exactly one `ETag`, including its quotes",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_exact_strong_etag_matches() {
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
