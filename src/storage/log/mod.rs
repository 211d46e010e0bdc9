//! The write-ahead log: a single ordered sequence of votes, entries, truncations, commit positions and purge
//! points.
//!
//! The log owns the `*.wal` files and the lock of one directory, a writer thread, and a thread that
//! preallocates the next segment. Payloads are opaque.
//!
//! # Guarantees
//!
//! - Records become durable in submission order, without gaps. A vote submitted before an entry is durable
//!   before it.
//! - A submission is recovered entirely or not at all. Unless it is lazy, it is durable before its callback
//!   receives `Ok`. After an error or crash it may or may not be present; if it is, so are all earlier ones.
//! - Submissions that arrive during an fsync share the next one (group commit). The fsync cannot be disabled.
//! - After a failed write or fsync, nothing more is acknowledged and the owner must exit the process. A
//!   failed fsync is never retried.
//! - While the disk is full, nothing is acknowledged. Writing resumes when space is available, unless it was
//!   an *fsync* that ran out of space.
//! - Opening returns every acknowledged record or fails with recovery advice. Corrupt records are never
//!   skipped. See `tail` for the kinds of corruption in the last group that are indistinguishable from a torn
//!   write.
//!
//! The queue is unbounded, so the caller must limit its outstanding submissions. Entries are read only when
//! the log is opened, so the caller must cache those it needs.

pub(super) mod disk;
mod error;
pub(in crate::storage) mod paced;
mod preallocate;
mod queue;
pub(super) mod record;
mod recovery;
mod replay;
pub(super) mod scan;
pub(super) mod segment;
#[cfg(test)]
pub(crate) mod simulated;
mod state;
mod stats;
mod submission;
mod tail;
#[cfg(test)]
mod tests;
mod watermark;
mod writer;

use super::{durable, lock::DirectoryLock};
use disk::{Disk, SystemDisk};
use preallocate::{PreallocatedSegment, Preallocator, SegmentFactory};
use queue::SubmissionQueue;
use recovery::Recovery;
use segment::{FIRST_SEGMENT, SECTOR, SEGMENT_HEADER};
use std::{
    fs::{self, File},
    path::Path,
    sync::{
        Arc,
        mpsc::{self, Sender},
    },
    thread::{self, JoinHandle},
    time::Duration,
};
use submission::{Completion, Submission};
use writer::{ActiveSegment, Writer};

pub use error::{CorruptionKind, WalError};
pub use record::Record;
pub use stats::WalStats;
pub use submission::{CompletionCallback, Durability};
pub use watermark::{TruncationMarker, Watermark};

/// Default segment size, in bytes.
pub const DEFAULT_SEGMENT_BYTES: usize = 16 << 20;
/// Maximum encoded size of a submission, in bytes, including 48 to 55 bytes of overhead per record.
pub const MAX_SUBMISSION_BYTES: usize = 1 << 30;
/// Maximum size of a vote, commit position or purge payload, in bytes. Every checkpoint repeats them.
pub const MAX_META_BYTES: usize = 1 << 20;

const MIN_SEGMENT_BYTES: usize = 4096;

/// A callback run on the writer thread after each fsync, with its duration and the number of records made
/// durable.
pub type SyncObserver = Box<dyn Fn(Duration, usize) + Send>;

/// Options for opening a log.
pub struct WalOptions {
    /// A unique ID that seeds every checksum, so files from another node or an earlier data directory are
    /// rejected. It should not be known to clients that control payloads.
    pub log_id: u64,
    /// Size of new segments, at least 4 KiB. Larger groups get a segment of their own size.
    pub segment_bytes: usize,
    /// Called after each fsync.
    pub on_sync: Option<SyncObserver>,
    /// Detects the loss of acknowledged records at the end of the log.
    pub watermark: Option<Watermark>,
    /// Lets a simulator drive the writes instead of a thread.
    #[cfg(test)]
    pub(crate) by_hand: Option<Arc<simulated::SimulatedLog>>,
}

impl WalOptions {
    /// Returns options with segments of [`DEFAULT_SEGMENT_BYTES`] and no observer.
    pub fn new(log_id: u64) -> Self {
        #[cfg(test)]
        if let Some(by_hand) = simulated::take_next() {
            return Self {
                log_id,
                segment_bytes: simulated::SEGMENT_BYTES,
                on_sync: None,
                watermark: None,
                by_hand: Some(by_hand),
            };
        }
        Self {
            log_id,
            segment_bytes: DEFAULT_SEGMENT_BYTES,
            on_sync: None,
            watermark: None,
            #[cfg(test)]
            by_hand: None,
        }
    }

