//! Writes: claim, connect, start, send once, report.
mod responses;

use crate::{
    cluster::{Cluster, rejection},
    config::{Limits, VersionSource},
    mask::Secrets,
    request::{
        Call,
        claim::{is_redirected, is_same_request},
    },
    response::{self, Buffered, set, set_etag},
    upstream::{Attempt, Backend, Sent},
};
use axum::response::Response;
use responses::{about, labelled, replay, unknown, without_body};
use ringfence_client::OperationFilter;
use ringfence_protocol::{
    ErrorCode, OperationState, Problem, REPLAYED_HEADER,
    body::{ClaimOutcome, Operation},
    gateway::{AttemptOutcome, GatewayClaim, GatewayReport, GatewayStart, GatewayStatus, MARKER},
    idempotency::IdempotencyKey,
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

impl Write<'_> {
    /// Runs a write to its end. Not cancel safe: the caller must keep polling even if the agent disconnects.
    pub(crate) async fn run(&self, key: &IdempotencyKey) -> Result<Response, Problem> {
        let claim = self.claim(key).await?;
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

    /// Builds the claim. If 0.1.1 recorded the same write in another form, the claim must have that form too.
    async fn claim(&self, key: &IdempotencyKey) -> Result<GatewayClaim, Problem> {
        let current = self.call.claim(key.as_str())?;
        let Some(legacy) = self.call.legacy_claim(&current) else { return Ok(current) };
        let filter =
            OperationFilter { resource: Some(legacy.resource.clone()), ..OperationFilter::default() };
        let by_key =
            self.cluster.operations(&OperationFilter { key: Some(key.clone()), ..filter.clone() }).await?;
        let mut is_recorded = by_key.iter().any(|operation| {
            operation.business_key == legacy.business_key && is_same_request(operation, &legacy)
        });
        if !is_recorded && legacy.business_key.is_some() {
            let filter = OperationFilter { business_key: legacy.business_key.clone(), ..filter };
            is_recorded = self.cluster.operations(&filter).await?.iter().any(|operation| {
                operation.action == legacy.action
                    && !matches!(operation.state, OperationState::Failed | OperationState::Canceled)
                    // Rounding can give different numbers the same business key.
                    && (self.call.body.is_exact || is_same_request(operation, &legacy))
            });
        }
        Ok(if is_recorded { legacy } else { current })
    }

    fn has_gateway_version(&self) -> bool {
        self.call.route.version_source() == VersionSource::Gateway
    }

    async fn advance(&self, claim: &GatewayClaim) -> Result<Response, Problem> {
        let mut status = self.cluster.call("claim", claim).await.map_err(|error| rejection(&error))?;
        let operation = status
            .operation
            .take()
            .ok_or_else(|| Problem::new(ErrorCode::Internal, "the cluster returned no operation"))?;
        let is_same = is_same_request(&operation, claim);
        if !is_same && operation.outcome != Some(ClaimOutcome::Reused) {
            let detail = "has this key, but its headers, URL or body differ; send that request unchanged, or use a new key";
            return Err(about(&operation, ErrorCode::FingerprintConflict, detail));
        }
        // Found by its business key, it may be another request or another principal's, whose command is redacted.
        // This request must not be sent under its approval.
        let is_other =
            !is_same || operation.command.as_ref().is_none_or(|command| command.value()[MARKER].is_null());
        match operation.state {
            OperationState::Succeeded | OperationState::Failed if !is_same => {
                Ok(responses::replay_of_other_request(&operation, self.has_gateway_version()))
            }
            OperationState::Succeeded | OperationState::Failed => Ok(replay(&operation)),
            OperationState::Canceled => Err(responses::canceled(&operation)),
            OperationState::Queued | OperationState::AwaitingApproval
                if !is_other && is_redirected(&operation, claim) =>
            {
                let detail = "was shown to its approver with another URL, account or command line than is configured now; use a new key";
                Err(about(&operation, ErrorCode::FingerprintConflict, detail))
            }
            OperationState::Queued | OperationState::AwaitingApproval if !is_same => {
                Err(responses::holds_business_key(&operation))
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
            OperationState::Unknown if !is_other && !is_redirected(&operation, claim) => {
                Ok(self.recover(&operation, status, None).await)
            }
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
                Ok(self.settled(operation, sent, &status))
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
        let mut informative = operation.result.as_ref().and_then(Buffered::unconfirmed);
        let (mut lacks_lease, mut wait_left) = (false, Duration::from_millis(self.limits.wait_ms));
        for round in 1..=MAX_SENDS {
            // An accepted request says more about the write than a later error.
            if informative.as_ref().is_none_or(|earlier| earlier.status.as_u16() >= 400)
                || last.as_ref().is_some_and(|last| last.status.as_u16() < 400)
            {
                informative = last.clone().or(informative);
            }
            let requested = last.as_ref().and_then(Buffered::retry_after).unwrap_or_default();
            if round == MAX_SENDS
                || !status.may_resend
                || requested > wait_left
                || informative.as_ref().is_some_and(|response| response.forbids_resend)
            {
                break;
            }
            wait_left -= requested;
            sleep(requested.max(FIRST_PAUSE * 5 * round)).await;
            let Ok((sent, after)) = self
                .attempt(operation, status.starts)
                .await
                .inspect_err(|problem| lacks_lease = problem.error == ErrorCode::OutOfScope)
            else {
                break;
            };
            if sent.outcome == AttemptOutcome::Succeeded && has_succeeded(&after) {
                return self.settled(operation, sent, &after);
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
            last.clone().filter(|last| last.status.is_server_error()).and_then(Buffered::into_response);
        let mut response =
            upstream_error.unwrap_or_else(|| responses::unsettled(operation, informative.as_ref()));
        if let Some(wait) = last.as_ref().and_then(|last| last.headers.get("retry-after")) {
            response.headers_mut().insert("retry-after", wait.clone());
        }
        // As with `out_of_scope`, this header asks the agent for a lease.
        if lacks_lease {
            set(response.headers_mut(), "ringfence-action", &operation.action);
        }
        labelled(response, operation, OperationState::Unknown, false)
    }

    fn settled(&self, claimed: &Operation, sent: Sent, status: &GatewayStatus) -> Response {
        let operation = status.operation.as_ref().unwrap_or(claimed);
        let mut response = match sent.response {
            Some(response) => response.into_response().unwrap_or_else(|| without_body(operation)),
            None => {
                response::problem(&response::unavailable("the request was not sent; retry with the same key"))
            }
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
            checks_version: self.has_gateway_version(),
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
        let needs_version = sent.outcome == AttemptOutcome::Succeeded && self.has_gateway_version();
        let report = GatewayReport {
            operation: operation.id,
            resource: operation.resource.clone(),
            attempt,
            outcome: sent.outcome,
            result: sent
                .response
                .as_ref()
                .map(|response| response.to_result(needs_version))
                .unwrap_or_default(),
        };
        self.cluster.report(report).await.inspect_err(|error| tracing::warn!(operation = %operation.id, outcome, %error, "failed to report an outcome")).unwrap_or_default()
    }
}
