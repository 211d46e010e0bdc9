//! What happens to every request: an id, admission, a deadline, and an answer that is one of the contract.
use super::{
    answer::{AnsweredAt, Failure},
    app::App,
    auth::{self, Admitted, Asked, Session},
    metrics,
    places::Place,
    query,
    router::Endpoint,
    routes::{Access, Route},
    serve::Link,
};
use crate::{clock, ids};
use axum::{
    RequestExt,
    body::{Body, HttpBody},
    extract::{RawPathParams, Request},
    http::{
        HeaderMap, HeaderName, HeaderValue, Method,
        header::{CACHE_CONTROL, CONNECTION, CONTENT_LENGTH},
        request::Parts,
    },
    middleware::Next,
    response::{IntoResponse, Response},
};
use futures_util::FutureExt;
use ringfence_core::Right;
use ringfence_protocol::{ErrorCode, Problem, REVISION_HEADER, Timestamp, problem::Applied};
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
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

/// The header with the id of a request.
const REQUEST_ID_HEADER: HeaderName = HeaderName::from_static("x-request-id");
/// The header with the trace that a request is part of (W3C Trace Context §3.2).
const TRACE_HEADER: HeaderName = HeaderName::from_static("traceparent");
/// The longest request id that is taken from the caller.
const MAX_REQUEST_ID: usize = 128;
/// The most bytes of a path with its query. It is part of the head of a request, as headers are: both are `431`.
pub(super) const MAX_TARGET_BYTES: usize = 8 * 1024;

/// Within this long every request is answered: a little less than the five seconds that are promised.
const ANSWER_LIMIT: Duration = Duration::from_millis(4800);

/// How far a request has come, and how long it may take.
#[derive(Debug, Default)]
pub(super) struct Progress {
    proposed: AtomicBool,
    waits_ms: AtomicU64,
    slot: Mutex<Option<Slot>>,
}

/// A place among the requests that are worked on, and the tenant's among those.
#[derive(Debug)]
struct Slot {
    _place: OwnedSemaphorePermit,
    of_tenant: Option<Place>,
}

impl Progress {
    /// From here on it may take effect.
    pub(super) fn proposed(&self) {
        self.proposed.store(true, Ordering::Relaxed);
    }

    fn is_proposed(&self) -> bool {
        self.proposed.load(Ordering::Relaxed)
    }

    /// From here on it waits for somebody else, at most so long: that is not work, so its slot goes to others.
    pub(super) fn waits(&self, limit: Duration) {
        let limit_ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        self.waits_ms.fetch_max(limit_ms, Ordering::Relaxed);
        drop(self.slot().take());
    }

    fn may_wait(&self) -> Duration {
        Duration::from_millis(self.waits_ms.load(Ordering::Relaxed))
    }

