//! The journal's files: numbered payloads in an order that never changes, in segments like the log's.
//!
//! In reading order: this file (who adds), `reader` (who reads), `lookup` (where to find what), `error`.
//!
//! **Owns** the `*.wal` and `*.idx` files of one folder, and `roots`. The caller holds the data folder's lock.
//!
//! **Guarantees.** What is on the disk follows from the payloads alone: whoever adds the same ones has the same
//! segments, byte for byte. Damage is found by checksum and refused, with the way out.
//!
//! **Must not** interpret payloads, nor change one that was made durable. Only the oldest segments are ever removed.
//!
//! A segment is made full of zeros, as the log's are, so that only making one can meet a full disk. Its first record is its
//! *beginning*, which the caller gives: all that is needed to go on from there without any earlier segment. Each record
//! is a group of its own, whose group number is the position in the log that it came from.
//!
//! There is no torn tail to judge here. The journal is written from the log, and made durable before the log is cut; so it
//! is opened at a [`Place`] that was durable, and what follows that is zeroed and written again.

mod error;
mod lookup;
mod reader;
#[cfg(test)]
mod tests;

use std::fmt;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use error::JournalError;
pub use lookup::{Hit, Lookup};
pub use reader::{Reader, Segment, Written};

use super::durable;
#[cfg(test)]
use super::log::by_hand;
use super::log::disk::{Disk, SystemDisk};
use super::log::record::{Codec, Frame, Kind, encoded_len};
use super::log::segment::{self, FIRST_SEGMENT, SECTOR, SEGMENT_HEADER};

/// Size of a segment, unless a single record needs a larger one. Part of the format: where a segment ends follows from it.
pub const SEGMENT_BYTES: usize = 4 << 20;

/// Where the roots of segments are kept that are gone.
pub const ROOTS: &str = "roots";

/// A place between two records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Place {
    /// The segment's number, from 1.
    pub segment: u64,
    /// Bytes from its start.
    pub offset: u64,
}

/// Where a journal is kept.
#[derive(Clone)]
pub struct Folder {
    path: PathBuf,
    disk: Arc<dyn Disk>,
    segment_bytes: usize,
}

impl fmt::Debug for Folder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Folder").field(&self.path).finish()
    }
}

impl Folder {
    /// The folder at `path`, which need not be there yet.
    pub fn new(path: &Path) -> Self {
        #[cfg(test)]
        if let Some(log) = by_hand::opened_last() {
            return Self { path: path.to_owned(), disk: log.disk(), segment_bytes: by_hand::SEGMENT_BYTES };
        }
        Self { path: path.to_owned(), disk: Arc::new(SystemDisk), segment_bytes: SEGMENT_BYTES }
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether there are records in it.
    ///
    /// # Errors
    /// Where it can't be read.
    pub fn has_segments(&self) -> Result<bool, JournalError> {
        Ok(self.path.is_dir() && !segment::list(&self.path)?.is_empty())
    }
}

/// Adds records to the journal of one folder.
#[derive(Debug)]
pub struct Appender {
    folder: Folder,
    id: u64,
    active: Option<Active>,
    /// Encoded and not written yet; goes to the end of the active segment.
    buffer: Vec<u8>,
}

#[derive(Debug)]
struct Active {
    number: u64,
    size: usize,
    file: File,
    /// Where what is in the buffer will go.
    offset: usize,
}

impl Appender {
    /// Opens the journal to go on at a place that was durable, or to begin one. Whatever is behind the place is removed.
    ///
    /// `id` is a number that no other journal has: it is part of every checksum.
    ///
    /// # Errors
    /// [`JournalError::Damaged`] where the segment of the place is not there or is not whole up to it.
    pub fn open(folder: &Folder, id: u64, place: Option<Place>) -> Result<Self, JournalError> {
        let path = folder.path();
        durable::create_folder(path).map_err(|error| JournalError::io("create", path, error))?;
        durable::remove_unfinished(path).map_err(|error| JournalError::io("tidy", path, error))?;
        let last = place.map_or(0, |place| place.segment);
        for number in segment::list(path)?.into_iter().rev().filter(|number| *number > last) {
            segment::remove(path, number)?;
            lookup::remove(path, number).map_err(|error| JournalError::io("tidy", path, error))?;
        }
        let mut appender = Self { folder: folder.clone(), id, active: None, buffer: Vec::new() };
        if let Some(place) = place {
            appender.active = Some(appender.resume(place)?);
        }
        Ok(appender)
    }

    fn resume(&self, place: Place) -> Result<Active, JournalError> {
        let offset = self.reader().read_to(place)?.end;
        let path = segment::path(self.folder.path(), place.segment);
        let failed = |error| JournalError::io("go on with", &path, error);
        let file = File::options().read(true).write(true).open(&path).map_err(failed)?;
        let size = usize::try_from(file.metadata().map_err(failed)?.len()).unwrap_or(usize::MAX);
        segment::zero(&*self.folder.disk, &file, offset, size).map_err(failed)?;
        Ok(Active { number: place.segment, size, file, offset })
    }

