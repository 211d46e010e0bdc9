//! Aliases that keep code written for 0.1.0 compiling.
//!
//! Enums are re-exported, because their variants cannot be imported through a type alias.

/// The 0.1.0 name of [`ApiResponse`](super::ApiResponse).
#[deprecated(note = "use `ApiResponse`")]
pub type Answer<T> = super::ApiResponse<T>;
/// The 0.1.0 name of [`MIN_DEADLINE`](super::MIN_DEADLINE).
#[deprecated(note = "use `MIN_DEADLINE`")]
pub const LEAST_DEADLINE: std::time::Duration = super::MIN_DEADLINE;
/// The 0.1.0 name of [`WorkOutcome`](super::WorkOutcome).
#[deprecated(note = "use `WorkOutcome`")]
pub type Ran<T> = super::WorkOutcome<T>;
/// The 0.1.0 name of [`EventBatch`](super::EventBatch).
#[deprecated(note = "use `EventBatch`")]
pub type Told<T> = super::EventBatch<T>;

impl super::Call {
    /// The 0.1.0 name of [`Self::read_only_post`].
    #[deprecated(note = "use `read_only_post`")]
    pub fn question<B: serde::Serialize>(path: impl Into<String>, body: &B) -> Self {
        Self::read_only_post(path, body)
    }

    /// The 0.1.0 name of [`Self::max_response_bytes`].
    #[deprecated(note = "use `max_response_bytes`")]
    #[must_use]
    pub const fn answer_bytes(self, max: usize) -> Self {
        self.max_response_bytes(max)
    }
}

impl super::AuditExport {
    /// The 0.1.0 name of [`Self::next_chunk`].
    ///
    /// # Errors
    /// See [`Self::next_chunk`].
    #[deprecated(note = "use `next_chunk`")]
    pub async fn next_piece(&mut self) -> Result<Option<bytes::Bytes>, super::Error> {
        self.next_chunk().await
    }
}
