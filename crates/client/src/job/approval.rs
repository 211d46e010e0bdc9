//! The approval of a step's write to a guard.
//!
//! The worker only claims an operation under the step's key. The cluster starts that operation once it is approved, and
//! ends it according to the step's events.
use super::{freeze::is_freeze, held::HeldJob};
use crate::{
    Error, OperationFilter,
    job_error::{JobError, invalid},
    reads::for_approval,
};
use bytes::Bytes;
use http::{Request, Response};
use ringfence_protocol::{
    APPROVAL_HEADER, ApprovalId, ErrorCode, IF_VERSION_HEADER, OperationState, Problem,
    api::{ApprovalState, CancelReason, CreateOperation, Operation},
    idempotency::IdempotencyKey,
    problem::Category,
};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Has the fingerprint of a denied command, for which a guard need not make another summary.
pub(super) const DENIED_HEADER: &str = "ringfence-denied";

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
        .filter(|it| !it.is_empty() && !it.contains([',', '*', '"', ' ', '\t']));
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
    if let Some(positions) = problem["read_positions"].as_str() {
        claim["read_positions"] = for_approval(positions).into();
    }
    serde_json::from_str(&claim.to_string()).ok()
}

fn decision_of(error: Error) -> Result<Decision, JobError> {
    match error.problem() {
        Some(Problem { error: ErrorCode::FingerprintConflict | ErrorCode::KeyRetired, .. }) => {
            Ok(Decision::Spent)
        }
        Some(Problem { category: Category::Stale, .. }) => Ok(Decision::Outdated),
        Some(Problem { error: ErrorCode::Forbidden, field: Some(field), detail, .. })
            if field == "policy" =>
        {
            Err(JobError::ApprovalDenied(detail.clone()))
        }
        Some(_) | None => Err(error.into()),
    }
}

impl HeldJob {
    /// Returns the key's request for approval, if it has a summary. A failure only costs a dry run.
    pub(super) async fn summarized_request(&self, key: &str) -> Option<Operation> {
        self.request_of(key).await.filter(|operation| operation.summary.is_some())
    }

    /// Returns the key's request for approval.
    pub(super) async fn request_of(&self, key: &str) -> Option<Operation> {
        let filter =
            OperationFilter { key: Some(IdempotencyKey::from_text(key).ok()?), ..OperationFilter::default() };
        self.taken.client().api().operations(&filter).await.ok()?.body.items.pop()
    }

    /// Starts an approved operation by repeating its claim, and returns its statement.
    pub(super) async fn start_approved(&self, operation: &Operation) -> Option<String> {
        let Operation { resource, action, command, .. } = operation;
        let mut claim = CreateOperation::new(resource.clone(), action.clone(), command.clone());
        claim.expected_version.clone_from(&operation.expected_version);
        claim.further_actions.clone_from(&operation.further_actions);
        claim.covers.clone_from(&operation.covers);
        claim.read_positions.clone_from(&operation.read_positions);
        claim.summary.clone_from(&operation.summary);

        let (client, key) = (self.taken.client(), IdempotencyKey::from_text(&operation.key).ok()?);
        let claimed = client.api().create_operation(&claim, key).await.ok()?.body;
        let approval = claimed.approval.filter(|_| claimed.state == OperationState::Running)?;
        client.approval(approval).await.ok()?.body.statement
    }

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
                Err(error) => {
                    let Some(freeze) = error.problem().filter(|it| is_freeze(it)) else {
                        return decision_of(error);
                    };
                    self.wait_until_lifted(freeze).await?;
                    return Ok(Decision::Outdated);
                }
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
            self.taken.authority()?;
            let state = self.taken.client().approval(approval).await?.body.state;
            if state != ApprovalState::Pending {
                return Ok(state);
            }
        }
        Err(JobError::ApprovalPending(self.pending.issue(approval)))
    }
}

impl HeldJob {
    /// Gives the gateway's `approval_pending` a token too. A preset's error format names no approval, so this asks the
    /// cluster.
    pub(super) async fn attach_pending_approval(&self, key: &str, error: &mut JobError) {
        let JobError::Status(response) = error else { return };
        if let Some(id) = self.request_of(key).await.and_then(|operation| operation.approval) {
            response.extensions_mut().insert(self.pending.issue(id));
            return;
        }

        // The job cannot pause without the ID, and a worker that took it for paused would drop its message.
        let detail =
            "the write awaits an approval, whose ID could not be read from the cluster; retry the job";
        let problem = Box::new(Problem::new(ErrorCode::Busy, detail));
        *error = Error::Refused { problem, unanswered: None }.into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vectors::{self, items};

    fn cases_with(member: &str) -> Vec<Value> {
        items(&vectors::file("claims")["cases"])
            .iter()
            .filter(|case| case.get(member).is_some())
            .cloned()
            .collect()
    }

    #[test]
    fn a_claim_binds_the_same_version_as_in_the_other_clients() {
        let body =
            json!({"error": "approval_required", "resource": "order/1", "action": "ship", "command": {}});
        let response = vectors::response(&json!({"status": 409, "body": body}));
        for case in cases_with("headers") {
            let mut request = Request::new(Bytes::new());
            let with_headers = vectors::response(&json!({"status": 200, "headers": case["headers"]}));
            *request.headers_mut() = with_headers.into_parts().0.headers;
            assert_eq!(
                json!(claim_for(&request, &response).unwrap().expected_version),
                case["expected_version"],
                "{case}"
            );
        }
    }

    #[test]
    fn only_a_rules_rejection_of_a_claim_is_a_denial() {
        for case in cases_with("problem") {
            let mut problem = Problem::new(case["problem"]["error"].as_str().unwrap().parse().unwrap(), "");
            problem.field = case["problem"]["field"].as_str().map(str::to_owned);
            let decision = match decision_of(Error::Refused { problem: Box::new(problem), unanswered: None })
            {
                Ok(Decision::Approved(_)) => "approved",
                Ok(Decision::Outdated) => "outdated",
                Ok(Decision::Spent) => "spent",
                Err(JobError::ApprovalDenied(_)) => "denied",
                Err(_) => "error",
            };
            assert_eq!(case["decision"], decision, "{case}");
        }
    }
}