    /// Who reads what this has written.
    pub fn reader(&self) -> Reader {
        Reader::new(self.folder.path(), self.id)
    }

    /// Whether a payload of this length goes into the segment that is being written. If not, [`Self::begin`] the next.
    pub fn has_room_for(&self, payload_len: usize) -> bool {
        let needed = encoded_len(payload_len);
        self.active.as_ref().is_some_and(|active| active.offset + self.buffer.len() + needed <= active.size)
    }

    /// Makes the segment being written durable, and begins the next one, with room for a payload of `payload_len`.
    ///
    /// # Errors
    /// Where the disk is full nothing has changed, and it can be tried again.
    pub fn begin(&mut self, beginning: &[u8], payload_len: usize) -> Result<(), JournalError> {
        self.sync()?;
        let number = self.active.as_ref().map_or(FIRST_SEGMENT, |active| active.number + 1);
        self.begin_at(number, beginning, payload_len)
    }

    /// The same with a number: of a journal whose older segments are gone.
    ///
    /// # Errors
    /// As [`Self::begin`].
    pub fn begin_at(
        &mut self,
        number: u64,
        beginning: &[u8],
        payload_len: usize,
    ) -> Result<(), JournalError> {
        let needed = SEGMENT_HEADER + encoded_len(beginning.len()) + encoded_len(payload_len);
        let size = needed.max(self.folder.segment_bytes).next_multiple_of(SECTOR);
        let file = segment::create(&*self.folder.disk, self.folder.path(), number, size, self.id)?;
        self.active = Some(Active { number, size, file, offset: SEGMENT_HEADER });
        self.push(Kind::Checkpoint, 0, 0, beginning);
        Ok(())
    }

    /// Adds a record, which must [fit](Self::has_room_for), and says where it will be. Nobody can read it before
    /// [`Self::write`].
    pub fn add(&mut self, log_index: u64, seq: u64, payload: &[u8]) -> Place {
        let place = self.place().expect("a record is only added to a segment that was begun");
        self.push(Kind::Entry, log_index, seq, payload);
        place
    }

    fn push(&mut self, kind: Kind, group: u64, index: u64, payload: &[u8]) {
        let number = self.active.as_ref().map_or(0, |active| active.number);
        let frames = [Frame { kind, index, payload }];
        Codec::new(self.id, number).encode_group(group, &frames, &mut self.buffer);
    }

    /// Removes the oldest segment, which is not the one being written. `root` is one line that stays in its place.
    ///
    /// # Errors
    /// Where a file can't be written or removed; then the segment may still be there.
    pub fn forget(&self, number: u64, root: &str) -> Result<(), JournalError> {
        let folder = self.folder.path();
        let path = folder.join(ROOTS);
        let failed = |error| JournalError::io("keep the root of a segment in", &path, error);
        let mut roots = match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            other => other.map_err(failed)?,
        };
        roots.push_str(root);
        roots.push('\n');
        durable::replace_file(folder, ROOTS, roots.as_bytes()).map_err(failed)?;
        self.remove(number)
    }

    /// The same without a trace.
    ///
    /// # Errors
    /// As [`Self::forget`].
    pub fn remove(&self, number: u64) -> Result<(), JournalError> {
        let folder = self.folder.path();
        lookup::remove(folder, number).map_err(|error| JournalError::io("tidy", folder, error))?;
        Ok(segment::remove(folder, number)?)
    }

    /// The place behind the last record; `None` before the first segment.
    pub fn place(&self) -> Option<Place> {
        let active = self.active.as_ref()?;
        Some(Place { segment: active.number, offset: (active.offset + self.buffer.len()) as u64 })
    }

    /// Writes what was added, for readers to see. Not durable yet.
    ///
    /// # Errors
    /// Final: nobody knows what is in the file after one.
    pub fn write(&mut self) -> Result<(), JournalError> {
        if let Some(active) = &mut self.active
            && !self.buffer.is_empty()
        {
            let written = self.folder.disk.write(&active.file, &self.buffer, active.offset as u64);
            written.map_err(|error| failed(self.folder.path(), "write", active.number, error))?;
            active.offset += self.buffer.len();
            self.buffer.clear();
        }
        Ok(())
    }

    /// Makes everything that was added durable.
    ///
    /// # Errors
    /// Final: after a failed fsync nobody knows what the disk has.
    pub fn sync(&mut self) -> Result<(), JournalError> {
        self.write()?;
        match &self.active {
            Some(active) => {
                let synced = self.folder.disk.sync(&active.file);
                synced.map_err(|error| failed(self.folder.path(), "sync", active.number, error))
            }
            None => Ok(()),
        }
    }
}

fn failed(folder: &Path, action: &'static str, number: u64, error: io::Error) -> JournalError {
    JournalError::last(action, &segment::path(folder, number), error)
}
