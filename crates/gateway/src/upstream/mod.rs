//! Connections to upstreams. Connecting is separate from sending, because a failure before `start` costs nothing.
pub(crate) mod auth;
pub(crate) mod credential_test;
mod error;
mod http;
pub(crate) mod mcp;
#[cfg(feature = "ssh")]
mod ssh;

pub(crate) use http::{Http, masked};

use crate::{
    cluster::Cluster,
    config::{Auth, ConfigError, Limits, Upstream},
    mask::Secrets,
    request::Call,
    response::{Buffered, unavailable},
    spool::Spool,
};
use error::{SendError, UpstreamError};
use mcp::Mcp;
use ringfence_protocol::{Fence, OperationId, Problem, api::Executor, gateway::AttemptOutcome};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A parsed request, and everything that forwarding it needs.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) cluster: &'a Cluster<'a>,
    pub(crate) secrets: &'a Secrets,
    pub(crate) limits: Limits,
    pub(crate) spool: &'a Spool,
    pub(crate) call: &'a Call<'a>,
    /// Set for the call of an MCP tool.
    pub(crate) link: Option<&'a mcp::Link>,
}

impl Context<'_> {
    pub(crate) fn wait_limit(&self) -> Duration {
        self.limits.wait(self.call.upstream.is_transparent())
    }
}

pub(crate) enum Backend {
    Http(Box<Http>),
    Mcp(Mcp),
    #[cfg(feature = "ssh")]
    Ssh(Box<ssh::Ssh>),
}

/// A connection for one write, on which nothing has been sent yet.
pub(crate) enum Connection<'a> {
    Http(http::Prepared<'a>),
    Mcp(mcp::Prepared),
    #[cfg(feature = "ssh")]
    Ssh(ssh::Session),
}

/// A committed start.
pub(crate) struct Attempt {
    pub(crate) operation: OperationId,
    #[cfg_attr(not(feature = "ssh"), expect(dead_code, reason = "only SSH commands receive the run"))]
    pub(crate) executor: Executor,
    pub(crate) fence: Fence,
    pub(crate) grant: Option<String>,
    pub(crate) is_approved: bool,
    /// Whether the cluster has the command as the guard derives it, so that a statement needs no preview.
    pub(crate) is_command_known: bool,
    pub(crate) is_resend: bool,
    /// The key to send, if it is not the operation's ID.
    pub(crate) upstream_key: Option<String>,
    /// The positions of the run's reads, for a client that has sent none.
    pub(crate) read_positions: Option<String>,
    pub(crate) deadline: Instant,
}

/// The result of an attempt.
pub(crate) struct Sent {
    pub(crate) outcome: AttemptOutcome,
    pub(crate) response: Option<Buffered>,
}

impl Sent {
    pub(crate) const NOTHING: Self = Self { outcome: AttemptOutcome::NoEffect, response: None };
}

impl Backend {
    /// Connects to nothing. `previous` is the backend of that name before a reload.
    pub(crate) fn new(
        name: &str,
        upstream: &Upstream,
        limits: Limits,
        secrets: &Arc<Secrets>,
        previous: Option<&Self>,
    ) -> Result<Self, ConfigError> {
        if upstream.mcp.is_some() {
            return Mcp::new(name, upstream, limits, secrets, previous.and_then(Self::as_mcp)).map(Self::Mcp);
        }
        match &upstream.auth {
            #[cfg(feature = "ssh")]
            Some(Auth::SshKey(key)) => Ok(Self::Ssh(Box::new(ssh::Ssh::new(upstream, &key.secret_file)?))),
            #[cfg(not(feature = "ssh"))]
            Some(Auth::SshKey(_)) => Err(ConfigError::invalid(
                "this build has no SSH support; rebuild with the Cargo feature `ssh`",
            )),
            _ => Ok(Self::Http(Box::new(Http::new(upstream, &upstream.url)?))),
        }
    }

    /// Returns the backend if it is HTTP, the only one that has streamed reads and lookups.
    pub(crate) fn as_http(&self) -> Option<&Http> {
        if let Self::Http(http) = self { Some(http) } else { None }
    }

    pub(crate) const fn as_mcp(&self) -> Option<&Mcp> {
        if let Self::Mcp(mcp) = self { Some(mcp) } else { None }
    }

    /// Returns a connection that is open already, if one is safe for this write.
    pub(crate) fn idle_connection(&self, context: Context<'_>) -> Option<Connection<'_>> {
        http::outgoing::body_of(context.call, OperationId::from_bits(0)).ok()?;
        self.as_http()?.prepare_idle(context).map(Connection::Http)
    }

    pub(crate) async fn connect(&self, context: Context<'_>) -> Result<Connection<'_>, Problem> {
        match self {
            Self::Http(http) => {
                // The operation may not exist yet, but any ID shows whether the body has room for one.
                http::outgoing::body_of(context.call, OperationId::from_bits(0))?;
                reach(context, CONNECT_TIMEOUT, http.prepare(context)).await.map(Connection::Http)
            }
            Self::Mcp(mcp) => Box::pin(mcp.prepare(context)).await.map(Connection::Mcp),
            #[cfg(feature = "ssh")]
            Self::Ssh(ssh) => {
                let connect = Box::pin(ssh.connect(context, context.call.command_line()?));
                reach(context, CONNECT_TIMEOUT, connect).await.map(Connection::Ssh)
            }
        }
    }
}

impl Connection<'_> {
    /// Sends the write at most once.
    pub(crate) async fn send(self, context: Context<'_>, attempt: &Attempt) -> Sent {
        let span = ringfence_trace::Span::client(|| format!("upstream {}", context.call.name));
        let result = match self {
            Self::Http(prepared) => span.scope(prepared.send(context, attempt)).await,
            Self::Mcp(prepared) => Ok(span.scope(Box::pin(prepared.send(context, attempt))).await),
            #[cfg(feature = "ssh")]
            Self::Ssh(session) => session.exec(context, attempt).await,
        };
        let sent = result.unwrap_or_else(|error| {
            log_failure(context, attempt, &error);
            Sent { outcome: error.outcome(), response: None }
        });
        span.set_status(sent.response.as_ref().map(|response| response.status));
        sent
    }
}

/// Runs a step that has no effect on the upstream.
async fn reach<T>(
    context: Context<'_>,
    limit: Duration,
    step: impl Future<Output = Result<T, UpstreamError>>,
) -> Result<T, Problem> {
    let result = timeout(limit, step).await.unwrap_or(Err(UpstreamError::Timeout));
    result.map_err(|error| unreachable(context.call.name, context.secrets, &error))
}

fn unreachable(name: &str, secrets: &Secrets, error: &UpstreamError) -> Problem {
    let cause = secrets.mask().text(&error.describe());
    tracing::warn!(upstream = name, cause, "failed to reach the upstream");
    unavailable(format!("failed to reach the upstream `{name}`, and nothing was written: {cause}"))
}

/// Returns the masked cause.
fn log_failure(context: Context<'_>, attempt: &Attempt, error: &SendError) -> String {
    let (cause, outcome) = (context.secrets.mask().text(&error.cause().describe()), error.outcome());
    let (upstream, operation) = (context.call.name, attempt.operation);
    tracing::warn!(upstream, %operation, ?outcome, cause, "a write got no response");
    cause
}
