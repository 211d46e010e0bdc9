//! Writes: claim, decide, attempt, and recover if the outcome is unknown.
pub(crate) mod attempt;
mod begin;
mod check;
pub(crate) mod decide;
mod guard;
pub(crate) mod keys;
mod recording;
mod recover;
mod rejection;
mod repeat;
pub(crate) mod responses;
mod transparent;
mod verdict;

pub(crate) use transparent::Session;

use crate::{
    cluster::rejection,
    config::VersionSource,
    response::{self, Buffered, set_etag},
    syntax::headers::set,
    upgrade,
    upstream::{Backend, Context, Sent},
};
use attempt::{Begun, Started};
use axum::response::Response;
use decide::{Relation, Step};
use http::StatusCode;
use responses::{Key, labelled, replay, without_body};
use ringfence_protocol::{
    CALL_HEADER, CONFLICT_HEADER, ErrorCode, OperationState, Problem, REPLAYED_HEADER,
    api::Operation,
    gateway::{GatewayClaim, GatewayStatus},
    idempotency::IdempotencyKey,
};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio_util::task::TaskTracker;
use tracing::debug;

const NOT_SENT: &str = "the request was not sent; retry it, with the same key if it has one";
const KEEPS_CHANGING: &str =
    "the object kept changing at the upstream during its check, and was not written; retry the request";
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct Write<'a> {
    pub(crate) context: Context<'a>,
    pub(crate) backend: &'a Backend,
    /// Set in transparent mode.
    pub(crate) session: Option<&'a Session>,
}

