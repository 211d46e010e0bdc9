//! Log recovery: validates and replays the segments of a directory.
//!
//! The writer maintains these invariants, and recovery verifies them:
//!
//! - Segment numbers are contiguous. Every used segment except the last ends with a seal record, which is
//!   durable before the next segment is written. One preallocated segment may follow the last used one.
//! - A segment is created only after the first group of its predecessor is durable. A torn segment is
//!   therefore followed by at most one unused segment, and an unused segment by none.
//! - Only the oldest segments are removed, once all their entries are purged. The checkpoint at the start of
//!   the oldest remaining segment shows which entries they held.
//!
//! Before returning, recovery zeroes any torn tail, and *rewrites* and syncs the last group. After a failed
//! fsync, the page cache can hold data that never reached the disk and that another sync alone would not
//! write.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use super::disk::Disk;
use super::error::{CorruptionKind, WalError};
use super::record::Codec;
use super::replay::Replay;
use super::scan::{Group, SegmentImage, Step};
use super::segment::{self, FIRST_SEGMENT, SEGMENT_HEADER};
use super::tail::Tail;
use super::watermark::Watermark;
use crate::storage::durable;

/// A verified log that is ready for appending.
pub(super) struct Recovery {
    pub(super) replay: Replay,
    /// The used segments in ascending order. The last one becomes active.
    pub(super) used: Vec<UsedSegment>,
    /// Offset of the next group in the last used segment.
    pub(super) offset: usize,
    /// Number and size of the preallocated next segment.
    pub(super) prepared: Option<(u64, usize)>,
}

/// A segment that holds groups, or is about to.
#[derive(Debug, Clone, Copy)]
pub(super) struct UsedSegment {
    pub(super) number: u64,
    pub(super) size: usize,
    /// The greatest index of an entry ever written to it.
    pub(super) max_index: Option<u64>,
}

/// Reads and verifies the log in `directory`, and ensures that the returned contents are durable.
pub(super) fn recover(
    disk: &dyn Disk,
    directory: &Path,
    log_id: u64,
    watermark: Option<&Watermark>,
) -> Result<Recovery, WalError> {
    let numbers = segment::list(directory)?;
    let Some(oldest) = numbers.first() else {
        return Err(WalError::Missing { directory: directory.to_owned() });
    };
    for (expected, number) in (*oldest..).zip(&numbers) {
        if expected != *number {
            return Err(missing_segment(directory, expected));
        }
    }
    let mut reader = Reader::new(directory, log_id);
    for number in &numbers {
        let bytes = segment::read(directory, *number, log_id)?;
        reader.read_segment(*number, &bytes)?;
    }
    reader.finish(disk, *oldest, watermark)
}

fn missing_segment(directory: &Path, number: u64) -> WalError {
    WalError::corrupt(&segment::path(directory, number), 0, CorruptionKind::SegmentMissing)
}

/// The last valid group, which is rewritten to ensure that it is durable.
struct LastGroup {
    number: u64,
    start: usize,
    bytes: Vec<u8>,
}

struct Reader<'a> {
    directory: &'a Path,
    log_id: u64,
    replay: Replay,
    used: Vec<UsedSegment>,
    /// End of the valid groups in the last used segment.
    offset: usize,
    /// The end of everything in the last used segment, torn groups included.
    written_end: usize,
    /// Whether the next segment must be in use: the previous one is sealed, or none has been read yet.
    sealed: bool,
    last_group: Option<LastGroup>,
    prepared: Option<(u64, usize)>,
}

impl<'a> Reader<'a> {
    fn new(directory: &'a Path, log_id: u64) -> Self {
        Self {
            directory,
            log_id,
            replay: Replay::default(),
            used: Vec::new(),
            offset: SEGMENT_HEADER,
            written_end: SEGMENT_HEADER,
            sealed: true,
            last_group: None,
            prepared: None,
        }
    }

    fn path(&self, number: u64) -> PathBuf {
        segment::path(self.directory, number)
    }

    fn read_segment(&mut self, number: u64, bytes: &[u8]) -> Result<(), WalError> {
        let image = SegmentImage { codec: Codec::new(self.log_id, number), bytes };
        if self.sealed { self.read_groups(number, &image) } else { self.expect_unused(number, &image) }
    }

    /// Checks that a segment after an unsealed one is unused. Otherwise the end of its predecessor was lost.
    fn expect_unused(&mut self, number: u64, image: &SegmentImage<'_>) -> Result<(), WalError> {
        let last = number - 1;
        if !image.is_unused() {
            return Err(WalError::corrupt(&self.path(last), self.offset, CorruptionKind::BadRecord));
        }
        if self.prepared.is_some() || self.offset == SEGMENT_HEADER {
            return Err(WalError::corrupt(&self.path(last), 0, CorruptionKind::SegmentEmpty));
        }
        self.prepared = Some((number, image.bytes.len()));
        Ok(())
    }

