//! The gateway's requests to the cluster.
mod credentials;
pub(crate) mod deliveries;

pub(crate) use credentials::{KnownCredentials, KnownRun};
pub(crate) use deliveries::{Deliveries, PendingDelivery};

use ringfence_client::{Call, Client, Error, OperationFilter};
use ringfence_protocol::{
    ErrorCode, LeaseId, OperationId, OperationState, Problem,
    api::{LeaseState, Operation, OperationResult},
    gateway::{
        AttemptOutcome, ForRun, GatewayBegin, GatewayClaim, GatewayCommits, GatewayLock, GatewayRead,
        GatewayReport, GatewaySession, GatewayStart, GatewayStatement, GatewayStatus, GatewayWait,
        GatewayWrite,
    },
    idempotency::IdempotencyKey,
    problem::Applied,
};
use ringfence_trace::Span;
use serde::Serialize;
use std::time::Duration;
use std::{
    sync::{Mutex, PoisonError},
    time::Instant,
};

/// How long a report is retried. An outcome that is never reported stays unknown.
const REPORT_WITHIN: Duration = Duration::from_secs(60);
const DECISION_POLL: Duration = Duration::from_millis(500);
const LEASE_POLL: Duration = Duration::from_millis(500);

/// A request on behalf of a run that is safe to repeat.
pub(crate) trait RunRequest: Serialize + Sync {
    /// The last segment of its path.
    const ENDPOINT: &str;
}

impl RunRequest for GatewayBegin {
    const ENDPOINT: &str = "begin";
}

impl RunRequest for GatewayClaim {
    const ENDPOINT: &str = "claim";
}

impl RunRequest for GatewayCommits {
    const ENDPOINT: &str = "commits";
}

impl RunRequest for GatewayLock {
    const ENDPOINT: &str = "lock";
}

impl RunRequest for GatewaySession {
    const ENDPOINT: &str = "session";
}

impl RunRequest for GatewayRead {
    const ENDPOINT: &str = "read";
}

impl RunRequest for GatewayStart {
    const ENDPOINT: &str = "start";
}

impl RunRequest for GatewayStatement {
    const ENDPOINT: &str = "statement";
}

impl RunRequest for GatewayWrite {
    const ENDPOINT: &str = "write";
}

/// The cluster, on behalf of one run.
pub(crate) struct Cluster<'a> {
    pub(crate) client: &'a Client,
    pub(crate) credential: &'a str,
}