    fn disk(&self) -> Arc<dyn Disk> {
        #[cfg(test)]
        if let Some(by_hand) = &self.by_hand {
            return by_hand.disk();
        }
        Arc::new(SystemDisk)
    }
}

/// The durable contents of a log when it was opened.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveredLog {
    /// The last vote.
    pub vote: Option<Vec<u8>>,
    /// The last committed position. May be older than the last one submitted, as it is written lazily.
    pub committed: Option<Vec<u8>>,
    /// The purge point: index and payload.
    pub purged: Option<(u64, Vec<u8>)>,
    /// The contiguous entries after the purge point.
    pub entries: Vec<(u64, Vec<u8>)>,
    /// The number of the last group; 0 in a log without records.
    pub group: u64,
}

/// An open log. Dropping it writes what was submitted and waits for the thread, like [`Wal::close`].
#[derive(Debug)]
pub struct Wal {
    /// `None` only while closing.
    queue: Option<Sender<Submission>>,
    thread: Option<JoinHandle<Option<WalError>>>,
    stats: Arc<WalStats>,
    #[cfg(test)]
    by_hand: Option<Arc<simulated::SimulatedLog>>,
}

impl Wal {
    /// Creates a log in `directory`, creating the directory if needed. Idempotent until the first record is
    /// written.
    ///
    /// Fails with [`WalError::AlreadyStarted`] if a non-empty log exists.
    pub fn create(directory: &Path, options: WalOptions) -> Result<Self, WalError> {
        Self::create_on(options.disk(), directory, options)
    }

    /// Opens the log in `directory` and truncates any torn tail.
    ///
    /// Fails with [`WalError::Missing`] if there is no log, [`WalError::Corrupt`] if it is corrupt,
    /// [`WalError::UnknownFormat`] if its format is unsupported, or [`WalError::Lock`] if it is in use.
    pub fn open(directory: &Path, options: WalOptions) -> Result<(Self, RecoveredLog), WalError> {
        Self::open_on(options.disk(), directory, options)
    }

    /// Queues `records` after all earlier submissions from any thread. `done` is called exactly once, on the
    /// writer thread and in submission order, and must not block.
    ///
    /// The submission is atomic across a crash. If it violates the entry order or a size limit, it is
    /// rejected and the log is unchanged. An empty submission with [`Durability::Sync`] waits for all earlier
    /// ones.
    pub fn submit(&self, records: Vec<Record>, durability: Durability, done: CompletionCallback) {
        let submission = Submission { records, durability, completion: Completion::new(done) };
        if let Some(queue) = &self.queue
            && let Err(refused) = queue.send(submission)
        {
            // The thread has died. Dropping the submission invokes its callback.
            drop(refused);
        }
        #[cfg(test)]
        if let Some(by_hand) = &self.by_hand {
            by_hand.notify_submitted();
        }
    }

    /// Counters for the metrics.
    pub fn stats(&self) -> Arc<WalStats> {
        Arc::clone(&self.stats)
    }

    /// Writes all pending records, including lazy ones, and joins the threads. Returns the error that stopped
    /// the log, if any.
    pub fn close(mut self) -> Result<(), WalError> {
        self.shutdown()
    }

    fn shutdown(&mut self) -> Result<(), WalError> {
        self.queue = None;
        let Some(thread) = self.thread.take() else {
            return Ok(());
        };
        if thread.thread().id() == thread::current().id() {
            // A callback dropped the last reference to the log. The thread cannot join itself, but is about
            // to exit.
            return Ok(());
        }
        match thread.join() {
            Ok(None) => Ok(()),
            Ok(Some(failure)) => Err(failure),
            Err(_panic) => Err(WalError::Closed),
        }
    }

    fn create_on(disk: Arc<dyn Disk>, directory: &Path, options: WalOptions) -> Result<Self, WalError> {
        durable::create_directory(directory).map_err(|error| WalError::io("create", directory, error))?;
        let lock = DirectoryLock::acquire(directory)?;
        remove_unused(directory)?;
        let size = segment_size(&options);
        segment::create(&*disk, directory, FIRST_SEGMENT, size, options.log_id)?;
        let (wal, _empty) = Self::start(disk, directory, options, lock)?;
        Ok(wal)
    }

