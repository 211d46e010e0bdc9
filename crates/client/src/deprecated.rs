//! Aliases that keep code written for 0.1.0 compiling.
//!
//! Enums are re-exported, because their variants cannot be imported through a type alias.

/// The 0.1.0 name of [`MIN_DEADLINE`](super::MIN_DEADLINE).
#[deprecated(note = "use `MIN_DEADLINE`")]
pub const LEAST_DEADLINE: std::time::Duration = super::MIN_DEADLINE;
/// The 0.1.0 name of [`WorkOutcome`](super::WorkOutcome).
#[deprecated(note = "use `WorkOutcome`")]
pub type Ran<T> = super::WorkOutcome<T>;
/// The 0.1.0 name of [`EventBatch`](super::EventBatch).
#[deprecated(note = "use `EventBatch`")]
pub type Told<T> = super::EventBatch<T>;
