//! Snapshot errors.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use thiserror::Error;

use crate::storage::RECOVERY_ADVICE;
use crate::storage::durable;

/// An error reading or writing a snapshot.
#[derive(Debug, Clone, Error)]
pub enum SnapshotError {
    /// The file is corrupt.
    #[error(
        "snapshot {} is corrupt at byte {offset}: {reason}; {RECOVERY_ADVICE}",
        file.display()
    )]
    Corrupt {
        /// The corrupt file.
        file: PathBuf,
        /// Byte offset of the corrupt part.
        offset: u64,
        /// The kind of corruption.
        reason: SnapshotCorruption,
    },
    /// The format version is not supported.
    #[error("{} has format {found}, but this version supports {known}; start the version that wrote it", file.display())]
    UnknownFormat {
        /// The file.
        file: PathBuf,
        /// The file's format version.
        found: u32,
        /// The supported format version.
        known: u32,
    },
    /// The disk is full. Existing snapshots are unaffected.
    #[error("no space left for a snapshot: failed to {action} {}; free up disk space", path.display())]
    DiskFull {
        /// The attempted operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
    },
    /// The metadata exceeds the size limit.
    #[error("snapshot metadata of {bytes} bytes exceeds the limit of {limit} bytes")]
    MetaTooLarge {
        /// Size of the metadata, in bytes.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// A file operation failed.
    #[error("failed to {action} {}: {source}{}", path.display(), durable::advice(source))]
    Io {
        /// The attempted operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: Arc<io::Error>,
    },
}

/// The kind of corruption found in a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum SnapshotCorruption {
    /// The header or metadata is invalid.
    #[error("the header does not match its checksum")]
    Header,
    /// The file was renamed.
    #[error("the file name does not match index {found} in the header")]
    Name {
        /// The index in the header.
        found: u64,
    },
    /// A data block is invalid.
    #[error("block {0} does not match its checksum")]
    Block(u64),
    /// The footer is invalid or does not match the data.
    #[error("the footer does not match the data")]
    Footer,
    /// The file is truncated.
    #[error("the file is truncated")]
    Truncated,
    /// The file has trailing data.
    #[error("unexpected data follows the footer")]
    Trailing,
}

impl SnapshotError {
    /// The error for a failed file operation.
    pub(super) fn io(action: &'static str, path: &Path, error: io::Error) -> Self {
        if durable::is_disk_full(&error) {
            Self::DiskFull { action, path: path.to_owned() }
        } else {
            Self::Io { action, path: path.to_owned(), source: Arc::new(error) }
        }
    }
}
