//! Sends claimed receipts to the audit journal.
use crate::{
    effects::outbox::{PendingMessage, UNSIGNED_RECEIPTS},
    receipt_for_cluster,
    transaction::calls::EndedMessages,
};
use ringfence_client::{Call, Client, Error};
use ringfence_protocol::{
    ErrorCode,
    api::{AuditBatchResult, MAX_BATCH_RECEIPTS},
};
use serde_json::{Value, json};

/// Sends receipts, and adds each that needs no further delivery to `ended`, also if a later one fails.
pub(super) async fn send(
    client: &Client,
    messages: &[PendingMessage],
    ended: &mut EndedMessages,
) -> Result<(), Error> {
    let mut receipts = Vec::new();
    for message in messages {
        match body_of(message) {
            Some(body) => receipts.push((message.number, body)),
            None => set_aside(ended, message.number, "the message is not a receipt"),
        }
    }

    for batch in receipts.chunks(MAX_BATCH_RECEIPTS) {
        match send_together(client, batch, ended).await {
            // The node has not been upgraded yet, or has a low `limits.body_bytes`.
            Err(error) if matches!(error.code(), Some(ErrorCode::NotFound | ErrorCode::BodyTooLarge)) => {
                send_each(client, batch, ended).await?;
            }
            sent => sent?,
        }
    }
    Ok(())
}

/// An unsigned receipt is passed on as it is, because a newer guard may have stored members that only the node knows.
fn body_of(PendingMessage { letter, .. }: &PendingMessage) -> Option<Value> {
    if letter.topic == UNSIGNED_RECEIPTS {
        return serde_json::from_str(&letter.body).ok();
    }
    serde_json::to_value(receipt_for_cluster(&letter.body)?).ok()
}

async fn send_together(
    client: &Client,
    batch: &[(u64, Value)],
    ended: &mut EndedMessages,
) -> Result<(), Error> {
    let bodies: Vec<_> = batch.iter().map(|(_, body)| body).collect();
    let call = Call::idempotent_post("/v1/audit/batch", &json!({"receipts": bodies}));
    let AuditBatchResult { rejected } = client.ask(call).await?.body;

    for (index, (number, _)) in batch.iter().enumerate() {
        match rejected.iter().find(|rejected| rejected.index == index) {
            Some(rejected) => set_aside(ended, *number, &rejected.detail),
            None => ended.delivered.push(*number),
        }
    }
    Ok(())
}

async fn send_each(client: &Client, batch: &[(u64, Value)], ended: &mut EndedMessages) -> Result<(), Error> {
    for (number, body) in batch {
        match client.send(Call::idempotent_post("/v1/audit", body)).await {
            Ok(_) => ended.delivered.push(*number),
            Err(Error::Refused { problem, .. }) if matches!(problem.status, 400 | 413 | 422) => {
                set_aside(ended, *number, &problem.detail);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn set_aside(ended: &mut EndedMessages, number: u64, detail: &str) {
    tracing::error!(number, detail, "an invalid receipt will not reach the audit journal");
    ended.invalid.push(number);
}
