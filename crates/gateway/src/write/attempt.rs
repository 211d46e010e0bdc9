//! One attempt: connect, start at the cluster, send, and report the outcome.
use super::{Session, Write, verdict};
use crate::{
    cluster::rejection,
    response::Buffered,
    upstream::{Attempt, Connection, Context, Sent},
};
use ringfence_protocol::{
    OperationState, Problem,
    api::Operation,
    gateway::{AttemptEffect, AttemptOutcome, CAUSE, GatewayReport, GatewayStart, GatewayStatus},
};
use std::time::Duration;
use tokio::time::Instant;
use tracing::debug;

/// Time to report an outcome before the cluster declares it unknown.
pub(super) const REPORT_MARGIN_MS: u64 = 2000;

/// Returns a number that JSON represents exactly.
pub(crate) fn random_id() -> u64 {
    rand::random::<u64>() >> (u64::BITS - f64::MANTISSA_DIGITS)
}

/// An attempt that the cluster has committed, and on whose connection nothing has been sent.
pub(crate) struct Started<'a> {
    pub(super) connection: Connection<'a>,
    pub(crate) operation: Operation,
    pub(super) status: GatewayStatus,
    pub(crate) attempt: u64,
    pub(super) deadline: Instant,
}

/// The result of asking the cluster to start an attempt.
pub(crate) enum Begun<'a> {
    Started(Box<Started<'a>>),
    /// The operation is in a state in which it cannot be sent. Only transparent mode has not ruled that out before.
    Found(Box<GatewayStatus>),
}

