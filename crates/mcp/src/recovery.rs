//! Responses for a failed start or finish. A rejected request says nothing about a write that was already sent.
use crate::responses::ToolResponse;
use ringfence_client::agent::{Agent, AgentError, IntentRecord, Outcome};
use ringfence_protocol::{ErrorCode, OperationState, idempotency::IdempotencyKey};
use serde_json::{Map, Value, json};

const NEW_LEASE: &str = "The lease has ended, but the operation has not started and keeps its approval. Call `acquire_lease` \
    for a new lease, then `start_operation` with the same key. Do not claim a new operation.";
const UNKNOWN: &str = "The write may have happened, and its outcome is not recorded. Do not claim a new operation. Find out \
    the outcome (see `resend`) and call `finish_operation`. If that is rejected, see `resolve`.";
const RESEND: &str = "Only if the service supports `Idempotency-Key`: acquire a lease, and resend the identical write with \
    its grant and these headers. The service returns the first result.";

/// Returns the headers that are the same in every attempt of a write.
pub(super) fn write_headers(record: &IntentRecord) -> Map<String, Value> {
    let version = record.operation().and_then(|operation| operation.expected_version.as_ref());
    let condition = version.map(|version| match version.as_str() {
        weak if weak.starts_with("W/\"") => ("Ringfence-If-Version", weak[2..].trim_matches('"').to_owned()),
        version => ("If-Match", format!("\"{}\"", version.trim_matches('"'))),
    });
    [("Idempotency-Key", record.key.to_header())]
        .into_iter()
        .chain(condition)
        .map(|(name, value)| (name.to_owned(), value.into()))
        .collect()
}

/// Describes `failure` according to the current state of the operation.
pub(super) async fn explain(agent: &Agent, key: &IdempotencyKey, failure: &AgentError) -> ToolResponse {
    let response = ToolResponse::from_failure(failure).with("key", &key.as_str());
    let record = match agent.refresh(key).await {
        Ok(record) => Some(record),
        Err(_) => agent.records().await.into_iter().flatten().find(|record| record.key == *key),
    };
    let Some((record, operation)) = record.as_ref().and_then(|record| Some((record, record.operation()?)))
    else {
        return response;
    };
    let response = response.with("operation", operation);
    let code = if let AgentError::Call(error) = failure { error.code() } else { None };
    if operation.state.is_terminal() {
        response.with("outcome", &record.outcome()).with("next", &record.rule().then)
    } else if record.in_doubt || operation.state == OperationState::Unknown {
        let resolve = format!(
            "Ask an orchestrator or approver to run `ringfence op resolve {} succeeded|failed --evidence TEXT`.",
            operation.id
        );
        response
            .with("outcome", &Outcome::Unknown)
            .with("next", &UNKNOWN)
            .with("advice", &UNKNOWN)
            .with("resend", &json!({"how": RESEND, "headers": write_headers(record)}))
            .with("resolve", &resolve)
    } else if matches!(code, Some(ErrorCode::LeaseEnded | ErrorCode::NotFound))
        && operation.state != OperationState::Running
    {
        response.with("outcome", &Outcome::InProgress).with("next", &NEW_LEASE).with("advice", &NEW_LEASE)
    } else {
        response
    }
}
