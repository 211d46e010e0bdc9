//! A request to an upstream: sent to the gateway as the run, and sent again once its approval is decided.
use super::{Failure, Shared, gateway::describe, plain};
use crate::{
    config::MAX_PARSED_BYTES,
    preset::{Preset, git},
    response::{self, ClientFormat},
    spool::{Payload, Spool},
    syntax::{
        exec::{DETAIL, LOCK_LEASE, LOCK_TTL, ORIGIN, RUN_ONLY, WARNING},
        headers::{set, tokens},
    },
};
use axum::{body::Body, response::Response};
use bytes::Bytes;
use http::{HeaderMap, Request, StatusCode, header::AUTHORIZATION, request::Parts};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use percent_encoding::percent_decode;
use ringfence_platform::connection::Peer;
use ringfence_protocol::{
    ErrorCode, OperationId, OperationState, Problem,
    api::{CancelReason, Operation},
};
use std::{
    sync::{Arc, PoisonError},
    time::Duration,
};
use tokio::time::sleep;

const APPROVAL_POLL: Duration = Duration::from_millis(250);
const ADMISSION_POLL: Duration = Duration::from_secs(1);

/// A request whose body has arrived.
struct Held {
    head: Parts,
    body: Payload,
    origin: String,
    /// The method and URL, for messages. The query may contain secrets.
    name: String,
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
    // The gateway enforces the limits.
    let spool = Spool::new(None, u64::MAX, None);
    let mut writer = spool.writer(MAX_PARSED_BYTES, u64::MAX);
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
    pub(super) async fn forward(
        self: &Arc<Self>,
        request: Request<Incoming>,
        scheme: &str,
        host: &str,
        peer: Option<Peer>,
    ) -> Result<Response, Failure> {
        let (head, body) = request.into_parts();
        let hosted = self.gateway.upstreams().iter().filter(|upstream| upstream.has_host(host));
        let presets = hosted.map(|upstream| upstream.preset.as_ref().and_then(|name| name.parse().ok()));
        let fits = |preset: &Option<Preset>| (*preset == Some(Preset::Git)) == git::serves(head.uri.path());
        let Some(preset) = presets.max_by_key(fits) else {
            return Ok(plain(StatusCode::MISDIRECTED_REQUEST, "the `Host` header names no upstream"));
        };
        let mut format = ClientFormat::of_request(preset, &head);
        let origin = format!("{scheme}://{host}");
        let name = format!("{} {origin}{}", head.method, head.uri.path());
        let problem = match receive(body).await {
            Ok((body, start)) => {
                format.iter_mut().for_each(|format| format.note_body(&start));
                match self.send_when_approved(&Held { head, body, origin, name: name.clone() }, peer).await? {
                    Ok(response) => return Ok(response),
                    Err(problem) => problem,
                }
            }
            Err(problem) => problem,
        };
        self.report(&name, problem.error.as_str(), &problem.detail);
        let mut response = response::problem(&problem);
        response::advise_on_retry(&mut response);
        format.into_iter().for_each(|format| format.apply(&mut response));
        Ok(response)
    }

    /// Many tools print only the status of an error.
    fn report(&self, request: &str, code: &str, detail: &str) {
        let verb = if code == ErrorCode::OutcomeUnknown.as_str() { "has no outcome" } else { "was rejected" };
        (self.options.notify)(&format!("ringfence: {request} {verb}: {code}: {}", detail.replace('\n', " ")));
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
        let mut is_announced = false;
        loop {
            let mut response = match self.gateway.pool.request(self.build(held)?).await {
                Ok(response) => response,
                Err(error) if error.is_connect() => {
                    let (url, cause) = (self.gateway.url(), describe(&error));
                    let detail =
                        format!("failed to reach the gateway at {url}, and nothing was sent: {cause}");
                    return Ok(Err(response::unavailable(detail)));
                }
                Err(error) => {
                    let (name, cause) = (&held.name, describe(&error));
                    (self.options.notify)(&format!(
                        "ringfence: {name} got no response from the gateway: {cause}"
                    ));
                    return Err(error.into());
                }
            };
            let headers = response.headers_mut();
            let is_run_only = headers.remove(RUN_ONLY).is_some();
            match Rejection::take(headers) {
                Some(Rejection { code, detail, operation })
                    if code == ErrorCode::ApprovalPending.as_str() =>
                {
                    if let Some(id) = operation {
                        let all_held = || self.held.lock().unwrap_or_else(PoisonError::into_inner);
                        all_held().extend(is_run_only.then_some(id));
                        let problem = self.await_decision(&held.name, id).await;
                        all_held().remove(&id);
                        if let Some(problem) = problem {
                            return Ok(Err(problem));
                        }
                    } else {
                        if !std::mem::replace(&mut is_announced, true) {
                            (self.options.notify)(&format!(
                                "ringfence: {} is waiting for approval: {detail}",
                                held.name
                            ));
                        }
                        sleep(ADMISSION_POLL).await;
                    }
                    continue;
                }
                Some(Rejection { code, detail, .. }) => self.report(&held.name, &code, &detail),
                None => {}
            }
            self.report_warning(&held.name, headers);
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
        let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
        let request = Request::builder().method(&head.method).uri(format!("{}{target}", self.gateway.url()));
        let mut request = request.body(body.clone().into_body())?;
        *request.headers_mut() = headers;
        Ok(request)
    }

    /// Waits until an operation no longer awaits approval. Returns a problem if sending it would only ask again.
    async fn await_decision(&self, request: &str, id: OperationId) -> Option<Problem> {
        let mut announced = None;
        loop {
            match self.options.client.api().operation(id).await.map(|found| found.body) {
                Ok(Operation {
                    state: OperationState::AwaitingApproval, approval: Some(approval), ..
                }) => {
                    if announced.replace(approval) != Some(approval) {
                        let link = format!("{}/ui/approvals/{approval}", self.options.console);
                        (self.options.notify)(&format!(
                            "ringfence: {request} is waiting for approval: {link}"
                        ));
                    }
                }
                Ok(Operation { cancel_reason: Some(reason), detail, .. }) => {
                    let code = match reason {
                        CancelReason::ApprovalDenied => return None,
                        CancelReason::ApprovalExpired => ErrorCode::ApprovalExpired,
                        CancelReason::Requested | _ => ErrorCode::Canceled,
                    };
                    let why = detail.as_ref().map_or("", |detail| detail.as_str());
                    return Some(Problem::new(
                        code,
                        format!("{id} was not sent ({why}); a new request asks again"),
                    ));
                }
                Ok(_) if announced.is_some() => return None,
                Err(error) if error.problem().is_none_or(|problem| problem.retryable) => {}
                // The gateway explains it. The pause keeps a disagreement between the two from becoming a busy loop.
                Ok(_) | Err(_) => {
                    sleep(APPROVAL_POLL).await;
                    return None;
                }
            }
            sleep(APPROVAL_POLL).await;
        }
    }
}
