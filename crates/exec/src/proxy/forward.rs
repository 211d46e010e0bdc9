//! A request to an upstream: sent to the gateway as the run, and sent again once its approval is decided.
use super::{Failure, Shared, gateway::describe, interim, plain, pushes, unserved};
use crate::environment::clients::{Client, has_host, path_below};
use axum::{body::Body, response::Response};
use bytes::Bytes;
use http::{HeaderMap, Request, StatusCode, header::AUTHORIZATION, request::Parts};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use percent_encoding::percent_decode;
use ringfence_platform::connection::Peer;
use ringfence_protocol::{ErrorCode, OperationId, Problem, REPLAYED_HEADER, Scope};
use ringfence_syntax::{
    client_format::ClientFormat,
    exec::{ADVICE, DETAIL, Entrance, LOCK_LEASE, LOCK_TTL, ORIGIN, RUN_ONLY, STOPPING, WARNING},
    git,
    headers::{set, tokens},
    response,
    spool::{Payload, Spool},
};
use std::{
    path::Path,
    sync::{Arc, PoisonError, atomic::Ordering},
    time::Duration,
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};

const MAX_MEMORY_BYTES: usize = 8 << 20;
/// How long a request waits for a gateway that is restarting, and how long one that has waited for approval does.
const RESTART_WAIT: Duration = Duration::from_secs(5);
const HELD_RESTART_WAIT: Duration = Duration::from_secs(300);
const RESTART_POLL: Duration = Duration::from_millis(200);
const ADMISSION_POLL: Duration = Duration::from_secs(1);

/// A request whose body has arrived.
pub(super) struct Held {
    pub(super) head: Parts,
    pub(super) body: Payload,
    pub(super) origin: String,
    /// The method and URL, for messages. The query may contain secrets.
    pub(super) name: String,
    /// Whether its host is that of a git server, and of no API.
    pub(super) is_git: bool,
    /// Set if the client can show a line while it waits.
    pub(super) notices: Option<mpsc::Sender<String>>,
}

impl Held {
    pub(super) fn target(&self) -> &str {
        self.head.uri.path_and_query().map_or("/", |target| target.as_str())
    }
}

/// An error of the gateway, as its headers describe it.
struct Rejection {
    code: String,
    detail: String,
    operation: Option<OperationId>,
}

impl Rejection {
    fn take(headers: &mut HeaderMap) -> Option<Self> {
        let detail = percent_decode(headers.remove(DETAIL)?.as_bytes()).decode_utf8_lossy().into_owned();
        let text = |name: &str| headers.get(name)?.to_str().ok();
        let operation = text("ringfence-operation").and_then(|id| id.parse().ok());
        Some(Self { code: text("ringfence-error")?.to_owned(), detail, operation })
    }
}

async fn receive(mut body: Incoming) -> Result<(Payload, Bytes), Problem> {
    let invalid = |error: &dyn std::fmt::Display| {
        Problem::invalid_field("body", format!("`ringfence exec` failed to buffer the body: {error}"))
    };
    // The gateway enforces the limits. The command may have removed its temporary directory.
    let fallback = (!std::env::temp_dir().is_dir()).then_some(Path::new("/tmp"));
    let spool = Spool::new(fallback, u64::MAX, None);
    let mut writer = spool.writer(MAX_MEMORY_BYTES, u64::MAX);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| invalid(&error))?;
        if frame.trailers_ref().is_some_and(|trailers| !trailers.is_empty()) {
            return Err(invalid(&"it has a trailer; send that as a header"));
        }
        writer.push(&frame.into_data().unwrap_or_default()).await.map_err(|error| invalid(&error))?;
    }
    let (payload, start) = writer.finish_with_start().await.map_err(|error| invalid(&error))?;
    let start = if let Payload::Memory(bytes) = &payload { bytes.clone() } else { start };
    Ok((payload, start))
}

impl Shared {
    fn upstream_of(&self, host: &str, path: &str) -> Option<&Entrance> {
        // A protocol with only certain paths comes first for those, and last for all others.
        let fits = |upstream: &&Entrance| {
            let owns = Client::of(upstream.preset.as_deref())
                .owns_path
                .map_or(0, |owns| if owns(path) { 1 } else { -1 });
            (path_below(upstream, &format!("{host}{path}")).is_some(), owns)
        };
        self.gateway.upstreams().iter().filter(|upstream| has_host(upstream, host)).max_by_key(fits)
    }

