//! Errors from opening or querying a node's journal.
use crate::storage::journal::JournalError;
use std::path::PathBuf;

/// An error opening a node's journal.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Durable data is corrupt or missing.
    #[error(
        "{error}; keep {}, as it may be the only copy. If another node has the journal, move the directory aside and \
         restart this node to fetch it; otherwise run `ringfence cluster restore --from-data-dir`",
        directory.display()
    )]
    Corrupt {
        /// The journal's directory.
        directory: PathBuf,
        /// The underlying error.
        error: JournalError,
    },
    /// The journal was encrypted with a different key.
    #[error(
        "the audit journal in {} was encrypted with a different key; set audit.key_file to the \
         original key",
        .0.display()
    )]
    OtherKey(PathBuf),
    /// A file operation failed.
    #[error(transparent)]
    Files(JournalError),
}

impl OpenError {
    pub(super) fn of(directory: &std::path::Path, error: JournalError) -> Self {
        if matches!(error, JournalError::Corrupt { .. }) {
            Self::Corrupt { directory: directory.to_owned(), error }
        } else {
            Self::Files(error)
        }
    }
}

/// An error querying a journal. The requested records may still exist.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FindError {
    /// This node is still fetching or writing archived operations.
    #[error("this node's operation archive is not up to date; retry or use another node")]
    Incomplete,
    /// Missing records are being fetched, or the index is being rebuilt.
    #[error("this node is fetching missing records or rebuilding its index; retry or use another node")]
    Rebuilding,
    /// This node's journal has diverged from the cluster's and must not be served.
    #[error(
        "this node's audit journal has diverged from the cluster's; use another node and check this \
         node's log"
    )]
    Differs,
    /// The files could not be read.
    #[error(transparent)]
    Files(#[from] JournalError),
    /// The reader task was canceled or panicked.
    #[error("the journal reader task failed: {0}")]
    Stopped(#[from] tokio::task::JoinError),
}
