//! The meaning of the errors that each API documents, where it differs from that of their status.
//!
//! An error that clients retry must be `NoEffect`, because a retry with a key would otherwise get the stored error.
use crate::{preset::Preset, request::Call, response::Buffered, syntax::headers::is_listed};
use http::Method;
use ringfence_protocol::gateway::AttemptOutcome::{self, Failed, NoEffect};

const S3_RETRIED: &str = "AuthorizationHeaderMalformed BadDigest IllegalLocationConstraintException IncompleteBody \
    KMS.ThrottlingException OperationAborted PriorRequestNotComplete RequestExpired RequestLimitExceeded RequestThrottled \
    RequestTimeTooSkewed RequestTimeout RequestTimeoutException SlowDown Throttling ThrottlingException \
    XAmzContentSHA256Mismatch XMinioServerNotInitialized ConditionalRequestConflict";
pub(crate) const S3_CREDENTIAL: &str =
    "ExpiredToken InvalidAccessKeyId InvalidToken SignatureDoesNotMatch TokenRefreshRequired";
/// These can follow the status 200 of a copy or a completion.
const S3_REJECTED: &str =
    "AccessDenied EntityTooSmall InvalidPart InvalidPartOrder NoSuchUpload PreconditionFailed";

/// Failures before the API server stores anything. They have the status 500 and no reason, so only their text differs.
const KUBERNETES_NOT_STORED: [&str; 19] = [
    "database space exceeded",
    "denied the request",
    "does not contain declared merge key",
    "etcdserver: request is too large",
    "etcdserver: too many requests",
    "failed calling webhook",
    "failed to allocate a",
    "failed to convert live object",
    "failed to convert new object",
    "failed to create typed live object",
    "failed to create typed patch object",
    "list element types are not identical",
    "raft proposal dropped",
    "resource quota evaluation timed out",
    "resourceVersion should not be set on objects to be created",
    "strconv.ParseUint: parsing",
    "The order in patch list",
    "trying to send message larger than max",
    "unknown patch type",
];

/// Returns the code of an S3 error document, or an empty text. The errors of single keys in a batch are not one.
fn s3_code(call: &Call<'_>, response: &Buffered) -> String {
    s3_code_in(&call.upstream.is_s3().then(|| response.decompressed()).flatten().unwrap_or_default())
}

pub(crate) fn s3_code_in(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let mut tags = text.split('<').skip(1).filter(|tag| !tag.starts_with('?'));
    let is_error = tags.next().is_some_and(|root| root.starts_with("Error"));
    tags.find_map(|tag| tag.strip_prefix("Code>")).filter(|_| is_error).unwrap_or_default().to_owned()
}

/// Whether the upstream has rejected the gateway's own credential.
pub(crate) fn rejects_credential(call: &Call<'_>, response: &Buffered) -> bool {
    let status = response.status.as_u16();
    !call.route.status.codes().contains(&status)
        && (status == 401
            || (matches!(status, 400 | 403) && is_listed(S3_CREDENTIAL, &s3_code(call, response))))
}

/// Whether the gateway's next request may have another credential than the one that was rejected.
pub(crate) fn has_expired_credential(call: &Call<'_>, response: &Buffered) -> bool {
    is_listed("ExpiredToken TokenRefreshRequired", &s3_code(call, response))
}

/// Whether the client will follow a redirect with a request that the gateway cannot tell from this one.
fn redirects_to_itself(call: &Call<'_>, response: &Buffered) -> bool {
    let location = response.header("location").parse::<http::Uri>().unwrap_or_default();
    let own = format!("{}{}", call.upstream.base_path(), call.target);
    matches!(response.status.as_u16(), 307 | 308)
        && location.path_and_query().is_some_and(|target| target.as_str() == own)
}

/// Returns the outcome of a whole response, if the API gives it another than its status does.
pub(crate) fn outcome(call: &Call<'_>, response: &Buffered, is_resend: bool) -> Option<AttemptOutcome> {
    let (status, code) = (response.status.as_u16(), s3_code(call, response));
    let has_no_effect = match call.upstream.preset {
        _ if is_listed(S3_RETRIED, &code) || is_listed(S3_CREDENTIAL, &code) => true,
        _ if is_listed(S3_REJECTED, &code) => return Some(Failed),
        _ if is_resend && code == "BucketAlreadyOwnedByYou" => return Some(AttemptOutcome::Succeeded),
        Some(Preset::S3) if matches!(status, 304 | 507) => return Some(Failed),
        Some(Preset::S3 | Preset::Git) => matches!(status, 301 | 302 | 307 | 308),
        Some(Preset::Kubernetes) => {
            let is_partial = call.method == Method::DELETE
                && call.facts.target.as_ref().is_none_or(|it| it.name.is_none());
            status >= 500 && !is_partial && KUBERNETES_NOT_STORED.iter().any(|text| response.mentions(text))
        }
        Some(Preset::Github) => {
            status == 403 && (response.is_rate_limited() || response.mentions("rate limit"))
        }
        Some(Preset::Stripe) => match response.header("stripe-should-retry") {
            "true" => response.status.is_client_error() && !matches!(status, 408 | 499),
            advice => status == 409 && advice != "false",
        },
        Some(Preset::Terraform) | None => false,
    };
    // The upstream is still working on this key, for a client that the gateway has not seen use it.
    let is_key_busy = status == 409 && call.upstream_key.is_some() && call.upstream.preset.is_none();
    (has_no_effect || is_key_busy || (call.route.is_faithful && redirects_to_itself(call, response)))
        .then_some(NoEffect)
}

/// Whether the server itself reports that it has finished a request, although not with which effect.
pub(crate) fn has_finished(call: &Call<'_>, response: &Buffered) -> bool {
    is_listed("InternalError ServiceUnavailable", &s3_code(call, response))
        || is_stored_result(call, response)
}

/// Whether the upstream gives this response to every request with the same key.
pub(crate) fn is_stored_result(call: &Call<'_>, response: &Buffered) -> bool {
    call.upstream.preset == Some(Preset::Stripe)
        && call.method == Method::POST
        && response.is_complete
        && (response.header("idempotent-replayed") == "true"
            || response.status == 402
            || (response.status.is_server_error() && response.header("stripe-should-retry") == "false"))
}
