//! Aliases that keep code written for 0.1.0 compiling.
//!
//! Enums are re-exported, because their variants cannot be imported through a type alias.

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