    pub(super) async fn forward(
        self: &Arc<Self>,
        request: Request<Incoming>,
        scheme: &str,
        host: &str,
        peer: Option<Peer>,
    ) -> Result<Response, Failure> {
        let ((mut head, body), named) = (request.into_parts(), host);
        let host = self.upstream_host(named);
        // A browser of the same user can reach the endpoint too.
        if host != named && head.headers.contains_key("origin") {
            return Ok(plain(StatusCode::FORBIDDEN, "this endpoint serves no web page"));
        }
        let Some(upstream) = self.upstream_of(host, head.uri.path()) else {
            return Ok(plain(StatusCode::MISDIRECTED_REQUEST, "the `Host` header names no upstream"));
        };
        let preset = upstream.preset.as_deref();
        let mut format = (self.options.error_format)(preset, &head);
        let origin = format!("{scheme}://{host}");
        let name = format!("{} {origin}{}", head.method, head.uri.path());
        let received = receive(body)
            .await
            .and_then(|received| head.extensions.remove::<Problem>().map_or(Ok(received), Err));
        let (body, start) = match received {
            Ok(received) => received,
            Err(problem) => return Ok(self.reject(&name, &problem, format)),
        };
        format.iter_mut().for_each(|format| format.note_body(&start));
        let is_foreign = Client::of(preset).has_buckets && unserved::remove_own_signature(&mut head)?;
        let is_push = Client::of(preset).is_git && head.uri.path().ends_with("/git-receive-pack");
        let push =
            is_push.then(|| git::Push::of_start(&start)).flatten().filter(|push| push.message("").is_some());
        // The report may have to continue a response that has begun.
        if push.is_some() {
            head.headers.remove("accept-encoding");
        }
        let connection = head
            .extensions
            .remove::<interim::Connection>()
            .filter(|_| interim::is_needed(&head, body.length()));
        let (notices, lines) = push.as_ref().map(|_| mpsc::channel(4)).unzip();
        let (held, shared) =
            (Held { head, body, origin, name, is_git: Client::of(preset).is_git, notices }, Arc::clone(self));
        if is_foreign && held.is_read() {
            return self.pass_on(&held).await;
        }
        let refs = push
            .as_ref()
            .map(|push| pushes::resources(upstream, held.head.uri.path(), push))
            .unwrap_or_default();
        let exchange = Box::pin(async move {
            let result = tokio::select! {
                result = shared.send_when_approved(&held, peer) => result?,
                never = shared.explain_wait(&held, &refs) => match never {},
            };
            Ok(result.unwrap_or_else(|problem| shared.reject(&held.name, &problem, format)))
        });
        match (push.zip(lines), connection) {
            (Some((push, lines)), _) => pushes::respond(push, exchange, lines).await,
            (None, Some(connection)) => connection.keep_active(exchange).await?,
            (None, None) => exchange.await,
        }
    }

    fn reject(&self, request: &str, problem: &Problem, format: Option<ClientFormat>) -> Response {
        self.report(request, problem.error.as_str(), &problem.detail);
        let mut response = response::problem(problem);
        response::advise_on_retry(&mut response);
        format.into_iter().for_each(|format| format.apply(&mut response));
        response
    }

