//! Entry points for the fuzz targets. Each panics if an invariant does not hold.
use crate::{
    Config,
    mask::{Mask, StreamMask, contains_mask},
    request::{Call, body::Format, json},
    response::{Buffered, rewrite_links, sanitize},
};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode};
use ringfence_protocol::{api::OperationResult, gateway::RequestView, json::value_from_slice};
use std::sync::{Arc, LazyLock};

const ROUTES: &str = r#"
listen = "127.0.0.1:0"
[upstreams.api]
mode = "explicit"
url = "http://127.0.0.1:1"
query = ["*"]
headers = ["x-declared", "x-amz-meta-*"]
version.required = false
routes = [
  { method = "GET", path = "/files/{*name}", resource = "files/{name}" },
  { method = "PUT", path = "/files/{*name}", resource = "files/all", action = "write", hide = ["/a/*"] },
  { method = "POST", path = "/{n}/{s}", resource = "r/{n}/{s}", action = "write", params = { n = "integer", s = "lowercase" } },
  { method = "POST", path = "/keyed", resource = "r/{/a}", action = "write", business_key = "{/b/c}", show = ["/b"] },
]
[upstreams.any]
mode = "transparent"
url = "http://127.0.0.1:1"
headers = ["*"]
routes = [
  { method = "PUT", path = "/{*name}", resource = "files/all/{name}", action = "write" },
  { method = "MOVE", path = "/{*name}", resource = "files/all/{name}", action = "write" },
  { method = "POST", path = "/{n}.json", resource = "r/{n}/{query:q}", action = "write", also = [{ resource = "r/{/a/*}" }] },
]
"#;

pub(crate) static CONFIG: LazyLock<Config> =
    LazyLock::new(|| Config::from_toml(ROUTES, "".as_ref()).expect("the configuration is valid"));

/// Splits a first line, header lines, an empty line and a body.
fn split_message(data: &[u8]) -> Option<(&str, HeaderMap, &[u8])> {
    let end = memchr::memmem::find(data, b"\n\n")?;
    let mut lines = data[..end].split(|byte| *byte == b'\n');
    let first = str::from_utf8(lines.next()?).ok()?;
    let header = |line: &[u8]| {
        let (name, value) = line.split_at(memchr::memchr(b':', line)?);
        Some((HeaderName::from_bytes(name).ok()?, HeaderValue::from_bytes(value[1..].trim_ascii()).ok()?))
    };
    Some((first, lines.take(100).filter_map(header).collect(), &data[end + 2..]))
}

/// Parses a request, and checks that its claim is one that the cluster can read.
pub fn request(data: &[u8]) -> Option<()> {
    let (line, headers, body) = split_message(data)?;
    let (method, target) = line.split_once(' ')?;
    let (mut head, ()) = Request::builder().method(method).uri(target).body(()).ok()?.into_parts();
    head.headers = headers;
    let call = Call::parse(&CONFIG, &head, Bytes::copy_from_slice(body)).ok()?;
    assert_eq!(call.target.split_once('?').map(|(_, query)| query), head.uri.query());
    assert_eq!(call.body.bytes, body);
    if let Some(text) = call.body.text().filter(|_| call.body.format == Format::Json)
        && let Some(extended) = json::insert(text, "/a/id", "op")
    {
        let mut expected = call.body.fields.clone();
        expected["a"]["id"] = "op".into();
        assert_eq!(serde_json::from_str::<serde_json::Value>(&extended).ok(), Some(expected));
    }
    let claim = call.claim("key").ok()?;
    crate::upgrade::legacy_claim(&call, &claim);
    call.identity(&claim);
    assert!(claim.command.as_str().len() < 64 << 10);
    assert!(RequestView::of(Some(&claim.command)).is_some_and(|view| !view.summary.is_empty()));
    Some(())
}

/// Filters a response's headers, and checks that it is replayed as it was stored.
pub fn response(data: &[u8]) -> Option<()> {
    let (secret, headers, body) = split_message(data)?;
    let mask = Arc::new(Mask::new([secret]));
    let mut first = Buffered::new(StatusCode::OK, sanitize(&headers, &mask, false), Some(body.to_vec()));
    first.retry_after();
    rewrite_links(&mut first.headers.clone(), "http://up/base", "http://gateway/api");
    let stored = serde_json::to_vec(&first.to_result(false)).ok()?;
    let stored: OperationResult = serde_json::from_value(value_from_slice(&stored).ok()?).ok()?;
    first.headers.remove("date");
    first.headers.remove("content-length");
    assert_eq!(Buffered::from_result(&stored), Some(first));
    Some(())
}

/// Masks a text, and checks that the result keeps its length, is recognizable and does not depend on chunking.
pub fn mask(data: &[u8]) -> Option<()> {
    let (size, data) = data.split_first()?;
    let (secret, text) = data.split_at(memchr::memchr(0, data)?);
    let mask = Arc::new(Mask::new([str::from_utf8(secret).ok()?]));
    let whole = mask.apply(text);
    let mut stream = StreamMask::new(mask);
    let mut chunked: Vec<_> =
        text.chunks(usize::from(*size) + 1).flat_map(|chunk| stream.scan(chunk, false)).collect();
    chunked.extend(stream.scan(&[], true));
    assert_eq!(chunked, whole.as_deref().unwrap_or(text));
    assert_eq!((chunked.len(), stream.has_masked()), (text.len(), whole.is_some()));
    assert!(whole.is_none() || contains_mask(&chunked));
    Some(())
}
