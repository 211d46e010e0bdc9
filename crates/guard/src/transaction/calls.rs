//! The arguments and results of the hidden methods of [`Transaction`](super::Transaction). Each lets PostgreSQL do in one
//! statement what takes the other stores several steps.
use crate::{
    GuardError, Record, VerifiedGrant, Version,
    effects::outbox::{MessageClaim, OutboxMessage, PendingMessage},
};
use ringfence_protocol::ResourceId;
use serde::Deserialize;
use serde_json::Value as Json;

/// A write with a definite outcome.
#[derive(Debug)]
pub struct FinishedWrite<'a> {
    /// The handle from the admission.
    pub handle: &'a str,
    pub record: &'a Record,
    pub messages: &'a [OutboxMessage],
    pub receipt: Option<&'a OutboxMessage>,
    /// Whether the store may commit in the same round trip.
    pub may_commit: bool,
}

/// A write to roll back.
#[derive(Debug)]
pub struct FailedWrite<'a> {
    /// The handle from the admission, if the store has returned one.
    pub handle: Option<&'a str>,
    pub record: &'a Record,
    pub grant: &'a VerifiedGrant,
    pub cause: FailureCause,
    pub receipt: Option<&'a OutboxMessage>,
    /// Whether the store may commit in the same round trip.
    pub may_commit: bool,
    pub now_unix_ms: u64,
}

/// The part of a failure on which the store acts.
#[derive(Debug, Default)]
pub struct FailureCause {
    /// The highest version that a stale write has expected.
    pub seen_version: Option<Version>,
    /// The columns in which an approved write has differed from its summary.
    pub columns: Option<Json>,
    /// Whether the handler may have had an effect outside the transaction. That blocks its key, but not its resource.
    pub is_unexplained: bool,
}

/// An error from the statement that ends a write.
#[derive(Debug)]
pub struct WriteError<E> {
    pub error: GuardError<E>,
    /// Whether the write's resource has changed, although its transaction has written to no protected table.
    pub wrote_nothing: bool,
}

impl<E> From<GuardError<E>> for WriteError<E> {
    fn from(error: GuardError<E>) -> Self {
        Self { error, wrote_nothing: false }
    }
}

/// The arguments of `ringfence.begin_read`.
#[derive(Debug, Clone, Default)]
pub struct ReadRequest {
    pub resource: Option<ResourceId>,
    pub is_direct: bool,
    pub needs_position: bool,
    /// The result of an earlier call without a resource. This then stands for `ringfence.finish_read`.
    pub started: Option<String>,
}

/// The result of `ringfence.begin_read`.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct BegunRead {
    pub read_position: Option<String>,
    pub version: Option<u64>,
    pub direct_header: Option<String>,
    #[serde(default)]
    pub families: Json,
    pub started: Option<String>,
}

/// The arguments of `ringfence.look_up`.
#[derive(Debug)]
pub struct LookupRequest<'a> {
    pub grant: &'a VerifiedGrant,
    pub keys: Vec<String>,
    pub responses: bool,
    pub account: Option<&'a str>,
    pub retention_ms: u64,
    pub now_unix_ms: u64,
}

/// A request for the oldest messages of a topic.
#[derive(Debug)]
pub struct MessageRequest<'a> {
    pub topic: &'a str,
    pub claim: MessageClaim,
    pub max_count: u32,
    /// The bodies can exceed this by one message.
    pub max_bytes: Option<u64>,
    /// Whether to stop at a message that another process has claimed, so that none overtakes it.
    pub in_order: bool,
}

/// The result of a [`MessageRequest`].
#[derive(Debug, Default)]
pub struct ClaimedMessages {
    pub messages: Vec<PendingMessage>,
    /// The number of the topic's messages, whether claimed or not, up to `max_count`.
    pub pending: u32,
}

/// The numbers of the claimed receipts that need no further delivery.
#[derive(Debug, Clone, Default)]
pub struct EndedMessages {
    pub delivered: Vec<u64>,
    pub invalid: Vec<u64>,
}
