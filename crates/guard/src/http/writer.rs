//! The extractor through which a handler writes, whether a person or an agent calls it.
use super::{
    caller::UnknownCaller,
    declarations::named_input,
    extract::GuardedAction,
    response::{Rejection, internal},
    route::Route,
};
use crate::{
    Admitted, Attempt, Command, Guard, Write, WriteResponse,
    idempotency::attempt::Positions,
    store::postgres::{session::Session, statement::Statement},
};
use axum_core::{
    extract::FromRequestParts,
    response::{IntoResponse, Response},
};
use http::request::Parts;
use ringfence_protocol::{ErrorCode, Problem};
use serde::Serialize;
use serde_json::{Map, Value, json};
use std::error::Error;

/// The response waits in memory until the transaction has ended.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// The handler's statements are not visible here, so the triggers of protected tables act on this setting. Before each
/// write they retain the session's advisory locks until the commit, which can follow the handler's unlock. An agent's write
/// sets it in the statement of its admission.
const WATCH: Statement = Statement::command("SET LOCAL ringfence.statements = 'none'");
/// Fails if an earlier statement has failed. `COMMIT` would then roll back, and report no error.
const CHECK_TRANSACTION: Statement = Statement::command("SELECT");

/// A request extension with the decision of [`ProtectLayer`](super::ProtectLayer).
#[derive(Debug, Clone)]
pub(super) enum Caller {
    /// Any caller of an unguarded route.
    Unchecked,
    /// A person, or a caller whose login has not run yet.
    Unknown(Box<UnknownCaller>),
    Agent(Box<Agent>),
}

#[derive(Debug, Clone)]
pub(super) struct Agent {
    pub(super) guard: Guard,
    pub(super) route: Route,
    pub(super) account: String,
    /// The whole path, of which a nested router shows its handler only a part.
    pub(super) path: String,
    /// The request's read positions, which may be empty. `None` if the service does not use them.
    pub(super) positions: Option<String>,
    /// The request's `Ringfence-Denied`.
    pub(super) denied: Option<String>,
    /// The arguments of an endpoint's operation, which take the place of the handler's input.
    pub(super) arguments: Option<Value>,
}

/// Runs a handler's statements in one transaction, which the guard checks if the caller is an agent.
///
/// Extract it in each handler that is declared to [`ProtectLayer`](super::ProtectLayer) with [`Route::write`]. With sqlx,
/// prefer `GuardedRouter`, where the compiler checks that.
#[derive(Debug)]
pub struct Writer(Option<Box<AgentWrite>>);

#[derive(Debug)]
struct AgentWrite {
    agent: Agent,
    request: GuardedAction,
    sent: Option<Sent>,
}

/// The inputs of a request to `GuardedRouter`, as its caller has sent them.
#[derive(Debug, Default)]
pub(super) struct Sent {
    pub(super) body: Value,
    /// The body with only those secrets flagged that 0.2.0 has recognized, if it has any secret.
    pub(super) earlier_body: Option<Box<Value>>,
    /// The headers that the handler can read, and that could change its effect.
    pub(super) headers: Map<String, Value>,
}

impl<S: Sync> FromRequestParts<S> for Writer {
    type Rejection = Rejection;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Rejection> {
        match parts.extensions.get::<Caller>().cloned() {
            None => Err(internal("a handler has a `Writer`, but is not a write under `ProtectLayer`")),
            Some(Caller::Unchecked) => Ok(Self(None)),
            Some(Caller::Unknown(caller)) => caller.require_person(parts).await.map(|()| Self(None)),
            Some(Caller::Agent(agent)) => {
                let request = GuardedAction::from_request_parts(parts, state).await?;
                Ok(Self(Some(Box::new(AgentWrite { agent: *agent, request, sent: None }))))
            }
        }
    }
}

impl Writer {
    /// Runs `statements` in `transaction`, and commits unless they return an error or a status of 400 or more.
    ///
    /// `command` is the validated input, which identifies a retry and which approvers see. The guard adds the parameters
    /// of the path and the query. For an agent, the response can be a rejection, or the replay of an earlier response.
    /// An agent's change of a protected row on another connection of a
    /// [guard's pool](crate::postgres::sqlx::pool_options) fails. A rollback undoes only rows. If a statement fails outside a
    /// savepoint, nothing is saved, and a success of `statements` becomes a 500.
    ///
    /// # Errors
    /// Returns the error of a person's `statements`. An agent's error is returned as its response, or as a 500 if
    /// its status is below 400.
    #[cfg(feature = "sqlx")]
    pub async fn write<R: IntoResponse, E: IntoResponse>(
        self,
        transaction: sqlx::Transaction<'_, sqlx::Postgres>,
        command: impl Serialize,
        statements: impl AsyncFnOnce(&mut sqlx::PgConnection) -> Result<R, E>,
    ) -> Result<Response, E> {
        let mut open = match self.begin(transaction, command).await {
            Ok(open) => open,
            Err(response) => return Ok(response),
        };
        let result = statements(open.connection()).await.map(IntoResponse::into_response);
        open.finish(result).await
    }

