//! Writes: claim, connect, start, send once, report.
use crate::{
    cluster::{Cluster, rejection},
    config::{Limits, VersionSource},
    mask::Secrets,
    request::Call,
    response::{self, Buffered, set},
    upstream::{Attempt, Backend, Sent},
};
use axum::{
    Json,
    response::{IntoResponse, Response},
};
use ringfence_protocol::{
    ErrorCode, OperationState, Problem, REPLAYED_HEADER,
    body::{ClaimOutcome, Operation},
    gateway::{AttemptOutcome, GatewayClaim, GatewayReport, GatewayStart, GatewayStatus, MARKER},
};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Sends within one request. The agent's retry can cause more.
const MAX_SENDS: u32 = 3;
/// Time to report an outcome before the cluster declares it unknown.
const REPORT_MARGIN_MS: u64 = 2000;
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct Write<'a> {
    pub(crate) cluster: &'a Cluster<'a>,
    pub(crate) backend: &'a Backend,
    pub(crate) secrets: &'a Secrets,
    pub(crate) limits: Limits,
    pub(crate) call: &'a Call<'a>,
}

fn about(operation: &Operation, code: ErrorCode, detail: &str) -> Problem {
    let mut problem =
        Problem::new(code, format!("{} {detail}", operation.id)).with_resource(operation.resource.as_str());
    (problem.operation, problem.state) = (Some(operation.id), Some(operation.state));
    problem
}

fn unknown(operation: &Operation) -> Problem {
    let mut problem = about(
        operation,
        ErrorCode::OutcomeUnknown,
        "may have taken effect; retry with the same key, or check the upstream and run `ringfence op resolve`",
    );
    problem.state = Some(OperationState::Unknown);
    problem
}

fn labelled(
    mut response: Response,
    operation: &Operation,
    state: OperationState,
    replayed: bool,
) -> Response {
    set(response.headers_mut(), "ringfence-operation", &operation.id);
    set(response.headers_mut(), "ringfence-state", &state);
    set(response.headers_mut(), REPLAYED_HEADER, &replayed);
    response
}

fn without_body(operation: &Operation) -> Response {
    response::problem(&about(
        operation,
        ErrorCode::AnswerTooLarge,
        &format!(
            "is {}, but its response was too large or incomplete; read the resource instead",
            operation.state
        ),
    ))
}

fn replay(operation: &Operation) -> Response {
    let stored = operation.result.as_ref().and_then(Buffered::from_result).and_then(Buffered::into_response);
    let response = stored.unwrap_or_else(|| {
        match (operation.resolved_by.is_some() || operation.result.is_none(), operation.state) {
            (true, OperationState::Succeeded) => {
                Json(serde_json::json!({"operation": operation.id, "state": operation.state})).into_response()
            }
            (true, _) => response::problem(&about(
                operation,
                ErrorCode::InvalidTransition,
                "was resolved as failed; use a new key to try again",
            )),
            (false, _) => without_body(operation),
        }
    });
    labelled(response, operation, operation.state, true)
}