impl Write<'_> {
    /// Returns the time by which an attempt that starts now must end.
    pub(super) fn attempt_deadline(&self) -> Instant {
        Instant::now() + Duration::from_millis(self.context.call.timeout_ms())
    }

    /// Connects and starts an attempt of a claimed operation. An error means that nothing was sent.
    pub(super) async fn start(&self, operation: &Operation, starts: u32) -> Result<Begun<'_>, Problem> {
        if let Some(session) = self.session {
            return self.begin(session).await;
        }

        let call = self.context.call;
        let connection = self.backend.connect(self.context).await?;

        // A resend must carry the key of the first send, or the upstream could not deduplicate it.
        let upstream_key =
            if operation.has_not_begun() { &call.upstream_key } else { &operation.upstream_key };
        let start = GatewayStart {
            operation: operation.id,
            attempt: random_id(),
            starts,
            timeout_ms: call.timeout_ms() + REPORT_MARGIN_MS,
            resend_within_ms: call.resend_within_ms(),
            expected_version: call.version.clone(),
            checks_version: self.has_gateway_version(),
            needs_exclusive: call.needs_exclusive,
            needs_grant: call.upstream.guarded,
            upstream_key: upstream_key.clone(),
        };
        let attempt = start.attempt;
        let deadline = self.attempt_deadline();

        match self.context.cluster.call(&start).await {
            Ok(status) => {
                let operation = operation.clone();
                Ok(Begun::Started(Box::new(Started { connection, operation, status, attempt, deadline })))
            }
            Err(error) => {
                verdict::log_cluster_error(&error);
                // If the start was committed after all, the resource would otherwise stay blocked.
                if error.may_have_happened() {
                    self.report(operation, Some(attempt), &Sent::NOTHING).await;
                }
                Err(rejection(&error))
            }
        }
    }

    /// Sends the write at most once, and reports the outcome.
    pub(super) async fn send(&self, started: Box<Started<'_>>) -> (Sent, GatewayStatus) {
        let Started { connection, operation, status, attempt, deadline } = *started;
        if let Some((recording, reader)) = self.recording().filter(|_| !self.is_in_doubt()) {
            let read = tokio::time::timeout_at(deadline, Box::pin(recording.read_before(reader))).await;
            if !matches!(read, Ok(Ok(true))) {
                debug!("the write is not sent: its earlier state could not be read, or is not as planned");
                return (Sent::NOTHING, self.report(&operation, Some(attempt), &Sent::NOTHING).await);
            }
        }

        let is_wanted = Instant::now() < deadline && !self.session.is_some_and(Session::is_abandoned);
        let required_lease = self.session.and_then(|session| session.required_lease);
        let pinned = self.pinned(&status);
        let is_resend = self.is_in_doubt();
        let context = Context { call: pinned.as_ref().unwrap_or(self.context.call), ..self.context };

        let (mut sent, mut sent_attempt) = (Sent::NOTHING, None);
        if is_wanted
            && let Some(fence) = status.fence
            && let Some(running) = &status.operation
            && running.state == OperationState::Running
            && let Some(executor) = running.executor
            && required_lease.is_none_or(|lease| lease == executor.lease)
        {
            let attempt = Attempt {
                operation: operation.id,
                executor,
                fence,
                grant: status.token.clone(),
                is_approved: running.approval.is_some(),
                is_command_known: status.guard.as_ref().is_some_and(|terms| terms.fingerprint.is_some()),
                is_resend,
                upstream_key: running.upstream_key.clone(),
                read_positions: status.read_positions.clone(),
                deadline,
            };
            let is_held = status.guard.as_ref().is_some_and(|terms| terms.is_held) && !attempt.is_approved;
            if !is_held || Box::pin(self.confirm_guard(&attempt, status.lookup_grant.as_deref())).await {
                sent = connection.send(context, &attempt).await;
            }
            sent_attempt = Some(attempt);
        } else if is_wanted {
            debug!("the write is not sent: its attempt is not running under the lease that it needs");
        } else {
            debug!("the write is not sent: its deadline has passed, or its request was abandoned");
        }

        // The client did not set the pin, so it must not see the pin's failure.
        if pinned.is_some() && self.has_failed_pin(&sent).await {
            sent = Sent::NOTHING;
        }

        let mut is_conclusive = false;
        if let Some(sent_attempt) = sent_attempt
            && self.context.call.upstream.guarded
            && sent.outcome == AttemptOutcome::Failed
        {
            is_conclusive =
                Box::pin(self.take_rejection(&mut sent, &operation, &sent_attempt, &status)).await;
        }
        let status = self.report_outcome(&operation, Some(attempt), &sent, is_conclusive).await;
        (sent, status)
    }

    fn written_positions(&self, sent: &Sent) -> Option<String> {
        if sent.outcome != AttemptOutcome::Succeeded || !self.session?.sends_positions {
            return None;
        }
        sent.response.as_ref()?.read_positions()
    }

    /// Returns a status without an operation if the report failed.
    pub(crate) async fn report(
        &self,
        operation: &Operation,
        attempt: Option<u64>,
        sent: &Sent,
    ) -> GatewayStatus {
        self.report_outcome(operation, attempt, sent, false).await
    }

    /// `is_conclusive` is whether `sent` has a rejection that holds for every send.
    async fn report_outcome(
        &self,
        operation: &Operation,
        attempt: Option<u64>,
        sent: &Sent,
        is_conclusive: bool,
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
        // The response repeats the fields that a preset hides or that an undo restores, and approvers can read a stored one.
        let result = |response: &Buffered| match self.context.call.facts.hidden {
            [] if operation.undoes.is_none() => response.to_result(needs_version),
            _ => Buffered { body: None, ..response.clone() }.to_result(needs_version),
        };
        let mut report = GatewayReport {
            operation: operation.id,
            resource: operation.resource.clone(),
            attempt,
            outcome: sent.outcome,
            result: sent.response.as_ref().map(result).unwrap_or_default(),
            effect: self.effect(sent, attempt.is_some()).await,
            changes: match self.recording() {
                Some((recording, reader)) => Box::pin(recording.changes(reader, sent)).await,
                None => Vec::new(),
            },
            read_positions: self.written_positions(sent),
            demand: self.session.and_then(Session::take_unreported_demand),
        };
        if is_conclusive {
            report.effect = Some(AttemptEffect::Rejected);
        }
        let has_demand = report.demand.is_some();

        // An unknown outcome is stored with its cause.
        let cause = match self.context.call.route.tool {
            Some(_) => Some("the MCP server gave no conclusive result".to_owned()),
            None => sent.response.as_ref().and_then(Buffered::explain_incomplete),
        };
        if sent.outcome == AttemptOutcome::Unknown
            && let Some(cause) = cause
            && let Some(body) = &mut report.result.body
        {
            let mut members = body.value();
            members[CAUSE] = cause.into();
            *body = (&members).into();
        }

        let status = self.context.cluster.report(report).await.unwrap_or_else(|error| {
            tracing::warn!(operation = %operation.id, outcome, %error, "failed to report an outcome");
            GatewayStatus::default()
        });
        if let Some(session) = self.session {
            session.note(&status);
            if has_demand {
                session.note_reported_demand(&status);
            }
        }
        status
    }
}
