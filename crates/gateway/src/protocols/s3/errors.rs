//! The meaning of a store's errors, and the format in which its clients get the gateway's.
use super::S3;
use crate::{
    preset::{Preset, REJECTED_CREDENTIAL},
    syntax::headers::is_listed,
};
use crate::{
    request::Call,
    response::{Buffered, errors::UpstreamErrors},
    syntax::client_format::{ClientError, ClientFormat},
};
use ringfence_protocol::{Problem, gateway::AttemptOutcome};

const RETRIED: &str = "AuthorizationHeaderMalformed BadDigest IllegalLocationConstraintException IncompleteBody \
    KMS.ThrottlingException OperationAborted PriorRequestNotComplete RequestExpired RequestLimitExceeded RequestThrottled \
    RequestTimeTooSkewed RequestTimeout RequestTimeoutException SlowDown Throttling ThrottlingException \
    XAmzContentSHA256Mismatch XMinioServerNotInitialized ConditionalRequestConflict";
const CREDENTIAL: &str =
    "ExpiredToken InvalidAccessKeyId InvalidToken SignatureDoesNotMatch TokenRefreshRequired";
/// These can follow the status 200 of a copy or a completion.
const REJECTED: &str =
    "AccessDenied EntityTooSmall InvalidPart InvalidPartOrder NoSuchUpload PreconditionFailed";

pub(super) const FORMAT: ClientFormat = ClientFormat::new(|problem, _| Some(render(problem)));

fn render(problem: &Problem) -> ClientError {
    let message = problem
        .detail
        .replace(char::is_control, " ")
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;");
    ClientError::new(
        "application/xml",
        format!("<Error><Code>{}</Code><Message>{message}</Message></Error>", problem.error),
    )
}

fn error_code_of(response: &Buffered) -> String {
    error_code_in(&response.decompressed().unwrap_or_default())
}

/// Returns the code of an error document, or an empty text. The errors of single keys in a batch are not one.
fn error_code_in(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let mut tags = text.split('<').skip(1).filter(|tag| !tag.starts_with('?'));
    let is_error = tags.next().is_some_and(|root| root.starts_with("Error"));
    if !is_error {
        return String::new();
    }

    tags.find_map(|tag| tag.strip_prefix("Code>")).unwrap_or_default().to_owned()
}

pub(super) fn explain_credential(body: &[u8]) -> Option<&'static str> {
    match error_code_in(body).as_str() {
        "AuthorizationHeaderMalformed" => Some("the store rejected the signature; check the region"),
        code => is_listed(CREDENTIAL, code).then_some(REJECTED_CREDENTIAL),
    }
}

impl UpstreamErrors for S3 {
    fn outcome(&self, call: &Call<'_>, response: &Buffered, is_resend: bool) -> Option<AttemptOutcome> {
        let code = error_code_of(response);
        if is_listed(RETRIED, &code) || is_listed(CREDENTIAL, &code) {
            return Some(AttemptOutcome::NoEffect);
        }
        if is_listed(REJECTED, &code) {
            return Some(AttemptOutcome::Failed);
        }
        // The first send has created the bucket.
        if is_resend && code == "BucketAlreadyOwnedByYou" {
            return Some(AttemptOutcome::Succeeded);
        }

        // Other routes to a store decide for themselves what a status means.
        if call.upstream.preset != Some(Preset::S3) {
            return None;
        }
        match response.status.as_u16() {
            304 | 507 => Some(AttemptOutcome::Failed),
            301 | 302 | 307 | 308 => Some(AttemptOutcome::NoEffect),
            _ => None,
        }
    }

    fn rejects_credential(&self, response: &Buffered) -> bool {
        matches!(response.status.as_u16(), 400 | 403) && is_listed(CREDENTIAL, &error_code_of(response))
    }

    fn has_expired_credential(&self, response: &Buffered) -> bool {
        is_listed("ExpiredToken TokenRefreshRequired", &error_code_of(response))
    }

    fn has_finished(&self, response: &Buffered) -> bool {
        is_listed("InternalError ServiceUnavailable", &error_code_of(response))
    }
}
