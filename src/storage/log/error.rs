//! Write-ahead log errors.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use thiserror::Error;

use crate::storage::RECOVERY_ADVICE;
use crate::storage::durable;
use crate::storage::lock::LockError;

/// An error opening or writing the log. Cloneable, because one failure is reported to every pending
/// submission.
#[derive(Debug, Clone, Error)]
pub enum WalError {
    /// Acknowledged records are corrupt or missing. The node must not start, because it could vote twice or
    /// lose committed entries.
    #[error(
        "{} is corrupt at byte {offset}: {reason}; {RECOVERY_ADVICE}",
        file.display()
    )]
    Corrupt {
        /// The corrupt or missing file.
        file: PathBuf,
        /// The byte offset, or 0 if the whole file is affected.
        offset: u64,
        /// The kind of corruption.
        reason: CorruptionKind,
    },
    /// A previously created log is missing.
    #[error(
        "this node's log is missing from {}; put the directory back if it was moved or not \
         mounted. Failing that, {RECOVERY_ADVICE}",
        directory.display()
    )]
    Missing {
        /// The log directory.
        directory: PathBuf,
    },
    /// A log could not be created because a non-empty one exists.
    #[error(
        "{} already contains log records, but this node is new; if they belong to another node, \
         use a separate data directory. If not, {RECOVERY_ADVICE}",
        directory.display()
    )]
    AlreadyStarted {
        /// The log directory.
        directory: PathBuf,
    },
    /// The format version is not supported.
    #[error(
        "{} has format {found}, but this version supports {known}; start the version that wrote it",
        file.display()
    )]
    UnknownFormat {
        /// The file with the unknown format.
        file: PathBuf,
        /// The file's format version.
        found: u32,
        /// The supported format version.
        known: u32,
    },
    /// The log directory could not be locked.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The disk is full. A submission gets this error only if the log was closed while waiting for space.
    /// None of its records were acknowledged.
    #[error("no space left for the log: failed to {action} {}; free up disk space", path.display())]
    DiskFull {
        /// The attempted operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
    },
    /// A file operation failed. This is fatal for an open log: the disk's contents are unknown after a failed
    /// write or fsync, so it is never retried. The owner must exit the process.
    #[error("failed to {action} {}: {source}{}", path.display(), durable::advice(source))]
    Io {
        /// The attempted operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: Arc<io::Error>,
    },
    /// An entry's index is not the next one. The submission was not written, and the log remains usable.
    #[error("log entry {found} is out of order: expected {expected:?}")]
    OutOfOrder {
        /// The expected index, or `None` on index overflow.
        expected: Option<u64>,
        /// The index that was submitted.
        found: u64,
    },
    /// A submission exceeds a size limit. It was not written, and the log remains usable.
    #[error("a log submission of {bytes} bytes exceeds the limit of {limit} bytes")]
    TooLarge {
        /// Size of the submission or record, in bytes.
        bytes: u64,
        /// The limit.
        limit: u64,
    },
    /// The log was closed, or its thread has died, before the submission was written.
    #[error("the log is closed")]
    Closed,
}

/// The kind of corruption found in a log.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CorruptionKind {
    /// The header of the segment does not match its checksum.
    #[error("the segment header does not match its checksum")]
    SegmentHeader,
    /// The file size does not match the header.
    #[error("the file has {found} bytes, but its header specifies {expected}")]
    SegmentSize {
        /// Bytes according to the header.
        expected: u64,
        /// Bytes in the file.
        found: u64,
    },
    /// The file has the segment suffix but an invalid name.
    #[error("the file name is not a valid segment name")]
    NotASegment,
    /// The file was renamed: its header carries another number.
    #[error("the file name does not match segment number {found} in the header")]
    SegmentName {
        /// The number in the header.
        found: u64,
    },
    /// The file belongs to another log.
    #[error("the segment belongs to another node's log")]
    ForeignSegment,
    /// A segment between two others, or the one that follows a sealed one, does not exist.
    #[error("the segment is missing")]
    SegmentMissing,
    /// A segment that must contain records is empty.
    #[error("the segment contains no complete record group")]
    SegmentEmpty,
    /// Segments before the oldest one held entries that are still needed.
    #[error("earlier segments with entries {first} to {last} are missing")]
    EntriesMissing {
        /// The first missing entry.
        first: u64,
        /// The last missing entry.
        last: u64,
    },
    /// An invalid record is followed by a later group, so it had been acknowledged.
    #[error("an invalid record is followed by later records")]
    BadRecord,
    /// The last group is invalid although all its sectors were written.
    #[error("the last record group was fully written but does not match its checksums")]
    BadLastGroup,
    /// The log ends before its watermark.
    #[error(
        "acknowledged records are missing: the log ends at group {found}, but group {expected} was durable"
    )]
    TailLost {
        /// The last group that was durable.
        expected: u64,
        /// The last group in the log.
        found: u64,
    },
    /// Group numbers are not contiguous.
    #[error("expected record group {expected}, found {found}")]
    GroupGap {
        /// The expected group number.
        expected: u64,
        /// The number found.
        found: u64,
    },
    /// Entry indexes are not contiguous.
    #[error("expected entry {expected:?}, found {found}")]
    EntryGap {
        /// The expected index.
        expected: Option<u64>,
        /// The index found.
        found: u64,
    },
    /// The checksums are valid, but the contents are inconsistent.
    #[error("inconsistent data: {0}")]
    Contradiction(&'static str),
}

impl WalError {
    /// The error for a failed file operation.
    pub(in crate::storage) fn io(action: &'static str, path: &Path, error: io::Error) -> Self {
        if durable::is_disk_full(&error) {
            Self::DiskFull { action, path: path.to_owned() }
        } else {
            Self::fatal(action, path, error)
        }
    }

    /// Returns the error for a failed operation that must never be retried, regardless of the cause.
    pub(in crate::storage) fn fatal(action: &'static str, path: &Path, error: io::Error) -> Self {
        Self::Io { action, path: path.to_owned(), source: Arc::new(error) }
    }

    /// Returns the error for corruption at `offset` of `file`.
    pub(in crate::storage) fn corrupt(file: &Path, offset: usize, reason: CorruptionKind) -> Self {
        Self::Corrupt { file: file.to_owned(), offset: offset as u64, reason }
    }
}
