//! `/v1/fences` and `/v1/watch`: what the log causes, told as it happens, by any node from its own state.
//!
//! In reading order: `revision` (where a reader stands), `view` (what it may see, and as what), `reader` (the loop of
//! one stream), `outlet` (the way to the reader, and its limits).
//!
//! A stream gives every event behind the revision that it was asked to go on from, or ends: it never skips. A node that
//! cannot reach a quorum ends its streams and opens no new ones, so that clients fail over. A stream holds no slot
//! of the requests and no buffer that grows: who doesn't keep up is cut off.
mod outlet;
mod quorum;
mod reader;
mod revision;
pub(super) mod revocations;
mod view;

pub(super) use quorum::QuorumCheck;

use super::{
    answer::{AnsweredAt, Failure},
    app::App,
    call::Call,
    edge::Entry,
    serve::Link,
};
use crate::raft::Compacted;
use axum::{
    body::Body,
    extract::FromRequestParts,
    http::{HeaderValue, StatusCode, header::CONTENT_TYPE, request::Parts},
    response::{IntoResponse, Response},
};
use reader::{Begin, Reader};
use revision::Revision;
use ringfence_core::Right;
use ringfence_protocol::{
    ErrorCode, Problem, Scope,
    body::{FenceEvent, WatchEvent},
    sse::{EVENT_STREAM, LAST_EVENT_ID},
};
use std::sync::Arc;
use view::View;

/// Follow the fences: what is held, and what is over.
///
/// Server-sent events. Without `after` it begins with what is held and with what ended within the last minutes, as new
/// as everything acknowledged before the request; then one message for each revision that granted or ended a lease.
#[utoipa::path(get, path = "/v1/fences", operation_id = "follow_fences", tag = "targets", params(
    ("after" = Option<String>, Query, description = "The revision to go on from; absent: begin with what is held."),
    ("withdrawals" = Option<bool>, Query,
        description = "Also send withdrawn approvals, as `{\"withdrawn\": ID, \"until_unix_ms\": N}`. Default: false."),
    ("Last-Event-ID" = Option<String>, Header, description = "The last `id:` that was read; wins over `after`.")),
    responses((status = 200, body = Vec<FenceEvent>, content_type = "text/event-stream",
        description = "One list a message; `id:` is the revision. Every 15 s an empty list moves it on.")))]
pub(super) async fn fences(call: Call, opening: Opening) -> Result<Response, Failure> {
    let begin = match opening.after(&call)? {
        Some(after) => at(&call.app, after).await?,
        // Who seeds a store with it relies on it: it must not be older than what the store has seen.
        None => Begin::WithWhatIsHeld(call.app.confirm().await?.index),
    };
    start(
        &call,
        &opening,
        Right::FollowFences,
        View::Fences { withdrawals: call.parameters()?.get("withdrawals")?.unwrap_or(false) },
        begin,
    )
}

/// Watch what happens to leases and runs.
///
/// Server-sent events, one message for each revision that caused something on an overlapping scope. Without `after` it
/// begins with what comes next.
#[utoipa::path(get, path = "/v1/watch", operation_id = "watch", tag = "leases", params(
    ("scope" = Option<Scope>, Query, description = "What overlaps this only; absent: all that the tenant has."),
    ("after" = Option<String>, Query, description = "The revision to go on from; absent: what comes next."),
    ("Last-Event-ID" = Option<String>, Header, description = "The last `id:` that was read; wins over `after`.")),
    responses((status = 200, body = Vec<WatchEvent>, content_type = "text/event-stream",
        description = "One list a message; `id:` is the revision. Every 15 s an empty list moves it on.")))]
pub(super) async fn watch(call: Call, opening: Opening) -> Result<Response, Failure> {
    let scope = call.parameters()?.scope("scope")?;
    let begin = match opening.after(&call)? {
        Some(after) => at(&call.app, after).await?,
        None => {
            call.app.confirm().await?;
            Begin::Now(call.app.consensus.read(|_, index| index))
        }
    };
    start(&call, &opening, Right::ReadTenant, View::Watch { scope }, begin)
}

/// What the head of the request says beside the call, and the connection that it came on.
#[derive(Debug)]
pub(super) struct Opening {
    last_event_id: Option<HeaderValue>,
    link: Link,
}

impl FromRequestParts<Arc<App>> for Opening {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, _: &Arc<App>) -> Result<Self, Failure> {
        let link = Link::clone(&Entry::of(parts)?.link);
        Ok(Self { last_event_id: parts.headers.get(LAST_EVENT_ID).cloned(), link })
    }
}

impl Opening {
    /// Where the reader stands: a reconnect says it in the header, which is newer than what it once began with.
    fn after(&self, call: &Call) -> Result<Option<Revision>, Failure> {
        let Some(value) = &self.last_event_id else {
            return call.parameters()?.get("after");
        };
        let revision = value.to_str().ok().and_then(|text| text.parse().ok());
        let malformed = || Problem::invalid_field("Last-Event-ID", revision::RULE);
        revision.map(Some).ok_or_else(|| malformed().into())
    }
}

/// Waits until this node has what the reader has seen, and makes sure that it still knows all that came after.
async fn at(app: &App, after: Revision) -> Result<Begin, Failure> {
    app.confirm().await?;
    let history = app.consensus.history();
    let this_life = app.life().is_some_and(|life| life.incarnation == after.incarnation);
    if !this_life {
        return Err(compacted(app, history.oldest()));
    }
    app.consensus.wait_applied(after.index).await?;
    history.read(after.index, 0).map_err(|Compacted { oldest }| compacted(app, oldest))?;
    Ok(Begin::Behind(after.index))
}

fn compacted(app: &App, oldest: u64) -> Failure {
    let oldest = app.revision(oldest).unwrap_or_default();
    let detail = format!(
        "what came after this revision is not all known any more; the oldest to go on from is {oldest}"
    );
    Failure::new(ErrorCode::RevisionCompacted, detail)
}

fn start(
    call: &Call,
    opening: &Opening,
    right: Right,
    view: View,
    begin: Begin,
) -> Result<Response, Failure> {
    let (outlet, body) = outlet::open(opening.link.clone());
    let at = begin.index();
    let reader = Reader::new(call, right, view, begin, outlet)?;
    let place = call.app.streams.take(reader.tenant()).ok_or_else(|| {
        let all = call.app.limits.streams;
        Failure::new(
            ErrorCode::Overloaded,
            format!("as many streams are open as may be, of {all} for all tenants: ask another node"),
        )
    })?;
    opening.link.spawn("stream", async move {
        reader.run().await;
        drop(place);
    });
    Ok(head(body, at))
}

fn head(body: Body, at: u64) -> Response {
    let content_type = (CONTENT_TYPE, HeaderValue::from_static(EVENT_STREAM));
    // Without it some proxies hold messages back until a buffer is full.
    let unbuffered = ("x-accel-buffering", HeaderValue::from_static("no"));
    let mut response = (StatusCode::OK, [content_type], [unbuffered], body).into_response();
    response.extensions_mut().insert(AnsweredAt(at));
    response
}
