//! Submissions to the log's writer thread.

use super::error::WalError;
use super::record::Record;

/// Called once with the outcome of a submission, on the log's thread: it must be quick and must not block.
pub type CompletionCallback = Box<dyn FnOnce(Result<(), WalError>) + Send>;

/// The durability required before a submission is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// The records and all earlier submissions are durable.
    Sync,
    /// The records are ordered but only buffered, so a crash can lose them. They are written with the next
    /// [`Durability::Sync`] submission, or when the log is closed.
    ///
    /// They are never written without an fsync, because recovery treats a later group as proof that all
    /// earlier ones were durable.
    Lazy,
}

/// Records with their callback.
pub(super) struct Submission {
    pub(super) records: Vec<Record>,
    pub(super) durability: Durability,
    pub(super) completion: Completion,
}

impl Submission {
    /// Returns the encoded size in bytes.
    pub(super) fn encoded_len(&self) -> usize {
        encoded_len(&self.records)
    }
}

/// Returns the encoded size of `records` in bytes.
pub(super) fn encoded_len(records: &[Record]) -> usize {
    records.iter().map(|record| record.frame().encoded_len()).sum()
}

/// Ensures that a callback is invoked. If dropped with its thread or queue, it reports that the log is
/// closed.
pub(super) struct Completion(Option<CompletionCallback>);

impl Completion {
    pub(super) fn new(done: CompletionCallback) -> Self {
        Self(Some(done))
    }

    pub(super) fn finish(mut self, outcome: Result<(), WalError>) {
        if let Some(done) = self.0.take() {
            done(outcome);
        }
    }
}

impl Drop for Completion {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(Err(WalError::Closed));
        }
    }
}
