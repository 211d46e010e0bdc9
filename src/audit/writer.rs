//! The journal's writer, which appends records from the Raft log and missing records fetched from peers.
use super::{
    archive::ArchiveBatch,
    checkpoint::JournalCheckpoint,
    error::OpenError,
    journal::{JournalChunk, JournalConfig, Progress, Shared, WriterMessage},
    open::OpenJournal,
    record::{AppliedEntry, AuditOutcome, QueuedCommand},
};
use crate::storage::journal::{JournalDirectory, JournalError};
use ringfence_audit::Origin;
use ringfence_core::Request;
use std::{
    collections::VecDeque,
    mem,
    path::Path,
    sync::{Arc, PoisonError, atomic::Ordering, mpsc},
    thread,
    time::Duration,
};
use tokio::sync::oneshot;

/// Pause between batches. No request waits for the journal, and waking the thread for every record would add
/// to request latency.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of messages per batch.
const MAX_BATCH_SIZE: usize = 4096;

/// The position of the replicated state at startup.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StartPosition {
    /// The cluster incarnation.
    pub(crate) origin: Origin,
    /// The last applied log index. A journal that ends earlier is missing records.
    pub(crate) applied: u64,
}

pub(super) struct Writer {
    directory: JournalDirectory,
    config: JournalConfig,
    shared: Arc<Shared>,
    open: Option<OpenJournal>,
    /// Whether the cluster's bootstrap has been applied. No node records requests rejected before it.
    has_begun: bool,
    /// The log index up to which the journal is complete.
    log_index: u64,
    lacks_through: Option<u64>,
    /// Messages deferred until the missing records have been fetched.
    held: VecDeque<WriterMessage>,
    /// Results for fetched chunks, sent once their records are readable.
    senders: Vec<(oneshot::Sender<bool>, bool)>,
}

impl Writer {
    pub(super) fn open(
        directory: &Path,
        config: JournalConfig,
        start: Option<StartPosition>,
        shared: Arc<Shared>,
    ) -> Result<Self, OpenError> {
        let mut writer = Self {
            directory: JournalDirectory::new(directory),
            config,
            shared,
            open: None,
            has_begun: start.is_some(),
            log_index: 0,
            lacks_through: None,
            held: VecDeque::new(),
            senders: Vec::new(),
        };
        let failed = |error| OpenError::of(directory, error);
        let saved = JournalCheckpoint::load(directory).map_err(failed)?;
        // Without a state, the log is replayed from its first entry, which supplies the origin.
        let saved = saved.filter(|saved| start.is_none_or(|start| start.origin == saved.origin));
        if let Some(StartPosition { applied, .. }) = start.filter(|_| saved.is_none()) {
            // Continuing would delete these segments, which may be the only copy.
            if writer.directory.has_segments().map_err(failed)? {
                return Err(failed(JournalCheckpoint::missing(directory)));
            }
            tracing::warn!(directory = %directory.display(), applied, "no local journal found; fetching it from a peer");
        }
        if let Some(point) = saved.or(start.map(|start| JournalCheckpoint::empty(start.origin, 0))) {
            let open = OpenJournal::resume(&writer.directory, &writer.config, point).map_err(failed)?;
            if !open.key_matches() {
                return Err(OpenError::OtherKey(directory.to_owned()));
            }
            writer.open = Some(open);
            writer.log_index = point.log_index;
        }
        writer.lacks_through = start.map(|start| start.applied).filter(|applied| writer.log_index < *applied);
        writer.publish();
        Ok(writer)
    }

    pub(super) fn run(mut self, items: &mpsc::Receiver<WriterMessage>) {
        let shared = Arc::clone(&self.shared);
        lower_thread_priority();
        // If this thread panics, wake the tasks that are waiting for queue capacity.
        let _fails = FailOnDrop(&shared);
        while let Ok(first) = items.recv() {
            if self
                .process_batch(std::iter::once(first).chain(items.try_iter().take(MAX_BATCH_SIZE)))
                .is_err()
            {
                return;
            }
            if !shared.closed.load(Ordering::Relaxed) {
                thread::sleep(BATCH_INTERVAL);
            }
        }
        if let Err(error) = self.checkpoint() {
            tracing::warn!(%error, "failed to checkpoint the audit journal; its tail will be rewritten at the next start");
        }
    }

