//! The log's writer thread.
//!
//! The thread writes pending submissions as one group with one fsync, and acknowledges them in order. It
//! stops writing after the first I/O error: the disk's contents are then unknown, and a later successful
//! fsync proves nothing about the failed one.
//!
//! A *full disk* is the exception, unless an fsync has failed. The blocked submission and all later ones wait
//! for space. Not even votes can overtake them, because Raft assumes that a durable record implies that all
//! earlier ones are durable.

use super::{
    MAX_META_BYTES, MAX_SUBMISSION_BYTES, SyncObserver, Watermark,
    disk::Disk,
    error::WalError,
    preallocate::{PreallocatedSegment, Preallocator, RETRY_AFTER},
    queue::{SubmissionQueue, WaitOutcome},
    record::{Codec, EMPTY_RECORD, Frame, Kind, Record, encoded_len},
    recovery::UsedSegment,
    segment::{self, SECTOR, SEGMENT_HEADER},
    state::{IndexMismatch, IndexRange, LogState},
    stats::WalStats,
    submission::{self, Durability, Submission},
};
use crate::storage::lock::DirectoryLock;
use std::{
    collections::VecDeque,
    fs::File,
    mem,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

/// Batch size limit in bytes, further capped at a quarter of a segment. Limits wasted segment space and
/// commit latency.
const MAX_GROUP_BYTES: usize = 4 << 20;
/// Size in bytes above which buffered lazy records are written immediately.
const MAX_LAZY_BYTES: usize = 64 << 10;
/// Retry interval while the disk is full.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(200);

/// The state owned by the writer thread.
pub(super) struct Writer {
    pub(super) directory: PathBuf,
    pub(super) log_id: u64,
    pub(super) segment_bytes: usize,
    pub(super) inbox: SubmissionQueue,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) observer: Option<SyncObserver>,
    pub(super) watermark: Option<Watermark>,
    pub(super) stats: Arc<WalStats>,
    pub(super) preparer: Preallocator,
    pub(super) active: ActiveSegment,
    /// The segments before the active one, ascending.
    pub(super) older: VecDeque<UsedSegment>,
    /// The state after all written records.
    pub(super) state: LogState,
    /// The number of the last group.
    pub(super) group: u64,
    /// The index range once all admitted records are written.
    pub(super) planned: IndexRange,
    /// Lazy records that are acknowledged but not yet written.
    pub(super) held: Vec<Record>,
    /// The first failure. Never cleared.
    pub(super) failure: Option<WalError>,
    pub(super) buffer: Vec<u8>,
    /// Keeps the directory locked until the thread exits.
    pub(super) _lock: DirectoryLock,
}

/// The segment being written.
pub(super) struct ActiveSegment {
    pub(super) file: File,
    pub(super) segment: UsedSegment,
    /// Offset of the next group.
    pub(super) offset: usize,
}

impl ActiveSegment {
    pub(super) fn unused(prepared: PreallocatedSegment) -> Self {
        let segment = UsedSegment { number: prepared.number, size: prepared.size, max_index: None };
        Self { file: prepared.file, segment, offset: SEGMENT_HEADER }
    }

    fn is_unused(&self) -> bool {
        self.offset == SEGMENT_HEADER
    }

    /// Returns whether a group of `length` bytes fits and leaves room for the seal record.
    fn fits(&self, length: usize) -> bool {
        self.offset + length + EMPTY_RECORD <= self.segment.size
    }
}

impl Writer {
    /// Runs until the queue is closed and empty. Returns the failure, if any.
    pub(super) fn run(mut self) -> Option<WalError> {
        loop {
            // While space is low, keep retrying preallocation even if the log is idle.
            let limit = self.stats.low_on_space().then_some(RETRY_AFTER);
            if !self.process_batch(limit) {
                break;
            }
        }
        let held = mem::take(&mut self.held);
        // Any error is stored in `failure`. No caller is waiting for these records.
        self.write(held).err();
        self.failure
    }

    /// Waits up to `limit` for submissions and writes one batch. Returns `false` once the queue is closed and
    /// empty.
    pub(super) fn process_batch(&mut self, limit: Option<Duration>) -> bool {
        match self.inbox.wait(limit) {
            WaitOutcome::Work => {
                let batch = self.inbox.next_batch(MAX_GROUP_BYTES.min(self.segment_bytes / 4));
                self.commit(batch);
            }
            WaitOutcome::Nothing => {}
            WaitOutcome::Closed => return false,
        }
        self.maintain_segments();
        true
    }

