//! APIs of which only the routes are known: hand-written ones and the tools of an MCP server.
use super::preview::{Content, Review, named_by};
use super::{FirstSend, Found, Landing, Model, Reader, content, etag, reader::is_missing, words};
use crate::{
    config::{EtagUse, Route, VersionSource},
    request::Call,
    response::{Buffered, is_encoded},
};
use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use ringfence_protocol::{
    ErrorCode, Problem, ResourceId,
    gateway::{
        CheckRules, EditFacts, Extent, InspectionDepth, ObjectState, Observation, ReadKind, WriteKind,
        WrittenObjects,
    },
};
use std::ops::ControlFlow;
use tracing::debug;

pub(crate) struct Routes;

impl Model for Routes {
    fn undoable(&self) -> Option<&'static dyn super::record::Undoable> {
        Some(&Self)
    }
}

/// Returns the client's headers that can select the object or its representation.
pub(super) fn selecting_headers(call: &Call<'_>) -> HeaderMap {
    let selects = |name: &str| name == "accept" || call.route.reads_header(name);
    let kept = call.headers.iter().filter(|(name, _)| selects(name.as_str()));
    kept.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Returns the path at which a guarded upstream shows the version for a write whose own path has no such read, such as
/// `/products/1` for `POST /products/1/price`. All reads of a resource have one version there.
fn other_read_path(call: &Call<'_>) -> Option<String> {
    if !call.upstream.guarded || has_read_route(call) {
        return None;
    }
    let own = call.route.path.split('/').zip(call.path().splitn(call.route.path.split('/').count(), '/'));
    let fill = |template: &str| {
        let segment = |part: &str| match own.clone().find(|(name, _)| *name == part) {
            Some((_, value)) => Some(value.to_owned()),
            None => (!part.contains('{')).then(|| part.to_owned()),
        };
        Some(template.split('/').map(segment).collect::<Option<Vec<_>>>()?.join("/"))
    };

    let routes = call.upstream.routes.iter();
    let reads = routes
        .filter(|it| it.method == "GET" && it.checks_stale_reads() && it.resource == call.route.resource);
    reads.filter_map(|read| fill(&read.path)).min_by_key(String::len)
}

fn version_target(call: &Call<'_>) -> String {
    other_read_path(call).unwrap_or_else(|| call.target.clone())
}

/// Keeps a write from reaching an approver if its guard is certain to reject its version.
async fn check_own_version(reader: Reader<'_>) -> Result<(), Problem> {
    let call = reader.call();
    if call.upstream.guarded
        && call.route.etag.is_some()
        && let Some(expected) = etag::chosen(call).filter(|tag| !tag.is_empty())
        && etag::tag_of(&head(reader).await?)
            .is_some_and(|current| !current.is_empty() && current != expected)
    {
        let resource = call.resource()?;
        let detail =
            format!("{resource} has changed since version {expected}; read it again, and rebuild the change");
        let mut problem = Problem::new(ErrorCode::StaleVersion, detail);
        problem.resource = Some(resource.to_string());
        return Err(problem);
    }
    Ok(())
}

/// Reads the headers of the object. Some frameworks compute an `ETag` only for GET, and some have no HEAD.
async fn head(reader: Reader<'_>) -> Result<Buffered, Problem> {
    let (target, headers) = (&version_target(reader.call()), selecting_headers(reader.call()));
    let response = reader.read(Method::HEAD, target, headers).await?;
    let lacks_tag = response.status.is_success() && etag::tag_of(&response).is_none();
    if !lacks_tag && !matches!(response.status, StatusCode::METHOD_NOT_ALLOWED | StatusCode::NOT_IMPLEMENTED)
    {
        return Ok(response);
    }
    get_headers(reader).await
}

async fn get_headers(reader: Reader<'_>) -> Result<Buffered, Problem> {
    let (target, headers) = (&version_target(reader.call()), selecting_headers(reader.call()));
    reader.stream((Method::GET, target), headers, Bytes::new(), |_| ControlFlow::Break(())).await
}

pub(crate) async fn observe(reader: Reader<'_>, response: &Buffered) -> Result<Vec<Observation>, Problem> {
    let (call, resource) = (reader.call(), reader.call().resource()?);
    let unknown = |kind| Observation::new(resource.clone(), kind, ObjectState::Unknown);
    if call.method == "PROPFIND" && !call.route.checks_stale_reads() {
        let depth = etag::header(&call.headers, "depth");
        let listing =
            (depth != "0").then(|| ReadKind::Listing { prefix: String::new(), is_shallow: depth == "1" });
        // A collection has no content but its listing.
        let is_collection = listing.is_some() && call.path().ends_with('/');
        let own = etag::probe_kind(call, is_collection || is_missing(response.status));
        return Ok([own].into_iter().chain(listing).map(unknown).collect());
    }
    if !call.route.checks_stale_reads() && call.method != Method::HEAD {
        debug!("counts as nothing: its route is not checked");
        return Ok(Vec::new());
    }
    let is_compared = content::uses_tags(call);
    let state = match is_compared && matches!(call.method, Method::GET | Method::HEAD) {
        false if content::compares_read(call) => content::observe(reader, response).await?,
        false => {
            debug!("the state is unknown: no write is compared with this request");
            ObjectState::Unknown
        }
        // A compressed representation has another tag than the one that a write is compared with.
        true if is_encoded(&response.headers) || response.status == StatusCode::NOT_MODIFIED => {
            etag::state_of(etag::tag_of(&head(reader).await?))
        }
        true => etag::state_of(etag::tag_of(response)),
    };
    if is_compared
        && call.method == Method::GET
        && response.status.is_success()
        && state == ObjectState::Unknown
    {
        tracing::warn!(upstream = call.name, "{}", no_tag_warning(&resource));
    }
    let covers_parts = call.route.access.is_whole();
    Ok(vec![Observation {
        covers_parts,
        ..Observation::new(resource, etag::read_kind(call, response), state)
    }])
}

fn is_conditional(call: &Call<'_>) -> bool {
    let takes_conditions =
        call.route.etag == Some(EtagUse::Pin) || call.route.version_source() == VersionSource::Header;
    // The condition says nothing about the destination of a move.
    call.further_resources().0.is_empty()
        && call.method != "COPY"
        && ((takes_conditions && etag::chosen(call).is_some()) || call.version.is_some())
}

pub(crate) fn rules(call: &Call<'_>) -> CheckRules {
    let kind = match call.method.as_str() {
        _ if is_conditional(call) => WriteKind::Conditional,
        "DELETE" => WriteKind::Delete,
        _ => WriteKind::Overwrite,
    };
    // These leave the content as it is.
    let is_metadata = matches!(call.method.as_str(), "PROPPATCH" | "LOCK" | "UNLOCK");
    let is_alone = is_metadata || call.method == "MKCOL";
    let is_compared = call.route.etag.is_some() || content::compares_write(call);
    CheckRules {
        kind,
        objects: (is_metadata && !call.route.checks_stale_reads()).then(Vec::new),
        extent: if is_alone { Extent::Object } else { Extent::Nested },
        max_depth: if is_compared { InspectionDepth::State } else { InspectionDepth::None },
        tools: call.route.tool.as_ref().and_then(|name| call.upstream.tools[name].reads.clone()),
        repeats_reads: call.route.tool.is_some(),
        // WebDAV's listings have no content, and its clients synchronize without a read.
        may_follow_listing: is_compared && call.upstream.routes.iter().all(|it| it.method != "PROPFIND"),
        ..CheckRules::default()
    }
}

pub(crate) fn edit_facts(call: &Call<'_>) -> EditFacts {
    let route = call.route;
    let is_below = |read: &Route| {
        read.path != route.path && route.path.split('/').count() > read.path.split('/').count()
    };
    EditFacts {
        body: content::digest_of_put(call),
        // A guard decides by itself which reads a write needs.
        is_readable: !call.upstream.guarded && call.upstream.reads_of(route).any(Route::checks_stale_reads),
        is_action: content::read_route(call).is_some_and(|(read, _)| is_below(read) && !route.is_of_preset),
        may_append: call.method == Method::POST
            && route.stale_check.is_none()
            && !(route.repeatable || route.is_of_preset),
        is_partial_view: content::compares_write(call),
    }
}

pub(crate) async fn inspect(reader: Reader<'_>) -> Result<Vec<Found>, Problem> {
    if content::compares_write(reader.call()) {
        return Ok(vec![content::inspect(reader).await?]);
    }
    Ok(vec![etag::found(0, &head(reader).await?)])
}

pub(crate) fn pinned<'a>(call: &Call<'a>, pin: &str) -> Option<Call<'a>> {
    etag::pinned(call, pin).filter(|_| call.route.etag == Some(EtagUse::Pin))
}

