//! Append-only storage for the journal, using the write-ahead log's segment format.
//!
//! This module owns the `*.wal`, `*.idx` and `roots` files of one directory. The caller must hold the data
//! directory lock.
//!
//! The same payloads always produce byte-identical segments. Payloads are opaque and immutable once durable,
//! and only the oldest segments are ever removed. A full segment can be replaced by a [`CompressedSegment`]. Corruption is detected by checksum and reported as an
//! error.
//!
//! Segments are preallocated with zeros, so only creating one can run out of space. The first record is a
//! *preamble*, supplied by the caller, with everything needed to resume without earlier segments. Each record
//! forms its own group, whose number is the Raft log index that produced it.
//!
//! Torn writes need no detection. The journal is derived from the Raft log and synced before the log is
//! compacted, so it is opened at a durable [`JournalPosition`] and everything after that is zeroed and rewritten.

mod compressed;
mod error;
mod index;
mod reader;
#[cfg(test)]
mod tests;

use super::{
    durable,
    log::{
        disk::{Disk, SystemDisk},
        paced::PacedDisk,
        record::{Codec, Frame, Kind, encoded_len},
        segment::{self, FIRST_SEGMENT, SECTOR, SEGMENT_HEADER},
    },
};
use serde::{Deserialize, Serialize};
use std::{
    fmt,
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

pub use compressed::{CompressedSegment, StagedSegment};
pub use error::JournalError;
pub use index::{Hit, SegmentIndex};
pub use reader::{JournalRecord, Reader, Segment};

#[cfg(test)]
use super::log::simulated;

/// Segment size in bytes, unless a single record needs more. Part of the format, since it determines segment
/// boundaries.
pub const SEGMENT_BYTES: usize = 4 << 20;

/// Name of the file that retains the signed tree heads of removed segments.
pub const ROOTS: &str = "roots";

/// Returns the size of a record in a plain segment, in bytes.
pub fn record_bytes(payload_len: usize) -> usize {
    encoded_len(payload_len)
}

/// A position between two records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct JournalPosition {
    /// The segment's number, from 1.
    pub segment: u64,
    /// The byte offset within the segment.
    pub offset: u64,
}

/// A journal's directory.
#[derive(Clone)]
pub struct JournalDirectory {
    path: PathBuf,
    disk: Arc<dyn Disk>,
    segment_bytes: usize,
}

impl fmt::Debug for JournalDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Folder").field(&self.path).finish()
    }
}

impl JournalDirectory {
    /// Creates a handle to `path`, which need not exist yet.
    pub fn new(path: &Path) -> Self {
        #[cfg(test)]
        if let Some(log) = simulated::opened_last() {
            return Self { path: path.to_owned(), disk: log.disk(), segment_bytes: simulated::SEGMENT_BYTES };
        }
        let disk = Arc::new(PacedDisk::new(Arc::new(SystemDisk)));
        Self { path: path.to_owned(), disk, segment_bytes: SEGMENT_BYTES }
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether the directory contains any segments.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn has_segments(&self) -> Result<bool, JournalError> {
        Ok(self.path.is_dir() && !segment::list(&self.path)?.is_empty())
    }
}

/// Appends records to a journal.
#[derive(Debug)]
pub struct Appender {
    directory: JournalDirectory,
    id: u64,
    active: Option<ActiveSegment>,
    /// Encoded records not yet written to the active segment.
    buffer: Vec<u8>,
}

#[derive(Debug)]
struct ActiveSegment {
    number: u64,
    size: usize,
    file: File,
    /// The offset at which the buffer will be written.
    offset: usize,
}

impl Appender {
    /// Opens the journal at a durable position and discards everything after it. `None` starts an empty
    /// journal.
    ///
    /// `id` seeds every checksum and must be unique to this journal.
    ///
    /// # Errors
    /// Returns [`JournalError::Corrupt`] if the segment is missing, or corrupt before `place`.
    pub fn open(
        directory: &JournalDirectory,
        id: u64,
        place: Option<JournalPosition>,
    ) -> Result<Self, JournalError> {
        let path = directory.path();
        durable::create_directory(path).map_err(|error| JournalError::io("create", path, error))?;
        durable::remove_unfinished(path).map_err(|error| JournalError::io("clean up", path, error))?;
        let last = place.map_or(0, |place| place.segment);
        for number in segment::list(path)?.into_iter().rev().filter(|number| *number > last) {
            segment::remove(path, number)?;
            index::remove(path, number).map_err(|error| JournalError::io("clean up", path, error))?;
        }
        let mut appender = Self { directory: directory.clone(), id, active: None, buffer: Vec::new() };
        if let Some(place) = place {
            appender.active = Some(appender.resume(place)?);
        }
        Ok(appender)
    }

    fn resume(&self, place: JournalPosition) -> Result<ActiveSegment, JournalError> {
        self.reader().read_to(place)?;
        let offset = usize::try_from(place.offset).unwrap_or(usize::MAX);
        let path = segment::path(self.directory.path(), place.segment);
        let failed = |error| JournalError::io("resume writing to", &path, error);
        let file = File::options().read(true).write(true).open(&path).map_err(failed)?;
        let size = usize::try_from(file.metadata().map_err(failed)?.len()).unwrap_or(usize::MAX);
        segment::zero(&*self.directory.disk, &file, offset, size).map_err(failed)?;
        Ok(ActiveSegment { number: place.segment, size, file, offset })
    }