    fn commit(&mut self, batch: Vec<Submission>) {
        let mut records = mem::take(&mut self.held);
        let mut is_due = false;
        let mut responses = Vec::with_capacity(batch.len());
        for submission in batch {
            let admitted = self.admit(&submission.records);
            if admitted.is_ok() {
                is_due |= submission.durability == Durability::Sync;
                records.extend(submission.records);
            }
            responses.push((submission.completion, admitted));
        }
        let written = if is_due || submission::encoded_len(&records) > MAX_LAZY_BYTES {
            self.write(records)
        } else {
            self.held = records;
            Ok(())
        };
        for (completion, admitted) in responses {
            completion.finish(admitted.and_then(|()| written.clone()));
        }
    }

    /// Validates `records` and updates the planned index range.
    fn admit(&mut self, records: &[Record]) -> Result<(), WalError> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        check_sizes(records)?;
        let mut span = self.planned;
        for record in records {
            plan(&mut span, record)
                .map_err(|IndexMismatch { expected, found }| WalError::OutOfOrder { expected, found })?;
        }
        self.planned = span;
        Ok(())
    }

    /// Writes `records` as one group. Any error is fatal.
    fn write(&mut self, records: Vec<Record>) -> Result<(), WalError> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        if records.is_empty() {
            return Ok(());
        }
        let written = self.write_retrying_disk_full(&records);
        match &written {
            Ok(()) => records.into_iter().for_each(|record| self.apply(record)),
            Err(error) => self.fail(error),
        }
        written
    }

    fn fail(&mut self, error: &WalError) {
        tracing::error!(%error, "the write-ahead log has failed and accepts no more writes");
        self.failure = Some(error.clone());
    }

    /// Writes a group, retrying while the disk is full. Nothing is acknowledged meanwhile, and each retry
    /// overwrites any partial write.
    fn write_retrying_disk_full(&mut self, records: &[Record]) -> Result<(), WalError> {
        loop {
            let written = self.write_group(records);
            let Err(error @ WalError::DiskFull { .. }) = &written else {
                if self.stats.set_stalled(false) {
                    tracing::info!("disk space is available again; log writes resumed");
                }
                return written;
            };
            if !self.stats.set_stalled(true) {
                tracing::error!(%error, "log writes are stalled until disk space is available");
            }
            if !self.inbox.pause(FULL_DISK_PAUSE) {
                return written;
            }
        }
    }

    fn write_group(&mut self, records: &[Record]) -> Result<(), WalError> {
        self.make_room(submission::encoded_len(records))?;
        let checkpoint = self.state.encode();
        let first = Frame { kind: Kind::Checkpoint, index: 0, payload: &checkpoint };
        let frames: Vec<_> = self
            .active
            .is_unused()
            .then_some(first)
            .into_iter()
            .chain(records.iter().map(Record::frame))
            .collect();
        self.append(&frames, records.len())?;
        self.stats.count_group(records.len());
        Ok(())
    }

    /// Ensures that the active segment can hold a group of `length` bytes, rotating if needed.
    fn make_room(&mut self, length: usize) -> Result<(), WalError> {
        let with_checkpoint = length + encoded_len(self.state.encode().len());
        let needed = if self.active.is_unused() { with_checkpoint } else { length };
        if self.active.fits(needed) {
            return Ok(());
        }
        let own_size = (SEGMENT_HEADER + with_checkpoint + EMPTY_RECORD).next_multiple_of(SECTOR);
        let size = own_size.max(self.segment_bytes);
        let number = self.active.segment.number;
        if self.active.is_unused() {
            self.active = ActiveSegment::unused(self.preparer.take(number, size)?);
            return Ok(());
        }
        // The order matters: (1) create the next segment, (2) seal this one, (3) write to the next. After a
        // power loss, 2 without 1 would look like a lost segment, and 3 without 2 like a lost tail.
        let next = self.preparer.take(number + 1, size)?;
        self.append(&[Frame { kind: Kind::Seal, index: 0, payload: &[] }], 0)?;
        self.older.push_back(self.active.segment);
        self.active = ActiveSegment::unused(next);
        Ok(())
    }

    /// Writes `frames` as the next group and syncs. `records` is how many of them were submitted.
    fn append(&mut self, frames: &[Frame<'_>], records: usize) -> Result<(), WalError> {
        let number = self.active.segment.number;
        self.buffer.clear();
        Codec::new(self.log_id, number).encode_group(self.group + 1, frames, &mut self.buffer);
        self.stats.set_running(Some(Instant::now()));
        let durable = self.put_buffer(records);
        self.stats.set_running(None);
        durable?;
        self.group += 1;
        if let Some(watermark) = &self.watermark {
            watermark.set(self.group);
        }
        self.active.offset += self.buffer.len();
        let entries = frames.iter().filter(|frame| frame.kind == Kind::Entry).map(|frame| frame.index);
        self.active.segment.max_index = self.active.segment.max_index.max(entries.max());
        // Release the memory of an unusually large group.
        self.buffer.shrink_to(2 * MAX_GROUP_BYTES);
        Ok(())
    }

    fn put_buffer(&mut self, records: usize) -> Result<(), WalError> {
        self.disk.write(&self.active.file, &self.buffer, self.active.offset as u64).map_err(|error| {
            WalError::io("write", &segment::path(&self.directory, self.active.segment.number), error)
        })?;
        self.sync(records)
    }

    fn sync(&mut self, records: usize) -> Result<(), WalError> {
        let start = Instant::now();
        self.disk.sync(&self.active.file).map_err(|error| {
            // Fatal even on a full disk: a later fsync does not restore data that a failed one dropped.
            WalError::fatal("sync", &segment::path(&self.directory, self.active.segment.number), error)
        })?;
        let took = start.elapsed();
        self.stats.count_sync(self.buffer.len(), took);
        if let Some(observer) = &self.observer {
            observer(took, records);
        }
        Ok(())
    }

    /// Applies a written record to the in-memory state.
    fn apply(&mut self, record: Record) {
        let fits = match record {
            Record::Entry { index, .. } => self.state.span.append(index),
            Record::Truncate { from_index } => {
                self.state.span.truncate(from_index);
                Ok(())
            }
            Record::Vote(bytes) => {
                self.state.vote = Some(bytes);
                Ok(())
            }
            Record::Committed(bytes) => {
                self.state.committed = Some(bytes);
                Ok(())
            }
            Record::Purge { upto_index, bytes } => self.state.purge(upto_index, bytes),
        };
        fits.expect("a record is planned before it is written, and written in the planned order");
    }

    /// Requests the next segment and removes purged ones, after submissions are acknowledged.
    fn maintain_segments(&mut self) {
        // Wait until the active segment is in use: recovery treats a segment's existence as proof that its
        // predecessor was used. Likewise, older segments are removed only once the active one has its
        // checkpoint.
        if self.failure.is_some() || self.active.is_unused() {
            return;
        }
        self.preparer.request(self.active.segment.number + 1, self.segment_bytes);
        match self.remove_purged() {
            Ok(()) => {}
            // On some file systems, removal also needs space. The next iteration retries.
            Err(error @ WalError::DiskFull { .. }) => {
                tracing::warn!(%error, "failed to remove a purged log segment; will retry");
            }
            Err(error) => self.fail(&error),
        }
        self.stats.set_segments(self.older.len() + 1);
    }

    /// Removes the oldest segments as long as all of their entries are purged.
    fn remove_purged(&mut self) -> Result<(), WalError> {
        let purged = self.state.purged.as_ref().map(|(point, _)| *point);
        // `None` sorts lowest, so a segment without entries qualifies. The active segment's checkpoint
        // supersedes it.
        while let Some(oldest) = self.older.front().filter(|segment| segment.max_index <= purged) {
            segment::remove(&self.directory, oldest.number)?;
            self.older.pop_front();
        }
        Ok(())
    }
}

