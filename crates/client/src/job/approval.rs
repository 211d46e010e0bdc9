//! The approval of a step's write to a guard.
//!
//! The worker only claims an operation under the step's key. The cluster starts that operation once it is approved, and
//! ends it according to the step's events.
use super::{JobError, StrictJob, invalid};
use crate::Error;
use bytes::Bytes;
use http::{Request, Response};
use ringfence_protocol::{
    APPROVAL_HEADER, ApprovalId, ErrorCode, IF_VERSION_HEADER, OperationState, Problem,
    api::{ApprovalState, CancelReason, CreateOperation},
    idempotency::IdempotencyKey,
};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) enum Decision {
    /// The write has no statement if the policy has changed since its grant.
    Approved(Option<String>),
    /// The request has ended without a decision.
    Outdated,
    /// The key cannot get this approval.
    Spent,
}

/// Returns the operation that a guard wants approved, unless the caller handles approvals itself.
pub(super) fn claim_for(request: &Request<Bytes>, response: &Response<Bytes>) -> Option<CreateOperation> {
    let problem: Value = serde_json::from_slice(response.body()).ok()?;
    if problem["error"] != ErrorCode::ApprovalRequired.as_str()
        || request.headers().contains_key(APPROVAL_HEADER)
    {
        return None;
    }

    let condition =
        [IF_VERSION_HEADER, "if-match"].iter().find_map(|name| request.headers().get(*name)?.to_str().ok());
    let version = condition
        .map(|tag| tag.trim_start_matches("W/").trim_matches('"'))
        .filter(|it| !it.contains([',', '*']));
    let mut claim = json!({
        "resource": problem["resource"],
        "action": problem["action"],
        "command": problem["command"],
        "expected_version": version,
    });
    for name in ["further_actions", "covers", "read_positions", "summary"] {
        if let Some(value) = problem.get(name) {
            claim[name] = value.clone();
        }
    }
    serde_json::from_str(&claim.to_string()).ok()
}

fn decision_of(error: Error) -> Result<Decision, JobError> {
    match error.problem() {
        Some(Problem { error: ErrorCode::FingerprintConflict | ErrorCode::KeyRetired, .. }) => {
            Ok(Decision::Spent)
        }
        Some(Problem { error: ErrorCode::Forbidden, detail, .. }) => {
            Err(JobError::ApprovalDenied(detail.clone()))
        }
        Some(_) | None => Err(error.into()),
    }
}

impl StrictJob {
    /// Requests an approval, or continues the key's request.
    pub(super) async fn obtain_approval(
        &self,
        key: &str,
        claim: &CreateOperation,
        wait: Duration,
    ) -> Result<Decision, JobError> {
        let (client, started) = (self.taken.client(), Instant::now());
        let key = IdempotencyKey::from_text(key).map_err(invalid)?;
        loop {
            let operation = match client.api().create_operation(claim, key.clone()).await {
                Ok(response) => response.body,
                Err(error) => return decision_of(error),
            };
            tracing::debug!(%operation.id, %operation.state, "the write needs an approved operation");

            if operation.cancel_reason == Some(CancelReason::ApprovalDenied) {
                return Err(JobError::ApprovalDenied(
                    operation.detail.map(|it| it.to_string()).unwrap_or_default(),
                ));
            }
            if operation.state.is_terminal() {
                return Ok(Decision::Spent);
            }
            let Some(approval) = operation.approval else { return Ok(Decision::Approved(None)) };
            if matches!(operation.state, OperationState::Running | OperationState::Unknown) {
                return Ok(Decision::Approved(client.approval(approval).await?.body.statement));
            }

            let state = self.await_decision(approval, started, wait).await?;
            if matches!(state, ApprovalState::Superseded | ApprovalState::Expired) {
                return Ok(Decision::Outdated);
            }
        }
    }

    async fn await_decision(
        &self,
        approval: ApprovalId,
        started: Instant,
        wait: Duration,
    ) -> Result<ApprovalState, JobError> {
        while started.elapsed() < wait {
            sleep(POLL_INTERVAL).await;
            self.taken.check()?;
            let state = self.taken.client().approval(approval).await?.body.state;
            if state != ApprovalState::Pending {
                return Ok(state);
            }
        }
        Err(JobError::ApprovalPending(approval))
    }
}
