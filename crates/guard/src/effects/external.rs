//! External effects, such as payments, emails and deployments.
//!
//! On PostgreSQL with sqlx, use `GuardedRouter::effect`. This module is for the other stores.
//!
//! An external effect cannot commit atomically with its operation record, so it takes three steps:
//!
//! 1. [`Guard::claim`](crate::Guard::claim) runs the admission checks and durably records the holder and deadline.
//! 2. The service performs the effect, passing [`Claim::stable_key`] as the provider's idempotency key.
//! 3. [`Guard::settle`](crate::Guard::settle) records the outcome.
//!
//! Until then, retries fail with `operation_in_progress`. If the process crashes between steps 1 and 3, the
//! operation becomes `unknown` at its deadline and is never re-executed automatically. Either the service
//! looks up the outcome ([`ExternalEffect::with_lookup`]) or a person resolves it
//! ([`Guard::resolve`](crate::Guard::resolve)). Other writes to the resource are rejected in the meantime, because the
//! call may still be in flight.
use crate::idempotency::{
    Record,
    attempt::Attempt,
    response::{Done, WriteResponse},
    stable_key,
};
use ringfence_protocol::Problem;

/// Options for an external effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExternalEffect {
    pub(crate) deadline_ms: u64,
    pub(crate) lookup: bool,
}

impl ExternalEffect {
    /// Creates options with a time limit in milliseconds. The service must abandon the call by that deadline.
    #[must_use]
    pub const fn within_ms(deadline_ms: u64) -> Self {
        Self { deadline_ms, lookup: false }
    }

    /// Declares that the service can look up an unknown outcome, which [`Claimed::InDoubt`] asks it to do.
    #[must_use]
    pub const fn with_lookup(mut self) -> Self {
        self.lookup = true;
        self
    }
}

/// The result of claiming an operation.
#[derive(Debug)]
#[must_use = "the outcome stays unknown unless the claim is settled"]
pub enum Claimed {
    /// This is the first claim. Perform the effect.
    Begun(Claim),
    /// An earlier attempt has an unknown outcome. Look it up, and perform the effect only if that attempt did
    /// not and cannot take effect.
    InDoubt(Claim),
    /// No effect is needed: return this stored or preview result.
    Done(Done),
}

/// A durably claimed operation that must be settled.
#[derive(Debug, Clone)]
pub struct Claim {
    pub(crate) record: Record,
    pub(crate) attempt: Attempt,
}

/// The outcome of an external effect.
#[derive(Debug, Clone, PartialEq)]
pub enum EffectOutcome {
    /// The effect succeeded.
    Done(WriteResponse),
    /// The effect was rejected permanently. Retries receive the same rejection.
    Refused(Problem),
    /// The effect did not and will not happen. The idempotency key is released, so the request can be
    /// retried. After [`Claimed::InDoubt`], only a lookup can show this; if it fails, use [`Self::Unknown`].
    NoEffect(Problem),
    /// The outcome is unknown.
    Unknown,
}

impl Claim {
    /// Returns the idempotency key to send to the provider. It is unique to the operation and stable across
    /// attempts.
    #[must_use]
    pub fn stable_key(&self) -> String {
        stable_key(&self.record.id)
    }

    /// Returns the number of times the operation has been claimed, including this claim.
    #[must_use]
    pub const fn begun(&self) -> u32 {
        self.record.begun
    }

    /// Records the provider's ID for the operation.
    pub fn refer_to(&mut self, reference: &str) {
        self.record.reference = Some(reference.into());
    }
}
