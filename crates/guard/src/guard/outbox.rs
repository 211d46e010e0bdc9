//! Claims and removes the messages of the outbox.
use super::Guard;
use crate::{
    effects::{
        outbox::{MessageClaim, PendingMessage, RECEIPTS, Sender},
        receipt::{Receipt, Stage},
    },
    error::GuardError,
    idempotency::RecordId,
    transaction::{Transaction, calls::MessageRequest},
};
use ringfence_protocol::{ErrorCode, Problem};

const MESSAGE_CLAIM_MS: u64 = 60_000;
/// As in the Python and TypeScript guards.
const RECEIPT_CLAIM_MS: u64 = 20_000;

impl Guard {
    /// Claims and returns a topic's pending messages for this cluster and tenant, oldest first. Acknowledge delivery
    /// with [`Guard::sent`].
    ///
    /// For the next minute, other processes get neither these messages nor later ones, so choose a `limit` that you can
    /// deliver in that time. This guard and its clones get them again at once, so deliver a topic from one task in each
    /// process. A crash between delivery and removal delivers a message twice, so each has a stable key by which the
    /// receiver can recognize it.
    ///
    /// # Errors
    /// Returns [`GuardError`] if the store fails.
    pub async fn outbox<S: Transaction>(
        &self,
        mut transaction: S,
        topic: &str,
        limit: u32,
    ) -> Result<Vec<PendingMessage>, GuardError<S::Error>> {
        let claimed = transaction.claim_messages(self.realm(), &self.message_request(topic, limit)).await?;
        transaction.commit().await?;
        Ok(claimed.messages)
    }

    pub(crate) fn message_request<'t>(&self, topic: &'t str, max_count: u32) -> MessageRequest<'t> {
        let now_unix_ms = self.now_unix_ms();
        let claim_ms = if topic == RECEIPTS { RECEIPT_CLAIM_MS } else { MESSAGE_CLAIM_MS };
        let until_unix_ms = now_unix_ms.saturating_add(claim_ms);
        let claim = MessageClaim { claimant: self.claimant(), now_unix_ms, until_unix_ms };
        MessageRequest { topic, claim, max_count, max_bytes: None, in_order: true }
    }

    pub(crate) fn claimant(&self) -> String {
        format!("{:016x}", self.claimant)
    }

    /// Removes delivered messages from the outbox. Unacknowledged messages are delivered again.
    ///
    /// # Errors
    /// Returns [`GuardError`] if the store fails. The messages remain pending.
    pub async fn sent<S: Transaction>(
        &self,
        mut transaction: S,
        numbers: &[u64],
    ) -> Result<(), GuardError<S::Error>> {
        for number in numbers {
            transaction.forget_letter(*number).await?;
        }
        transaction.commit().await
    }

    /// Removes a delivered message and records the ID that its receiver assigned.
    ///
    /// `reference` is stored on the operation that posted the message, and in a receipt with stage `sent`.
    ///
    /// # Errors
    /// Returns `not_found` if the operation is not in the store, or [`GuardError`] if the store fails. In
    /// both cases the message remains pending.
    pub async fn sent_as<S: Transaction>(
        &self,
        mut transaction: S,
        waiting: &PendingMessage,
        reference: &str,
    ) -> Result<(), GuardError<S::Error>> {
        let sender = waiting.letter.sender.clone();
        let id =
            sender.map(|Sender { principal, key }| RecordId { realm: self.realm().clone(), principal, key });
        let record = match &id {
            Some(id) => transaction.record(id).await?,
            None => None,
        };
        let Some(record) = record else {
            let detail = format!(
                "the operation that posted outbox message {} is not in this store",
                waiting.letter.key
            );
            return Err(Problem::new(ErrorCode::NotFound, detail).into());
        };
        transaction.refer(&record.id, reference).await?;
        transaction.forget_letter(waiting.number).await?;
        let receipt = Receipt::of_record(&record, Stage::Sent, self.now_unix_ms());
        self.commit(transaction, &receipt.with_changes(&[], Some(reference))).await
    }
}
