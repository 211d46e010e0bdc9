//! A transactional outbox: messages are stored with a write and sent after it commits.
//!
//! A committed message is delivered at least once, always with the same key, so that the receiver can
//! deduplicate it. Rolling back the write discards its messages.
use ringfence_protocol::Principal;

/// An outbox message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutboxMessage {
    /// The deduplication key, identical on every delivery.
    pub key: String,
    /// A topic defined by the service.
    pub topic: String,
    /// The payload.
    pub body: String,
    /// The operation that posted the message, or `None` for a receipt.
    pub sender: Option<Sender>,
}

/// The operation that posted an outbox message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sender {
    /// The principal that owns the operation.
    pub principal: Principal,
    /// The operation's idempotency key.
    pub key: Box<str>,
}

/// The topic for signed receipts. With it, [`Guard::outbox`](crate::Guard::outbox) also returns the unsigned ones of
/// other guards. Convert both for `POST /v1/audit` with [`receipt_for_cluster`](crate::receipt_for_cluster).
pub const RECEIPTS: &str = "ringfence/receipts";
/// The topic for receipts that are stored as the body of `POST /v1/audit`.
pub(crate) const UNSIGNED_RECEIPTS: &str = "ringfence/receipts/2";

/// A pending outbox message and its sequence number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingMessage {
    /// The sequence number.
    pub number: u64,
    /// The message.
    pub letter: OutboxMessage,
}

/// The reservation of an outbox message for one guard.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MessageClaim {
    /// The random ID of the guard and its clones.
    pub claimant: String,
    /// The current time, with which the expiry of an earlier claim is compared.
    pub now_unix_ms: u64,
    /// The time at which another guard may take over.
    pub until_unix_ms: u64,
}