pub(crate) async fn written(reader: Reader<'_>, response: &Buffered) -> WrittenObjects {
    let call = reader.call();
    let state = match etag::tag_of(response) {
        _ if !expects_tag(call, response) => ObjectState::Unknown,
        _ if call.method == Method::DELETE && other_read_path(call).is_none() => ObjectState::Missing,
        Some(tag) if !is_encoded(&response.headers) => etag::state_of(Some(tag)),
        // Without a state, the run's next write would be compared with nothing.
        Some(_) | None => etag::state_of(get_headers(reader).await.ok().as_ref().and_then(etag::tag_of)),
    };
    WrittenObjects { states: vec![state], ..WrittenObjects::default() }
}

/// Whether the object should have its final `ETag` once a write has this response.
pub(crate) fn expects_tag(call: &Call<'_>, response: &Buffered) -> bool {
    call.route.etag.is_some() && response.status != StatusCode::ACCEPTED
}

pub(crate) fn no_tag_warning(resource: &ResourceId) -> String {
    format!(
        "a GET of {resource} returned no strong ETag, so a change that bypasses the gateway goes unnoticed; make the \
         upstream send one, or remove `etag` from the route"
    )
}

pub(crate) async fn landing(reader: Reader<'_>, first: &FirstSend) -> Result<Landing, Problem> {
    let call = reader.call();
    if call.route.etag.is_none() || (first.pin.is_none() && etag::chosen(call).is_none()) {
        return Ok(Landing::Open);
    }
    let landing = match etag::compare(call, first, &head(reader).await?) {
        ControlFlow::Break(landing) => landing,
        ControlFlow::Continue(()) if call.method == Method::PUT => {
            etag::landing_of_put(reader, &call.target, selecting_headers(call)).await?
        }
        ControlFlow::Continue(()) => Landing::Superseded,
    };
    // The upstream replays its own response if the first send has landed, and otherwise checks the condition.
    let is_harmless = call.route.idempotency.is_some() && call.route.etag == Some(EtagUse::Pin);
    Ok(if is_harmless { Landing::Open } else { landing })
}