    fn slot(&self) -> MutexGuard<'_, Option<Slot>> {
        self.slot.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What the edge hands to a handler beside the request.
#[derive(Debug)]
pub(super) struct Entry {
    /// The id of the request, for the journal.
    pub(super) id: String,
    /// The wall time at which the request arrived: no grant that is given for it may outlive what counts from here.
    pub(super) received: Timestamp,
    /// The percent-decoded path parameter.
    pub(super) parameter: Option<String>,
    pub(super) progress: Progress,
    /// The connection that it came on.
    pub(super) link: Arc<Link>,
    /// Its route and whose credential it came with, once that was let in.
    pub(super) admitted: OnceLock<(&'static Route, Session)>,
    /// Set if the response carries a grant that common proxies reject.
    pub(super) grant_warning: OnceLock<HeaderValue>,
}

impl Entry {
    /// That of a request.
    pub(super) fn of(parts: &Parts) -> Result<&Arc<Self>, Failure> {
        parts
            .extensions
            .get()
            .ok_or_else(|| Failure::internal("a request went past the edge", parts.uri.path()))
    }
}

/// Answers a request, whatever it is.
pub(super) async fn answer(endpoint: Arc<Endpoint>, mut request: Request, next: Next) -> Response {
    let (app, started) = (&*endpoint.app, clock::monotonic());
    // No route has more than one parameter.
    let parameters = request.extract_parts::<RawPathParams>().await;
    let parameter = parameters.iter().flatten().next().map(|(_, value)| value);
    let entry = Arc::new(Entry {
        id: request_id(request.headers()),
        received: clock::wall(),
        parameter: parameter.map(str::to_owned),
        progress: Progress::default(),
        link: request.extensions_mut().remove().expect("`dispatch` adds the connection"),
        admitted: OnceLock::new(),
        grant_warning: OnceLock::new(),
    });
    let (path, method, trace) = (endpoint.template(), request.method().clone(), trace(request.headers()));
    let is_of_the_api = request.uri().path().starts_with("/v1/");
    let work = pin!(async {
        if let Err(failure) = admit(app, &entry, endpoint.route(&method), &mut request).await {
            return failure.into_response();
        }
        request.extensions_mut().insert(Arc::clone(&entry));
        next.run(request).await
    });
    let mut response = in_time(work, &entry.progress).await;
    drop(entry.progress.slot().take());
    tell_failure(&entry.id, &method, &mut response);
    dress(app, is_of_the_api, &entry.id, &mut response);
    if let Some(warning) = entry.grant_warning.get() {
        response.headers_mut().insert(ringfence_protocol::GRANT_WARNING_HEADER, warning.clone());
    }
    let (status, took) = (response.status(), started.elapsed());
    metrics::request(path, &method, status, took);
    let traceparent = trace.as_ref().and_then(|trace| trace.to_str().ok());
    tracing::debug!(request_id = entry.id, traceparent, %method, path, status = status.as_u16(), ?took, "answered");
    response.headers_mut().extend(trace.map(|trace| (TRACE_HEADER, trace)));
    response
}

/// Judges what can be judged before a body is read, cheapest first.
async fn admit(
    app: &App,
    entry: &Entry,
    route: Option<&'static Route>,
    request: &mut Request,
) -> Result<(), Failure> {
    check_head(request, app.limits.header_bytes)?;
    let Some(route) = route else { return Ok(()) };
    // Whoever is on call has to see how the cluster is, most of all while everybody else waits.
    let is_observer = matches!(route.access, Access::Right(Right::ReadCluster));
    if route.is_of_the_api() {
        check_node(app)?;
        *entry.progress.slot() = Some(slot(app, if is_observer { &app.observers } else { &app.slots })?);
    }
    let asked =
        Asked { id: &entry.id, parameter: entry.parameter.as_deref(), headers: request.headers(), route };
    if let Some(Admitted { session, tenant }) = auth::enter(app, asked).await? {
        // Before its body is read, which may never come.
        if let (Some(slot), Some(tenant)) = (&mut *entry.progress.slot(), tenant.filter(|_| !is_observer)) {
            slot.of_tenant = Some(app.working.take(&tenant).ok_or_else(|| too_many(app))?);
        }
        entry.admitted.get_or_init(|| (route, session));
    }
    query::check(route.query, request.uri().query())
}

/// Refuses what this node has no answer to any more.
fn check_node(app: &App) -> Result<(), Failure> {
    if app.draining.is_cancelled() {
        return Err(Failure::new(ErrorCode::ShuttingDown, "this node is stopping: ask another one"));
    }
    if let Some(reason) = app.consensus.exclusion() {
        return Err(Failure::new(ErrorCode::NoLeader, reason));
    }
    Ok(())
}

fn slot(app: &App, slots: &Arc<Semaphore>) -> Result<Slot, Failure> {
    let place = Arc::clone(slots).try_acquire_owned().map_err(|_| too_many(app))?;
    Ok(Slot { _place: place, of_tenant: None })
}

fn too_many(app: &App) -> Failure {
    let most = app.limits.requests;
    let detail = format!("as many requests are worked on here as may be, of {most} for all tenants");
    Failure::new(ErrorCode::Overloaded, detail)
}

/// Refuses a head that is larger than this node takes.
fn check_head(request: &Request, most: usize) -> Result<(), Failure> {
    let headers = request.headers().iter();
    let bytes: usize = headers.map(|(name, value)| name.as_str().len() + value.len()).sum();
    let target = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    let detail = if bytes > most {
        format!("the headers have {bytes} bytes, this node takes {most}")
    } else if target > MAX_TARGET_BYTES {
        format!("path and query have {target} bytes, this node takes {MAX_TARGET_BYTES}")
    } else {
        return Ok(());
    };
    Err(Failure::new(ErrorCode::HeadersTooLarge, detail))
}

/// Has a request answered in time and whatever happens in its handler.
async fn in_time(work: impl Future<Output = Response>, progress: &Progress) -> Response {
    let mut work = pin!(AssertUnwindSafe(work).catch_unwind());
    let mut answered = timeout(ANSWER_LIMIT, &mut work).await;
    if answered.is_err() && !progress.may_wait().is_zero() {
        answered = timeout(progress.may_wait(), &mut work).await;
    }
    match answered {
        Ok(Ok(response)) => response,
        Ok(Err(panic)) => Failure::internal("a handler panicked", panic_text(&*panic)).into_response(),
        Err(_) => too_late(progress).into_response(),
    }
}

/// A proposal is queued whole: dropping the handler that waits for it does not take it back.
fn too_late(progress: &Progress) -> Failure {
    if progress.is_proposed() {
        let detail = "there was no outcome in time: it may have been done, or may still be";
        return Problem::new(ErrorCode::OutcomeUncertain, detail).with_applied(Applied::Unknown).into();
    }
    Failure::new(
        ErrorCode::Overloaded,
        "the request did not get to its turn, or did not arrive whole, in time",
    )
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("without a message")
}

/// The caller's request id where it can be shown and logged as it is, else a new one.
fn request_id(headers: &HeaderMap) -> String {
    let theirs = headers.get(REQUEST_ID_HEADER).and_then(|value| value.to_str().ok());
    let usable = |id: &&str| {
        (1..=MAX_REQUEST_ID).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic())
    };
    theirs.filter(usable).map_or_else(|| format!("req_{:032x}", ids::ulid_bits()), str::to_owned)
}

/// The caller's `traceparent`, where it is one: it goes into the log and back with the answer, and decides nothing.
fn trace(headers: &HeaderMap) -> Option<HeaderValue> {
    let value = headers.get(TRACE_HEADER)?;
    let fields = value.as_bytes().split(|byte| *byte == b'-');
    let is_hex = fields.clone().flatten().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    (is_hex && fields.map(<[u8]>::len).eq([2, 32, 16, 2])).then(|| value.clone())
}

/// Writes the body of a failure, if it is one.
fn tell_failure(id: &str, method: &Method, response: &mut Response) {
    let Some(failure) = response.extensions_mut().remove::<Failure>() else { return };
    if failure.code() == ErrorCode::Internal {
        tracing::error!(request_id = id, "answered with an internal error");
    }
    // Such as `Allow`, which the router has set.
    let mut kept = std::mem::take(response.headers_mut());
    *response = failure.render(id);
    kept.insert(CONTENT_LENGTH, response.body().size_hint().lower().into());
    response.headers_mut().extend(kept);
    if method == Method::HEAD {
        *response.body_mut() = Body::empty();
    }
}

/// Adds what every answer carries.
fn dress(app: &App, is_of_the_api: bool, id: &str, response: &mut Response) {
    let index = response.extensions().get::<AnsweredAt>().map(|at| at.0);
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
        response.extensions().get::<Failure>().unwrap().code()
    }

    #[tokio::test]
    async fn a_panic_in_a_handler_is_an_internal_error() {
        let response = in_time(async { panic!("boom") }, &Progress::default()).await;
        assert_eq!(code(&response), ErrorCode::Internal);
    }

    #[tokio::test(start_paused = true)]
    async fn what_takes_too_long_says_whether_it_may_have_been_applied() {
        let progress = Progress::default();
        let response = in_time(std::future::pending(), &progress).await;
        assert_eq!(code(&response), ErrorCode::Overloaded);
        progress.proposed();
        let response = in_time(std::future::pending(), &progress).await;
        assert_eq!(code(&response), ErrorCode::OutcomeUncertain);
    }

    #[test]
    fn a_request_id_is_the_callers_where_it_can_be_shown() {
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
    fn a_head_is_refused_just_above_its_bound() {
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
