//! Journal storage errors.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

use crate::storage::log::{CorruptionKind, WalError, segment};

/// An error opening, reading or writing the journal's files.
#[derive(Debug, Clone, Error)]
pub enum JournalError {
    /// Durable data is corrupt or missing.
    #[error("the journal file {} is corrupt at byte {offset}: {reason}", file.display())]
    Corrupt {
        /// The corrupt or missing file.
        file: PathBuf,
        /// The byte offset, or 0 if the whole file is affected.
        offset: u64,
        /// The kind of corruption.
        reason: CorruptionKind,
    },
    /// There is no space for the next segment. The operation can be retried.
    #[error("no space left for the journal: failed to {action} {}; free up disk space", path.display())]
    DiskFull {
        /// The attempted operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
    },
    /// A file has an unsupported format, or a file operation failed.
    #[error("journal storage: {0}")]
    File(WalError),
}

impl JournalError {
    /// Returns the error for a segment with valid checksums but inconsistent contents.
    pub fn inconsistent(directory: &Path, segment: u64, what: &'static str) -> Self {
        Self::corrupt(&segment::path(directory, segment), 0, CorruptionKind::Contradiction(what))
    }

    /// Returns the error for a segment that must exist.
    pub fn missing(directory: &Path, segment: u64) -> Self {
        Self::corrupt(&segment::path(directory, segment), 0, CorruptionKind::SegmentMissing)
    }

    /// Returns the error for a corrupt or missing auxiliary file.
    pub(crate) fn unreadable(file: &Path) -> Self {
        Self::corrupt(file, 0, CorruptionKind::Contradiction("the contents are missing or cannot be decoded"))
    }

    /// The error for a failed file operation.
    pub(crate) fn io(action: &'static str, path: &Path, error: io::Error) -> Self {
        WalError::io(action, path, error).into()
    }

    /// Returns the error for a failed operation that must never be retried, regardless of the cause.
    pub(super) fn fatal(action: &'static str, path: &Path, error: io::Error) -> Self {
        Self::File(WalError::fatal(action, path, error))
    }

    pub(super) fn corrupt(file: &Path, offset: usize, reason: CorruptionKind) -> Self {
        Self::Corrupt { file: file.to_owned(), offset: offset as u64, reason }
    }
}

impl From<WalError> for JournalError {
    fn from(error: WalError) -> Self {
        match error {
            WalError::Corrupt { file, offset, reason } => Self::Corrupt { file, offset, reason },
            WalError::DiskFull { action, path } => Self::DiskFull { action, path },
            other @ (WalError::Missing { .. }
            | WalError::AlreadyStarted { .. }
            | WalError::UnknownFormat { .. }
            | WalError::Lock(_)
            | WalError::Io { .. }
            | WalError::OutOfOrder { .. }
            | WalError::TooLarge { .. }
            | WalError::Closed) => Self::File(other),
        }
    }
}