    /// Returns a reader for this journal.
    pub fn reader(&self) -> Reader {
        Reader::new(self.directory.path(), self.id)
    }

    /// Returns whether a payload fits in the active segment. If not, [`Self::start_segment`] the next one.
    pub fn has_room_for(&self, payload_len: usize) -> bool {
        let needed = encoded_len(payload_len);
        self.active.as_ref().is_some_and(|active| active.offset + self.buffer.len() + needed <= active.size)
    }

    /// Syncs the active segment and starts the next one, with room for a payload of `payload_len` bytes.
    ///
    /// # Errors
    /// Fails on an I/O error. If the disk is full, nothing has changed and the call can be retried.
    pub fn start_segment(&mut self, beginning: &[u8], payload_len: usize) -> Result<(), JournalError> {
        self.sync()?;
        let number = self.active.as_ref().map_or(FIRST_SEGMENT, |active| active.number + 1);
        self.start_segment_at(number, beginning, payload_len)
    }

    /// Starts a segment with an explicit number, for a journal whose older segments were removed.
    ///
    /// # Errors
    /// See [`Self::start_segment`].
    pub fn start_segment_at(
        &mut self,
        number: u64,
        beginning: &[u8],
        payload_len: usize,
    ) -> Result<(), JournalError> {
        let needed = SEGMENT_HEADER + encoded_len(beginning.len()) + encoded_len(payload_len);
        let size = needed.max(self.directory.segment_bytes).next_multiple_of(SECTOR);
        let file = segment::create(&*self.directory.disk, self.directory.path(), number, size, self.id)?;
        self.active = Some(ActiveSegment { number, size, file, offset: SEGMENT_HEADER });
        self.push(Kind::Checkpoint, 0, 0, beginning);
        Ok(())
    }

    /// Buffers a record, which must [fit](Self::has_room_for), and returns its position. It becomes readable
    /// after [`Self::write`].
    pub fn add(&mut self, log_index: u64, seq: u64, payload: &[u8]) -> JournalPosition {
        let place = self.position().expect("a segment is started before records are added");
        self.push(Kind::Entry, log_index, seq, payload);
        place
    }

    fn push(&mut self, kind: Kind, group: u64, index: u64, payload: &[u8]) {
        let number = self.active.as_ref().map_or(0, |active| active.number);
        let frames = [Frame { kind, index, payload }];
        Codec::new(self.id, number).encode_group(group, &frames, &mut self.buffer);
    }

    /// Appends the line `root` to the roots file, then removes the oldest segment, which must not be active.
    ///
    /// # Errors
    /// Fails if a file cannot be written or removed. The segment may then still exist.
    pub fn remove_with_root(&self, number: u64, root: &str) -> Result<(), JournalError> {
        let directory = self.directory.path();
        let path = directory.join(ROOTS);
        let failed = |error| JournalError::io("save a segment's tree head to", &path, error);
        let mut roots = match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            other => other.map_err(failed)?,
        };
        roots.push_str(root);
        roots.push('\n');
        durable::replace_file(directory, ROOTS, roots.as_bytes()).map_err(failed)?;
        self.remove(number)
    }

    /// Removes the oldest segment without recording a root.
    ///
    /// # Errors
    /// See [`Self::remove_with_root`].
    pub fn remove(&self, number: u64) -> Result<(), JournalError> {
        let directory = self.directory.path();
        index::remove(directory, number).map_err(|error| JournalError::io("clean up", directory, error))?;
        Ok(segment::remove(directory, number)?)
    }

    /// Returns the position after the last record, or `None` if there is no segment.
    pub fn position(&self) -> Option<JournalPosition> {
        let active = self.active.as_ref()?;
        Some(JournalPosition { segment: active.number, offset: (active.offset + self.buffer.len()) as u64 })
    }

    /// Writes the buffered records so that readers can see them. They are durable only after [`Self::sync`].
    ///
    /// # Errors
    /// Any error is fatal, because the file's contents are then unknown.
    pub fn write(&mut self) -> Result<(), JournalError> {
        if let Some(active) = &mut self.active
            && !self.buffer.is_empty()
        {
            let written = self.directory.disk.write(&active.file, &self.buffer, active.offset as u64);
            written.map_err(|error| failed(self.directory.path(), "write", active.number, error))?;
            active.offset += self.buffer.len();
            self.buffer.clear();
        }
        Ok(())
    }

    /// Makes all added records durable.
    ///
    /// # Errors
    /// Any error is fatal, because the disk's contents are unknown after a failed fsync.
    pub fn sync(&mut self) -> Result<(), JournalError> {
        self.write()?;
        match &self.active {
            Some(active) => {
                let synced = self.directory.disk.sync(&active.file);
                synced.map_err(|error| failed(self.directory.path(), "sync", active.number, error))
            }
            None => Ok(()),
        }
    }
}

fn failed(directory: &Path, action: &'static str, number: u64, error: io::Error) -> JournalError {
    JournalError::fatal(action, &segment::path(directory, number), error)
}
