//! The extractor through which a handler writes, whether a person or an agent calls it.
use super::{GuardedAction, Rejection, Route, response::internal};
use crate::{Admitted, Attempt, Command, Guard, WriteResponse, store::postgres::session::Session};
use axum_core::{
    extract::FromRequestParts,
    response::{IntoResponse, Response},
};
use http::request::Parts;
use ringfence_protocol::{ErrorCode, Problem};
use serde::Serialize;
use serde_json::json;
use std::error::Error;

/// The response waits in memory until the transaction has ended.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// A request extension with the decision of [`ProtectLayer`](super::ProtectLayer).
#[derive(Debug, Clone)]
pub(super) enum Caller {
    /// A person, or any caller of an unguarded route.
    Unchecked,
    Agent(Box<Agent>),
}

#[derive(Debug, Clone)]
pub(super) struct Agent {
    pub(super) guard: Guard,
    pub(super) route: Route,
    pub(super) account: String,
    /// The whole path, of which a nested router shows its handler only a part.
    pub(super) path: String,
}

/// Runs a handler's statements in one transaction, which the guard checks if the caller is an agent.
///
/// Extract it in each handler that is declared to [`ProtectLayer`](super::ProtectLayer) with [`Route::write`].
#[derive(Debug)]
pub struct Writer(Option<Box<AgentWrite>>);

#[derive(Debug)]
struct AgentWrite {
    agent: Agent,
    request: GuardedAction,
}

impl<S: Sync> FromRequestParts<S> for Writer {
    type Rejection = Rejection;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Rejection> {
        match parts.extensions.get::<Caller>().cloned() {
            None => Err(internal("a handler has a `Writer`, but is not a write under `ProtectLayer`")),
            Some(Caller::Unchecked) => Ok(Self(None)),
            Some(Caller::Agent(agent)) => {
                let request = GuardedAction::from_request_parts(parts, state).await?;
                Ok(Self(Some(Box::new(AgentWrite { agent: *agent, request }))))
            }
        }
    }
}

impl Writer {
    /// Runs `statements` in `transaction`, and commits unless they return an error or a status of 400 or more.
    ///
    /// `command` is the validated input, which identifies a retry and which approvers see. The guard adds the parameters
    /// of the path and the query. For an agent, the response can be a rejection, or the replay of an earlier response.
    /// A statement on another connection is not checked, and a rollback undoes only rows.
    ///
    /// # Errors
    /// Returns the error of a person's `statements`. An agent's error is returned as its response.
    pub async fn write<S, R, E>(
        self,
        mut transaction: S,
        command: impl Serialize,
        statements: impl AsyncFnOnce(&mut S::Target) -> Result<R, E>,
    ) -> Result<Response, E>
    where
        S: Session<Error: Error + 'static>,
        R: IntoResponse,
        E: IntoResponse,
    {
        if let Some(write) = self.0 {
            return Ok(write.run(transaction, command, statements).await.into_response());
        }

        // The transaction of `postgres::begin` starts with its first batch.
        if let Err(error) = transaction.send(Vec::new()).await {
            return Ok(Rejection::from(error).into_response());
        }
        let response = statements(transaction.target_mut()).await?.into_response();
        if response.status().as_u16() < 400
            && let Err(error) = transaction.end(Vec::new()).await
        {
            return Ok(Rejection::from(error).into_response());
        }
        Ok(response)
    }
}

impl AgentWrite {
    fn attempt(&self, command: impl Serialize) -> Result<Attempt, Rejection> {
        let Agent { route, account, path, .. } = &self.agent;
        let (resource, action) =
            (route.resource_at(path).unwrap_or_default(), route.action.unwrap_or_default());
        let mut command = Command::new(&resource, action, &command)?;

        let mut parameters = route.parameters(path);
        parameters.retain(|name, _| !route.resource.contains(&format!("{{{name}}}")));
        if !parameters.is_empty() {
            command =
                Command::new(&resource, action, &json!({"body": command.form(), "params": parameters}))?;
        }

        let mut attempt = if route.is_versioned() {
            self.request.attempt_at(command).0
        } else {
            self.request.attempt(command)?
        };
        attempt.account = Some(account.clone());
        Ok(attempt.protected())
    }

    async fn run<S: Session<Error: Error + 'static>, R: IntoResponse>(
        &self,
        transaction: S,
        command: impl Serialize,
        statements: impl AsyncFnOnce(&mut S::Target) -> R,
    ) -> Result<Response, Rejection> {
        let attempt = self.attempt(command)?;
        let mut write = match self.agent.guard.admit(transaction, &attempt).await? {
            Admitted::Done(done) => return Ok(done.into_response()),
            Admitted::Write(write) => write,
        };

        let (head, body) = statements(&mut **write).await.into_response().into_parts();
        let headers = head
            .headers
            .iter()
            .map(|(name, value)| (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into_owned()));
        let (status, headers) = (head.status.as_u16(), headers.collect());
        let outcome = match axum::body::to_bytes(body, MAX_RESPONSE_BYTES).await {
            Ok(body) => Ok(WriteResponse { status, headers, body: body.into() }),
            Err(error) => Err(Problem::new(
                ErrorCode::Internal,
                format!("failed to read the handler's response: {error}"),
            )
            .into()),
        };
        Ok((head.extensions, write.finish(outcome).await?).into_response())
    }
}
