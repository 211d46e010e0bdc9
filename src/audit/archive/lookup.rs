//! Lookups of archive entries by key, and the task that keeps their index current.
use super::{Archive, WRITE_TIMEOUT, key_tree::KeyTree, stored};
use crate::audit::{FindError, View};
use ringfence_core::{ArchiveEntry, ArchiveLookup, LookupKey, limits};
use std::{
    io, mem,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::spawn_blocking,
    time::{sleep, timeout},
};

/// Interval between compactions, and between tries to open the index.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the number of new records that triggers indexing. In a busy cluster their entries are still cached, so no
/// lookup waits for them.
fn batch_records() -> u64 {
    limits::cached_operations() as u64 / 4
}

/// A restart reads all segments since the last flush. Large jobs have few keys, which alone would rarely cause one.
const SEGMENTS_PER_FLUSH: u64 = 64;

/// After a restart, the state retains expired records until it has replayed their expiry.
const TRIES_BEFORE_REPORT: u64 = 20;

/// Maximum number of queued lookups. Further requests wait.
const QUEUE_CAPACITY: usize = 1024;

type FirstRetained<'a> = dyn Fn() -> u64 + Sync + 'a;
/// Keys, and the channel for the sequence numbers found.
type Query = (Vec<LookupKey>, oneshot::Sender<Vec<u64>>);
/// The queue of the open index, and the sequence number up to which the index is complete.
pub(super) type KeyIndex = watch::Sender<Option<(mpsc::Sender<Query>, u64)>>;

impl Archive {
    /// Finds the entries for `keys` among the records with these sequence numbers, and possibly others.
    pub(crate) async fn lookup(
        &self,
        keys: Vec<LookupKey>,
        numbers: Range<u64>,
    ) -> Result<ArchiveLookup, FindError> {
        let Range { start, end } = numbers;
        if end <= 1 {
            // No record is on disk, so there is no index to wait for.
            return Ok(ArchiveLookup { keys, ..ArchiveLookup::default() });
        }
        let (numbers, through) = self.find_numbers(&keys, end).await?;
        let mut found = Vec::new();
        for number in numbers {
            found.extend(self.entries(number..number + 1, u64::MAX).await?);
        }
        // Checked last, because a segment may be removed meanwhile. Its keys would look unused.
        if start < end && !self.journal.view().is_some_and(|view| view.reaches_back_to(start)) {
            return Err(FindError::Incomplete);
        }
        found.dedup();
        Ok(ArchiveLookup { keys, through, found, permanent: None })
    }

    /// Returns the newest record of each key, from an index that covers those below `end`, and the last that it covers.
    pub(super) async fn find_numbers(
        &self,
        keys: &[LookupKey],
        end: u64,
    ) -> Result<(Vec<u64>, u64), FindError> {
        self.awaited.send_if_modified(|awaited| mem::replace(awaited, (end - 1).max(*awaited)) < end - 1);

        let mut index = self.keys.subscribe();
        let ready = index.wait_for(|index| index.as_ref().is_some_and(|(_, through)| through + 1 >= end));
        let ready = timeout(WRITE_TIMEOUT, ready).await.ok().and_then(|index| index.ok()?.clone());
        let (queue, through) = ready.ok_or(FindError::Rebuilding)?;

        let (reply, numbers) = oneshot::channel();
        queue.send((keys.to_vec(), reply)).await.map_err(|_| FindError::Rebuilding)?;
        let mut numbers = numbers.await.map_err(|_| FindError::Rebuilding)?;
        numbers.dedup();
        Ok((numbers, through))
    }

    /// Reads consecutive entries, stopping at the first that is missing or ended at or after `cutoff_ms`.
    pub(crate) async fn entries(
        &self,
        numbers: Range<u64>,
        cutoff_ms: u64,
    ) -> Result<Vec<ArchiveEntry>, FindError> {
        let view = self.view(numbers.end.saturating_sub(1)).await?;
        view.search(move |search| {
            let read = |number| {
                stored::read(search, number)
                    .map(|record| record?.entry.filter(|entry| entry.ended_ms < cutoff_ms))
            };
            numbers.map_while(|number| read(number).transpose()).collect()
        })
        .await
    }

    /// Maintains the index in `directory` until the future is dropped. `first_retained` returns the lowest sequence
    /// number that the replicated state retains.
    pub(crate) async fn maintain_index(self, directory: PathBuf, first_retained: impl Fn() -> u64 + Sync) {
        let (mut is_corrupt, mut reported) = (false, None);
        loop {
            let Err(error) = self.follow(&directory, &mut is_corrupt, &first_retained).await;
            if reported.replace(error.kind()) != Some(error.kind()) {
                tracing::error!(%error, directory = %directory.display(), "the archive index failed; reopening it");
            }
            is_corrupt |= error.kind() == io::ErrorKind::InvalidData;
            self.keys.send_replace(None);
            sleep(MAINTENANCE_INTERVAL).await;
        }
    }