    fn read_groups(&mut self, number: u64, image: &SegmentImage<'_>) -> Result<(), WalError> {
        self.used.push(UsedSegment { number, size: image.bytes.len(), max_index: None });
        self.offset = SEGMENT_HEADER;
        self.written_end = image.end_of_written();
        self.sealed = false;
        loop {
            match image.step(self.offset) {
                Step::Group(group) if self.sealed => {
                    let reason =
                        CorruptionKind::Contradiction("a record group follows the segment's end marker");
                    return Err(WalError::corrupt(&self.path(number), group.range.start, reason));
                }
                Step::Group(group) => self.apply_group(number, image, &group)?,
                Step::End => return Ok(()),
                Step::Bad => return self.check_torn_tail(number, image),
            }
        }
    }

    fn apply_group(
        &mut self,
        number: u64,
        image: &SegmentImage<'_>,
        group: &Group<'_>,
    ) -> Result<(), WalError> {
        let is_first = self.offset == SEGMENT_HEADER;
        let effect = self
            .replay
            .apply(&image.codec, number, is_first, group)
            .map_err(|reason| WalError::corrupt(&self.path(number), group.range.start, reason))?;
        if let Some(segment) = self.used.last_mut() {
            segment.max_index = segment.max_index.max(effect.max_index);
        }
        self.sealed = effect.seals;
        self.offset = group.range.end;
        let bytes = image.bytes[group.range.clone()].to_vec();
        self.last_group = Some(LastGroup { number, start: group.range.start, bytes });
        Ok(())
    }

    /// Succeeds if the invalid group at the current offset is a torn tail. Later segments must then be
    /// unused.
    fn check_torn_tail(&self, number: u64, image: &SegmentImage<'_>) -> Result<(), WalError> {
        let corrupt = |reason| WalError::corrupt(&self.path(number), self.offset, reason);
        if self.sealed {
            return Err(corrupt(CorruptionKind::Contradiction("data follows the segment's end marker")));
        }
        // The first group of the oldest remaining segment was durable before older segments were removed, so
        // it cannot be torn.
        let Some(expected) = self.replay.expected_group(number) else {
            return Err(corrupt(CorruptionKind::SegmentEmpty));
        };
        match image.classify_tail(self.offset, expected) {
            Tail::Torn => Ok(()),
            Tail::Followed => Err(corrupt(CorruptionKind::BadRecord)),
            Tail::Whole => Err(corrupt(CorruptionKind::BadLastGroup)),
        }
    }

    fn finish(
        self,
        disk: &dyn Disk,
        oldest: u64,
        watermark: Option<&Watermark>,
    ) -> Result<Recovery, WalError> {
        let last = oldest + self.used.len() as u64 - 1;
        if self.sealed {
            return Err(missing_segment(self.directory, last + 1));
        }
        if self.replay.group.is_none() && oldest != FIRST_SEGMENT {
            return Err(WalError::corrupt(&self.path(oldest), 0, CorruptionKind::SegmentEmpty));
        }
        if let Some((first, last)) = self.replay.missing_entries() {
            let reason = CorruptionKind::EntriesMissing { first, last };
            return Err(WalError::corrupt(&self.path(oldest), 0, reason));
        }
        if let Some(watermark) = watermark {
            let found = self.replay.group.unwrap_or(0);
            if let Some(expected) = watermark.get().filter(|expected| *expected > found) {
                return Err(WalError::corrupt(
                    &self.path(last),
                    self.offset,
                    CorruptionKind::TailLost { expected, found },
                ));
            }
            if self.written_end > self.offset {
                watermark
                    .record_truncation()
                    .map_err(|error| WalError::io("record the truncation of", self.directory, error))?;
            }
        }
        self.persist_tail(disk, last)?;
        Ok(Recovery { replay: self.replay, used: self.used, offset: self.offset, prepared: self.prepared })
    }

    /// Makes the recovered state durable: the last group, the zeros after it, and the directory.
    fn persist_tail(&self, disk: &dyn Disk, last: u64) -> Result<(), WalError> {
        if let Some(group) = &self.last_group {
            self.rewrite(group.number, |file| {
                disk.write(file, &group.bytes, group.start as u64)?;
                disk.sync(file)
            })?;
        }
        if self.written_end > self.offset {
            let cut = self.written_end - self.offset;
            tracing::warn!(
                segment = last,
                offset = self.offset,
                bytes = cut,
                "truncating a torn tail of the log"
            );
            self.rewrite(last, |file| {
                segment::zero(disk, file, self.offset, self.written_end)?;
                disk.sync(file)
            })?;
        }
        durable::sync_directory(self.directory).map_err(|error| WalError::io("sync", self.directory, error))
    }

    fn rewrite(&self, number: u64, write: impl FnOnce(&File) -> io::Result<()>) -> Result<(), WalError> {
        let path = self.path(number);
        File::options()
            .read(true)
            .write(true)
            .open(&path)
            .and_then(|file| write(&file))
            .map_err(|error| WalError::io("rewrite the tail of", &path, error))
    }
}
