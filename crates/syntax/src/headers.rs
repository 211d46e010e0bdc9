//! Reading and setting headers, and lists of header names.
use http::{HeaderMap, HeaderValue};
use ringfence_protocol::Problem;

/// Headers that `headers` cannot list. They carry credentials or framing, override the method, or would let a secret
/// pass the mask in pieces.
pub const RESERVED: &str = "accept-encoding authorization connection content-encoding content-length cookie expect \
    host idempotency-key if-match proxy-authorization range ringfence-* te transfer-encoding upgrade x-amz-security-token \
    x-api-key x-http-method-override";

/// Headers that transparent mode never forwards. They carry the run's credential, or concern only one connection.
pub const NEVER_FORWARDED: &str = "authorization connection content-length expect host http2-settings keep-alive \
    proxy-* ringfence-* te traceparent tracestate trailer transfer-encoding upgrade x-amz-content-sha256 x-amz-date \
    x-amz-security-token x-api-key";
/// Headers of HTTP and `WebDAV` that transparent mode forwards on every route.
pub const STANDARD: &str = "accept accept-* cache-control content-* date depth destination digest expires \
    idempotency-key if if-* last-event-id lock-token origin overwrite pragma prefer range referer repr-digest timeout \
    user-agent want-*";
/// These could turn a read into a write, so only their exact names forward them.
pub const METHOD_OVERRIDES: &str = "x-http-method x-http-method-override x-method-override";

/// Whether a name is in a configured list, whose entries may end with `*`.
pub fn matches_any(entries: &[String], name: &str) -> bool {
    entries
        .iter()
        .any(|entry| entry.strip_suffix('*').map_or_else(|| entry == name, |prefix| name.starts_with(prefix)))
}

/// Whether a name is in a space-separated list. An entry may start or end with `*`.
pub fn is_listed(list: &str, name: &str) -> bool {
    list.split(' ').any(|entry| match (entry.strip_prefix('*'), entry.strip_suffix('*')) {
        (Some(suffix), _) => name.ends_with(suffix),
        (_, Some(prefix)) => name.starts_with(prefix),
        _ => entry == name,
    })
}

/// Returns the value of a header that may occur once.
pub fn single<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Problem> {
    let mut values = headers.get_all(name).iter();
    let value = values.next().map(|value| value.to_str().ok().filter(|_| values.next().is_none()));
    value
        .map(|value| {
            value.ok_or_else(|| Problem::invalid_field(name, format!("send one `{name}` header, in ASCII")))
        })
        .transpose()
}

/// Returns the members of a comma-separated header, in lowercase.
pub fn tokens(headers: &HeaderMap, name: &str) -> Vec<String> {
    let members = headers.get_all(name).iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    let members = members.map(|member| String::from_utf8_lossy(member.trim_ascii()).to_ascii_lowercase());
    members.filter(|member| !member.is_empty()).collect()
}

pub fn set(headers: &mut HeaderMap, name: &'static str, value: &(impl ToString + ?Sized)) {
    if let Ok(value) = HeaderValue::try_from(value.to_string()) {
        headers.insert(name, value);
    }
}
