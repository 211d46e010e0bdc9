//! MCP upstreams: a child process or an HTTP endpoint, whose tools the gateway calls.

mod child;

mod inbox;
mod outcome;
mod output;
mod pins;
mod remote;
mod runs;
mod server;
mod session;

use crate::syntax::mcp::{body, error};
pub(crate) use error::McpError;
pub(crate) use inbox::{Listener, Notification};
pub(crate) use outcome::{is_complete, is_result, stored_reply};
pub use pins::ToolState;
pub(crate) use runs::User;
pub(crate) use server::Server;

use super::{Attempt, Context, Http, Sent, UpstreamError, http::Reserved, unreachable};
use crate::{
    config::{ConfigError, Limits, Upstream, read_secret},
    mask::Secrets,
    syntax::mcp::{Definition, Object, Reply},
};
use child::Program;
use pins::Pins;
use remote::{Endpoint, Post};
use ringfence_protocol::{Problem, gateway::AttemptOutcome};
use server::{Settings, Source};
use session::Session;
use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};
use tokio::time::Instant;

/// The age above which the tools are listed again before a call.
pub(crate) const MAX_LIST_AGE: Duration = Duration::from_secs(5);

/// The connection between a host's call and the session that serves it.
pub(crate) struct Link {
    pub(crate) server: Arc<Server>,
    pub(crate) listener: Listener,
    /// The `_meta` of the call, which is not part of its fingerprint.
    pub(crate) meta: Object,
    /// Set if the host gets a stored result, which says nothing about the present session.
    pub(crate) replayed: std::sync::OnceLock<()>,
}

pub(crate) struct Mcp {
    name: String,
    /// The session of the runs that have none of their own.
    shared: Arc<Server>,
    runs: Arc<runs::Runs>,
    session_limit: Option<usize>,
    has_no_sessions: AtomicBool,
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
        let (start_timeout, session_limit) = (settings.start_timeout(), settings.session_limit());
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
        let server = Server::new(Arc::new(Settings {
            name: name.to_owned(),
            source,
            secrets: Arc::clone(secrets),
            max_bytes: limits.message_bytes(),
            start_timeout,
        }));
        let digests: BTreeSet<_> = upstream.tools.values().filter_map(|tool| tool.digest.clone()).collect();
        // A new digest that the child lacks comes from an update of its program, which only a restart loads.
        let is_current = |old: &&Self| digests.difference(&old.digests).all(|new| old.pins.has_listed(new));
        let kept = previous.filter(is_current).map(|it| &it.shared).filter(|kept| kept.can_replace(&server));
        Ok(Self {
            name: name.to_owned(),
            runs: previous.map(|it| Arc::clone(&it.runs)).unwrap_or_default(),
            session_limit,
            has_no_sessions: AtomicBool::new(false),
            shared: kept.map_or_else(|| Arc::new(server), Arc::clone),
            pins: previous.map(|it| Arc::clone(&it.pins)).unwrap_or_default(),
            digests,
            secrets: Arc::clone(secrets),
        })
    }

    fn unreachable(&self, error: &UpstreamError) -> Problem {
        unreachable(&self.name, &self.secrets, error)
    }

    /// Returns the tools that a session had within `max_age`. Default: the shared one, which is started if necessary.
    pub(crate) async fn tools(
        &self,
        server: Option<&Server>,
        upstream: &Upstream,
        max_age: Duration,
    ) -> Result<Vec<(Arc<Definition>, ToolState)>, Problem> {
        let (_, tools) = server
            .unwrap_or(&self.shared)
            .session(max_age)
            .await
            .map_err(|error| self.unreachable(&error))?;
        Ok(self.pins.check(&self.name, upstream, &tools))
    }

    pub(crate) fn is_program(&self) -> bool {
        self.shared.is_program()
    }

    /// Starts the shared session unless it runs. The error is masked.
    pub(crate) async fn start(&self) -> Result<(), String> {
        if self.shared.is_running() {
            return Ok(());
        }
        self.shared
            .session(Duration::MAX)
            .await
            .map(drop)
            .map_err(|error| self.secrets.mask().text(&error.describe()))
    }

    /// Returns the server's instructions for the model, masked.
    pub(crate) async fn instructions(&self) -> Option<String> {
        let text = self.shared.session(Duration::MAX).await.ok()?.0.instructions()?;
        Some(self.secrets.mask().text(&text))
    }

    /// Fails if the tool has changed since the call was checked, as it can while a write waits.
    async fn post(&self, context: Context<'_>) -> Result<(Arc<Session>, Post), UpstreamError> {
        let server = context.link.map_or(&self.shared, |link| &link.server);
        let ((session, tools), call) = (server.session(MAX_LIST_AGE).await?, context.call);
        let is_current = |own: &&Definition| tools.iter().any(|tool| tool.digest == own.digest);
        let tool = call.definition.as_deref().filter(is_current).ok_or(McpError::Changed)?;
        let arguments = String::from_utf8_lossy(&call.body.bytes);
        let post = session.call(tool, &arguments, &call.body.fields, context.link);
        Ok((session, post))
    }

    pub(super) async fn prepare(&self, context: Context<'_>) -> Result<Prepared, Problem> {
        let (session, post) = self.post(context).await.map_err(|error| self.unreachable(&error))?;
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
            // A shared session may have expired, and a read is safe to send in a new one.
            Err(UpstreamError::Mcp(McpError::Status(status, _))) if matches!(status.as_u16(), 400 | 404) => {
                span.scope(Box::pin(read())).await
            }
            result => result,
        };
        result.map_err(|error| self.unreachable(&error))
    }
}

impl Prepared {
    /// Sends the write at most once. A failure is also described in the response, for the model.
    pub(super) async fn send(self, context: Context<'_>, attempt: &Attempt) -> Sent {
        let (call, Self { session, connection, post }) = (context.call, self);
        let result = session.exchange(post, connection, attempt.deadline).await;
        match result {
            Ok(reply) => outcome::of_reply(
                &reply,
                call.upstream.mcp.as_ref().map_or(&[], |mcp| &mcp.refusals),
                &context.secrets.mask(),
            ),
            Err(error) => {
                let mut sent = outcome::of_error(&error, super::log_failure(context, attempt, &error));
                // The end of a session says nothing against the call, whose slot must stay usable.
                if sent.outcome == AttemptOutcome::Failed && session.has_ended() {
                    sent.outcome = AttemptOutcome::NoEffect;
                }
                sent
            }
        }
    }
}
