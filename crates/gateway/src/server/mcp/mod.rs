//! The Streamable HTTP endpoint of an MCP upstream. It keeps no session, so any replica can serve any request.
mod calls;
mod running;

pub(super) use calls::Calls;

use super::{Active, Shared};
use crate::{
    cluster::Cluster,
    request::{Address, Via},
    syntax::{
        headers::{set, single as header},
        mcp::{
            CALL_TOOL, HEADER_MISMATCH, LIST_TOOLS, Message, Reply, headers,
            lifecycle::{Era, INITIALIZE},
        },
    },
    tools::Toolbox,
};
use axum::response::{IntoResponse, Response};
use http::{Method, StatusCode, request::Parts};
use ringfence_protocol::{ErrorCode, Problem, RunId};
use running::Running;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// A run at the endpoint of one upstream.
#[derive(Clone)]
pub(super) struct Caller {
    pub(super) shared: Arc<Shared>,
    pub(super) active: Arc<Active>,
    pub(super) upstream: String,
    pub(super) credential: String,
    pub(super) run: RunId,
    pub(super) checks_objects: bool,
}

fn json(status: StatusCode, line: String) -> Response {
    (status, [("content-type", "application/json")], line).into_response()
}

/// Returns the error for a request that needs no body to be rejected.
pub(super) fn check_head(address: Address<'_>, head: &Parts) -> Result<(), Problem> {
    if !matches!(address.strip(head.uri.path()), Some("/mcp" | "/mcp/")) {
        let detail = format!(
            "`{}` is an MCP upstream; connect an MCP host to `{}/mcp`",
            address.name,
            address.prefix()
        );
        return Err(Problem::new(ErrorCode::NotFound, detail));
    }
    if head.method != Method::POST {
        return Err(Problem::new(
            ErrorCode::MethodNotAllowed,
            "the endpoint has no stream or session; send a POST",
        ));
    }
    // A page on another site can make a browser send any other type without asking.
    if !headers::has_type(&head.headers, "application/json") {
        return Err(Problem::new(ErrorCode::UnsupportedMediaType, "send the message as `application/json`"));
    }
    Ok(())
}

/// Rejects headers that contradict the body, because a proxy in front of the gateway may have decided by them.
fn check_mirrors(head: &Parts, message: &Message) -> Result<(), Reply> {
    let name = message.param("name").as_str().filter(|_| message.is(CALL_TOOL)).map(headers::encode);
    for (header, expected) in [(headers::METHOD, &message.method), (headers::NAME, &name)] {
        if expected
            .as_ref()
            .is_some_and(|expected| head.headers.get_all(header).iter().any(|value| value != expected))
        {
            return Err(Reply::error(
                HEADER_MISMATCH,
                &format!("the header `{header}` differs from the body"),
            ));
        }
    }
    Ok(())
}

impl Caller {
    fn cluster(&self) -> Cluster<'_> {
        Cluster { client: &self.shared.client, credential: &self.credential }
    }

    fn toolbox<'a>(&'a self, cluster: &'a Cluster<'a>) -> Toolbox<'a> {
        let (Active { config, backends, secrets, spool, .. }, name) = (&*self.active, &self.upstream);
        Toolbox {
            cluster,
            run: self.run,
            checks_objects: self.checks_objects,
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
        let era = match check_mirrors(head, &message).and_then(|()| Era::of(&message)) {
            Ok(era) => era,
            Err(reply) => return Ok(json(StatusCode::BAD_REQUEST, reply.to(id))),
        };
        if message.is(CALL_TOOL) {
            let accepts_stream = header(&head.headers, "accept")?
                .is_none_or(|it| it.contains(headers::EVENT_STREAM) || it.contains("*/*"));
            return Ok(Running::start(self, session, &message, era, accepts_stream).respond(abandoned).await);
        }
        let cluster = self.cluster();
        let reply = if message.is(LIST_TOOLS) {
            self.toolbox(&cluster).list(era).await?
        } else {
            era.respond(&message)
        };
        let mut response = json(StatusCode::OK, reply.to(id));
        // The hosts of one run all count their requests from the start. This tells their cancellations apart.
        if message.is(INITIALIZE) {
            set(response.headers_mut(), headers::SESSION, &format!("{:032x}", rand::random::<u128>()));
        }
        Ok(response)
    }
}
