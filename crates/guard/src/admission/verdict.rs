//! The input and the result of a store's admission check.
use crate::{
    clock::Clock,
    fence::{Expiry, Permit},
    idempotency::{Record, attempt::Attempt, response::Done},
    refusal::Reason,
};

/// The largest timestamp that a store can represent.
const MAX_TIMESTAMP_MS: u64 = i64::MAX.cast_unsigned();

/// The inputs to a store's admission check.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Admission<'a> {
    /// The attempt.
    pub attempt: &'a Attempt,
    /// Whether the effect is transactional or external.
    pub effect: Effect,
    /// The grant expiry policy.
    pub expiry: Expiry,
    /// Response retention period, in milliseconds.
    pub retention_ms: u64,
    /// The time source. Read within the transaction, because a grant can expire while waiting for the store.
    pub clock: &'a dyn Clock,
}

/// The location of an operation's effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Effect {
    /// In the store, committed atomically with the operation record.
    Inside,
    /// In an external system. The operation is durably claimed, then executed, then recorded.
    External {
        /// Time limit in milliseconds, after which the outcome is unknown.
        deadline_ms: u64,
        /// Whether the service can look up an unknown outcome, and may therefore claim the operation again.
        lookup: bool,
    },
}

/// The result of a store's admission check.
#[derive(Debug)]
#[non_exhaustive]
pub enum Verdict {
    /// The write may proceed in this transaction.
    Permitted {
        /// The permission to write.
        permit: Permit,
        /// The operation record to store with the write.
        record: Box<Record>,
    },
    /// The operation has already completed.
    Done(Done),
    /// The attempt is rejected.
    Refused(Reason),
}

impl Effect {
    pub(super) const fn deadline_after(self, now_unix_ms: u64) -> Option<u64> {
        match self {
            Self::Inside => None,
            Self::External { deadline_ms, .. } => {
                // Databases store the deadline as a signed integer.
                let deadline = now_unix_ms.saturating_add(deadline_ms);
                Some(if deadline > MAX_TIMESTAMP_MS { MAX_TIMESTAMP_MS } else { deadline })
            }
        }
    }

    pub(super) const fn allows_reclaim(self) -> bool {
        matches!(self, Self::External { lookup: true, .. })
    }
}