    /// Sends a request to the gateway, and again while that restarts. It recognizes a resend of one that `was_held`.
    async fn send(
        &self,
        held: &Held,
        mut was_held: bool,
    ) -> Result<Result<Response<Incoming>, Problem>, Failure> {
        let outage = || self.outage.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut first_failure, name) = (None, &held.name);
        loop {
            let result = self.gateway.pool.request(self.build(held)?).await;
            was_held |= result.as_ref().is_ok_and(|response| response.headers().contains_key(STOPPING));
            let is_passing = match &result {
                Ok(response) => response.headers().contains_key(STOPPING),
                Err(error) => was_held || error.is_connect(),
            };
            let mut may_wait = || {
                if was_held {
                    first_failure.get_or_insert_with(Instant::now).elapsed() < HELD_RESTART_WAIT
                } else {
                    outage().get_or_insert_with(Instant::now).elapsed() < RESTART_WAIT
                }
            };
            if !is_passing {
                *outage() = None;
            } else if may_wait() {
                sleep(RESTART_POLL).await;
                continue;
            }
            return match result {
                Ok(response) => Ok(Ok(response)),
                Err(error) if error.is_connect() && !was_held => {
                    let (url, cause) = (self.gateway.url(), describe(&error));
                    let fate = if self.has_unanswered_write.load(Ordering::Relaxed) {
                        "an earlier write that got no response may have taken effect"
                    } else {
                        "nothing was sent"
                    };
                    Ok(Err(response::unavailable(format!(
                        "failed to reach the gateway at {url}, and {fate}: {cause}; run `ringfence doctor`"
                    ))))
                }
                Err(error) => {
                    self.has_unanswered_write.fetch_or(!held.is_read(), Ordering::Relaxed);
                    (self.options.notify)(&format!(
                        "ringfence: {name} got no response from the gateway: {}",
                        describe(&error)
                    ));
                    Err(error.into())
                }
            };
        }
    }

    /// Prints a line for the user, and passes it to a client that can show it.
    pub(super) fn notify_client(&self, held: &Held, line: &str) {
        (self.options.notify)(line);
        held.notices.iter().for_each(|notices| drop(notices.try_send(line.to_owned())));
    }

    /// Many tools print only the status of an error.
    fn report(&self, request: &str, code: &str, detail: &str) {
        let verb = if code == ErrorCode::OutcomeUnknown.as_str() { "has no outcome" } else { "was rejected" };
        (self.options.notify)(&format!("ringfence: {request} {verb}: {code}: {}", detail.replace('\n', " ")));
        let is_parent = |scope: &&Scope| !scope.is_subtree() && detail.contains(&format!("{scope}/"));
        if code == ErrorCode::OutsideAllowance.as_str()
            && let Some(scope) = self.options.allow.iter().find(is_parent)
        {
            (self.options.notify)(&format!(
                "note: `{scope}` covers nothing below it; use --allow '{scope}/**'"
            ));
        }
    }

    /// Without a key, the gateway has only inferred that the request is a retry.
    fn report_replay(&self, held: &Held, headers: &HeaderMap) {
        if headers.get(REPLAYED_HEADER).is_some_and(|value| value == "true")
            && !held.head.headers.contains_key("idempotency-key")
        {
            (self.options.notify)(&format!(
                "note: {} was not sent again: it got the response to an identical earlier request",
                held.name
            ));
        }
    }

    fn report_advice(&self, held: &Held, headers: &mut HeaderMap) {
        let Some(advice) = headers.remove(ADVICE) else { return };
        let advice = percent_decode(advice.as_bytes()).decode_utf8_lossy();
        let line = if headers.get("ringfence-state").is_some_and(|state| state == "unknown") {
            format!("ringfence: the outcome of {} is unknown: {advice}", held.name)
        } else {
            format!("ringfence: {advice}")
        };
        self.notify_client(held, &line);
    }

    fn report_warning(&self, request: &str, headers: &HeaderMap) {
        if let Some(warning) = headers.get(WARNING) {
            let text = percent_decode(warning.as_bytes()).decode_utf8_lossy().replace('\n', " ");
            (self.options.notify)(&format!("ringfence: warning: {request} was sent although {text}"));
        }
    }

    /// Returns a problem if the request was not sent, and the gateway has no response that explains it.
    async fn send_when_approved(
        self: &Arc<Self>,
        held: &Held,
        peer: Option<Peer>,
    ) -> Result<Result<Response, Problem>, Failure> {
        let mut was_held = false;
        loop {
            let mut response = match self.send(held, was_held).await? {
                Ok(response) => response,
                Err(problem) => return Ok(Err(problem)),
            };
            if let Some(result) = self.serve_elsewhere(held, &mut response).await? {
                return Ok(result);
            }
            self.advise_on_ssh(held, &response);

            let headers = response.headers_mut();
            self.report_advice(held, headers);
            let is_run_only = headers.remove(RUN_ONLY).is_some();
            match Rejection::take(headers) {
                Some(Rejection { code, detail, operation })
                    if code == ErrorCode::ApprovalPending.as_str() =>
                {
                    if let Some(id) = operation {
                        if let Some(problem) = self.hold(held, id, !is_run_only).await {
                            return Ok(Err(problem));
                        }
                    } else {
                        if !was_held {
                            self.announce(held, &detail);
                        }
                        sleep(ADMISSION_POLL).await;
                    }
                    was_held = true;
                    continue;
                }
                Some(Rejection { code, detail, .. }) => self.report(&held.name, &code, &detail),
                None => {}
            }
            self.report_warning(&held.name, headers);
            self.report_replay(held, headers);
            if let Some(lease) = headers.remove(LOCK_LEASE).and_then(|id| id.to_str().ok()?.parse().ok()) {
                self.keep_lock(lease, peer);
            }
            for name in ["connection", "keep-alive", "transfer-encoding"] {
                headers.remove(name);
            }
            return Ok(Ok(response.map(Body::new)));
        }
    }

    fn build(&self, held: &Held) -> Result<Request<Body>, http::Error> {
        let Held { head, body, origin, .. } = held;
        let mut headers = head.headers.clone();
        let was_chunked = tokens(&headers, "transfer-encoding") == ["chunked"];
        for name in ["expect", "host", "x-amz-security-token", "x-api-key"] {
            headers.remove(name);
        }
        if was_chunked {
            headers.remove("transfer-encoding");
            set(&mut headers, "content-length", &body.length());
        }
        headers.insert(AUTHORIZATION, self.gateway.authorization.clone());
        set(&mut headers, ORIGIN, origin);
        set(&mut headers, LOCK_TTL, &self.options.lock_ttl.as_millis());
        let target = held.target();
        let request = Request::builder().method(&head.method).uri(format!("{}{target}", self.gateway.url()));
        let mut request = request.body(body.clone().into_body())?;
        *request.headers_mut() = headers;
        Ok(request)
    }
}
