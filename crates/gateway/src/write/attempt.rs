//! One attempt: connect, start at the cluster, send, and report the outcome.
use super::Write;
use crate::{
    cluster::rejection,
    upstream::{Attempt, Sent},
};
use ringfence_protocol::{
    OperationState, Problem,
    api::Operation,
    gateway::{AttemptOutcome, GatewayReport, GatewayStart, GatewayStatus},
};
use std::time::Duration;
use tokio::time::Instant;

/// Time to report an outcome before the cluster declares it unknown.
const REPORT_MARGIN_MS: u64 = 2000;

impl Write<'_> {
    /// Sends the write at most once. An error means that this attempt sent nothing.
    pub(super) async fn attempt(
        &self,
        operation: &Operation,
        starts: u32,
    ) -> Result<(Sent, GatewayStatus), Problem> {
        let (call, timeout_ms) = (self.context.call, self.context.call.route.timeout_ms());
        let connection = self.backend.connect(self.context, operation.id).await?;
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
        let started = match self.context.cluster.call("start", &start).await {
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
                        self.context,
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
    pub(super) async fn report(
        &self,
        operation: &Operation,
        attempt: Option<u64>,
        sent: &Sent,
    ) -> GatewayStatus {
        let outcome = match sent.outcome {
            AttemptOutcome::Succeeded => "succeeded",
            AttemptOutcome::Failed => "failed",
            AttemptOutcome::NoEffect => "no_effect",
            AttemptOutcome::Unknown => "unknown",
        };
        let upstream = self.context.call.name.to_owned();
        metrics::counter!("ringfence_gateway_attempts_total", "upstream" => upstream, "outcome" => outcome)
            .increment(1);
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
        self.context.cluster.report(report).await.unwrap_or_else(|error| {
            tracing::warn!(operation = %operation.id, outcome, %error, "failed to report an outcome");
            GatewayStatus::default()
        })
    }
}
