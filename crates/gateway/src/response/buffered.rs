//! An upstream's response to a write, and the form in which it is stored for replay.
use crate::{
    config::{BodyTest, MEMORY_RESPONSE_BYTES},
    mask::decompress,
    spool::{Payload, Spooled},
    syntax::credentials::{HAS_CREDENTIAL, without_credentials},
};
use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use ringfence_protocol::{
    api::OperationResult,
    credentials::{contains_credential, is_credential_name},
    gateway::{AttemptOutcome, STORED_VERSION, UNCONFIRMED},
};
use serde_json::{Map, Value, json};
use std::time::{Duration, SystemTime};

/// Maximum size of a stored body. A larger one is returned once, and cannot be replayed.
const MAX_STORED_BYTES: usize = 96 << 10;

/// A buffered and masked upstream response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Buffered {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    /// `None` if it was too large, compressed or incomplete.
    pub(crate) body: Option<Vec<u8>>,
    /// The body, if it is too large for memory.
    pub(crate) spooled: Option<Spooled>,
    /// Whether the end of the response arrived.
    pub(crate) is_complete: bool,
    /// Whether it shows that the upstream does not deduplicate, although the configuration says so.
    pub(crate) forbids_resend: bool,
}

/// Maps each byte to one character, because a header value need not be UTF-8.
fn to_latin1(value: &HeaderValue) -> Value {
    value.as_bytes().iter().copied().map(char::from).collect::<String>().into()
}

fn from_latin1(value: &Value) -> Option<HeaderValue> {
    let bytes: Option<Vec<u8>> = value.as_str()?.chars().map(|character| character.try_into().ok()).collect();
    HeaderValue::from_bytes(&bytes?).ok()
}

impl Buffered {
    pub(crate) const fn new(status: StatusCode, headers: HeaderMap, body: Option<Vec<u8>>) -> Self {
        Self { status, headers, body, spooled: None, is_complete: true, forbids_resend: false }
    }

    /// Returns the body without its content coding.
    pub(crate) fn decompressed(&self) -> Option<Vec<u8>> {
        let (coding, body) = (super::content_coding(&self.headers), self.body.as_ref()?);
        decompress(&coding, body, MEMORY_RESPONSE_BYTES.max(body.len()))
    }

    /// Returns the value of a header, or an empty text.
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// Returns the read positions in a guard's response.
    pub(crate) fn read_positions(&self) -> Option<String> {
        let lines = self.headers.get_all(ringfence_protocol::READ_POSITION_HEADER).iter();
        let header = lines.filter_map(|line| line.to_str().ok()).collect::<Vec<_>>().join(",");
        (1..=ringfence_protocol::gateway::MAX_POSITIONS_BYTES).contains(&header.len()).then_some(header)
    }

    /// Whether this is the redirect with which a guarded form responds once its write is committed.
    pub(crate) fn is_guarded_redirect(&self) -> bool {
        self.status.is_redirection() && self.headers.contains_key(ringfence_protocol::RESOURCE_HEADER)
    }

    /// Whether the response sends its client elsewhere for the content, as to a file store.
    pub(crate) const fn is_redirect(&self) -> bool {
        matches!(self.status.as_u16(), 302 | 303 | 307)
    }

    pub(crate) fn mentions(&self, text: &str) -> bool {
        self.decompressed().is_some_and(|body| memchr::memmem::find(&body, text.as_bytes()).is_some())
    }

    pub(crate) fn is_rate_limited(&self) -> bool {
        self.headers.contains_key("retry-after") || self.header("x-ratelimit-remaining") == "0"
    }

