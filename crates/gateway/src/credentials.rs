//! The credentials that a client or an upstream puts into a write, and that its reviewers must not get.
use crate::{
    request::view::{HIDDEN, is_secret_header, without_credentials},
    response::Buffered,
};
use ringfence_protocol::{
    api::{Json, OperationResult},
    credentials::{contains_credential, is_credential_name},
    gateway::{MARKER, OperationKind},
};
use serde_json::Value;

/// Returns a gateway's command without the credentials in its query and headers, or `None` if it has none.
///
/// The result no longer yields the operation's fingerprint, so compute that first.
#[must_use]
pub fn hide_credentials(command: &Json) -> Option<Json> {
    if OperationKind::of(Some(command)) != OperationKind::Gateway {
        return None;
    }
    let mut command = command.value();
    let original = command[MARKER].clone();
    let marker = command[MARKER].as_object_mut()?;

    if let Some(Value::String(request)) = marker.get_mut("request") {
        *request = without_credentials(request);
    }
    for (name, value) in marker.get_mut("headers").and_then(Value::as_object_mut).into_iter().flatten() {
        if is_secret_header(name) {
            *value = HIDDEN.into();
        }
    }
    (command[MARKER] != original).then(|| Json::from(&command))
}

/// Whether the response that a gateway has stored for a retry has a credential, in a header or a JSON or form body.
#[must_use]
pub fn has_credential(result: &OperationResult) -> bool {
    let Some(response) = Buffered::unconfirmed(result).or_else(|| Buffered::from_result(result)) else {
        return false;
    };
    let location = response.header("location");
    if without_credentials(location) != location
        || response.headers.keys().any(|name| is_credential_name(name.as_str()))
    {
        return true;
    }

    let body = response.decompressed().unwrap_or_default();
    if response.header("content-type").starts_with("application/x-www-form-urlencoded") {
        return form_urlencoded::parse(&body)
            .any(|(name, value)| is_credential_name(&name) && !value.is_empty());
    }
    serde_json::from_slice(&body).is_ok_and(|body| contains_credential(&body))
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::{Compression, write::GzEncoder};
    use http::{HeaderMap, HeaderValue, StatusCode, header::CONTENT_ENCODING};
    use std::io::Write;

    #[test]
    fn a_compressed_response_is_searched() {
        for (body, expected) in [(r#"{"password":"hunter2"}"#, true), (r#"{"name":"ann"}"#, false)] {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(body.as_bytes()).unwrap();
            let headers = HeaderMap::from_iter([(CONTENT_ENCODING, HeaderValue::from_static("gzip"))]);
            let response = Buffered::new(StatusCode::OK, headers, Some(encoder.finish().unwrap()));
            assert_eq!(has_credential(&response.to_result(false)), expected, "{body}");
        }
    }
}
