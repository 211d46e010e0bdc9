//! Middleware for every request: request IDs, admission control, deadlines, error rendering and common
//! response headers.
pub(crate) mod auth;
pub(crate) mod credential_cache;
pub(crate) mod rate_limit;
pub(crate) mod session;
pub(crate) mod tenant_limit;

use super::{
    app::App,
    connection::ConnectionHandle,
    extract::query,
    handlers::metrics,
    response::{ApiError, ResponseIndex},
    router::Endpoint,
    routes::{Access, Route},
    upgrade,
};
use crate::{clock, ids};
use auth::{AuthRequest, Authentication, AuthorizedCaller};
use axum::{
    body::{Body, HttpBody},
    extract::Request,
    http::{
        HeaderMap, HeaderName, HeaderValue, Method,
        header::{CACHE_CONTROL, CONNECTION, CONTENT_LENGTH},
        request::Parts,
    },
    response::{IntoResponse, Response},
};
use futures_util::FutureExt;
use ringfence_core::Permission;
use ringfence_protocol::{ErrorCode, Problem, REVISION_HEADER, Timestamp, problem::Applied};
use ringfence_trace::Span;
use std::{
    any::Any,
    panic::AssertUnwindSafe,
    pin::pin,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tenant_limit::TenantPermit;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

/// The request ID header.
const REQUEST_ID_HEADER: HeaderName = HeaderName::from_static("x-request-id");
/// The trace context header (W3C Trace Context §3.2).
const TRACE_HEADER: HeaderName = HeaderName::from_static("traceparent");
/// Maximum length of a client-supplied request ID, in bytes.
const MAX_REQUEST_ID: usize = 128;
/// Maximum size of the path and query, in bytes. Like oversized headers, exceeding it returns `431`.
pub(crate) const MAX_TARGET_BYTES: usize = 8 * 1024;

/// Request timeout, slightly below the five seconds that the API guarantees.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(4800);

/// A request's proposal status, deadline extension and concurrency permit.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    proposed: AtomicBool,
    waits_ms: AtomicU64,
    slot: Mutex<Option<RequestPermit>>,
}

/// The node-wide and per-tenant concurrency permits of a request.
#[derive(Debug)]
struct RequestPermit {
    _place: OwnedSemaphorePermit,
    of_tenant: Option<TenantPermit>,
}

impl Progress {
    /// Records the request as proposed, after which it may take effect.
    pub(crate) fn note_proposed(&self) {
        self.proposed.store(true, Ordering::Relaxed);
    }

    fn is_proposed(&self) -> bool {
        self.proposed.load(Ordering::Relaxed)
    }

    /// Extends the deadline by `limit` and releases the concurrency permit, since a waiting request does no
    /// work.
    pub(crate) fn start_waiting(&self, limit: Duration) {
        let limit_ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        self.waits_ms.fetch_max(limit_ms, Ordering::Relaxed);
        drop(self.slot().take());
    }

    fn deadline_extension(&self) -> Duration {
        Duration::from_millis(self.waits_ms.load(Ordering::Relaxed))
    }

