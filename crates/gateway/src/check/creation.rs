//! The object that a write of a hand-written route has created. It gets a basis, so that the run's next save is checked.
use super::{Reader, content, etag, members, reader::json_of};
use crate::{request::Call, response::Buffered, syntax::encoding::encode, upstream::Context};
use http::{Method, StatusCode};
use ringfence_protocol::gateway::{ObjectState, Observation, ReadKind};
use serde_json::Value;
use tracing::debug;

/// Returns the path of a response's `Location` at the upstream.
fn location(call: &Call<'_>, response: &Buffered) -> Option<String> {
    let url = Some(response.header("location")).filter(|url| !url.contains(['?', '#']))?;
    let path =
        url.strip_prefix(&call.upstream.url).or_else(|| url.strip_prefix(call.upstream.base_path()))?;
    (path.starts_with('/') && !path.starts_with("//")).then(|| path.to_owned())
}

/// Returns the path of the collection's member with the `id` of a document, which may be in an envelope.
fn member(call: &Call<'_>, document: &Value) -> Option<String> {
    let mut ids = document.as_object()?.values().filter_map(|inner| inner.get("id"));
    let id = match document.get("id").or_else(|| ids.next().filter(|_| ids.next().is_none()))? {
        Value::String(id) if !id.is_empty() => encode(id),
        Value::Number(id) => id.to_string(),
        Value::String(_) | Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => return None,
    };
    let slash = if call.path().ends_with('/') { "/" } else { "" };
    Some(format!("{}/{id}{slash}", call.path().trim_end_matches('/')))
}

/// Returns the state of the new object, if a write would be compared with it.
pub(super) async fn probe(reader: Reader<'_>, response: &Buffered) -> Option<Observation> {
    let call = reader.call();
    // With another status, the object may have existed, and must not count as the run's own.
    let creates =
        response.status == StatusCode::CREATED && (call.route.creates || call.method == Method::POST);
    if !creates || call.upstream.preset.is_some() || call.upstream.guarded {
        return None;
    }

    let named =
        location(call, response).or_else(|| (call.method == Method::PUT).then(|| call.path().to_owned()));
    let is_named = named.is_some();
    let read = call.read_of(&named.or_else(|| member(call, &json_of(response)))?)?;
    let is_compared = content::compares_read(&read) || content::uses_tags(&read);
    if !(is_compared && read.route.checks_stale_reads()) {
        return None;
    }

    let reader = Reader { context: Context { call: &read, ..reader.context }, ..reader };
    let current = content::fetch_response(reader, read.route, &read.target).await.ok()?;

    // An `id` could also be that of another object, so the read must show what the write has returned.
    let is_same = match etag::tag_of(&current) {
        Some(tag) if read.route.ignore_members.is_empty() => etag::tag_of(response) == Some(tag),
        Some(_) | None => {
            members::compared(read.route, json_of(&current))
                == members::compared(read.route, json_of(response))
        }
    };
    let state = content::found_in(&read, read.route, &current).object.state;
    if !(is_named || is_same) || matches!(state, ObjectState::Unknown | ObjectState::Missing) {
        debug!("the new object gets no basis: a read did not show it");
        return None;
    }

    debug!("counts as a probe of the new object: the run has created it");
    Some(Observation::new(read.resource().ok()?, ReadKind::Probe, state))
}