impl Cluster<'_> {
    pub(crate) async fn call<R: RunRequest>(&self, request: &R) -> Result<GatewayStatus, Error> {
        let body = ForRun { credential: self.credential.to_owned(), request };
        // The cluster ignores the key, but with one the client reports whether an earlier try went unanswered.
        let call = Call::post(format!("/v1/gateway/{}", R::ENDPOINT), &body);
        send(self.client, R::ENDPOINT, call.prefer(ringfence_protocol::gateway::REPORTS_POSITIONS)).await
    }

    /// Waits at a node until a blocked write can make progress.
    pub(crate) async fn wait(&self, request: &GatewayWait) -> Result<GatewayStatus, Error> {
        let body = ForRun { credential: self.credential.to_owned(), request };
        let call =
            Call::read_only_post("/v1/gateway/wait", &body).waiting(Duration::from_millis(request.wait_ms));
        send(self.client, "wait", call).await
    }

    /// Whether the cluster says that the run is no longer active.
    pub(crate) async fn has_run_ended(&self) -> bool {
        let result =
            self.wait(&GatewayWait { operation: None, request: 0, identity: None, wait_ms: 0 }).await;
        result
            .map_err(|error| rejection(&error))
            .is_err_and(|problem| problem.status == 401 || problem.error == ErrorCode::RunEnded)
    }

    pub(crate) async fn report(&self, mut report: GatewayReport) -> Result<GatewayStatus, Error> {
        let deadline = tokio::time::Instant::now() + REPORT_WITHIN;
        loop {
            match send(self.client, "report", Call::idempotent_post("/v1/gateway/report", &report)).await {
                Ok(status) => return Ok(status),
                Err(error) if error.code() == Some(ErrorCode::BodyTooLarge) && !report.changes.is_empty() => {
                    report.changes.clear();
                }
                Err(error)
                    if error.code() == Some(ErrorCode::BodyTooLarge) && report.result.body.is_some() =>
                {
                    report.result.body = None;
                }
                Err(error) if error.code() == Some(ErrorCode::BodyTooLarge) && report.effect.is_some() => {
                    report.effect = None;
                }
                Err(error)
                    if error.problem().is_none_or(|problem| problem.retryable)
                        && tokio::time::Instant::now() < deadline =>
                {
                    tokio::time::sleep(LEASE_POLL).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Reports that an attempt sent nothing, if the cluster has started it without the gateway's knowledge.
    pub(crate) async fn withdraw(&self, begin: &GatewayBegin) {
        let (key, resource) =
            (IdempotencyKey::from_text(&begin.claim.key).ok(), begin.claim.resource.clone());
        let filter = OperationFilter { key, resource: Some(resource), ..OperationFilter::default() };
        let deadline = tokio::time::Instant::now() + REPORT_WITHIN;
        let found = loop {
            match self.operations(&filter).await {
                Ok(found) => break found,
                Err(problem) if problem.retryable && tokio::time::Instant::now() < deadline => {
                    tokio::time::sleep(LEASE_POLL).await;
                }
                Err(problem) => {
                    return tracing::warn!(%problem, "failed to withdraw a write that was not sent");
                }
            }
        };
        for Operation { id, resource, state, .. } in found {
            if matches!(state, OperationState::Running | OperationState::Unknown) {
                let (attempt, outcome, result) =
                    (Some(begin.attempt), AttemptOutcome::NoEffect, OperationResult::default());
                // The cluster rejects the report if another attempt started the operation.
                self.report(GatewayReport {
                    operation: id,
                    resource,
                    attempt,
                    outcome,
                    result,
                    effect: None,
                    changes: Vec::new(),
                    read_positions: None,
                    demand: None,
                })
                .await
                .ok();
            }
        }
    }

    /// Returns once the cluster reports that the lease has ended. A check that may be retried proves nothing.
    #[cfg_attr(not(feature = "ssh"), expect(dead_code, reason = "only an SSH command can be stopped"))]
    pub(crate) async fn lease_ended(&self, lease: LeaseId) {
        let Ok(client) = self.client.with_token(self.credential) else { return };
        loop {
            tokio::time::sleep(LEASE_POLL).await;
            match client.api().lease(lease).await {
                Ok(found) if found.body.state == LeaseState::Held => {}
                Err(error)
                    if error.problem().is_none_or(|problem| problem.retryable || problem.status >= 500) => {}
                Ok(_) | Err(_) => return,
            }
        }
    }

    /// Returns once an operation no longer awaits approval. Without one, as when the run awaits admission, it pauses.
    pub(crate) async fn decision(&self, operation: Option<OperationId>) {
        loop {
            tokio::time::sleep(DECISION_POLL).await;
            let Some((id, client)) = operation.zip(self.client.with_token(self.credential).ok()) else {
                return;
            };
            if !client
                .api()
                .operation(id)
                .await
                .is_ok_and(|it| it.body.state == OperationState::AwaitingApproval)
            {
                return;
            }
        }
    }

    /// Returns the operations that the run can see on a resource, with an idempotency key or business key.
    pub(crate) async fn operations(&self, filter: &OperationFilter) -> Result<Vec<Operation>, Problem> {
        let Ok(client) = self.client.with_token(self.credential) else { return Ok(Vec::new()) };
        match client.api().operations(filter).await {
            Ok(page) => Ok(page.body.items),
            // The claim that follows reports a rejected credential.
            Err(error) if error.problem().is_some_and(|problem| matches!(problem.status, 401 | 403)) => {
                Ok(Vec::new())
            }
            Err(error) => Err(rejection(&error)),
        }
    }
}

async fn send(client: &Client, name: &str, mut call: Call) -> Result<GatewayStatus, Error> {
    let span = Span::client(|| format!("ringfence {name}"));
    let mut context = span.context_headers();
    call = context.remove("traceparent").into_iter().fold(call, Call::traceparent);
    call = context.remove("tracestate").into_iter().fold(call, Call::tracestate);
    let result = client.ask(call).await;
    let status =
        result.as_ref().map_or_else(|error| Some(error.problem()?.status), |response| Some(response.status));
    span.set_status(status.and_then(|status| status.try_into().ok()));
    Ok(result?.body)
}

/// Converts the failure of a request that precedes any send.
pub(crate) fn rejection(error: &Error) -> Problem {
    match error.problem() {
        Some(problem) if matches!(problem.status, 401 | 403) && problem.field.is_none() => {
            tracing::error!(%problem, "the cluster rejected the gateway's token");
            crate::response::unavailable(
                "the cluster rejected the gateway's token; its operator must create one with the role `gateway`",
            )
        }
        Some(problem) if problem.error != ErrorCode::OutcomeUncertain => problem.clone(),
        _ => {
            log_outage(error);
            let detail = "the cluster is unavailable, so this request was not sent; retry it, with the same key if it has one";
            Problem::new(ErrorCode::NoLeader, detail).with_applied(Applied::No)
        }
    }
}

/// Logs the cause that a client is not shown, once for all the requests that fail together.
fn log_outage(error: &Error) {
    static LOGGED: Mutex<Option<Instant>> = Mutex::new(None);
    let mut logged = LOGGED.lock().unwrap_or_else(PoisonError::into_inner);
    if logged.is_none_or(|at| at.elapsed() > Duration::from_secs(10)) {
        *logged = Some(Instant::now());
        tracing::warn!(%error, "failing requests because the cluster is unavailable");
    }
}