    /// Processes a batch of messages and publishes the result to readers.
    pub(super) fn process_batch(
        &mut self,
        items: impl Iterator<Item = WriterMessage>,
    ) -> Result<(), JournalError> {
        let dealt_with = self.handle_all(items);
        if let Err(error) = &dealt_with {
            if !self.shared.closed.load(Ordering::Relaxed) {
                tracing::error!(%error, "failed to write the audit journal; the node must stop");
            }
            self.shared.fail();
        }
        dealt_with
    }

    fn handle_all(&mut self, items: impl Iterator<Item = WriterMessage>) -> Result<(), JournalError> {
        let mut weight = 0;
        for item in items {
            weight += self.handle(item)?;
        }
        if self.open.as_ref().is_some_and(OpenJournal::has_full_segments) && self.lacks_through.is_none() {
            self.checkpoint()?;
        } else if let Some(open) = &mut self.open {
            open.write()?;
        }
        self.publish();
        self.shared.release_capacity(weight);
        for (sender, was_of_use) in self.senders.drain(..) {
            // The caller may have stopped waiting.
            sender.send(was_of_use).ok();
        }
        Ok(())
    }

    /// Processes a message and returns the queue capacity released, in bytes.
    fn handle(&mut self, item: WriterMessage) -> Result<usize, JournalError> {
        match item {
            WriterMessage::Applied(_) | WriterMessage::Ended(_) | WriterMessage::Barrier(_)
                if self.lacks_through.is_some() =>
            {
                self.held.push_back(item);
            }
            WriterMessage::Applied(applied) => {
                let weight = applied.estimated_bytes();
                self.record(applied)?;
                return Ok(weight);
            }
            WriterMessage::Ended(ended) => {
                let weight = ended.estimated_bytes();
                self.archive(&ended)?;
                return Ok(weight);
            }
            WriterMessage::Barrier(durable) => {
                if let Some(open) = &mut self.open {
                    open.record_snapshot();
                }
                self.checkpoint()?;
                durable.send(()).ok();
            }
            WriterMessage::Replaced { origin, through, durable } => {
                return self.prepare_snapshot_install(origin, through, durable);
            }
            WriterMessage::Fetched { after, through, part, taken } => {
                let (was_of_use, weight) = self.append_chunk(after, through, part)?;
                self.senders.push((taken, was_of_use));
                return Ok(weight);
            }
        }
        Ok(0)
    }

    fn record(&mut self, mut applied: AppliedEntry) -> Result<(), JournalError> {
        let log_index = applied.log_index;
        let command = applied.command.take().and_then(QueuedCommand::into_command);
        if let Some(Request::Genesis(genesis)) = command.as_ref().map(|command| &command.request)
            && matches!(applied.came, AuditOutcome::Done { .. })
        {
            self.ensure_origin(Origin { cluster: genesis.cluster, incarnation: genesis.incarnation })?;
            self.has_begun = true;
        }
        if log_index <= self.log_index {
            // The entry is being replayed after a restart.
            return Ok(());
        }
        // After a restart, the journal can be open before replay reaches the bootstrap entry.
        if let (true, Some(command), Some(open)) = (self.has_begun, command, &mut self.open) {
            open.record(&self.shared, command, applied)?;
        }
        self.log_index = log_index;
        Ok(())
    }

    /// Archives an entry's evicted operations, unless they are already archived.
    fn archive(&mut self, ended: &ArchiveBatch) -> Result<(), JournalError> {
        if ended.log_index > self.log_index {
            if let Some(open) = &mut self.open {
                open.archive(&self.shared, ended)?;
            }
            self.log_index = ended.log_index;
        }
        Ok(())
    }

    /// Creates a new journal unless the current one has this origin.
    fn ensure_origin(&mut self, origin: Origin) -> Result<(), JournalError> {
        if self.open.as_ref().is_some_and(|open| open.origin() == origin) {
            return Ok(());
        }
        self.shared.cancel_compression();
        let (directory, config) = (&self.directory, &self.config);
        self.open =
            Some(self.shared.retry_while_disk_full(|| OpenJournal::create(directory, config, origin))?);
        self.log_index = 0;
        Ok(())
    }

