//! History records for ringfence operations. The harness calls them *intents*, because in a history
//! "operation" means any client call.
use ringfence_protocol::{LeaseId, OperationId, OperationState, RunId, api};
use serde::{Deserialize, Serialize};

/// Parameters of a request to create a ringfence operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IntentRequest {
    /// The `Idempotency-Key`.
    pub key: String,
    /// The requesting run.
    pub run: RunId,
    /// The business key, which deduplicates operations across runs.
    pub matter: String,
}

/// A ringfence operation as returned to a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    /// The operation ID.
    pub id: OperationId,
    /// The idempotency key it was created with.
    pub key: String,
    /// The business key.
    pub matter: Option<String>,
    /// The current state.
    pub state: OperationState,
    /// The run and lease that started it.
    pub executor: Option<(RunId, LeaseId)>,
    /// The external reference of its result.
    pub reference: Option<String>,
}

impl From<api::Operation> for Intent {
    fn from(operation: api::Operation) -> Self {
        let reference = operation.result.and_then(|result| result.reference);
        Self {
            id: operation.id,
            key: operation.key,
            matter: operation.business_key.map(|key| key.to_string()),
            state: operation.state,
            executor: operation.executor.map(|executor| (executor.run, executor.lease)),
            reference: reference.map(|reference| reference.to_string()),
        }
    }
}
