//! The handle to the journal's writer thread.
//!
//! The state machine queues applied entries without waiting for them to be written. When the queue reaches
//! its memory limit, applying blocks, and so do all responses. A full disk therefore costs availability but
//! never loses records.
use super::{
    archive::ArchiveBatch,
    changes::ChangeCipher,
    error::OpenError,
    record::AppliedEntry,
    view::View,
    writer::{StartPosition, Writer},
};
use crate::{config::JournalRetention, storage::journal::JournalError};
use ringfence_audit::{AuditKey, FieldKey, Origin};
use serde::{Deserialize, Serialize};
use std::{
    fmt, io,
    path::Path,
    sync::{
        Arc, Mutex, PoisonError, RwLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
        mpsc,
    },
    thread::{self, JoinHandle},
    time::Duration,
};
use tokio::sync::{Notify, oneshot, watch};

/// Approximate limit of the write queue, in bytes. Matches what the Raft log accepts on a nearly full disk.
const MAX_QUEUED_BYTES: usize = 64 << 20;

/// Retry interval while the disk is full.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(200);

/// The configuration of a node's journal.
#[derive(Debug, Clone)]
pub struct JournalConfig {
    /// The encryption key. Must be the same on all nodes.
    pub key: AuditKey,
    /// The retention limits. `None` retains records forever.
    pub keep: Option<JournalRetention>,
}

impl Default for JournalConfig {
    /// Returns a configuration with no secret key and unlimited retention.
    fn default() -> Self {
        Self { key: AuditKey::OPEN, keep: None }
    }
}

/// A chunk of the journal, sent to a peer that is missing it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JournalChunk {
    /// The segment's number and preamble, if the receiver must start its journal at this segment.
    pub(crate) begins: Option<(u64, Vec<u8>)>,
    /// The records, each with its log index.
    pub(crate) links: Vec<(u64, Vec<u8>)>,
    /// Whether this chunk completes the requested range.
    pub(crate) complete: bool,
}

/// A message to the writer thread.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "the large variant is the usual one")]
pub(super) enum WriterMessage {
    /// An entry was applied.
    Applied(AppliedEntry),
    /// An applied entry evicted operations from memory.
    Ended(ArchiveBatch),
    /// Requests a notification once all earlier messages are durable.
    Barrier(oneshot::Sender<()>),
    /// A snapshot is replacing the state. Existing records are synced, and the rest up to `through` must be
    /// fetched from a peer.
    Replaced { origin: Origin, through: u64, durable: oneshot::Sender<()> },
    /// A fetched chunk and the range that was requested. `taken` reports whether it was accepted.
    Fetched { after: u64, through: u64, part: JournalChunk, taken: oneshot::Sender<bool> },
}

/// The progress of this node's journal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The log index up to which the journal is complete.
    pub(crate) log_index: u64,
    /// Number of records.
    pub(crate) size: u64,
    /// Number of records covered by a signed tree head.
    pub(crate) covered: u64,
    /// Number of uncovered records, excluding tree heads.
    pub(crate) uncovered: u64,
    /// Whether the uncovered records include a milestone.
    pub(crate) is_head_due: bool,
    /// The log index up to which records must be fetched from a peer.
    pub(crate) lacks_through: Option<u64>,
    /// The segment at which a restart resumes. Earlier ones are full and durable.
    pub(crate) settled_segment: u64,
}

#[derive(Debug, Default)]
pub(super) struct Shared {
    waiting: AtomicUsize,
    room: Notify,
    failed: AtomicBool,
    pub(super) closed: AtomicBool,
    /// Whether the disk is full.
    full: AtomicBool,
    /// Whether the task that fetches missing records has started.
    fetched: AtomicBool,
    /// Whether the local records differ from a tree head signed by another node.
    pub(super) differs: AtomicBool,
    pub(super) resets: Mutex<u64>,
    pub(super) progress: watch::Sender<Progress>,
    pub(super) view: RwLock<Option<View>>,
}

impl Shared {
    /// Releases the queue capacity of processed messages.
    pub(super) fn release_capacity(&self, bytes: usize) {
        self.waiting.fetch_sub(bytes, Ordering::Relaxed);
        self.room.notify_waiters();
    }

