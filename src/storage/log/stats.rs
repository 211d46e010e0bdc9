//! Thread-safe counters for the log's metrics.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Statistics since the log was opened. Each value is exact, but separate reads are not a consistent
/// snapshot.
#[derive(Debug, Default)]
pub struct WalStats {
    groups: AtomicU64,
    records: AtomicU64,
    bytes: AtomicU64,
    syncs: AtomicU64,
    sync_nanos: AtomicU64,
    last_sync_nanos: AtomicU64,
    running: Mutex<Option<Instant>>,
    low_on_space: AtomicBool,
    stalled: AtomicBool,
    segments: AtomicUsize,
}

impl WalStats {
    /// Returns the number of groups written. A value close to the record count under load means that callers
    /// prevent batching.
    pub fn groups(&self) -> u64 {
        self.groups.load(Ordering::Relaxed)
    }

    /// Returns the number of submitted records written.
    pub fn records(&self) -> u64 {
        self.records.load(Ordering::Relaxed)
    }

    /// Returns the bytes written, including headers and checkpoints but excluding preallocation.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of syncs of active segments: one per group and one at the end of each segment.
    pub fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }

    /// Returns the total time spent syncing active segments.
    pub fn sync_time(&self) -> Duration {
        Duration::from_nanos(self.sync_nanos.load(Ordering::Relaxed))
    }

    /// Returns the duration of the last sync.
    pub fn last_sync(&self) -> Duration {
        Duration::from_nanos(self.last_sync_nanos.load(Ordering::Relaxed))
    }

    /// Returns the elapsed time of the group write in progress, if any. This reveals a hung disk, which
    /// completes no syncs.
    pub fn running(&self) -> Option<Duration> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner).map(|start| start.elapsed())
    }

    /// Returns the number of segments with records. A purge can reclaim all but the newest.
    pub fn segments(&self) -> usize {
        self.segments.load(Ordering::Relaxed)
    }

    /// Returns whether preallocating the next segment failed. Clears automatically when space is available.
    ///
    /// The log accepts writes until the active segment, initially almost empty, is full, and is then
    /// [stalled](Self::stalled). Meanwhile the node should reject new work and give up leadership.
    pub fn low_on_space(&self) -> bool {
        self.low_on_space.load(Ordering::Relaxed)
    }

    /// Returns whether submissions are blocked by a full disk. Nothing is acknowledged until space is
    /// available, when writing resumes automatically.
    pub fn stalled(&self) -> bool {
        self.stalled.load(Ordering::Relaxed)
    }

    pub(super) fn count_group(&self, records: usize) {
        self.groups.fetch_add(1, Ordering::Relaxed);
        self.records.fetch_add(records as u64, Ordering::Relaxed);
    }

    pub(crate) fn count_sync(&self, bytes: usize, took: Duration) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.sync_nanos.fetch_add(nanos, Ordering::Relaxed);
        self.last_sync_nanos.store(nanos, Ordering::Relaxed);
    }

    pub(super) fn set_running(&self, since: Option<Instant>) {
        *self.running.lock().unwrap_or_else(PoisonError::into_inner) = since;
    }

    pub(super) fn set_segments(&self, segments: usize) {
        self.segments.store(segments, Ordering::Relaxed);
    }

    /// Sets the flag and returns its previous value.
    pub(super) fn set_stalled(&self, stalled: bool) -> bool {
        self.stalled.swap(stalled, Ordering::Relaxed)
    }

    /// Sets the flag and returns its previous value.
    pub(super) fn set_low_on_space(&self, low: bool) -> bool {
        self.low_on_space.swap(low, Ordering::Relaxed)
    }
}
