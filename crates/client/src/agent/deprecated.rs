//! Aliases that keep code written for 0.1.0 compiling.
//!
//! Enums are re-exported, because their variants cannot be imported through a type alias.
use super::{Agent, AgentError, Route};
use ringfence_protocol::{LeaseId, idempotency::IdempotencyKey};

/// The 0.1.0 name of [`LastResponse`](super::LastResponse).
#[deprecated(note = "use `LastResponse`")]
pub use super::LastResponse as Heard;
/// The 0.1.0 name of [`IntentRecord`](super::IntentRecord).
#[deprecated(note = "use `IntentRecord`")]
pub type Note = super::IntentRecord;
/// The 0.1.0 name of [`IntentStore`](super::IntentStore).
#[deprecated(note = "use `IntentStore`")]
pub type Notebook = super::IntentStore;
/// The 0.1.0 name of [`IntentStoreError`](super::IntentStoreError).
#[deprecated(note = "use `IntentStoreError`")]
pub use super::IntentStoreError as NotebookError;
/// The 0.1.0 name of [`ObservedVersions`](super::ObservedVersions).
#[deprecated(note = "use `ObservedVersions`")]
pub type Seen = super::ObservedVersions;
/// The 0.1.0 name of [`WriteAttempt`](super::WriteAttempt).
#[deprecated(note = "use `WriteAttempt`")]
pub type Sending = super::WriteAttempt;
/// The 0.1.0 name of [`WriteOutcome`](super::WriteOutcome).
#[deprecated(note = "use `WriteOutcome`")]
pub use super::WriteOutcome as Sent;
/// The 0.1.0 name of [`IntentStatus`](super::IntentStatus).
#[deprecated(note = "use `IntentStatus`")]
pub type Standing = super::IntentStatus;

impl Agent {
    /// The 0.1.0 name of [`Self::execute`].
    ///
    /// # Errors
    /// See [`Self::execute`].
    #[deprecated(note = "use `execute`")]
    pub async fn carry_out<W: Future<Output = super::WriteOutcome>>(
        &self,
        key: &IdempotencyKey,
        lease: Option<LeaseId>,
        route: Route,
        send: impl FnMut(super::WriteAttempt) -> W,
    ) -> Result<super::IntentRecord, AgentError> {
        self.execute(key, lease, route, send).await
    }

    /// The 0.1.0 name of [`Self::mark_dispatched`].
    ///
    /// # Errors
    /// See [`Self::mark_dispatched`].
    #[deprecated(note = "use `mark_dispatched`")]
    pub async fn hand_out(&self, key: &IdempotencyKey) -> Result<bool, AgentError> {
        self.mark_dispatched(key).await
    }

    /// The 0.1.0 name of [`Self::records`].
    ///
    /// # Errors
    /// See [`Self::records`].
    #[deprecated(note = "use `records`")]
    pub async fn notes(&self) -> Result<Vec<super::IntentRecord>, AgentError> {
        self.records().await
    }
}

impl super::IntentStore {
    /// The 0.1.0 name of [`Self::records`].
    ///
    /// # Errors
    /// See [`Self::records`].
    #[deprecated(note = "use `records`")]
    pub fn notes(&self) -> Result<Vec<super::IntentRecord>, super::IntentStoreError> {
        self.records()
    }

    /// The 0.1.0 name of [`Self::record`].
    ///
    /// # Errors
    /// See [`Self::record`].
    #[deprecated(note = "use `record`")]
    pub fn note(&self, key: &IdempotencyKey) -> Result<super::IntentRecord, super::IntentStoreError> {
        self.record(key)
    }
}

impl super::IntentRecord {
    /// The 0.1.0 name of [`Self::has_ended`].
    #[deprecated(note = "use `has_ended`")]
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.has_ended()
    }
}