    /// Runs `work`, retrying while the disk is full, until the journal is closed.
    pub(super) fn retry_while_disk_full<T>(
        &self,
        mut work: impl FnMut() -> Result<T, JournalError>,
    ) -> Result<T, JournalError> {
        loop {
            match work() {
                Err(error @ JournalError::DiskFull { .. }) if !self.closed.load(Ordering::Relaxed) => {
                    if !self.full.swap(true, Ordering::Relaxed) {
                        tracing::warn!(%error, "the audit journal is waiting for disk space");
                    }
                    thread::sleep(FULL_DISK_PAUSE);
                }
                other => {
                    self.full.store(false, Ordering::Relaxed);
                    return other;
                }
            }
        }
    }

    /// Records the journal as failed, which stops the state machine.
    pub(super) fn fail(&self) {
        self.failed.store(true, Ordering::Relaxed);
        self.room.notify_waiters();
    }

    fn is_queue_full(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > MAX_QUEUED_BYTES
    }

    fn is_missing_records(&self) -> bool {
        self.progress.borrow().lacks_through.is_some()
    }

    /// Returns whether waiting for capacity would deadlock. A starting node does not fetch missing records
    /// until it has replayed its log.
    fn would_deadlock(&self) -> bool {
        self.is_missing_records() && !self.fetched.load(Ordering::Relaxed)
    }
}

/// The journal of one node. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Journal {
    /// Whether no secret key is configured.
    is_open: bool,
    field_key: Arc<FieldKey>,
    change_cipher: Arc<ChangeCipher>,
    pub(super) shared: Arc<Shared>,
    writer: Arc<Mutex<Option<WriterHandle>>>,
}

/// A handle to the writer.
enum WriterHandle {
    /// The channel to the writer thread and its join handle.
    Thread(mpsc::Sender<WriterMessage>, JoinHandle<()>),
    /// Writes synchronously, for deterministic simulation.
    #[cfg(test)]
    Here(Box<Writer>),
}

impl fmt::Debug for WriterHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Way")
    }
}

impl Journal {
    /// Opens the journal in `directory` and starts its writer thread. If `start` is `None`, the journal begins
    /// with the cluster's first command.
    ///
    /// # Errors
    /// Fails if the journal is corrupt or was encrypted with a different key.
    pub(crate) fn open(
        directory: &Path,
        config: JournalConfig,
        start: Option<StartPosition>,
    ) -> Result<Self, OpenError> {
        let (is_open, shared) = (config.key == AuditKey::OPEN, Arc::new(Shared::default()));
        let field_key = Arc::new(config.key.field_key());
        let change_cipher = Arc::new(ChangeCipher::new(&config.key));
        let writer = Writer::open(directory, config, start, Arc::clone(&shared))?;
        #[cfg(test)]
        if crate::simulated::is_active() {
            let writer = Arc::new(Mutex::new(Some(WriterHandle::Here(Box::new(writer)))));
            return Ok(Self { is_open, field_key, change_cipher, shared, writer });
        }
        let (sender, items) = mpsc::channel();
        let thread = thread::Builder::new()
            .name("journal".to_owned())
            .spawn(move || writer.run(&items))
            .map_err(|error| OpenError::Files(JournalError::io("start a thread for", directory, error)))?;
        Ok(Self {
            is_open,
            field_key,
            change_cipher,
            shared,
            writer: Arc::new(Mutex::new(Some(WriterHandle::Thread(sender, thread)))),
        })
    }

    pub(crate) fn field_key(&self) -> &FieldKey {
        &self.field_key
    }

    pub(crate) fn change_cipher(&self) -> &ChangeCipher {
        &self.change_cipher
    }

    /// Returns whether records can be read without a secret key.
    pub(crate) const fn is_keyless(&self) -> bool {
        self.is_open
    }

    /// Returns whether the journal is complete, with no records to fetch from a peer.
    pub(crate) fn is_complete(&self) -> bool {
        !self.shared.is_missing_records()
    }

    fn send(&self, item: WriterMessage) {
        match &mut *self.writer.lock().unwrap_or_else(PoisonError::into_inner) {
            // A thread that has exited has set the failure flag, and waiters see their reply channel close.
            Some(WriterHandle::Thread(items, _)) => drop(items.send(item)),
            #[cfg(test)]
            Some(WriterHandle::Here(writer)) => drop(writer.process_batch(std::iter::once(item))),
            None => {}
        }
    }

