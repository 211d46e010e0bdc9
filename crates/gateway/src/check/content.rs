//! The comparison of a hand-written route without `etag`: the gateway reads the object through its GET route.
//!
//! An object's state is its strong `ETag`, or else the members of its JSON document, or else the digest of its body.
use super::{
    Found, Reader, digest, etag,
    fields::Fields,
    members,
    reader::is_missing,
    record::{header_map, listed_headers},
    routes::selecting_headers,
};
use crate::{
    config::{MEMORY_RESPONSE_BYTES, Route, segments_of},
    request::Call,
    response::{Buffered, is_encoded},
    syntax::{
        encoding::{encode, sha256},
        template::{parameter_name, split_parameter},
    },
};
use http::{HeaderMap, Method, StatusCode};
use ringfence_protocol::{
    Problem,
    gateway::{InspectedObject, ObjectState, ReadKind, WrittenObjects},
    json::value_from_slice,
};
use serde_json::Value;
use tracing::debug;

const TAG_FIELD: &str = "(the ETag)";
const BODY_FIELD: &str = "(the body)";

/// Returns the value that a write gives to a placeholder of a read route with the same resource.
fn value_for(call: &Call<'_>, read: &Route, name: &str) -> Option<String> {
    let mut segments = segments_of(&read.resource).zip(segments_of(&call.route.resource));
    let (_, own) = segments.find(|(segment, _)| parameter_name(segment) == Some(name))?;
    call.value(parameter_name(own)?).ok()
}

/// Returns the path and query at which a read route shows the object of a request.
fn target_of(call: &Call<'_>, read: &Route) -> Option<String> {
    if read.path == call.route.path {
        return Some(if read.resource.contains("{query:") { &call.target } else { call.path() }.to_owned());
    }
    if read.resource.contains("{query:") || read.resource.contains("{header:") || !read.when.is_empty() {
        return None;
    }

    let fill = |part: &str| {
        let Some((name, suffix)) = split_parameter(part) else { return Some(part.to_owned()) };
        let value = value_for(call, read, name)?;
        // The value may come from the body, and must not lead to another path.
        if value.split('/').any(|segment| matches!(segment, "" | "." | "..")) {
            return None;
        }
        let separator = if part.starts_with("{*") { "/" } else { "%2F" };
        Some(value.split('/').map(encode).collect::<Vec<_>>().join(separator) + suffix)
    };
    Some(read.path.split('/').map(fill).collect::<Option<Vec<_>>>()?.join("/"))
}

/// Returns the read route of a write's object and its target: the write's own path, or else the shortest.
pub(crate) fn read_route<'a>(call: &Call<'a>) -> Option<(&'a Route, String)> {
    let reads = call.upstream.reads_of(call.route).filter(|read| read.checks_stale_reads());
    let targets = reads.filter_map(|read| Some((read, target_of(call, read)?)));
    targets.min_by_key(|(read, target)| (read.path != call.route.path, target.len()))
}

/// Whether a write is compared here.
pub(crate) fn compares_write(call: &Call<'_>) -> bool {
    call.upstream.compares_content(call.route) && read_route(call).is_some()
}

/// Whether a later write may be compared with the response to this read.
pub(crate) fn compares_read(call: &Call<'_>) -> bool {
    let upstream = call.upstream;
    let is_compared = |write: &Route| upstream.compares_content(write) && write.has_resource_of(call.route);
    call.method == Method::GET && call.route.checks_stale_reads() && upstream.routes.iter().any(is_compared)
}

/// Whether a route has `etag` for the same object. All its states are then tags, or they could not be compared.
pub(super) fn uses_tags(call: &Call<'_>) -> bool {
    call.upstream.routes.iter().any(|it| it.etag.is_some() && it.has_resource_of(call.route))
}

fn media_type(headers: &HeaderMap) -> &str {
    etag::header(headers, "content-type").split(';').next().unwrap_or_default().trim()
}

fn is_endless(response: &Buffered) -> bool {
    media_type(&response.headers) == "text/event-stream"
}

/// Whether the body of a response is of no use, because it has a tag or never ends.
fn needs_no_body(response: &Buffered) -> bool {
    etag::tag_of(response).is_some() || is_endless(response)
}

/// Returns the fields of a whole, uncompressed response. Those of two routes or media types are not comparable.
fn fields_of(read: &Route, response: &Buffered) -> Option<Fields> {
    let schema = format!("{} {}", read.path, media_type(&response.headers));
    let mut fields = Fields { schema, ..Fields::default() };
    // The tag can be a hash of the ignored members too.
    if let Some(tag) = etag::tag_of(response).filter(|_| read.ignore_members.is_empty()) {
        fields.insert(TAG_FIELD.into(), &tag.into());
        return Some(fields);
    }

    let body = response.body.as_ref().filter(|_| response.status == StatusCode::OK)?;
    let document = members::compared(read, value_from_slice(body).unwrap_or_default());
    match document {
        Value::Object(members) if !members.is_empty() => {
            for (name, value) in members {
                fields.insert(name, &value);
            }
        }
        Value::Array(_) | Value::Object(_) => fields.insert(BODY_FIELD.into(), &document),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            fields.insert(BODY_FIELD.into(), &sha256(body).into());
        }
    }
    Some(fields)
}

/// Whether a response describes the whole object. The tag of a part does.
fn is_whole(response: &Buffered) -> bool {
    response.status == StatusCode::OK
        || (response.status == StatusCode::PARTIAL_CONTENT && etag::tag_of(response).is_some())
}