impl Write<'_> {
    /// Runs a write to its end. Not cancel safe: the caller must keep polling even if the agent disconnects.
    pub(crate) async fn run(&self, key: &str) -> Result<Response, Problem> {
        let claim = self.call.claim(key)?;
        let (deadline, mut pause) =
            (Instant::now() + Duration::from_millis(self.limits.wait_ms), FIRST_PAUSE);
        loop {
            match self.advance(&claim).await {
                Err(problem)
                    if problem.error == ErrorCode::OperationInProgress
                        && Instant::now() + pause < deadline =>
                {
                    sleep(pause).await;
                }
                Err(problem) if problem.error == ErrorCode::OutOfScope => {
                    let scope = format!("{}{}", claim.resource, if claim.needs_subtree { "/**" } else { "" });
                    let mut response = response::problem(
                        &Problem::new(
                            problem.error,
                            format!(
                                "the run holds no lease on {scope}; acquire one, then retry with the same key"
                            ),
                        )
                        .with_resource(scope),
                    );
                    set(response.headers_mut(), "ringfence-action", &claim.action);
                    return Ok(response);
                }
                result => return result,
            }
            pause = (pause * 2).min(MAX_PAUSE);
        }
    }

    async fn advance(&self, claim: &GatewayClaim) -> Result<Response, Problem> {
        let mut status = self.cluster.call("claim", claim).await.map_err(|error| rejection(&error))?;
        let operation = status
            .operation
            .take()
            .ok_or_else(|| Problem::new(ErrorCode::Internal, "the cluster returned no operation"))?;
        // Found by its business key, it may be another request, and this body must not be sent under its approval.
        let is_other = operation.outcome == Some(ClaimOutcome::Reused)
            && operation
                .command
                .as_ref()
                .is_none_or(|command| command.value()[MARKER] != claim.command.value()[MARKER]);
        match operation.state {
            OperationState::Succeeded | OperationState::Failed => Ok(replay(&operation)),
            OperationState::Canceled => {
                let why = operation.detail.as_ref().map_or("", |detail| detail.as_str());
                // Stored details never change their wording, because old logs must replay identically.
                let (code, why) = match why.strip_prefix("its approval ") {
                    Some("ran out") => (ErrorCode::ApprovalExpired, "its approval expired or was voided"),
                    Some(_) => (ErrorCode::ApprovalDenied, why),
                    None => (ErrorCode::Canceled, why),
                };
                Err(about(&operation, code, &format!("was not sent ({why}); a new request needs a new key")))
            }
            OperationState::AwaitingApproval => Err(about(
                &operation,
                ErrorCode::ApprovalPending,
                &format!(
                    "is waiting for approval {}; retry with the same key{}",
                    operation.approval.map(|id| id.to_string()).unwrap_or_default(),
                    // The gateway may have generated the key.
                    if self.call.route.key_optional {
                        format!(" (Idempotency-Key: {})", claim.key)
                    } else {
                        String::new()
                    }
                ),
            )),
            OperationState::Queued if !is_other => self.execute(&operation, status).await,
            OperationState::Unknown if !is_other => Ok(self.recover(&operation, status, None).await),
            OperationState::Unknown => Err(unknown(&operation)),
            OperationState::Queued | OperationState::Running | _ => Err(about(
                &operation,
                ErrorCode::OperationInProgress,
                "is in progress; retry with the same key",
            )),
        }
    }

    async fn execute(&self, operation: &Operation, status: GatewayStatus) -> Result<Response, Problem> {
        let (sent, status) = self.attempt(operation, status.starts).await?;
        let state = status.operation.as_ref().map(|operation| operation.state);
        match (sent.outcome, state) {
            (AttemptOutcome::Succeeded, Some(OperationState::Succeeded))
            | (AttemptOutcome::Failed, Some(OperationState::Failed))
            | (AttemptOutcome::NoEffect, Some(OperationState::Queued | OperationState::Canceled)) => {
                Ok(self.settled(operation, sent, status))
            }
            _ => {
                let mut response = self.recover(operation, status, sent.response).await;
                set(response.headers_mut(), REPLAYED_HEADER, &false);
                Ok(response)
            }
        }
    }

    /// Tries to settle an unknown outcome. Any other error would suggest that nothing was sent.
    async fn recover(
        &self,
        operation: &Operation,
        mut status: GatewayStatus,
        mut last: Option<Buffered>,
    ) -> Response {
        let has_succeeded = |status: &GatewayStatus| {
            status.operation.as_ref().is_some_and(|operation| operation.state == OperationState::Succeeded)
        };
        let mut lacks_lease = false;
        for round in 1..MAX_SENDS {
            if !status.may_resend {
                break;
            }
            sleep(FIRST_PAUSE * 5 * round).await;
            let Ok((sent, after)) = self
                .attempt(operation, status.starts)
                .await
                .inspect_err(|problem| lacks_lease = problem.error == ErrorCode::OutOfScope)
            else {
                break;
            };
            if sent.outcome == AttemptOutcome::Succeeded && has_succeeded(&after) {
                return self.settled(operation, sent, after);
            }
            status = GatewayStatus {
                may_resend: after.may_resend && sent.outcome != AttemptOutcome::Failed,
                ..after
            };
            last = sent.response;
        }
        if let Backend::Http(http) = self.backend
            && !has_succeeded(&status)
            && let Some(proof) = http.lookup(self, operation.id).await
        {
            status = self
                .report(operation, None, &Sent { outcome: AttemptOutcome::Succeeded, response: Some(proof) })
                .await;
        }
        if let Some(current) = status.operation.as_ref().filter(|_| has_succeeded(&status)) {
            return replay(current);
        }
        // A client would take a 2xx or 3xx for success, and a 4xx for a definite failure.
        let upstream_error =
            last.filter(|response| response.status.is_server_error()).and_then(Buffered::into_response);
        let mut response = upstream_error.unwrap_or_else(|| response::problem(&unknown(operation)));
        // As with `out_of_scope`, this header asks the agent for a lease.
        if lacks_lease {
            set(response.headers_mut(), "ringfence-action", &operation.action);
        }
        labelled(response, operation, OperationState::Unknown, false)
    }

    fn settled(&self, claimed: &Operation, sent: Sent, status: GatewayStatus) -> Response {
        let operation = status.operation.as_ref().unwrap_or(claimed);
        let mut response = match sent.response {
            Some(response) => response.into_response().unwrap_or_else(|| without_body(operation)),
            None => {
                response::problem(&response::unavailable("the request was not sent; retry with the same key"))
            }
        };
        if let Some(version) = status.version.filter(|_| {
            operation.state == OperationState::Succeeded
                && self.call.route.version_source() == VersionSource::Gateway
        }) {
            set(response.headers_mut(), "etag", &format!("\"{version}\""));
        }
        labelled(response, operation, operation.state, false)
    }

    /// Sends the write at most once. An error means that this attempt sent nothing.
    async fn attempt(&self, operation: &Operation, starts: u32) -> Result<(Sent, GatewayStatus), Problem> {
        let (call, timeout_ms) = (self.call, self.call.route.timeout_ms());
        let connection = self.backend.connect(self, operation.id).await?;
        let start = GatewayStart {
            operation: operation.id,
            attempt: rand::random::<u64>() >> (u64::BITS - f64::MANTISSA_DIGITS),
            starts,
            timeout_ms: timeout_ms + REPORT_MARGIN_MS,
            resend_within_ms: call.resend_within_ms(),
            expected_version: call.version.clone(),
            checks_version: call.route.version_source() == VersionSource::Gateway,
            needs_exclusive: call.needs_exclusive,
            needs_grant: call.upstream.guarded,
        };
        let deadline = Instant::now() + Duration::from_millis(timeout_ms);
        let started = match self.cluster.call("start", &start).await {
            Ok(started) => started,
            Err(error) => {
                // If the start was committed after all, the resource would otherwise stay blocked.
                if error.may_have_happened() {
                    self.report(operation, Some(start.attempt), &Sent::NOTHING).await;
                }
                return Err(rejection(&error));
            }
        };
        let sent = match (started.operation, started.fence) {
            (
                Some(Operation {
                    state: OperationState::Running, executor: Some(executor), approval, ..
                }),
                Some(fence),
            ) if Instant::now() < deadline => {
                connection
                    .send(
                        self,
                        &Attempt {
                            operation: operation.id,
                            executor,
                            fence,
                            grant: started.token,
                            is_approved: approval.is_some(),
                            deadline,
                        },
                    )
                    .await
            }
            _ => Sent::NOTHING,
        };
        let status = self.report(operation, Some(start.attempt), &sent).await;
        Ok((sent, status))
    }

    /// Returns a status without an operation if the report failed.
    async fn report(&self, operation: &Operation, attempt: Option<u64>, sent: &Sent) -> GatewayStatus {
        let outcome = match sent.outcome {
            AttemptOutcome::Succeeded => "succeeded",
            AttemptOutcome::Failed => "failed",
            AttemptOutcome::NoEffect => "no_effect",
            AttemptOutcome::Unknown => "unknown",
        };
        metrics::counter!("ringfence_gateway_attempts_total", "upstream" => self.call.name.to_owned(), "outcome" => outcome).increment(1);
        let report = GatewayReport {
            operation: operation.id,
            resource: operation.resource.clone(),
            attempt,
            outcome: sent.outcome,
            result: sent.response.as_ref().map(Buffered::to_result).unwrap_or_default(),
        };
        self.cluster.report(report).await.inspect_err(|error| tracing::warn!(operation = %operation.id, outcome, %error, "failed to report an outcome")).unwrap_or_default()
    }
}
