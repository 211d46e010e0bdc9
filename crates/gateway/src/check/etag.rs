//! Objects whose state is an `ETag`: the part that S3 and hand-written routes share.
use super::{FirstSend, Found, Landing, Reader, Summary, digest, reader::is_missing};
use crate::{request::Call, response::Buffered, syntax::headers::set};
use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use ringfence_protocol::{
    Problem,
    gateway::{InspectedObject, ObjectState, ReadKind},
};
use sha2::{Digest, Sha256};
use std::{ops::ControlFlow, time::UNIX_EPOCH};
use tracing::debug;

const MAX_TAG_BYTES: usize = 256;
/// The tag that S3 gives an empty object, which some clients do not download.
const EMPTY_TAG: &str = "\"d41d8cd98f00b204e9800998ecf8427e\"";

pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Returns the Unix time in a header.
pub(crate) fn seconds(headers: &HeaderMap, name: &str) -> Option<u64> {
    Some(httpdate::parse_http_date(header(headers, name)).ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

/// Returns the strong `ETag` of a response, or an empty text if it shows that the object is missing.
pub(crate) fn tag_of(response: &Buffered) -> Option<&str> {
    let tag = header(&response.headers, "etag");
    let is_strong = (1..=MAX_TAG_BYTES).contains(&tag.len()) && !tag.starts_with("W/");
    let has_object = response.status.is_success()
        || response.status == StatusCode::NOT_MODIFIED
        || response.is_guarded_redirect();
    if is_missing(response.status) { Some("") } else { (is_strong && has_object).then_some(tag) }
}

/// Stores differ in whether they quote a tag, even between their own responses.
pub(crate) fn state_of(tag: Option<&str>) -> ObjectState {
    match tag {
        None => ObjectState::Unknown,
        Some("") => ObjectState::Missing,
        Some(tag) => ObjectState::Version(digest(tag.trim_matches('"'))),
    }
}

/// Returns the kind of a request for metadata. `shows_all` is whether there is no further content to read.
pub(crate) fn probe_kind(call: &Call<'_>, shows_all: bool) -> ReadKind {
    // rclone retries a rejected command by itself, and starts each try with such a request.
    let is_automatic = header(&call.headers, "user-agent").starts_with("rclone/");
    if !shows_all {
        debug!("counts as a probe: it asks only for metadata");
        ReadKind::Probe
    } else if is_automatic {
        debug!("counts as a probe: the client sends it by itself before each try");
        ReadKind::Probe
    } else {
        debug!("counts as a probe, or as a read after a rejection: there is no further content to read");
        ReadKind::Recheck
    }
}

/// Returns how much of an object a response delivers.
pub(crate) fn read_kind(call: &Call<'_>, response: &Buffered) -> ReadKind {
    if call.method == Method::HEAD {
        return probe_kind(call, matches!(tag_of(response), Some("" | EMPTY_TAG)));
    }

    if response.status != StatusCode::PARTIAL_CONTENT {
        debug!(status = response.status.as_u16(), "counts as a read: the response shows the whole object");
        return ReadKind::Read;
    }

    let range = header(&response.headers, "content-range");
    if range.starts_with("bytes 0-0/") && range != "bytes 0-0/1" {
        debug!("counts as a probe: it asks only for the first byte");
        ReadKind::Probe
    } else if range.starts_with("bytes 0-") {
        debug!("counts as a read: the range has the beginning of the object");
        ReadKind::Read
    } else {
        debug!("counts as a later part of a read: the range lacks the beginning of the object");
        ReadKind::Range
    }
}

pub(crate) fn found(position: u16, head: &Buffered) -> Found {
    let (state, modified_s) = (state_of(tag_of(head)), seconds(&head.headers, "last-modified"));
    let object = InspectedObject { position, state, modified_s, altered: None };
    Found { object, pin: tag_of(head).map(str::to_owned), ..Found::default() }
}

/// Returns the one state that the client's own condition accepts.
pub(crate) fn chosen<'a>(call: &'a Call<'_>) -> Option<&'a str> {
    let tag = header(&call.headers, "if-match");
    let is_exact = !matches!(tag, "" | "*") && !tag.contains(',') && !tag.starts_with("W/");
    if header(&call.headers, "if-none-match") == "*" { Some("") } else { is_exact.then_some(tag) }
}

/// A second condition would replace or override one of the client's.
pub(crate) fn pinned<'a>(call: &Call<'a>, pin: &str) -> Option<Call<'a>> {
    if call.headers.keys().any(|name| name.as_str().starts_with("if-"))
        || (pin.is_empty() && call.method == Method::DELETE)
    {
        return None;
    }
    let (mut call, (name, value)) =
        (call.clone(), if pin.is_empty() { ("if-none-match", "*") } else { ("if-match", pin) });
    set(&mut call.headers, name, value);
    Some(call)
}

