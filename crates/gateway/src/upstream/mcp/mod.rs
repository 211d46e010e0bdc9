//! MCP upstreams: a child process or an HTTP endpoint, whose tools the gateway calls.
mod body;
mod child;
mod error;
mod inbox;
mod outcome;
mod output;
mod pins;
mod remote;
mod server;
mod session;

pub(crate) use body::Messages;
pub(crate) use error::McpError;
pub(crate) use inbox::Progress;
pub(crate) use outcome::{is_complete, is_result, stored_reply};
pub use pins::ToolState;

use super::{Attempt, Context, Http, Sent, UpstreamError, http::Reserved, unreachable};
use crate::{
    config::{ConfigError, Limits, Upstream, read_secret},
    mask::Secrets,
    syntax::mcp::{Definition, Reply},
};
use child::Program;
use pins::Pins;
use remote::{Endpoint, Post};
use ringfence_protocol::Problem;
use server::{Server, Source};
use session::Session;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::Instant;

/// The age above which the tools are listed again before a call.
pub(crate) const MAX_LIST_AGE: Duration = Duration::from_secs(5);

pub(crate) struct Mcp {
    server: Arc<Server>,
    pins: Arc<Pins>,
    /// Those of the configuration.
    digests: BTreeSet<String>,
    secrets: Arc<Secrets>,
}

/// A call on which nothing has been sent yet.
pub(crate) struct Prepared {
    session: Arc<Session>,
    connection: Option<Reserved>,
    post: Post,
}

impl Mcp {
    /// Starts nothing. The child of `previous` is kept if its program and variables are the same.
    pub(crate) fn new(
        name: &str,
        upstream: &Upstream,
        limits: Limits,
        secrets: &Arc<Secrets>,
        previous: Option<&Self>,
    ) -> Result<Self, ConfigError> {
        let settings = upstream.mcp.clone().unwrap_or_default();
        let source = if let Some(url) = settings.url {
            Source::Endpoint(Arc::new(Endpoint { http: Http::new(upstream, &url)?, url }))
        } else {
            let mut variables = settings.env;
            for (name, file) in settings.secret_files {
                variables.insert(name, read_secret(&file).inspect(|secret| secrets.add(secret))?);
            }
            let directory = settings.directory.unwrap_or_default();
            Source::Program(Program { command: settings.command, directory, variables })
        };
        let server = Server::new(name, source, Arc::clone(secrets), limits.message_bytes());
        let digests: BTreeSet<_> = upstream.tools.values().filter_map(|tool| tool.digest.clone()).collect();
        // A new digest that the child lacks comes from an update of its program, which only a restart loads.
        let is_current = |old: &&Self| digests.difference(&old.digests).all(|new| old.pins.has_listed(new));
        let kept = previous.filter(is_current).map(|it| &it.server).filter(|kept| kept.can_replace(&server));
        Ok(Self {
            server: kept.map_or_else(|| Arc::new(server), Arc::clone),
            pins: previous.map(|it| Arc::clone(&it.pins)).unwrap_or_default(),
            digests,
            secrets: Arc::clone(secrets),
        })
    }

    /// Returns the tools that the server had within `max_age`, and starts it if necessary.
    pub(crate) async fn tools(
        &self,
        name: &str,
        upstream: &Upstream,
        max_age: Duration,
    ) -> Result<Vec<(Arc<Definition>, ToolState)>, Problem> {
        let (_, tools) =
            self.server.session(max_age).await.map_err(|error| unreachable(name, &self.secrets, &error))?;
        Ok(self.pins.check(name, upstream, &tools))
    }

    /// Fails if the tool has changed since the call was checked, as it can while a write waits.
    async fn post(&self, context: Context<'_>) -> Result<(Arc<Session>, Post), UpstreamError> {
        let ((session, tools), call) = (self.server.session(MAX_LIST_AGE).await?, context.call);
        let is_current = |own: &&Definition| tools.iter().any(|tool| tool.digest == own.digest);
        let tool = call.definition.as_deref().filter(is_current).ok_or(McpError::Changed)?;
        let arguments = String::from_utf8_lossy(&call.body.bytes);
        let post = session.call(tool, &arguments, &call.body.fields, context.progress);
        Ok((session, post))
    }

    pub(super) async fn prepare(&self, context: Context<'_>) -> Result<Prepared, Problem> {
        let (session, post) = self
            .post(context)
            .await
            .map_err(|error| unreachable(context.call.name, &self.secrets, &error))?;
        let connection = super::reach(context, super::CONNECT_TIMEOUT, session.connect()).await?;
        Ok(Prepared { session, connection, post })
    }

    /// Calls a read tool. The response is not masked. Dropping the future cancels the call.
    pub(crate) async fn read(&self, context: Context<'_>) -> Result<Reply, Problem> {
        let read = || async {
            let (session, post) = self.post(context).await?;
            session.read(post, Instant::now() + Duration::from_millis(context.call.timeout_ms())).await
        };
        let span = ringfence_trace::Span::client(|| format!("upstream {}", context.call.name));
        let result = match span.scope(Box::pin(read())).await {
            // The session may have expired, and a read is safe to send in a new one.
            Err(UpstreamError::Mcp(McpError::Status(status, _))) if matches!(status.as_u16(), 400 | 404) => {
                span.scope(Box::pin(read())).await
            }
            result => result,
        };
        result.map_err(|error| unreachable(context.call.name, &self.secrets, &error))
    }

    /// Stops the child, or ends the HTTP session.
    pub(crate) async fn close(&self) {
        self.server.close().await;
    }
}

impl Prepared {
    /// Sends the write at most once. A failure is also described in the response, for the model.
    pub(super) async fn send(self, context: Context<'_>, attempt: &Attempt) -> Sent {
        let (call, Self { session, connection, post }) = (context.call, self);
        let result = session.exchange(post, connection, attempt.deadline).await;
        let tool = call.route.tool.as_ref().and_then(|name| call.upstream.tools.get(name));
        match result {
            Ok(reply) => outcome::of_reply(
                &reply,
                tool.map(|it| it.on_error).unwrap_or_default(),
                &context.secrets.mask(),
            ),
            Err(error) => outcome::of_error(&error, super::log_failure(context, attempt, &error)),
        }
    }
}
