//! The event streams `/v1/fences` and `/v1/watch`, served by any node as it applies the log.
//!
//! A stream either delivers every event after the requested revision or ends. It never skips events. A node
//! that cannot reach a quorum ends its streams and opens no new ones, so that clients fail over. Streams hold
//! no request permit and have bounded buffers: slow clients are disconnected.
mod filter;
mod quorum;
mod revision;
pub(crate) mod revocations;
mod sender;
mod subscriber;

pub(crate) use quorum::QuorumCheck;

use crate::{
    http::{
        app::App,
        connection::ConnectionHandle,
        extract::call::Call,
        middleware::RequestMetadata,
        response::{ApiError, ResponseIndex},
    },
    raft::Compacted,
};
use axum::{
    body::Body,
    extract::FromRequestParts,
    http::{HeaderValue, StatusCode, header::CONTENT_TYPE, request::Parts},
    response::{IntoResponse, Response},
};
use filter::EventFilter;
use revision::Revision;
use ringfence_core::Permission;
use ringfence_protocol::{
    ErrorCode, Problem, Scope,
    api::{FenceEvent, WatchEvent},
    sse::{EVENT_STREAM, HEARTBEATS_HEADER, IDLE_TIMEOUT_HEADER, LAST_EVENT_ID},
};
use std::sync::Arc;
use subscriber::{StartPosition, Subscriber};

/// Stream the fencing tokens of granted and ended leases.
///
/// Uses server-sent events. Without `after`, the stream starts with the leases that are held or ended in the
/// last few minutes, reflecting all writes acknowledged before the request. It then sends one message for
/// each revision that grants or ends a lease.
#[utoipa::path(get, path = "/v1/fences", operation_id = "follow_fences", tag = "targets", params(
    ("after" = Option<String>, Query, description = "Revision after which to resume. Default: start with the current leases."),
    ("withdrawals" = Option<bool>, Query,
        description = "Also send withdrawn approvals, as `{\"withdrawn\": ID, \"until_unix_ms\": N}`. Default: false."),
    ("policy" = Option<bool>, Query,
        description = "Also send each version of the policies and each change of the freezes, as `{\"policy\": N, \"freezes\": […]}`. Default: false."),
    ("Last-Event-ID" = Option<String>, Header, description = "The last `id:` received. Takes precedence over `after`."),
    ("Ringfence-Heartbeats" = Option<String>, Header, description = "Set to `1` to get a comment every second while the node is healthy.")),
    responses((status = 200, body = Vec<FenceEvent>, content_type = "text/event-stream",
        headers(("Ringfence-Idle-Timeout-Ms" = u64, description = "With heartbeats, the silence after which to try another node.")),
        description = "One list of events per message, with the revision in `id:`. An empty list advances the \
             revision every 15 s.")))]
pub(crate) async fn fences(call: Call, opening: StreamRequest) -> Result<Response, ApiError> {
    let begin = match opening.after(&call)? {
        Some(after) => resume_after(&call.app, after).await?,
        // Targets seed their stores from this snapshot, so it must not be older than anything they have seen.
        None => StartPosition::WithWhatIsHeld(call.app.read_barrier().await?.index),
    };
    let parameters = call.parameters()?;
    let filter = EventFilter::Fences {
        withdrawals: parameters.get("withdrawals")?.unwrap_or(false),
        policy: parameters.get("policy")?.unwrap_or(false),
    };
    start(&call, &opening, Permission::FollowFences, filter, begin)
}

/// Watch lease, run, operation and approval events.
///
/// Uses server-sent events, with one message for each revision that affects an overlapping scope. Without
/// `after`, the stream starts with the next event.
#[utoipa::path(get, path = "/v1/watch", operation_id = "watch", tag = "leases", params(
    ("scope" = Option<Scope>, Query, description = "Send only events that overlap this scope. Default: all of the tenant's events."),
    ("after" = Option<String>, Query, description = "Revision after which to resume. Default: start with the next event."),
    ("Last-Event-ID" = Option<String>, Header, description = "The last `id:` received. Takes precedence over `after`."),
    ("Ringfence-Heartbeats" = Option<String>, Header, description = "Set to `1` to get a comment every second while the node is healthy.")),
    responses((status = 200, body = Vec<WatchEvent>, content_type = "text/event-stream",
        headers(("Ringfence-Idle-Timeout-Ms" = u64, description = "With heartbeats, the silence after which to try another node.")),
        description = "One list of events per message, with the revision in `id:`. An empty list advances the \
             revision every 15 s.")))]