    fn open_on(
        disk: Arc<dyn Disk>,
        directory: &Path,
        options: WalOptions,
    ) -> Result<(Self, RecoveredLog), WalError> {
        if !directory.is_dir() {
            return Err(WalError::Missing { directory: directory.to_owned() });
        }
        let lock = DirectoryLock::acquire(directory)?;
        Self::start(disk, directory, options, lock)
    }

    fn start(
        disk: Arc<dyn Disk>,
        directory: &Path,
        options: WalOptions,
        lock: DirectoryLock,
    ) -> Result<(Self, RecoveredLog), WalError> {
        durable::remove_unfinished(directory).map_err(|error| WalError::io("clean up", directory, error))?;
        let recovery = recovery::recover(&*disk, directory, options.log_id, options.watermark.as_ref())?;
        let stats = Arc::new(WalStats::default());
        let (queue, received) = mpsc::channel();
        let inbox = SubmissionQueue::new(received);
        #[cfg(test)]
        let by_hand = options.by_hand.clone();
        let (writer, recovered) = continue_from(recovery, disk, directory, options, lock, inbox, &stats)?;
        #[cfg(test)]
        if let Some(by_hand) = &by_hand {
            by_hand.attach_writer(writer);
            let by_hand = Some(Arc::clone(by_hand));
            return Ok((Self { queue: Some(queue), thread: None, stats, by_hand }, recovered));
        }
        let thread = thread::Builder::new()
            .name("wal".into())
            .spawn(move || writer.run())
            .map_err(|error| WalError::io("start a thread for", directory, error))?;
        let wal = Self {
            queue: Some(queue),
            thread: Some(thread),
            stats,
            #[cfg(test)]
            by_hand,
        };
        Ok((wal, recovered))
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        if let Err(error) = self.shutdown() {
            tracing::error!(%error, "the log was dropped after it had failed");
        }
    }
}

/// Splits the recovery result into a writer and the contents returned to the caller.
fn continue_from(
    recovery: Recovery,
    disk: Arc<dyn Disk>,
    directory: &Path,
    options: WalOptions,
    lock: DirectoryLock,
    inbox: SubmissionQueue,
    stats: &Arc<WalStats>,
) -> Result<(Writer, RecoveredLog), WalError> {
    let Recovery { replay, mut used, offset, prepared } = recovery;
    let segment = used.pop().expect("a recovered log has an active segment");
    let active = ActiveSegment { file: open_segment(directory, segment.number)?, segment, offset };
    let ready = match prepared {
        Some((number, size)) => {
            Some(PreallocatedSegment { number, size, file: open_segment(directory, number)? })
        }
        None => None,
    };
    let maker =
        SegmentFactory { disk: Arc::clone(&disk), directory: directory.to_owned(), log_id: options.log_id };
    let group = replay.group.unwrap_or(0);
    stats.set_segments(used.len() + 1);
    let recovered = RecoveredLog {
        vote: replay.state.vote.clone(),
        committed: replay.state.committed.clone(),
        purged: replay.state.purged.clone(),
        entries: replay.entries.into(),
        group,
    };
    let writer = Writer {
        directory: directory.to_owned(),
        log_id: options.log_id,
        segment_bytes: segment_size(&options),
        inbox,
        disk,
        observer: options.on_sync,
        watermark: options.watermark,
        stats: Arc::clone(stats),
        preparer: Preallocator::start(maker, Arc::clone(stats), ready)?,
        active,
        older: used.into(),
        planned: replay.state.span,
        state: replay.state,
        group,
        held: Vec::new(),
        failure: None,
        buffer: Vec::new(),
        _lock: lock,
    };
    Ok((writer, recovered))
}

fn open_segment(directory: &Path, number: u64) -> Result<File, WalError> {
    let path = segment::path(directory, number);
    File::options().read(true).write(true).open(&path).map_err(|error| WalError::io("open", &path, error))
}

fn segment_size(options: &WalOptions) -> usize {
    options.segment_bytes.max(MIN_SEGMENT_BYTES).next_multiple_of(SECTOR)
}

/// Removes segments left by an interrupted [`Wal::create`]. Fails if any contains data.
fn remove_unused(directory: &Path) -> Result<(), WalError> {
    for number in segment::list(directory)? {
        let path = segment::path(directory, number);
        let bytes = fs::read(&path).map_err(|error| WalError::io("read", &path, error))?;
        if tail::end_of_written(&bytes) > SEGMENT_HEADER {
            return Err(WalError::AlreadyStarted { directory: directory.to_owned() });
        }
        segment::remove(directory, number)?;
    }
    Ok(())
}