    /// Returns the outcome of the first test that matches. If the body cannot be tested, the outcome is unknown.
    pub(crate) fn test(&self, tests: &[BodyTest]) -> Option<AttemptOutcome> {
        tests.first()?;
        let Some(body) = self.decompressed() else { return Some(AttemptOutcome::Unknown) };
        let json: Value = serde_json::from_slice(&body).unwrap_or_default();
        let is_set =
            |value: &Value| ![json!(null), json!(false), json!(""), json!([]), json!({})].contains(value);
        let matches = |test: &&BodyTest| match (&test.pointer, &test.contains) {
            (Some(pointer), _) => json.pointer(pointer).is_some_and(|value| {
                test.equals.as_ref().map_or_else(|| is_set(value), |equal| equal == value)
            }),
            (None, text) => {
                text.as_ref().is_some_and(|text| memchr::memmem::find(&body, text.as_bytes()).is_some())
            }
        };
        tests.iter().find(matches).map(|test| test.outcome)
    }

    /// Returns how long the upstream asked its clients to wait.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        let text = |name: &str| self.headers.get(name)?.to_str().ok();
        let value = text("retry-after")?;
        if let Ok(seconds) = value.parse() {
            return Some(Duration::from_secs(seconds));
        }
        // The upstream's own clock avoids skew.
        #[expect(clippy::disallowed_methods, reason = "the header contains a wall time")]
        let now = text("date")
            .and_then(|date| httpdate::parse_http_date(date).ok())
            .unwrap_or_else(SystemTime::now);
        httpdate::parse_http_date(value).ok()?.duration_since(now).ok()
    }

    /// Explains why an incomplete response settles nothing, although its status may suggest success.
    pub(crate) fn explain_incomplete(&self) -> Option<String> {
        let status = self.status.as_u16();
        (!self.is_complete).then(|| {
            format!(
                "the upstream responded with status {status}, but the rest of the response did not arrive"
            )
        })
    }

    /// Whether a header, or a JSON or form body that is short enough to store, has a credential.
    fn has_credential(&self) -> bool {
        let location = self.header("location");
        if without_credentials(location) != location
            || self.headers.keys().any(|name| is_credential_name(name.as_str()))
        {
            return true;
        }

        let is_stored = self.body.as_ref().is_some_and(|body| body.len() <= MAX_STORED_BYTES);
        let body = is_stored.then(|| self.decompressed()).flatten().unwrap_or_default();
        if self.header("content-type").starts_with("application/x-www-form-urlencoded") {
            return form_urlencoded::parse(&body)
                .any(|(name, value)| is_credential_name(&name) && !value.is_empty());
        }
        serde_json::from_slice(&body).is_ok_and(|body| contains_credential(&body))
    }

    /// Returns the headers and the body as JSON.
    pub(crate) fn to_json(&self) -> Value {
        let names = self.headers.keys().filter(|name| !matches!(name.as_str(), "content-length" | "date"));
        let headers = names.map(|name| {
            let mut values: Vec<_> = self.headers.get_all(name).iter().map(to_latin1).collect();
            (name.to_string(), if values.len() == 1 { values.remove(0) } else { values.into() })
        });
        let mut stored = json!({"headers": headers.collect::<Map<_, _>>()});
        if let Some(body) = self.body.as_deref().filter(|body| body.len() <= MAX_STORED_BYTES) {
            // JSON takes up to six bytes for a control character, and base64 never more than the cluster accepts.
            match str::from_utf8(body).map(Value::from) {
                Ok(text) if text.to_string().len() <= MAX_STORED_BYTES / 3 * 4 => stored["text"] = text,
                Ok(_) | Err(_) => stored["base64"] = BASE64_STANDARD.encode(body).into(),
            }
        }
        for (flag, is_set) in [
            ("incomplete", !self.is_complete),
            ("forbids_resend", self.forbids_resend),
            (HAS_CREDENTIAL, self.has_credential()),
        ] {
            if is_set {
                stored[flag] = true.into();
            }
        }
        stored
    }

    /// With `needs_version`, the cluster adds the version that the write creates.
    pub(crate) fn to_result(&self, needs_version: bool) -> OperationResult {
        let mut stored = self.to_json();
        if needs_version {
            stored[STORED_VERSION] = Value::Null;
        }
        OperationResult {
            status: Some(self.status.as_u16()),
            body: Some((&stored).into()),
            // The audit journal records it.
            reference: self
                .headers
                .get("location")
                .and_then(|url| without_credentials(url.to_str().ok()?).parse().ok()),
        }
    }

    /// Returns the response that settled a write, with the gateway's version as its `ETag`.
    pub(crate) fn from_result(result: &OperationResult) -> Option<Self> {
        let stored = result.body.as_ref()?.value();
        let mut response = Self::from_json(result.status?, &stored)?;
        if let Some(version) = stored[STORED_VERSION].as_str() {
            super::set_etag(&mut response.headers, version);
        }
        Some(response)
    }

    /// Returns the response that left a write unknown.
    pub(crate) fn unconfirmed(result: &OperationResult) -> Option<Self> {
        Self::from_json(result.status?, result.body.as_ref()?.value().get(UNCONFIRMED)?)
    }

    fn from_json(status: u16, stored: &Value) -> Option<Self> {
        let body = stored["text"]
            .as_str()
            .map(Into::into)
            .or_else(|| BASE64_STANDARD.decode(stored["base64"].as_str()?).ok());
        let mut headers = HeaderMap::new();
        for (name, values) in stored["headers"].as_object().into_iter().flatten() {
            let values = values.as_array().map_or(std::slice::from_ref(values), Vec::as_slice);
            for value in values {
                headers.try_append(name.parse::<HeaderName>().ok()?, from_latin1(value)?).ok()?;
            }
        }
        Some(Self {
            status: StatusCode::from_u16(status).ok()?,
            headers,
            body,
            spooled: None,
            is_complete: stored["incomplete"] != true,
            forbids_resend: stored["forbids_resend"] == true,
        })
    }

    pub(crate) fn into_response(mut self) -> Option<Response> {
        self.headers.remove("content-length");
        let body = match self.spooled.map(Payload::Disk) {
            Some(payload) => {
                self.headers.insert("content-length", payload.length().into());
                payload.into_body()
            }
            None => Body::from(self.body?),
        };
        Some((self.status, self.headers, body).into_response())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::check;
    use flate2::{Compression, write::GzEncoder};
    use proptest::{collection::vec, prelude::*, sample::select};
    use std::io::Write;

    #[test]
    fn a_stored_response_equals_the_first_one() {
        let header = (select(&["link", "etag", "x-request-id"][..]), vec(0x20..=0xff_u8, 0..8));
        check((vec(header, 0..6), vec(any::<u8>(), 0..8)), |(headers, body)| {
            let headers = headers.into_iter().filter_map(|(name, value)| {
                Some((HeaderName::from_static(name), HeaderValue::from_bytes(&value).ok()?))
            });
            let first = Buffered::new(StatusCode::CREATED, headers.collect(), Some(body));
            assert_eq!(Buffered::from_result(&first.to_result(true)), Some(first));
        });
    }

    #[test]
    fn a_compressed_response_is_searched_for_credentials() {
        for (body, expected) in [(r#"{"password":"hunter2"}"#, true), (r#"{"name":"ann"}"#, false)] {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(body.as_bytes()).unwrap();
            let headers =
                HeaderMap::from_iter([(http::header::CONTENT_ENCODING, HeaderValue::from_static("gzip"))]);
            let response = Buffered::new(StatusCode::OK, headers, Some(encoder.finish().unwrap()));
            let stored = response.to_result(false).body.unwrap();
            assert_eq!(crate::syntax::credentials::has_credential(&stored), expected, "{body}");
        }
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        for (value, seconds) in [("7", Some(7)), ("Mon, 01 Jan 2024 00:01:00 GMT", Some(60)), ("soon", None)]
        {
            let mut headers = HeaderMap::new();
            headers.insert("date", HeaderValue::from_static("Mon, 01 Jan 2024 00:00:00 GMT"));
            headers.insert("retry-after", HeaderValue::from_static(value));
            let response = Buffered::new(StatusCode::SERVICE_UNAVAILABLE, headers, None);
            assert_eq!(response.retry_after(), seconds.map(Duration::from_secs));
        }
    }
}