impl Write<'_> {
    /// Runs a write to its end. Not cancel safe: the caller must keep polling even if the agent disconnects.
    pub(crate) async fn run(&self, key: &IdempotencyKey, tasks: &TaskTracker) -> Result<Response, Problem> {
        let claim = upgrade::claim_in_stored_form(self.context, key).await?;
        if self.context.call.lacks_version() && !upgrade::is_stored(self.context, key, &claim).await? {
            return Err(self.context.call.version_required());
        }

        let deadline = Instant::now() + self.context.wait_limit();
        let mut pause = FIRST_PAUSE;

        loop {
            // Only a separate start can name a key for the upstream.
            let has_upstream_key = self.context.call.upstream_key.is_some();
            let idle = if has_upstream_key { None } else { self.backend.idle_connection(self.context) };
            let result = match idle {
                Some(connection) => self.claim_and_start(&claim, connection, tasks).await,
                None => self.claim_and_proceed(&claim).await,
            };

            match result {
                Err(problem)
                    if problem.error == ErrorCode::OperationInProgress
                        && Instant::now() + pause < deadline =>
                {
                    debug!("the write waits: an operation that blocks it is in progress");
                    sleep(pause).await;
                }
                Err(problem) if problem.error == ErrorCode::OutOfScope => {
                    return Ok(responses::needs_lease(&claim));
                }
                result => return result,
            }
            pause = (pause * 2).min(MAX_PAUSE);
        }
    }

    /// Like [`Self::run`]. The cluster claims the write with its first attempt, and queues it while it is blocked.
    pub(crate) async fn run_transparent(&self, session: &Session) -> Result<Response, Problem> {
        let check = &session.check;
        let advise = |mut problem: Problem| {
            if matches!(
                problem.error,
                ErrorCode::Forbidden | ErrorCode::ApprovalPending | ErrorCode::ApprovalDenied
            ) && let Some(advice) = session.advice()
            {
                problem.detail = format!("{advice}; {}", problem.detail);
            }
            problem
        };
        let explain = |problem: Problem| advise(check.explain(self.context, problem));

        let result = loop {
            let result = match self.begin(session).await.map_err(explain) {
                Ok(Begun::Started(started)) => Ok(self.execute(started).await),
                Ok(Begun::Found(status)) => self.proceed(&session.claim, *status).await,
                Err(problem)
                    if problem.error == ErrorCode::StaleVersion
                        && problem.field.as_deref() == Some(CALL_HEADER) =>
                {
                    let mut response = response::problem(&problem);
                    set(response.headers_mut(), CONFLICT_HEADER, &"final");
                    return Ok(response);
                }
                Err(problem) => return Err(problem),
            };

            if session.take_met_demand() {
                debug!("the write begins again: the cluster has taken the demand of its guard");
                check.clear_doubt();
                continue;
            }

            // A write whose pin has failed had no effect, so it can begin again with a new inspection.
            if check.take_deferral() {
                debug!("the write begins again: its pin failed");
                continue;
            }
            if check.is_exhausted() {
                debug!("the write is not sent again: its pin failed too often");
                break Err(response::unavailable(KEEPS_CHANGING));
            }
            break result;
        };

        let is_held = result.as_ref().is_err_and(|problem| problem.error == ErrorCode::ApprovalPending);
        let mut response = result.unwrap_or_else(|problem| response::problem(&advise(problem)));
        // The advice on an unknown outcome counts for more than a guard's rejection of one send.
        if !response.headers().contains_key(crate::syntax::exec::ADVICE)
            && let Some(advice) = session.advice().filter(|_| is_held).or_else(|| session.rejection())
        {
            response::set_text(response.headers_mut(), crate::syntax::exec::ADVICE, &advice);
        }
        if let Some(warning) = session.warning() {
            tracing::warn!(upstream = self.context.call.name, warning, "sent a write over an unseen change");
            response::warn(response.headers_mut(), &warning);
        } else if let Some(warning) = check.warning(self.context.call) {
            tracing::warn!(upstream = self.context.call.name, "{warning}");
            response::warn(response.headers_mut(), &warning);
        }
        let is_upstream_conflict = response.status() == StatusCode::PRECONDITION_FAILED
            && response.extensions().get::<Problem>().is_none();
        if is_upstream_conflict && session.is_conflict_final() {
            set(response.headers_mut(), CONFLICT_HEADER, &"final");
        }
        if let Some(delivery) = session.delivery() {
            response.extensions_mut().insert(delivery);
        }
        Ok(response)
    }

    fn has_gateway_version(&self) -> bool {
        self.session.is_none() && self.context.call.route.version_source() == VersionSource::Gateway
    }

    async fn claim_and_proceed(&self, claim: &GatewayClaim) -> Result<Response, Problem> {
        let result = self.context.cluster.call(claim).await;
        let status = result.inspect_err(verdict::log_cluster_error).map_err(|error| rejection(&error))?;
        self.proceed(claim, status).await
    }

    /// Acts on the state of a claimed operation.
    async fn proceed(&self, claim: &GatewayClaim, mut status: GatewayStatus) -> Result<Response, Problem> {
        let operation = status
            .operation
            .take()
            .ok_or_else(|| Problem::new(ErrorCode::Internal, "the cluster returned no operation"))?;

        match decide::next_step(operation.state, Relation::of(&operation, claim)) {
            Step::Execute => match self.start(&operation, status.starts).await? {
                Begun::Started(started) => Ok(self.execute(started).await),
                Begun::Found(_) => Err(response::unavailable(NOT_SENT)),
            },
            Step::Recover => Ok(self.recover(&operation, status, None).await),
            Step::Replay => {
                debug!(state = %operation.state, "replaying the response: the write has already ended");
                Ok(replay(&operation))
            }
            Step::Reject(rejection) => {
                let key = match self.session {
                    Some(session) if !session.has_key => Key::None,
                    None if self.context.call.route.key_optional => Key::Generated(&claim.key),
                    Some(_) | None => Key::Client,
                };
                let problem = responses::rejected(&operation, rejection, key);
                debug!(code = %problem.error, "the write was rejected");
                Err(problem)
            }
        }
    }

    async fn execute(&self, started: Box<Started<'_>>) -> Response {
        let operation = started.operation.clone();
        let (sent, status) = self.send(started).await;
        if decide::is_settled(sent.outcome, status.operation.as_ref().map(|operation| operation.state)) {
            return self.settled_response(&operation, sent, &status);
        }

        // Recovery can return a stored response, but this request has sent the write, so that is not a replay.
        let mut response = self.recover(&operation, status, sent.response).await;
        set(response.headers_mut(), REPLAYED_HEADER, &false);
        response
    }

    fn settled_response(&self, claimed: &Operation, sent: Sent, status: &GatewayStatus) -> Response {
        let operation = status.operation.as_ref().unwrap_or(claimed);
        let mut response = match sent.response {
            Some(response) if let Err(problem) = response::check_credential(self.context.call, &response) => {
                response::problem(&problem)
            }
            Some(response) => {
                let created = response.headers.clone();
                response.into_response().unwrap_or_else(|| without_body(operation, &created))
            }
            None => response::problem(&response::unavailable(NOT_SENT)),
        };

        // The status has no version if the report was retried.
        let stored = || operation.result.as_ref().and_then(Buffered::from_result)?.headers.remove("etag");
        if operation.state == OperationState::Succeeded && self.has_gateway_version() {
            match &status.version {
                Some(version) => set_etag(response.headers_mut(), version),
                None => response.headers_mut().extend(stored().map(|tag| (http::header::ETAG, tag))),
            }
        }

        labelled(response, operation, operation.state, false)
    }
}