    async fn follow(
        &self,
        directory: &Path,
        is_corrupt: &mut bool,
        first_retained: &FirstRetained<'_>,
    ) -> io::Result<!> {
        let archive = self.next_batch(0, first_retained).await?.origin.file_id();
        let (directory, discard) = (directory.to_owned(), *is_corrupt);
        let open = move || {
            KeyTree::open(&directory, archive, discard)
                .and_then(|tree| Ok((tree.position()?, Arc::new(tree))))
        };
        let (through, tree) = spawn_blocking(open).await??;
        *is_corrupt = false;
        let (queue, queries) = mpsc::channel(QUEUE_CAPACITY);
        self.keys.send_replace(Some((queue, through)));
        tokio::select! {
            failed = self.add_records(&tree, through, first_retained) => failed,
            failed = self.compact(&tree, first_retained) => failed,
            failed = serve(&tree, queries) => failed,
        }
    }

    /// Waits for records to index. While retained ones are missing, the index would skip them for good.
    async fn next_batch(&self, through: u64, first_retained: &FirstRetained<'_>) -> io::Result<View> {
        let has_records = async |count| {
            let mut progress = self.journal.progress();
            progress.wait_for(|progress| progress.size >= through + count).await.map(drop)
        };
        // An entry also leaves the cache by age, so in a quiet cluster a lookup can need less than a batch.
        let is_awaited = async {
            self.awaited.subscribe().wait_for(|awaited| *awaited > through).await?;
            has_records(1).await
        };
        tokio::select! {
            biased;
            // Both are cancel safe.
            result = has_records(batch_records()) => result,
            result = is_awaited => result,
        }
        .map_err(io::Error::other)?;

        let mut tries = 0_u64;
        loop {
            let view = self.journal.view().ok_or_else(|| io::Error::other("the archive is not open"))?;
            if view.reaches_back_to(first_retained()) {
                return Ok(view);
            }
            tries += 1;
            if tries == TRIES_BEFORE_REPORT {
                tracing::error!(
                    directory = %view.reader.directory().display(),
                    "the oldest segments of the archive are missing, so this node rejects requests with idempotency \
                     keys; stop it, and put the files back or move the directory aside to fetch it from a peer"
                );
            }
            sleep(MAINTENANCE_INTERVAL).await;
        }
    }

    async fn add_records(
        &self,
        tree: &Arc<KeyTree>,
        mut through: u64,
        first_retained: &FirstRetained<'_>,
    ) -> io::Result<!> {
        loop {
            let (view, tree) = (self.next_batch(through, first_retained).await?, Arc::clone(tree));
            through = spawn_blocking(move || index_segment(&view, &tree, through)).await??;
            self.keys.send_modify(|index| index.iter_mut().for_each(|(_, position)| *position = through));
        }
    }

    async fn compact(&self, tree: &Arc<KeyTree>, first_retained: &FirstRetained<'_>) -> io::Result<!> {
        loop {
            let removed = self.journal.view().and_then(|view| Some(view.segments.first()?.before));
            let (tree, removed) =
                (Arc::clone(tree), removed.unwrap_or(0).min(first_retained().saturating_sub(1)));
            spawn_blocking(move || tree.compact(removed)).await??;
            sleep(MAINTENANCE_INTERVAL).await;
        }
    }
}

/// Serves lookups in batches. A blocking task for each would start a thread per client.
async fn serve(tree: &Arc<KeyTree>, mut queries: mpsc::Receiver<Query>) -> io::Result<!> {
    let mut batch = Vec::new();
    while queries.recv_many(&mut batch, QUEUE_CAPACITY).await > 0 {
        let (tree, (keys, replies)): (_, (Vec<_>, Vec<_>)) = (Arc::clone(tree), batch.drain(..).unzip());
        let find =
            move |keys: Vec<LookupKey>| keys.iter().filter_map(|key| tree.get(&key.0).transpose()).collect();
        let found = spawn_blocking(move || keys.into_iter().map(find).collect::<io::Result<Vec<Vec<u64>>>>())
            .await??;
        for (reply, numbers) in replies.into_iter().zip(found) {
            // The request may have timed out.
            reply.send(numbers).ok();
        }
    }
    Err(io::ErrorKind::BrokenPipe.into())
}

/// Indexes the records after `through` up to the end of their segment. Returns the last sequence number.
fn index_segment(view: &View, tree: &KeyTree, through: u64) -> io::Result<u64> {
    let at = view.segments.iter().rposition(|segment| segment.before <= through).unwrap_or(0);
    let mut last = through.max(view.segments[at].before);
    for record in
        view.read_segment(at).map_err(io::Error::other)?.records.iter().filter(|record| record.seq > through)
    {
        let keys =
            stored::plaintext(&record.payload, &view.cipher).and_then(|plain| stored::lookup_keys(&plain));
        for key in keys.filter(|_| record.seq == last + 1).ok_or_else(|| stored::unreadable(last + 1))? {
            tree.insert(key, record.seq);
        }
        last = record.seq;
    }
    match view.segments.get(at + 1) {
        Some(next) if next.before != last => return Err(stored::unreadable(last + 1)),
        // Only the records of full segments are sure to survive a crash.
        Some(next) if tree.needs_flush() || next.number.is_multiple_of(SEGMENTS_PER_FLUSH) => {
            tree.flush(last)?;
        }
        Some(_) | None => {}
    }
    Ok(last)
}
