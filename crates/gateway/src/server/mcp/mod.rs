//! The Streamable HTTP endpoint of an MCP upstream. A session belongs to the run, and not to the host.
mod calls;
mod checks;
mod running;
mod subscriptions;

pub(super) use calls::Calls;
pub(super) use checks::{check_head, check_origin};

/// The time for which a host's first request waits for the instructions of a server that is starting.
const GREETING_WAIT: Duration = Duration::from_secs(4);
const SWEEP_INTERVAL: Duration = Duration::from_secs(3);
const SWEEP_PAUSE: Duration = Duration::from_millis(10);

use super::{Active, Shared};
use crate::{
    cluster::Cluster,
    request::{Address, Via},
    syntax::{
        headers::{set, single as header},
        mcp::{
            CALL_TOOL, HEADER_MISMATCH, INTERNAL_ERROR, LIST_TOOLS, METHOD_NOT_FOUND, MISSING_CAPABILITY,
            Message, Reply, UNSUPPORTED_VERSION, headers,
            lifecycle::{DISCOVER, Era, INITIALIZE},
            notifications::{LISTEN, Level, SET_LEVEL, Subscription},
        },
    },
    tools::Toolbox,
    upstream::Backend,
};
use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use futures_util::{Stream, StreamExt};
use http::{Method, StatusCode, request::Parts};
use ringfence_protocol::{Problem, RunId};
use running::Running;
use std::{sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// A run at the endpoint of one upstream.
#[derive(Clone)]
pub(super) struct Caller {
    pub(super) shared: Arc<Shared>,
    pub(super) active: Arc<Active>,
    pub(super) upstream: String,
    pub(super) credential: String,
    pub(super) run: RunId,
}

fn json(status: StatusCode, line: String) -> Response {
    (status, [("content-type", "application/json")], line).into_response()
}

fn frame(line: &str) -> String {
    format!("event: message\ndata: {line}\n\n")
}

fn event_stream(frames: impl Stream<Item = String> + Send + 'static) -> Response {
    let headers =
        [("content-type", headers::EVENT_STREAM), ("cache-control", "no-cache"), ("x-accel-buffering", "no")];
    (headers, Body::from_stream(frames.map(Ok::<_, !>))).into_response()
}

/// Returns the status of a reply. A legacy host would take an error status for the end of its session.
fn status_of(reply: &Reply, is_modern: bool) -> StatusCode {
    match reply.code().filter(|_| is_modern) {
        Some(METHOD_NOT_FOUND) => StatusCode::NOT_FOUND,
        Some(HEADER_MISMATCH | MISSING_CAPABILITY | UNSUPPORTED_VERSION) => StatusCode::BAD_REQUEST,
        Some(_) | None => StatusCode::OK,
    }
}

pub(super) async fn sweep_sessions(shared: &Shared) -> ! {
    loop {
        sleep(SWEEP_INTERVAL).await;
        let active = Arc::clone(&shared.active.borrow());
        for mcp in active.backends.values().filter_map(Backend::as_mcp) {
            mcp.sweep(&shared.client, SWEEP_PAUSE).await;
        }
    }
}

impl Caller {
    /// A task of its own keeps the time limit from stopping a server that is slow to start.
    async fn instructions(&self) -> Option<String> {
        let (active, name) = (Arc::clone(&self.active), self.upstream.clone());
        let fetch = Box::pin(async move { active.backends[&name].as_mcp()?.instructions().await });
        timeout(
            GREETING_WAIT,
            self.shared.tasks.spawn(self.shared.draining.clone().run_until_cancelled_owned(fetch)),
        )
        .await
        .ok()?
        .ok()??
    }

    fn cluster(&self) -> Cluster<'_> {
        Cluster { client: &self.shared.client, credential: &self.credential }
    }

    fn toolbox<'a>(&'a self, cluster: &'a Cluster<'a>) -> Toolbox<'a> {
        let (Active { config, backends, secrets, spool, .. }, name) = (&*self.active, &self.upstream);
        Toolbox {
            cluster,
            run: self.run,
            address: Address { name, upstream: &config.upstreams[name], via: Via::Prefix },
            backend: &backends[name],
            secrets: &secrets[name],
            limits: config.limits,
            spool,
            deliveries: &self.shared.deliveries,
        }
    }

    /// Handles one message. `abandoned` is cancelled if the host disconnects before the response begins.
    pub(super) async fn serve(
        self,
        head: &Parts,
        body: &[u8],
        abandoned: &CancellationToken,
    ) -> Result<Response, Problem> {
        if head.method == Method::GET {
            return match checks::stated_era(head) {
                Ok(_) => self.subscribe(Subscription::legacy()).ok_or_else(checks::no_stream),
                Err(reply) => Ok(json(StatusCode::BAD_REQUEST, reply.to("null"))),
            };
        }
        let message = match Message::parse(body) {
            Ok(message) => message,
            Err(response) => return Ok(json(StatusCode::BAD_REQUEST, response)),
        };
        let session = header(&head.headers, headers::SESSION)?;
        let Some(id) = message.id().filter(|_| message.method.is_some()) else {
            if let Some(id) = message.canceled_id() {
                self.shared.calls.cancel(&self, session, id).await?;
            }
            return Ok(StatusCode::ACCEPTED.into_response());
        };
        let era = match checks::check_request(head, &message) {
            Ok(era) => era,
            Err(reply) => return Ok(json(StatusCode::BAD_REQUEST, reply.to(id))),
        };
        let is_modern = era == Era::Modern && checks::stated_era(head) == Ok(Era::Modern);
        let reply = match message.method.as_deref().unwrap_or_default() {
            CALL_TOOL => {
                return Ok(Running::start(self, session, &message, era, head).respond(abandoned).await);
            }
            LISTEN if era == Era::Modern => match self.subscribe(Subscription::of(&message)) {
                Some(stream) => return Ok(stream),
                None => {
                    Reply::error(INTERNAL_ERROR, "too many hosts are listening; raise `limits.connections`")
                }
            },
            LIST_TOOLS => self.toolbox(&self.cluster()).list(era).await?,
            INITIALIZE | SET_LEVEL | "ping" if is_modern => {
                Reply::error(METHOD_NOT_FOUND, "this revision of the protocol has no such method")
            }
            INITIALIZE | DISCOVER => era.respond(&message, self.instructions().await.as_deref()),
            method => {
                if method == SET_LEVEL
                    && let Ok(level) = Level::requested(&message)
                {
                    self.shared.calls.set_level(&self, session, level);
                }
                era.respond(&message, None)
            }
        };
        let mut response = json(status_of(&reply, is_modern), reply.to(id));
        // The hosts of one run all count their requests from the start. This tells their cancellations apart.
        if message.is(INITIALIZE) && !is_modern {
            set(response.headers_mut(), headers::SESSION, &format!("{:032x}", rand::random::<u128>()));
        }
        Ok(response)
    }
}