    /// Like `write`, in a new transaction on a connection of tokio-postgres.
    ///
    /// # Errors
    /// Returns the error of a person's `statements`. An agent's error is returned as its response, or as a 500 if
    /// its status is below 400.
    #[cfg(feature = "postgres")]
    pub async fn write_with_client<R: IntoResponse, E: IntoResponse>(
        self,
        client: &mut tokio_postgres::Client,
        command: impl Serialize,
        // A generic connection type would have a lifetime, with which the compiler cannot prove that a handler is `Send`.
        statements: impl AsyncFnOnce(&tokio_postgres::Client) -> Result<R, E>,
    ) -> Result<Response, E> {
        let mut open = match self.begin(crate::postgres::begin(client), command).await {
            Ok(open) => open,
            Err(response) => return Ok(response),
        };
        let result = statements(open.connection()).await.map(IntoResponse::into_response);
        open.finish(result).await
    }

    #[cfg(feature = "sqlx")]
    pub(super) const fn is_agent(&self) -> bool {
        self.0.is_some()
    }

    /// Takes the command from the request. The route's declarations still get the handler's input.
    #[cfg(feature = "sqlx")]
    pub(super) fn with_sent(mut self, sent: Sent) -> Self {
        if let Some(write) = &mut self.0 {
            write.sent = Some(sent);
        }
        self
    }

    /// The error is the response to a request whose statements must not run.
    async fn begin<S: Session<Error: Error + 'static>>(
        self,
        transaction: S,
        command: impl Serialize,
    ) -> Result<Open<S>, Response> {
        let agent = self.into_attempt(command).map_err(reject)?;
        Open::begin(transaction, agent).await
    }

    /// Returns `None` unless the caller is an agent.
    pub(super) fn into_attempt(self, command: impl Serialize) -> Result<Option<(Guard, Attempt)>, Rejection> {
        let Some(mut write) = self.0 else { return Ok(None) };
        let attempt = match write.agent.arguments.take() {
            Some(arguments) => write.attempt_operation(arguments)?,
            None => write.attempt(command)?,
        };
        Ok(Some((write.agent.guard, attempt)))
    }
}

/// Returns the parts of a route's business key in one request.
fn business_key(route: &Route, path: &str, input: &Value) -> Result<Vec<String>, Problem> {
    let part = |name: &&str| {
        named_input(name, &route.parameters(path), input).filter(|value| !value.is_empty()).ok_or_else(|| {
            let detail =
                format!("`{name}` identifies the operation; send an integer, or a string that is not empty");
            Problem::invalid_field(*name, detail)
        })
    };
    route.business_key.iter().map(part).collect()
}

pub(super) fn reject(error: impl Into<Rejection>) -> Response {
    error.into().into_response()
}

impl AgentWrite {
    /// The name keeps a key or an approval from passing for another operation with the same resource, action and arguments.
    fn attempt_operation(&mut self, arguments: Value) -> Result<Attempt, Rejection> {
        let body = json!({"operation": self.agent.route.operation, "arguments": arguments});
        let headers = self.sent.take().map(|sent| sent.headers).unwrap_or_default();
        self.sent = Some(Sent { body, earlier_body: None, headers });
        self.attempt(arguments)
    }