    fn slot(&self) -> MutexGuard<'_, Option<RequestPermit>> {
        self.slot.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Request metadata that the middleware passes to the handler.
#[derive(Debug)]
pub(crate) struct RequestMetadata {
    /// Request ID, recorded in the audit journal.
    pub(crate) id: String,
    /// Wall-clock arrival time, from which grant expiry is calculated.
    pub(crate) received: Timestamp,
    /// The percent-decoded path parameter.
    pub(crate) parameter: Option<String>,
    pub(crate) progress: Progress,
    /// Connection on which the request arrived.
    pub(crate) link: Arc<ConnectionHandle>,
    /// Route and authentication, set once the request is authorized.
    pub(crate) admitted: OnceLock<(&'static Route, Authentication)>,
    /// Set if the response carries a grant that common proxies reject.
    pub(crate) grant_warning: OnceLock<HeaderValue>,
}

impl RequestMetadata {
    /// Returns the metadata attached to a request.
    pub(crate) fn of(parts: &Parts) -> Result<&Arc<Self>, ApiError> {
        parts
            .extensions
            .get()
            .ok_or_else(|| ApiError::internal("the request bypassed the middleware", parts.uri.path()))
    }
}

/// Handles a request from admission to response.
pub(crate) async fn handle_request(
    endpoint: &Endpoint,
    parameter: Option<String>,
    link: Arc<ConnectionHandle>,
    mut request: Request,
) -> Response {
    let (app, started) = (&*endpoint.app, clock::monotonic());

    let entry = Arc::new(RequestMetadata {
        id: request_id(request.headers()),
        received: clock::wall(),
        parameter,
        progress: Progress::default(),
        link,
        admitted: OnceLock::new(),
        grant_warning: OnceLock::new(),
    });
    let (path, method, trace) = (endpoint.template(), request.method().clone(), trace(request.headers()));
    let is_of_the_api = request.uri().path().starts_with("/v1/");
    let span = match is_of_the_api {
        true => Span::server(request.headers(), || format!("{} {path}", metrics::label(&method))),
        false => Span::default(),
    };
    let work = pin!(async {
        if let Err(failure) = admit(app, &entry, endpoint.route(&method), &mut request).await {
            return failure.into_response();
        }
        request.extensions_mut().insert(Arc::clone(&entry));
        let Ok(response) = endpoint.call(request).await;
        response
    });
    let mut response = with_deadline(work, &entry.progress).await;
    drop(entry.progress.slot().take());
    render_error(&entry.id, &method, &mut response);
    add_common_headers(app, is_of_the_api, &entry.id, &mut response);
    if let Some(warning) = entry.grant_warning.get() {
        response.headers_mut().insert(ringfence_protocol::GRANT_WARNING_HEADER, warning.clone());
    }
    let (status, took) = (response.status(), started.elapsed());
    metrics::request(path, &method, status, took);
    span.set("ringfence.request_id", &entry.id);
    span.set_status(Some(status));
    let traceparent = trace.as_ref().and_then(|trace| trace.to_str().ok());
    tracing::debug!(request_id = entry.id, traceparent, %method, path, status = status.as_u16(), ?took, "request completed");
    response.headers_mut().extend(trace.map(|trace| (TRACE_HEADER, trace)));
    response
}

/// Runs the checks that do not need the body, cheapest first.
async fn admit(
    app: &App,
    entry: &RequestMetadata,
    route: Option<&'static Route>,
    request: &mut Request,
) -> Result<(), ApiError> {
    check_head(request, app.limits.header_bytes)?;
    let Some(route) = route else { return Ok(()) };
    // Cluster status has its own permits, so that operators can read it during overload.
    let is_observer = matches!(route.access, Access::Permission(Permission::ReadCluster));
    if route.is_versioned_api() {
        check_node(app)?;
        *entry.progress.slot() = Some(slot(app, if is_observer { &app.observers } else { &app.slots })?);
    }
    let asked = AuthRequest {
        id: &entry.id,
        parameter: entry.parameter.as_deref(),
        headers: request.headers(),
        route,
    };
    if let Some(AuthorizedCaller { authentication, tenant }) = auth::authorize(app, asked).await? {
        // Acquire the tenant's permit before reading the body, which may never arrive.
        if let (Some(slot), Some(tenant)) = (&mut *entry.progress.slot(), tenant.filter(|_| !is_observer)) {
            slot.of_tenant = Some(app.working.try_acquire(&tenant).ok_or_else(|| overloaded_error(app))?);
        }
        entry.admitted.get_or_init(|| (route, authentication));
    }
    if route.serves_clients() {
        upgrade::wait_for_served_level(app).await?;
    }
    query::check(route.query, request.uri().query())
}

/// Rejects requests if the node is shutting down or excluded from the cluster.
fn check_node(app: &App) -> Result<(), ApiError> {
    if app.draining.is_cancelled() {
        return Err(ApiError::new(ErrorCode::ShuttingDown, "this node is shutting down; use another node"));
    }
    if let Some(reason) = app.consensus.exclusion() {
        return Err(ApiError::new(ErrorCode::NoLeader, reason));
    }
    Ok(())
}

fn slot(app: &App, slots: &Arc<Semaphore>) -> Result<RequestPermit, ApiError> {
    let place = Arc::clone(slots).try_acquire_owned().map_err(|_| overloaded_error(app))?;
    Ok(RequestPermit { _place: place, of_tenant: None })
}

fn overloaded_error(app: &App) -> ApiError {
    let max = app.limits.requests;
    let detail = format!(
        "too many concurrent requests for this node or tenant (limit: {max}, shared by all tenants); \
         retry or use another node"
    );
    ApiError::new(ErrorCode::Overloaded, detail)
}

/// Rejects a request whose headers, or path and query, exceed their size limit.
fn check_head(request: &Request, max: usize) -> Result<(), ApiError> {
    let headers = request.headers().iter();
    let bytes: usize = headers.map(|(name, value)| name.as_str().len() + value.len()).sum();
    let target = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    let detail = if bytes > max {
        format!(
            "the request headers are {bytes} bytes, over the limit of {max}; send fewer or smaller headers"
        )
    } else if target > MAX_TARGET_BYTES {
        format!(
            "the path and query are {target} bytes, over the limit of {MAX_TARGET_BYTES}; shorten the URL"
        )
    } else {
        return Ok(());
    };
    Err(ApiError::new(ErrorCode::HeadersTooLarge, detail))
}

/// Runs a handler, converting a timeout or panic into an error response.
async fn with_deadline(work: impl Future<Output = Response>, progress: &Progress) -> Response {
    let mut work = pin!(AssertUnwindSafe(work).catch_unwind());
    let mut responded = timeout(REQUEST_TIMEOUT, &mut work).await;
    if responded.is_err() && !progress.deadline_extension().is_zero() {
        responded = timeout(progress.deadline_extension(), &mut work).await;
    }
    match responded {
        Ok(Ok(response)) => response,
        Ok(Err(panic)) => ApiError::internal("a handler panicked", panic_text(&*panic)).into_response(),
        Err(_) => timeout_error(progress).into_response(),
    }
}

/// Builds the timeout error. Dropping a handler does not cancel its proposal, so the outcome of a proposed
/// request is unknown.
fn timeout_error(progress: &Progress) -> ApiError {
    if progress.is_proposed() {
        let detail = "the request timed out and its outcome is unknown; retry with the same idempotency key";
        return Problem::new(ErrorCode::OutcomeUncertain, detail).with_applied(Applied::Unknown).into();
    }
    ApiError::new(
        ErrorCode::Overloaded,
        "the request timed out before it was fully received or processed; retry or use another node",
    )
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no panic message")
}

/// Returns the client's request ID if it is safe to display and log, or generates one.
fn request_id(headers: &HeaderMap) -> String {
    let theirs = headers.get(REQUEST_ID_HEADER).and_then(|value| value.to_str().ok());
    let usable = |id: &&str| {
        (1..=MAX_REQUEST_ID).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic())
    };
    theirs.filter(usable).map_or_else(|| ids::hex_id("req_"), str::to_owned)
}

/// Returns the client's `traceparent` if it is well formed. The value is logged and echoed in the response.
fn trace(headers: &HeaderMap) -> Option<HeaderValue> {
    let value = headers.get(TRACE_HEADER)?;
    let fields = value.as_bytes().split(|byte| *byte == b'-');
    let is_hex = fields.clone().flatten().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    (is_hex && fields.map(<[u8]>::len).eq([2, 32, 16, 2])).then(|| value.clone())
}

/// Renders the problem body if the response is an error.
fn render_error(id: &str, method: &Method, response: &mut Response) {
    let Some(failure) = response.extensions_mut().remove::<ApiError>() else { return };
    if failure.code() == ErrorCode::Internal {
        tracing::error!(request_id = id, "request failed with an internal error");
    }
    // Preserve headers set by the router, such as `Allow`.
    let mut kept = std::mem::take(response.headers_mut());
    *response = failure.render(id);
    kept.insert(CONTENT_LENGTH, response.body().size_hint().lower().into());
    response.headers_mut().extend(kept);
    if method == Method::HEAD {
        *response.body_mut() = Body::empty();
    }
}

/// Adds the headers common to all responses.
fn add_common_headers(app: &App, is_of_the_api: bool, id: &str, response: &mut Response) {
    let index = response.extensions().get::<ResponseIndex>().map(|at| at.0);
    let index = index.unwrap_or_else(|| app.consensus.read(|_, index| index));
    let draining = app.draining.is_cancelled();
    let headers = response.headers_mut();
    if let Ok(id) = HeaderValue::from_str(id) {
        headers.insert(REQUEST_ID_HEADER, id);
    }
    if let Some(revision) = app.revision(index).and_then(|text| HeaderValue::try_from(text).ok()) {
        headers.insert(HeaderName::from_static(REVISION_HEADER), revision);
    }
    if is_of_the_api {
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }
    if draining {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(response: &Response) -> ErrorCode {
        response.extensions().get::<ApiError>().unwrap().code()
    }

    #[tokio::test]
    async fn a_panic_in_a_handler_is_an_internal_error() {
        let response = with_deadline(async { panic!("boom") }, &Progress::default()).await;
        assert_eq!(code(&response), ErrorCode::Internal);
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_reports_whether_the_request_may_have_been_applied() {
        let progress = Progress::default();
        let response = with_deadline(std::future::pending(), &progress).await;
        assert_eq!(code(&response), ErrorCode::Overloaded);
        progress.note_proposed();
        let response = with_deadline(std::future::pending(), &progress).await;
        assert_eq!(code(&response), ErrorCode::OutcomeUncertain);
    }

    #[test]
    fn client_request_id_is_used_if_printable() {
        let id = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(REQUEST_ID_HEADER, HeaderValue::from_bytes(value.as_bytes()).unwrap());
            request_id(&headers)
        };
        assert_eq!(id("abc-1"), "abc-1");
        for bad in ["", "a b", "ä", &"x".repeat(129)] {
            assert!(id(bad).starts_with("req_"), "{bad}");
        }
        assert_ne!(request_id(&HeaderMap::new()), request_id(&HeaderMap::new()));
    }

    #[test]
    fn request_head_just_over_the_limit_is_rejected() {
        let request = |header: usize, target: usize| {
            let path = format!("/{}", "a".repeat(target - 1));
            let builder = Request::builder().uri(path).header("x", "v".repeat(header - 1));
            builder.body(Body::empty()).unwrap()
        };
        assert!(check_head(&request(1000, MAX_TARGET_BYTES), 1000).is_ok());
        for (header, target) in [(1001, 1), (2, MAX_TARGET_BYTES + 1)] {
            let failure = check_head(&request(header, target), 1000).unwrap_err();
            assert_eq!(failure.code(), ErrorCode::HeadersTooLarge);
        }
    }
}
