//! Connections to upstreams. Connecting is separate from sending, because a failure before `start` costs nothing.
pub(crate) mod auth;
pub(crate) mod http;
mod outcome;
pub(crate) mod ssh;

use crate::{
    config::{Auth, Upstream},
    mask::Secrets,
    response::{Buffered, unavailable},
    write::Write,
};
use ringfence_protocol::{Fence, OperationId, Problem, body::Executor, gateway::AttemptOutcome};
use std::{error::Error, time::Duration};
use tokio::time::{Instant, timeout};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) enum Backend {
    Http(Box<http::Http>),
    Ssh(Box<ssh::Ssh>),
}

pub(crate) enum Connection<'a> {
    Http(http::Prepared<'a>),
    Ssh(ssh::Session),
}

/// A committed start.
pub(crate) struct Attempt {
    pub(crate) operation: OperationId,
    pub(crate) executor: Executor,
    pub(crate) fence: Fence,
    pub(crate) grant: Option<String>,
    pub(crate) is_approved: bool,
    pub(crate) deadline: Instant,
}

pub(crate) struct Sent {
    pub(crate) outcome: AttemptOutcome,
    pub(crate) response: Option<Buffered>,
}

impl Sent {
    pub(crate) const NOTHING: Self = Self { outcome: AttemptOutcome::NoEffect, response: None };
    const NO_RESPONSE: Self = Self { outcome: AttemptOutcome::Unknown, response: None };
}

impl Backend {
    pub(crate) fn new(upstream: &Upstream) -> Result<Self, String> {
        Ok(if let Some(Auth::SshKey { secret_file }) = &upstream.auth {
            Self::Ssh(Box::new(ssh::Ssh::new(upstream, secret_file)?))
        } else {
            Self::Http(Box::new(http::Http::new(upstream)?))
        })
    }

    pub(crate) async fn connect(
        &self,
        write: &Write<'_>,
        operation: OperationId,
    ) -> Result<Connection<'_>, Problem> {
        let Write { call, secrets, .. } = write;
        match self {
            Self::Http(http) => reach(
                call.name,
                secrets,
                CONNECT_TIMEOUT,
                http.prepare(write, http::body_of(call, operation)?),
            )
            .await
            .map(Connection::Http),
            Self::Ssh(ssh) => {
                reach(call.name, secrets, CONNECT_TIMEOUT, Box::pin(ssh.connect(write, call.command_line()?)))
                    .await
                    .map(Connection::Ssh)
            }
        }
    }
}

impl Connection<'_> {
    pub(crate) async fn send(self, write: &Write<'_>, attempt: &Attempt) -> Sent {
        let span = ringfence_trace::Span::client(|| format!("upstream {}", write.call.name));
        let sent = match self {
            Self::Http(prepared) => span.scope(prepared.send(write, attempt)).await,
            Self::Ssh(session) => session.exec(write, attempt).await,
        };
        span.set_status(sent.response.as_ref().map(|response| response.status));
        sent
    }
}

/// Runs a step that has no effect on the upstream.
async fn reach<T>(
    name: &str,
    secrets: &Secrets,
    limit: Duration,
    step: impl Future<Output = Result<T, axum::BoxError>>,
) -> Result<T, Problem> {
    timeout(limit, step).await.unwrap_or_else(|_| Err("timed out".into())).map_err(|error| {
        let causes: Vec<_> = std::iter::successors(Some(&*error as &dyn Error), |error| (*error).source())
            .map(ToString::to_string)
            .collect();
        let cause = secrets.mask().text(&causes.join(": "));
        tracing::warn!(upstream = name, cause, "failed to reach the upstream");
        unavailable(format!("failed to reach the upstream `{name}`, and nothing was written: {cause}"))
    })
}