/// Decides what the object's headers alone can. Continues if it has changed since the write was sent, and exists.
pub(crate) fn compare(call: &Call<'_>, first: &FirstSend, head: &Buffered) -> ControlFlow<Landing> {
    let (before, current) = (state_of(first.pin.as_deref().or_else(|| chosen(call))), state_of(tag_of(head)));
    debug!(before = %Summary(&before), current = %Summary(&current), "compared the object with its state before the lost write");

    // The object was not read before a client's conditional write, which may have failed against equal content.
    let is_new = || {
        let age_s = seconds(&head.headers, "date")?.saturating_sub(seconds(&head.headers, "last-modified")?);
        let differs = first.previous.as_ref().is_none_or(|it| *it != current && *it != ObjectState::Unknown);
        Some(differs && age_s <= first.age?.as_secs() + 1)
    };
    ControlFlow::Break(match (call.method == Method::DELETE, &current) {
        _ if current == before || current == ObjectState::Unknown => Landing::Open,
        (true, ObjectState::Missing)
            if before != ObjectState::Unknown || matches!(first.previous, Some(ObjectState::Version(_))) =>
        {
            Landing::Landed(Buffered::new(StatusCode::NO_CONTENT, HeaderMap::new(), Some(Vec::new())))
        }
        (false, ObjectState::Version(_)) if first.pin.is_some() || is_new() == Some(true) => {
            return ControlFlow::Continue(());
        }
        _ => Landing::Superseded,
    })
}

/// Returns the response that a write which left these headers would have had.
pub(crate) fn landed(head: &Buffered, body: String) -> Landing {
    let is_kept = |name: &str| {
        matches!(name, "date" | "etag" | "x-amz-version-id") || name.starts_with("x-amz-server-side-")
    };
    let kept = head.headers.iter().filter(|(name, _)| is_kept(name.as_str()));
    let headers = kept.map(|(name, value)| (name.clone(), value.clone())).collect();
    Landing::Landed(Buffered::new(StatusCode::OK, headers, Some(body.into())))
}

/// Reads an object, and returns its SHA-256 unless it is unreadable or longer than `max_bytes`.
pub(crate) async fn content_hash(
    reader: Reader<'_>,
    target: &str,
    headers: HeaderMap,
    max_bytes: u64,
) -> Result<(Buffered, Option<String>), Problem> {
    let (mut hash, mut length) = (Sha256::new(), 0);
    let consume = |chunk: &[u8]| {
        hash.update(chunk);
        length += chunk.len() as u64;
        if length > max_bytes { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    let response = reader.stream((Method::GET, target), headers, Bytes::new(), consume).await?;
    let is_whole = response.status == StatusCode::OK && length <= max_bytes;
    Ok((response, is_whole.then(|| hex::encode(hash.finalize()))))
}

/// Compares the object with the body of a PUT. An `ETag` need not be a hash of the content.
pub(crate) async fn landing_of_put(
    reader: Reader<'_>,
    target: &str,
    headers: HeaderMap,
) -> Result<Landing, Problem> {
    let body = &reader.call().body;
    let (response, hash) = content_hash(reader, target, headers, body.length()).await?;
    let is_equal = hash == Some(body.sha256());
    debug!(is_equal, "compared the object's content with the body of the lost write");
    Ok(if is_equal { landed(&response, String::new()) } else { Landing::Superseded })
}