    fn attempt(&mut self, command: impl Serialize) -> Result<Attempt, Rejection> {
        let Agent { route, account, path, positions, .. } = &self.agent;
        let (resource, action) =
            (route.resource_at(path).unwrap_or_default(), route.action.unwrap_or_default());
        let mut command = Command::new(&resource, action, &command)?;
        let business_key = business_key(route, path, command.form())?;
        let positions = positions.clone().map(|header| Positions {
            header,
            is_checked: route.positions.is_checked,
            needs_direct_read: route.positions.is_direct,
            disregards_independent: route
                .positions
                .disregards_independent
                .is_some_and(|holds| holds(command.form())),
        });
        self.request
            .set_disregards_independent(positions.as_ref().is_some_and(|it| it.disregards_independent));

        let mut parameters = route.parameters(path);
        parameters.retain(|name, _| !route.resource.contains(&format!("{{{name}}}")));
        if let Some(Sent { body, earlier_body, mut headers }) = self.sent.take() {
            headers.retain(|name, _| {
                !route.exempt_headers.iter().any(|exempt| exempt.eq_ignore_ascii_case(name))
            });
            // A body with this member could pass for another request together with its query or route.
            let is_ambiguous = body.get("body").is_some()
                && ["headers", "params", "query", "route"].iter().any(|name| body.get(name).is_some());
            let mut sent = Command::new(&resource, action, &body)?;
            sent.earlier_body = earlier_body;
            if is_ambiguous || !parameters.is_empty() {
                sent = sent.with_member("params", json!(parameters));
            }
            self.request.set_sent(sent, headers);
        }
        if !parameters.is_empty() {
            self.request.set_input(command.form());
            command =
                Command::new(&resource, action, &json!({"body": command.form(), "params": parameters}))?;
        }

        let mut attempt = if route.is_versioned() || route.positions.is_checked {
            self.request.attempt_at(command).0
        } else {
            self.request.attempt(command)?
        };
        if !business_key.is_empty() {
            let parts: Vec<_> = business_key.iter().map(String::as_str).collect();
            attempt.command = attempt.command.identified_by(&parts)?;
        }
        (attempt.account, attempt.positions) = (Some(account.clone()), positions);
        attempt.is_watched = true;
        attempt.has_summary = self.agent.route.has_summary;
        attempt.denied.clone_from(&self.agent.denied);
        Ok(attempt.protected())
    }
}

/// A transaction in which the handler's statements can run.
pub(super) enum Open<S: Session> {
    Unchecked(S),
    Admitted(Box<Write<S>>),
}

impl<S: Session<Error: Error + 'static>> Open<S> {
    /// The error is the response to a request whose statements must not run.
    pub(super) async fn begin(mut transaction: S, agent: Option<(Guard, Attempt)>) -> Result<Self, Response> {
        let Some((guard, attempt)) = agent else {
            transaction.send(vec![WATCH]).await.map_err(reject)?;
            return Ok(Self::Unchecked(transaction));
        };

        // The guard's futures are large. Unboxed, each caller's stack frame would hold copies of them in a debug build.
        match Box::pin(guard.admit(transaction, &attempt)).await.map_err(reject)? {
            Admitted::Done(done) => Err(done.into_response()),
            Admitted::Write(write) => Ok(Self::Admitted(write)),
        }
    }

    pub(super) fn connection(&mut self) -> &mut S::Target {
        match self {
            Self::Unchecked(transaction) => transaction.target_mut(),
            Self::Admitted(write) => write,
        }
    }

    pub(super) async fn finish<E: IntoResponse>(self, result: Result<Response, E>) -> Result<Response, E> {
        match self {
            Self::Unchecked(transaction) => match result? {
                response if response.status().as_u16() >= 400 => Ok(response),
                response => {
                    Ok(transaction.end(vec![CHECK_TRANSACTION]).await.map_or_else(reject, |()| response))
                }
            },
            Self::Admitted(write) => {
                let (head, body) = result.unwrap_or_else(failure).into_parts();
                let outcome = buffer(&head, body).await.map_err(Into::into);
                let done = Box::pin(write.finish(outcome)).await;
                if done.is_ok() {
                    crate::postgres::agent_tag::end();
                }
                Ok(done.map_or_else(reject, |done| (head.extensions, done).into_response()))
            }
        }
    }
}

/// Returns the response to an agent whose statements have failed. It would take a status below 400 for a commit.
fn failure(error: impl IntoResponse) -> Response {
    let response = error.into_response();
    if response.status().as_u16() >= 400 {
        return response;
    }
    reject(internal(
        "an agent's write was rolled back, because its statements returned an error with a status below 400; \
         return a status of 400 or more to reject a write, or `Ok` to commit it",
    ))
}

pub(super) async fn buffer(
    head: &http::response::Parts,
    body: axum::body::Body,
) -> Result<WriteResponse, Problem> {
    let body = axum::body::to_bytes(body, MAX_RESPONSE_BYTES).await.map_err(|error| {
        Problem::new(ErrorCode::Internal, format!("failed to read the handler's response: {error}"))
    })?;
    let headers = head
        .headers
        .iter()
        .map(|(name, value)| (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into_owned()));
    Ok(WriteResponse { status: head.status.as_u16(), headers: headers.collect(), body: body.into() })
}
