//! One line of the report, and the operation that the cluster has for it.
use ringfence_client::{Client, Error, OperationFilter};
use ringfence_protocol::{api::Operation, idempotency::IdempotencyKey};
use serde::Serialize;

pub(super) const NOT_IMPORTED: &str = "not_imported";

/// A slot, or a step of a task.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    pub(super) slot: String,
    pub(super) outcome: String,
    pub(crate) detail: String,
}

impl Row {
    pub(super) fn new(slot: impl Into<String>, outcome: &str, detail: impl Into<String>) -> Self {
        Self { slot: slot.into(), outcome: outcome.to_owned(), detail: detail.into() }
    }
}

/// Returns the operation that the caller's principal has claimed with a key.
pub(super) async fn find(client: &Client, key: &str) -> Result<Option<Operation>, Error> {
    let Ok(key) = IdempotencyKey::from_text(key) else { return Ok(None) };
    let filter = OperationFilter { key: Some(key), ..OperationFilter::default() };
    Ok(client.api().operations(&filter).await?.body.items.pop())
}