    /// Queues an applied entry. Never blocks; see [`Self::wait_for_capacity`] for backpressure.
    pub(crate) fn record(&self, applied: AppliedEntry) {
        self.shared.waiting.fetch_add(applied.estimated_bytes(), Ordering::Relaxed);
        self.send(WriterMessage::Applied(applied));
    }

    /// Queues evicted operations for archiving. Never blocks.
    pub(crate) fn archive(&self, ended: ArchiveBatch) {
        self.shared.waiting.fetch_add(ended.estimated_bytes(), Ordering::Relaxed);
        self.send(WriterMessage::Ended(ended));
    }

    /// Returns whether the writer is running and its queue is not full.
    pub(crate) fn has_capacity(&self) -> bool {
        !self.shared.failed.load(Ordering::Relaxed) && !self.shared.is_queue_full()
    }

    /// Waits until the queue has capacity for the next entry.
    ///
    /// # Errors
    /// Fails if the writer has failed. The node must then stop.
    pub(crate) async fn wait_for_capacity(&self) -> io::Result<()> {
        loop {
            // Create the future before checking, so that a concurrent `notify_waiters` is not missed.
            let freed = self.shared.room.notified();
            if self.shared.failed.load(Ordering::Relaxed) {
                return Err(io::Error::other("the audit journal cannot be written; check this node's log"));
            }
            if !self.shared.is_queue_full() || self.shared.would_deadlock() {
                return Ok(());
            }
            freed.await;
        }
    }

    /// Returns whether applying is blocked because both the disk and the queue are full.
    pub(crate) fn is_stalled(&self) -> bool {
        self.waits_for_space() && self.shared.is_queue_full()
    }

    /// Returns whether the writer is waiting for disk space.
    pub(crate) fn waits_for_space(&self) -> bool {
        self.shared.full.load(Ordering::Relaxed)
    }

    /// Returns whether applying is blocked because the queue filled up while records are missing.
    pub(crate) fn waits_for_records(&self) -> bool {
        self.shared.is_missing_records() && self.shared.is_queue_full()
    }

    /// Signals that the task that fetches missing records has started.
    pub(crate) fn begin_fetching(&self) {
        self.shared.fetched.store(true, Ordering::Relaxed);
    }

    /// Makes all previously queued records durable. The receiver resolves when they are, or closes on
    /// failure.
    pub(crate) fn sync_for_snapshot(&self) -> oneshot::Receiver<()> {
        let (response, durable) = oneshot::channel();
        self.send(WriterMessage::Barrier(response));
        durable
    }

    /// Prepares to install a snapshot at `through`. Missing records up to that index must be fetched from a
    /// peer. The receiver resolves once this would survive a restart.
    pub(crate) fn prepare_snapshot_install(&self, origin: Origin, through: u64) -> oneshot::Receiver<()> {
        let (response, durable) = oneshot::channel();
        self.send(WriterMessage::Replaced { origin, through, durable: response });
        durable
    }

    /// Queues a chunk fetched for the range from record `after` to log index `through`. The receiver reports
    /// whether it was accepted.
    pub(crate) fn submit_chunk(
        &self,
        after: u64,
        through: u64,
        part: JournalChunk,
    ) -> oneshot::Receiver<bool> {
        let (taken, was_of_use) = oneshot::channel();
        self.send(WriterMessage::Fetched { after, through, part, taken });
        was_of_use
    }

    /// Subscribes to the journal's progress.
    pub(crate) fn progress(&self) -> watch::Receiver<Progress> {
        self.shared.progress.subscribe()
    }

    /// Returns a read view, or `None` if the journal has not started.
    pub(crate) fn view(&self) -> Option<View> {
        self.shared.view.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns whether the records differ from those the leader signed. If so, they must not be served.
    pub(crate) fn has_diverged(&self) -> bool {
        self.shared.differs.load(Ordering::Relaxed)
    }

    /// Syncs the queued records and joins the writer thread. Blocks, but does not wait for disk space.
    pub(crate) fn close(&self) {
        let writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner).take();
        // Simulated nodes stop by losing power, without a flush.
        let Some(WriterHandle::Thread(items, thread)) = writer else { return };
        self.shared.closed.store(true, Ordering::Relaxed);
        self.shared.cancel_compression();
        drop(items);
        if thread.join().is_err() {
            tracing::error!("the journal writer thread panicked");
        }
    }
}
