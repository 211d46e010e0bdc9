//! Why a node's journal can't be opened, or doesn't answer.
use crate::storage::journal::JournalError;
use std::path::PathBuf;

/// Why a node's journal can't be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// What was durable is not there as it was.
    #[error(
        "{error}; keep {}, as it may be the only copy. If another node has the journal, move the directory aside and \
         restart this node to fetch it; otherwise run `ringfence cluster restore --from-data-dir`",
        folder.display()
    )]
    Damaged {
        /// The journal's folder.
        folder: PathBuf,
        /// What is wrong.
        error: JournalError,
    },
    /// It was sealed with another key.
    #[error(
        "the audit journal in {} was sealed with another key: audit.key_file must name the one that it had",
        .0.display()
    )]
    OtherKey(PathBuf),
    /// A file can't be used.
    #[error(transparent)]
    Files(JournalError),
}

impl OpenError {
    pub(super) fn of(folder: &std::path::Path, error: JournalError) -> Self {
        if matches!(error, JournalError::Damaged { .. }) {
            Self::Damaged { folder: folder.to_owned(), error }
        } else {
            Self::Files(error)
        }
    }
}

/// Why something is not found in a journal that may be there.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FindError {
    /// This node still fetches or writes some of them.
    #[error("this node does not have all operations that are over yet")]
    Incomplete,
    /// Some records, or what finds them, are not there, and are fetched or made again.
    #[error("this node lacks records of the past or what finds them, and is fetching or making it again")]
    Rebuilding,
    /// Its journal is not the one that the others have: nobody is to be shown it.
    #[error("the audit journal of this node is not the cluster's: ask another node, and see its log")]
    Differs,
    /// The files can't be read.
    #[error(transparent)]
    Files(#[from] JournalError),
    /// The reader was stopped.
    #[error("the journal's reader has stopped: {0}")]
    Stopped(#[from] tokio::task::JoinError),
}