pub(crate) fn read_command(call: &Call<'_>, resource: &ResourceId) -> Option<Vec<String>> {
    let is_own = call.method != "COPY" && call.resource().is_ok_and(|own| own == *resource);
    let url = call.base_url.as_ref().filter(|_| is_own)?;
    let target = if has_read_route(call) {
        read_target(call).to_owned()
    } else {
        other_read_path(call).or_else(|| Some(content::read_route(call)?.1))?
    };
    Some(words(["curl", &format!("{url}{target}")]))
}

/// Compares a write with the result of the route that reads the same path.
pub(crate) async fn preview(reader: Reader<'_>) -> Result<Review, Problem> {
    check_own_version(reader).await?;
    let (call, after) = (reader.call(), Content::of_request(reader));
    let is_update = matches!(call.method, Method::PUT | Method::PATCH | Method::DELETE)
        && call.route.checks_stale_reads();
    if !(is_update && has_read_route(call)) || call.route.show.as_ref().is_some_and(Vec::is_empty) {
        return Ok(Review::default());
    }
    let (before, tag) = Content::read(reader, read_target(call), selecting_headers(call)).await?;
    Ok(match (before.json(), after.json().filter(serde_json::Value::is_object)) {
        _ if call.method != Method::PATCH => {
            Review::of_content(reader, &before, &after).bound_to(tag.as_deref().map(super::digest))
        }
        (Some(current), Some(update)) => Review::of_json(reader, &named_by(&current, &update), &update),
        _ => Review::default(),
    })
}

pub(super) fn has_read_route(call: &Call<'_>) -> bool {
    call.upstream.routes.iter().any(|route| {
        route.method == "GET"
            && route.checks_stale_reads()
            && (&route.path, &route.resource) == (&call.route.path, &call.route.resource)
    })
}

fn read_target<'a>(call: &'a Call<'_>) -> &'a str {
    if call.route.resource.contains("{query:") { &call.target } else { call.path() }
}