pub(super) fn found_in(call: &Call<'_>, read: &Route, response: &Buffered) -> Found {
    let fields = is_whole(response).then(|| fields_of(read, response)).flatten();
    let state = match &fields {
        _ if uses_tags(call) => etag::state_of(etag::tag_of(response)),
        Some(fields) => fields.state(),
        None if is_missing(response.status) => ObjectState::Missing,
        None => ObjectState::Unknown,
    };
    let modified_s = etag::seconds(&response.headers, "last-modified");
    Found {
        object: InspectedObject { state, modified_s, ..InspectedObject::default() },
        fields,
        ..Found::default()
    }
}

pub(super) async fn fetch_response(
    reader: Reader<'_>,
    read: &Route,
    target: &str,
) -> Result<Buffered, Problem> {
    let call = reader.call();

    // A configured header could select the object.
    let mut configured = listed_headers(&read.headers.join(" "), &call.headers);
    configured.retain(|name, _| !name.starts_with("if-") && !name.starts_with("content-") && name != "range");
    let mut headers = selecting_headers(call);
    headers.extend(header_map(&configured));

    let skips_body: fn(&Buffered) -> bool =
        if read.ignore_members.is_empty() { needs_no_body } else { is_endless };
    reader.read_unless(target, headers, MEMORY_RESPONSE_BYTES, skips_body).await
}

async fn fetch(reader: Reader<'_>, read: &Route, target: &str) -> Result<Found, Problem> {
    let call = reader.call();
    let mut found = found_in(call, read, &fetch_response(reader, read, target).await?);

    // The upstream may need a query parameter to find the object.
    if found.object.state == ObjectState::Missing && !call.query().is_empty() && !target.contains('?') {
        debug!("the state is unknown: the object was not found without the request's query");
        found.object.state = ObjectState::Unknown;
    }
    Ok(found)
}

/// Returns the state that a read shows, in the form in which a write would find it.
pub(super) async fn observe(reader: Reader<'_>, response: &Buffered) -> Result<ObjectState, Problem> {
    let call = reader.call();
    let Some(target) = target_of(call, call.route).filter(|_| !response.is_redirect()) else {
        return Ok(ObjectState::Unknown);
    };

    let is_plain = call.query().is_empty() || target.contains('?');
    if is_missing(response.status) || (is_plain && is_whole(response) && !is_encoded(&response.headers)) {
        return Ok(found_in(call, call.route, response).object.state);
    }

    // A download in ranges would otherwise cost a whole read for each.
    if etag::read_kind(call, response) != ReadKind::Read {
        return Ok(ObjectState::Unknown);
    }

    debug!("reads the state separately: the response is compressed, partial or selected by a query");
    Ok(fetch(reader, call.route, &target).await?.object.state)
}

/// Returns the members that a JSON PATCH or POST names. One that the object lacks could stand for any change.
fn named_fields(call: &Call<'_>, state: &ObjectState) -> Option<Vec<String>> {
    let (ObjectState::Fields(object), &(Method::PATCH | Method::POST)) = (state, &call.method) else {
        return None;
    };
    let Value::Object(members) = value_from_slice(&call.body.bytes).ok()? else { return None };
    let is_known = |name: &String| object.fields.iter().any(|field| field.name == *name);
    (!members.is_empty() && members.keys().all(is_known)).then(|| members.keys().cloned().collect())
}

pub(super) async fn inspect(reader: Reader<'_>) -> Result<Found, Problem> {
    let Some((read, target)) = read_route(reader.call()) else { return Ok(Found::default()) };
    let mut found = fetch(reader, read, &target).await?;
    found.object.altered = named_fields(reader.call(), &found.object.state);
    found.changed_members = found.fields.as_ref().and_then(|it| members::changed_by(reader.call(), read, it));
    Ok(found)
}

/// Reads the result of a write, whose response need not show the object as a read would.
pub(super) async fn written(
    reader: Reader<'_>,
    before: Option<&Found>,
    response: &Buffered,
) -> WrittenObjects {
    // After a write without a read, the run knows the object only if it has created that, or has got its version.
    let is_known = matches!(reader.call().method, Method::PUT | Method::PATCH)
        && (response.status == StatusCode::CREATED || etag::tag_of(response).is_some());
    if response.status == StatusCode::ACCEPTED || !(is_known || before.is_some()) {
        return WrittenObjects::default();
    }
    let after = inspect(reader).await.unwrap_or_default();

    // The upstream may change further fields with the named ones, such as a time.
    let mut altered = None;
    if let Some(before) = before
        && let (Some(named), Some(old), Some(new)) = (&before.object.altered, &before.fields, &after.fields)
    {
        let mut names = [named.clone(), old.difference(new)].concat();
        names.sort();
        names.dedup();
        altered = Some(names);
    }
    WrittenObjects { states: vec![after.object.state], altered, ..WrittenObjects::default() }
}

/// Identifies a body that a retry loop may resend. With another `If-Match`, its client has chosen it for another state.
fn digest_of_body(call: &Call<'_>) -> Option<u64> {
    let condition = etag::header(&call.headers, "if-match");
    (call.body.length() > 0).then(|| digest(&(call.body.sha256() + condition)))
}

/// Returns the digest of the body of a PATCH. A preset compares the fields of one itself.
pub(crate) fn digest_of_patch(call: &Call<'_>) -> Option<u64> {
    (call.method == Method::PATCH && call.upstream.preset.is_none()).then(|| digest_of_body(call)).flatten()
}

/// Returns the digest of a request's body, if that replaces the content of its object.
pub(crate) fn digest_of_put(call: &Call<'_>) -> Option<u64> {
    (call.method == Method::PUT).then(|| digest_of_body(call)).flatten()
}