pub(crate) async fn watch(call: Call, opening: StreamRequest) -> Result<Response, ApiError> {
    let scope = call.parameters()?.scope("scope")?;
    let begin = match opening.after(&call)? {
        Some(after) => resume_after(&call.app, after).await?,
        None => {
            call.app.read_barrier().await?;
            StartPosition::Now(call.app.consensus.read(|_, index| index))
        }
    };
    start(&call, &opening, Permission::ReadTenant, EventFilter::Watch { scope }, begin)
}

/// The headers and the connection of a stream request.
#[derive(Debug)]
pub(crate) struct StreamRequest {
    last_event_id: Option<HeaderValue>,
    wants_heartbeats: bool,
    link: ConnectionHandle,
}

impl FromRequestParts<Arc<App>> for StreamRequest {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &Arc<App>) -> Result<Self, ApiError> {
        let link = ConnectionHandle::clone(&RequestMetadata::of(parts)?.link);
        let wants_heartbeats = parts.headers.contains_key(HEARTBEATS_HEADER);
        Ok(Self { last_event_id: parts.headers.get(LAST_EVENT_ID).cloned(), wants_heartbeats, link })
    }
}

impl StreamRequest {
    /// Returns the sender of a stream that starts at the log index `at`, and its response.
    fn open(&self, app: &App, at: u64) -> (sender::EventSender, Response) {
        let (outlet, body) =
            sender::open(self.link.clone(), self.wants_heartbeats.then(|| app.quorum.heartbeats()));
        let mut response = sse_response(body, at);
        if self.wants_heartbeats {
            response.headers_mut().insert(IDLE_TIMEOUT_HEADER, quorum::IDLE_TIMEOUT_MS.into());
        }
        (outlet, response)
    }

    /// Returns the revision to resume after. The header takes precedence, because on reconnect it is newer
    /// than the original query.
    fn after(&self, call: &Call) -> Result<Option<Revision>, ApiError> {
        let Some(value) = &self.last_event_id else {
            return call.parameters()?.get("after");
        };
        let revision = value.to_str().ok().and_then(|text| text.parse().ok());
        let malformed = || Problem::invalid_field("Last-Event-ID", revision::INVALID_REVISION);
        revision.map(Some).ok_or_else(|| malformed().into())
    }
}

/// Waits until this node has applied the client's revision, and checks that all later events are retained.
async fn resume_after(app: &App, after: Revision) -> Result<StartPosition, ApiError> {
    app.read_barrier().await?;
    let history = app.consensus.history();
    let this_incarnation =
        app.cluster_incarnation().is_some_and(|incarnation| incarnation.incarnation == after.incarnation);
    if !this_incarnation {
        return Err(compacted(app, history.oldest()));
    }
    app.consensus.wait_applied(after.index).await?;
    history.read(after.index, 0).map_err(|Compacted { oldest }| compacted(app, oldest))?;
    Ok(StartPosition::Behind(after.index))
}

fn compacted(app: &App, oldest: u64) -> ApiError {
    let oldest = app.revision(oldest).unwrap_or_default();
    let detail = format!(
        "events after the requested revision are no longer available; reconnect without `after` or \
         `Last-Event-ID`, or from the oldest revision, {oldest}"
    );
    ApiError::new(ErrorCode::RevisionCompacted, detail)
}

fn start(
    call: &Call,
    opening: &StreamRequest,
    permission: Permission,
    view: EventFilter,
    begin: StartPosition,
) -> Result<Response, ApiError> {
    let (outlet, response) = opening.open(&call.app, begin.index());
    let reader = Subscriber::new(call, permission, view, begin, outlet)?;
    let place = call.app.streams.try_acquire(reader.tenant()).ok_or_else(|| {
        let all = call.app.limits.streams;
        ApiError::new(
            ErrorCode::Overloaded,
            format!(
                "too many open streams for this node or tenant (limit: {all}, shared by all tenants); \
                 close a stream or use another node"
            ),
        )
    })?;
    opening.link.spawn("stream", async move {
        reader.run().await;
        drop(place);
    });
    Ok(response)
}

fn sse_response(body: Body, at: u64) -> Response {
    let content_type = (CONTENT_TYPE, HeaderValue::from_static(EVENT_STREAM));
    // Prevent proxies from buffering events.
    let unbuffered = ("x-accel-buffering", HeaderValue::from_static("no"));
    let mut response = (StatusCode::OK, [content_type], [unbuffered], body).into_response();
    response.extensions_mut().insert(ResponseIndex(at));
    response
}
