//! The headers of the Streamable HTTP transport.
use super::{HEADER_MISMATCH, Reply};
use crate::headers::set;
use base64::{Engine, prelude::BASE64_STANDARD};
use http::{HeaderMap, HeaderName, HeaderValue};
use serde_json::Value;

pub const SESSION: &str = "mcp-session-id";
pub const VERSION: &str = "mcp-protocol-version";
pub const METHOD: &str = "mcp-method";
pub const NAME: &str = "mcp-name";
pub const EVENT_STREAM: &str = "text/event-stream";

/// Returns the headers that every POST has.
pub fn of_post() -> HeaderMap {
    let mut headers = HeaderMap::new();
    set(&mut headers, "content-type", "application/json");
    set(&mut headers, "accept", "application/json, text/event-stream");
    headers
}

/// Whether the `Content-Type` has this media type.
pub fn has_type(headers: &HeaderMap, media_type: &str) -> bool {
    let own = headers.get("content-type").and_then(|value| value.to_str().ok()?.split(';').next());
    own.is_some_and(|own| own.trim().eq_ignore_ascii_case(media_type))
}

/// Returns text as it is if a header preserves it, and otherwise in the protocol's base64 form.
pub fn encode(text: &str) -> String {
    let is_plain = text.trim() == text
        && text.bytes().all(|byte| (b' '..=b'~').contains(&byte))
        && !(text.starts_with("=?base64?") && text.ends_with("?="));
    if is_plain { text.to_owned() } else { format!("=?base64?{}?=", BASE64_STANDARD.encode(text)) }
}

/// Adds a header for each argument that the schema flags with `x-mcp-header`.
pub fn mirror(headers: &mut HeaderMap, schema: &Value, arguments: &Value) {
    for (name, property) in schema["properties"].as_object().into_iter().flatten() {
        let text = match &arguments[name] {
            Value::String(text) => encode(text),
            value @ (Value::Bool(_) | Value::Number(_)) => value.to_string(),
            nested @ Value::Object(_) => {
                mirror(headers, property, nested);
                continue;
            }
            Value::Null | Value::Array(_) => continue,
        };
        let name =
            property["x-mcp-header"].as_str().map(|name| HeaderName::try_from(format!("mcp-param-{name}")));
        if let (Some(Ok(name)), Ok(value)) = (name, HeaderValue::try_from(text)) {
            headers.insert(name, value);
        }
    }
}

/// Reverses [`encode`]. Returns `None` if the value is malformed.
fn decode(value: &HeaderValue) -> Option<String> {
    let text = value.to_str().ok()?;
    match text.strip_prefix("=?base64?").and_then(|rest| rest.strip_suffix("?=")) {
        Some(encoded) => String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok(),
        None => Some(text.to_owned()),
    }
}

/// Rejects headers that contradict the body, because a proxy in front of the gateway may have decided by them.
pub fn check(sent: &HeaderMap, expected: &HeaderMap, are_required: bool) -> Result<(), Reply> {
    let is_equal = |one: &HeaderValue, other| {
        decode(one).zip(decode(other)).is_some_and(|(one, other)| {
            one == other
                || (other.contains('.') && one.parse::<f64>().is_ok_and(|number| Ok(number) == other.parse()))
        })
    };
    for (name, value) in expected {
        if (are_required && !sent.contains_key(name))
            || !sent.get_all(name).iter().all(|own| is_equal(own, value))
        {
            return Err(Reply::error(
                HEADER_MISMATCH,
                &format!("the header `{name}` differs from the body, or is missing"),
            ));
        }
    }
    Ok(())
}
