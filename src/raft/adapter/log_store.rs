//! openraft log storage backed by the write-ahead log.
//!
//! All unpurged entries are also held in memory, so that appended entries are immediately readable and
//! replication does no file I/O on the Raft thread. Snapshots limit their number.
use super::{
    format::{decode, encode},
    types::{Entry, LogId, TypeConfig, Vote},
};
use crate::{
    raft::disk::LogBytes,
    storage::log::{Durability, Record, Wal, WalError},
};
use openraft::{
    EntryPayload, OptionalSend, RaftLogReader, RaftTypeConfig,
    storage::{IOFlushed, LogState, RaftLogStorage},
};
use ringfence_protocol::planted::{self, Bug};
use std::{
    collections::VecDeque,
    fmt::Debug,
    io, mem,
    ops::{Bound, RangeBounds},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// The in-memory copy of the log.
#[derive(Debug, Default)]
struct LogCache {
    entries: VecDeque<Entry>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    /// Whether `committed` has changed since it was last written to disk.
    is_committed_new: bool,
    purged: Option<LogId>,
    /// Approximate on-disk size of the entries, in bytes.
    bytes: u64,
}

/// On-disk overhead per command: the record header and a share of a commit record.
pub(crate) const RECORD_OVERHEAD_BYTES: u64 = 128;

/// Size limit of one append request. A single larger entry is sent alone.
const MAX_APPEND_BYTES: u64 = 512 << 10;

/// Estimates an entry's on-disk size. Never underestimates commands; Raft-internal entries are too rare to
/// matter.
fn estimated_size(entry: &Entry) -> u64 {
    let payload = match &entry.payload {
        EntryPayload::Normal(payload) => payload.0.len() as u64,
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    payload + RECORD_OVERHEAD_BYTES
}

impl LogCache {
    fn push(&mut self, entry: Entry) {
        self.bytes += estimated_size(&entry);
        self.entries.push_back(entry);
    }

    fn remove(&mut self, range: impl RangeBounds<usize>) {
        let gone: u64 = self.entries.drain(range).map(|entry| estimated_size(&entry)).sum();
        self.bytes -= gone;
    }

    /// Returns the index of the first entry in memory, or the next index if there is none.
    fn first_index(&self) -> u64 {
        match (self.entries.front(), self.purged) {
            (Some(entry), _) => entry.log_id.index,
            (None, Some(purged)) => purged.index + 1,
            (None, None) => 0,
        }
    }

    fn last_log_id(&self) -> Option<LogId> {
        self.entries.back().map(|entry| entry.log_id).or(self.purged)
    }

    /// Returns the number of in-memory entries before `index`.
    fn position(&self, index: u64) -> usize {
        let ahead = usize::try_from(index.saturating_sub(self.first_index())).unwrap_or(usize::MAX);
        ahead.min(self.entries.len())
    }

    fn range(&self, range: &impl RangeBounds<u64>) -> Vec<Entry> {
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        let (start, end) = (self.position(start), self.position(end));
        self.entries.range(start..end.max(start)).cloned().collect()
    }
}

/// The log of one node.
#[derive(Clone)]
pub(crate) struct LogStore {
    mirror: Arc<Mutex<LogCache>>,
    wal: Arc<Wal>,
}

/// A handle for querying the size of the log.
pub(crate) struct LogView(Arc<Mutex<LogCache>>);

impl LogView {
    fn mirror(&self) -> MutexGuard<'_, LogCache> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LogBytes for LogView {
    fn bytes(&self) -> u64 {
        self.mirror().bytes
    }

    fn bytes_after(&self, index: u64) -> u64 {
        let mirror = self.mirror();
        let behind = mirror.position(index.saturating_add(1));
        mirror.entries.range(behind..).map(estimated_size).sum()
    }

    fn last_beyond(&self, keep: u64) -> Option<u64> {
        let mirror = self.mirror();
        let mut bytes = 0;
        let beyond = mirror.entries.iter().rev().find(|entry| {
            bytes += estimated_size(entry);
            bytes > keep
        });
        beyond.map(|entry| entry.log_id.index)
    }
}

impl LogStore {
    /// Creates a store from an open write-ahead log and its recovered records.
    ///
    /// # Errors
    /// Fails if a record has a valid checksum but cannot be decoded, which indicates another version or a
    /// bug.
    pub(crate) fn new(wal: Wal, recovered: &crate::storage::log::RecoveredLog) -> io::Result<Self> {
        let mut mirror = LogCache::default();
        if let Some(vote) = &recovered.vote {
            mirror.vote = Some(decode("the vote", vote)?);
        }
        if let Some((_, purged)) = &recovered.purged {
            mirror.purged = Some(decode("the purge point", purged)?);
        }
        for (_, bytes) in &recovered.entries {
            mirror.push(decode("an entry", bytes)?);
        }
        if let Some(committed) = &recovered.committed {
            let committed: LogId = decode("the commit point", committed)?;
            // The commit index is not fsynced separately, so ignore it if it points past the end of the log.
            mirror.committed = Some(committed).filter(|committed| Some(*committed) <= mirror.last_log_id());
        }
        Ok(Self { mirror: Arc::new(Mutex::new(mirror)), wal: Arc::new(wal) })
    }

    /// Returns a handle for monitoring the log's size. The handle does not keep the log open.
    pub(crate) fn view(&self) -> LogView {
        LogView(Arc::clone(&self.mirror))
    }

    fn mirror(&self) -> MutexGuard<'_, LogCache> {
        self.mirror.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Submits records and waits until they are durable.
    async fn write(&self, records: Vec<Record>) -> io::Result<()> {
        let (done, durable) = tokio::sync::oneshot::channel();
        self.wal.submit(
            records,
            Durability::Sync,
            Box::new(move |result| {
                // The receiver is dropped only during shutdown.
                done.send(result).ok();
            }),
        );
        durable.await.map_err(|_| io::Error::other("the log was closed"))?.map_err(to_io)
    }
}

fn to_io(error: WalError) -> io::Error {
    io::Error::other(error)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        Ok(self.mirror().range(&range))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let mut entries = self.mirror().range(&(start..end));

        let mut bytes = 0;
        let fitting = entries
            .iter()
            .take_while(|entry| {
                bytes += estimated_size(entry);
                bytes <= MAX_APPEND_BYTES
            })
            .count();
        entries.truncate(fitting.max(1));
        Ok(entries)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.mirror().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let mirror = self.mirror();
        Ok(LogState { last_purged_log_id: mirror.purged, last_log_id: mirror.last_log_id() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.write(vec![Record::Vote(encode(vote)?)]).await?;
        self.mirror().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        // This is only a hint for the next start, so write it with the next entries instead of waking the
        // writer.
        let mut mirror = self.mirror();
        mirror.is_committed_new |= committed.is_some();
        mirror.committed = committed.or(mirror.committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.mirror().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = <TypeConfig as RaftTypeConfig>::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut records = Vec::new();
        {
            let mut mirror = self.mirror();
            if mem::take(&mut mirror.is_committed_new)
                && let Some(committed) = &mirror.committed
            {
                records.push(Record::Committed(encode(committed)?));
            }
            for entry in entries {
                records.push(Record::Entry { index: entry.log_id.index, bytes: encode(&entry)? });
                mirror.push(entry);
            }
        }
        let durability = if planted::has(Bug::AckBeforeFsync) { Durability::Lazy } else { Durability::Sync };
        self.wal.submit(
            records,
            durability,
            Box::new(move |result| callback.io_completed(result.map_err(to_io))),
        );
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let from_index = last_log_id.map_or(0, |log_id| log_id.index + 1);
        {
            let mut mirror = self.mirror();
            let keep = mirror.position(from_index);
            mirror.remove(keep..);
        }
        self.write(vec![Record::Truncate { from_index }]).await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        {
            let mut mirror = self.mirror();
            let gone = mirror.position(log_id.index + 1);
            mirror.remove(..gone);
            mirror.purged = Some(log_id).max(mirror.purged);
        }
        self.write(vec![Record::Purge { upto_index: log_id.index, bytes: encode(&log_id)? }]).await
    }
}