/// Applies the effect of `record` to the index range.
fn plan(span: &mut IndexRange, record: &Record) -> Result<(), IndexMismatch> {
    match record {
        Record::Entry { index, .. } => span.append(*index),
        Record::Purge { upto_index, .. } => span.purge(*upto_index),
        Record::Truncate { from_index } => {
            span.truncate(*from_index);
            Ok(())
        }
        Record::Vote(_) | Record::Committed(_) => Ok(()),
    }
}

/// Checks that groups and checkpoints fit their length fields.
fn check_sizes(records: &[Record]) -> Result<(), WalError> {
    let too_large =
        |bytes: usize, limit: usize| Err(WalError::TooLarge { bytes: bytes as u64, limit: limit as u64 });
    for record in records {
        let meta = match record {
            Record::Vote(bytes) | Record::Committed(bytes) | Record::Purge { bytes, .. } => bytes.len(),
            Record::Entry { .. } | Record::Truncate { .. } => 0,
        };
        if meta > MAX_META_BYTES {
            return too_large(meta, MAX_META_BYTES);
        }
    }
    match submission::encoded_len(records) {
        bytes if bytes > MAX_SUBMISSION_BYTES => too_large(bytes, MAX_SUBMISSION_BYTES),
        _ => Ok(()),
    }
}