    /// Syncs the journal, saves a checkpoint, and deletes expired segments that have no readers.
    fn checkpoint(&mut self) -> Result<(), JournalError> {
        let Some(open) = &mut self.open else { return Ok(()) };
        open.checkpoint(&self.shared, self.log_index)?;
        // Publish before deleting, so that new readers do not see the retired segments.
        self.publish();
        self.open.iter_mut().for_each(OpenJournal::remove_unreferenced);
        Ok(())
    }

    fn prepare_snapshot_install(
        &mut self,
        origin: Origin,
        through: u64,
        durable: oneshot::Sender<()>,
    ) -> Result<usize, JournalError> {
        self.ensure_origin(origin)?;
        self.has_begun = true;
        self.checkpoint()?;
        if self.log_index < through {
            self.lacks_through = Some(through);
        }
        // The caller must see that records are missing as soon as it is notified.
        self.publish();
        durable.send(()).ok();
        let mut weight = 0;
        // All deferred entries precede the snapshot, so their records will be fetched.
        for item in self.held.drain(..) {
            match item {
                WriterMessage::Applied(applied) => weight += applied.estimated_bytes(),
                WriterMessage::Ended(ended) => weight += ended.estimated_bytes(),
                // The log that this sync protects is compacted anyway when the snapshot is installed.
                WriterMessage::Barrier(durable) => drop(durable.send(())),
                WriterMessage::Replaced { .. } | WriterMessage::Fetched { .. } => {}
            }
        }
        Ok(weight)
    }

    /// Appends a fetched chunk, verifying the hash chain. Returns whether it was accepted and the queue
    /// capacity released, in bytes.
    fn append_chunk(
        &mut self,
        after: u64,
        through: u64,
        part: JournalChunk,
    ) -> Result<(bool, usize), JournalError> {
        // A response to an outdated request could report a different range as complete.
        let (Some(open), true) = (&mut self.open, self.lacks_through == Some(through)) else {
            return Ok((false, 0));
        };
        if open.size() != after {
            return Ok((false, 0));
        }
        let JournalChunk { begins, links, complete } = part;
        if let (Some((number, beginning)), Some((_, first))) = (begins, links.first())
            && !open.restart_from(&self.shared, number, &beginning, first.len())?
        {
            tracing::warn!("a peer sent a journal segment with an invalid preamble");
            return Ok((false, 0));
        }
        let mut follows = true;
        for (log_index, encoded) in &links {
            follows = open.add_encoded(&self.shared, *log_index, encoded)?;
            if !follows {
                tracing::warn!("a peer sent records that do not chain to the local journal");
                break;
            }
            // The next chunk may contain more records of the same entry.
            self.log_index = self.log_index.max(open.last_log_index().saturating_sub(1));
        }
        if !(follows && complete) {
            self.checkpoint()?;
            return Ok((follows && !links.is_empty(), 0));
        }
        open.complete_entry();
        tracing::info!(through, records = open.size(), "the journal is complete");
        self.log_index = through;
        self.lacks_through = None;
        self.checkpoint()?;
        let mut weight = 0;
        for item in mem::take(&mut self.held) {
            weight += self.handle(item)?;
        }
        Ok((true, weight))
    }

    /// Publishes the current view and progress to readers.
    fn publish(&mut self) {
        let mut progress =
            Progress { log_index: self.log_index, lacks_through: self.lacks_through, ..Progress::default() };
        if let Some(open) = &mut self.open {
            (progress.size, progress.uncovered) = (open.size(), open.uncovered());
            (progress.covered, progress.is_head_due) = (open.covered(), open.is_head_due());
            progress.settled_segment = open.settled_segment();
            let mut view = self.shared.view.write().unwrap_or_else(PoisonError::into_inner);
            // Drop the old view first, so that the index can be extended without a copy.
            *view = None;
            *view = Some(open.view(self.log_index));
        }
        self.shared.progress.send_replace(progress);
    }
}

/// Lowers this thread's priority in favour of request handling. Under contention it still gets about a
/// quarter of a CPU.
fn lower_thread_priority() {
    if let Err(error) = ringfence_platform::lower_thread_priority(5) {
        tracing::debug!(%error, "failed to lower the priority of the journal writer thread");
    }
}

/// Records the journal as failed when the writer thread exits for any reason.
struct FailOnDrop<'a>(&'a Shared);

impl Drop for FailOnDrop<'_> {
    fn drop(&mut self) {
        self.0.fail();
    }
}
