//! Handling of full and slow disks.
//!
//! [`DiskHealth`] tracks the state of the disk. A monitor task acts on it and compacts the log.
//! [`retry_while_disk_full`] retries snapshots on a full disk.
//!
//! A node with an unhealthy disk transfers leadership if another voter is healthy, and does not start
//! elections while there is a leader. It becomes eligible again when the disk recovers. This module must not
//! acknowledge, drop or reorder writes: the log is responsible for those.
mod compaction;
pub(super) mod compression;
mod slow;
mod watch;

pub(crate) use compaction::LogBytes;
pub(crate) use slow::SlowSyncDetector;
pub(crate) use watch::watch;

use super::{background::in_background, recovery::journal_transfer::Journals};
use crate::storage::{
    log::WalStats,
    snapshot::{SnapshotError, SnapshotStore},
};
use ringfence_protocol::api::DiskStatus;
use std::{
    io,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// Free space below which the disk counts as nearly full: one log segment.
const LOW_SPACE_BYTES: u64 = 16 << 20;
/// Free space at which the disk counts as recovered. The gap between the thresholds prevents flapping.
const RECOVERED_SPACE_BYTES: u64 = 20 << 20;
/// Delay before retrying a snapshot on a full disk.
const SNAPSHOT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The health of this node's disk.
#[derive(Debug)]
pub(crate) struct DiskHealth {
    wal: Arc<WalStats>,
    snapshots: Arc<SnapshotStore>,
    slow_syncs: Arc<SlowSyncDetector>,
    scarce: AtomicBool,
    /// Set while a listing of the data directory is overdue, which also shows a hang when nothing is being synced.
    is_unresponsive: AtomicBool,
    refuses_work: AtomicBool,
    journals: Option<Journals>,
    /// The result of the last measurement.
    status: Mutex<Option<DiskStatus>>,
}

impl DiskHealth {
    pub(crate) fn new(
        wal: Arc<WalStats>,
        snapshots: Arc<SnapshotStore>,
        slow_syncs: Arc<SlowSyncDetector>,
    ) -> Self {
        Self {
            wal,
            snapshots,
            slow_syncs,
            scarce: AtomicBool::new(false),
            is_unresponsive: AtomicBool::new(false),
            refuses_work: AtomicBool::new(false),
            journals: None,
            status: Mutex::default(),
        }
    }

    /// Includes the journals, which share the disk, in the health checks.
    pub(crate) fn with_journals(self, journals: Journals) -> Self {
        Self { journals: Some(journals), ..self }
    }

    /// Whether a full disk prevents writes from being acknowledged. This happens when the log, a snapshot
    /// installation or a journal with a full buffer is waiting for space.
    pub(crate) fn is_stalled(&self) -> bool {
        self.wal.stalled()
            || self.journals.as_ref().is_some_and(Journals::is_stalled)
            || self.snapshots.is_installing() && self.installing_waits_for_space()
    }

    fn installing_waits_for_space(&self) -> bool {
        self.snapshots.waits_for_space() || self.journals.as_ref().is_some_and(Journals::need_space)
    }

    /// Whether applying is blocked because a journal's buffer is full while it fetches missing records from a
    /// peer.
    pub(crate) fn waits_for_records(&self) -> bool {
        self.journals.as_ref().is_some_and(Journals::need_records)
    }

    /// Whether an fsync is hung, so that no write becomes durable.
    pub(crate) fn is_hung(&self) -> bool {
        self.slow_syncs.is_hung(self.wal.running())
    }

    /// Whether Raft may be blocked on the disk or a journal and unable to respond.
    pub(crate) fn is_stuck(&self) -> bool {
        self.is_stalled() || self.is_hung() || self.waits_for_records()
    }

    /// Whether a snapshot is waiting for space, in which case another would block too.
    pub(crate) fn blocks_snapshots(&self) -> bool {
        self.snapshots.waits_for_space()
    }

    /// Whether the disk is full or nearly full. Reserved space still allows votes, ticks, renewals and
    /// releases.
    pub(crate) fn is_low(&self) -> bool {
        self.scarce.load(Ordering::Relaxed)
            || self.wal.low_on_space()
            || self.is_stalled()
            || self.blocks_snapshots()
    }

    /// Whether fsync latency is high enough to warrant a leadership transfer.
    pub(crate) fn is_slow(&self) -> bool {
        self.slow_syncs.is_slow() || self.is_hung() || self.is_unresponsive.load(Ordering::Relaxed)
    }

    /// Whether journal records are still being fetched. New records are buffered meanwhile, and applying
    /// stops when the buffer is full, which would make a leader unresponsive.
    pub(crate) fn is_missing_records(&self) -> bool {
        self.journals.as_ref().is_some_and(|journals| !journals.are_complete())
    }

    /// Whether the disk and journals are healthy enough for this node to be leader.
    pub(crate) fn is_healthy(&self) -> bool {
        !self.is_low() && !self.is_slow() && !self.is_missing_records()
    }

    /// Whether requests that grow the state are rejected because this leader is low on space and has no
    /// healthy successor.
    pub(crate) fn rejects_growth(&self) -> bool {
        self.refuses_work.load(Ordering::Relaxed)
    }

    fn set_rejects_growth(&self, refuses: bool) {
        self.refuses_work.store(refuses, Ordering::Relaxed);
    }

    /// Returns the state of the disk, once it has been measured.
    pub(crate) fn status(&self) -> Option<DiskStatus> {
        let measured = *self.status.lock().unwrap_or_else(PoisonError::into_inner);
        // The first measurement can precede the first sync.
        let since_start = || mean_ms(self.wal.sync_time(), self.wal.syncs());
        measured.map(|status| DiskStatus {
            low: self.is_low(),
            slow: self.is_slow(),
            fsync_ms: status.fsync_ms.or_else(since_start),
            ..status
        })
    }

    /// Records a measurement. `fsync_ms` is the mean latency since the previous one, if the log was synced.
    fn record_status(&self, free_bytes: u64, data_bytes: u64, fsync_ms: Option<f64>) {
        let mut status = self.status.lock().unwrap_or_else(PoisonError::into_inner);
        let earlier = status.and_then(|status| status.fsync_ms);
        let fsync_ms = earlier.into_iter().chain(fsync_ms).reduce(|old, new| old + (new - old) / 4.0);
        *status = Some(DiskStatus { free_bytes, data_bytes, low: false, slow: false, fsync_ms });
    }

    fn record_free_space(&self, bytes: u64) {
        let limit = if self.scarce.load(Ordering::Relaxed) { RECOVERED_SPACE_BYTES } else { LOW_SPACE_BYTES };
        self.scarce.store(bytes < limit, Ordering::Relaxed);
    }
}

/// Returns the mean duration of `count` syncs in milliseconds, or `None` if there were none.
fn mean_ms(total: Duration, count: u64) -> Option<f64> {
    Some(total.checked_div(u32::try_from(count).ok()?)?.as_secs_f64() * 1000.0)
}

/// Writes a snapshot, retrying while the disk is full. Returning the error would stop Raft and the node,
/// although a delayed snapshot loses no data.
pub(crate) async fn retry_while_disk_full<T: Send + 'static>(
    snapshots: &Arc<SnapshotStore>,
    write: impl Fn(&SnapshotStore) -> Result<T, SnapshotError> + Send + Sync + 'static,
) -> io::Result<T> {
    let write = Arc::new(write);
    loop {
        let (write_snapshot, store) = (Arc::clone(&write), Arc::clone(snapshots));
        let written = in_background("snapshot", move || write_snapshot(&store)).await?;
        match written {
            Err(error @ SnapshotError::DiskFull { .. }) => {
                metrics::counter!("ringfence_snapshot_failures_total").increment(1);
                if !snapshots.set_waiting_for_space(true) {
                    tracing::warn!(%error, "not enough disk space for a snapshot; retrying until space is freed");
                }
                tokio::time::sleep(SNAPSHOT_RETRY_DELAY).await;
            }
            Err(error) => {
                tracing::error!(%error, "failed to write a snapshot");
                return Err(io::Error::other(error));
            }
            Ok(done) => {
                snapshots.set_waiting_for_space(false);
                return Ok(done);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicU32;

    fn health(directory: &std::path::Path) -> DiskHealth {
        let snapshots = Arc::new(SnapshotStore::open(directory).unwrap());
        let slow_syncs = Arc::new(SlowSyncDetector::new(Duration::from_millis(500)));
        DiskHealth::new(Arc::default(), snapshots, slow_syncs)
    }

    #[test]
    fn low_space_status_does_not_flap_at_the_threshold() {
        let directory = tempfile::tempdir().unwrap();
        let health = health(directory.path());
        let seen = [
            LOW_SPACE_BYTES,
            LOW_SPACE_BYTES - 1,
            RECOVERED_SPACE_BYTES - 1,
            RECOVERED_SPACE_BYTES,
            LOW_SPACE_BYTES,
        ]
        .map(|free| {
            health.record_free_space(free);
            health.is_low()
        });
        assert_eq!(seen, [false, true, true, false, false]);
    }

    #[test]
    fn fsync_latency_is_known_from_the_first_sync() {
        let directory = tempfile::tempdir().unwrap();
        let health = health(directory.path());
        health.record_status(1, 1, None);
        assert_eq!(health.status().unwrap().fsync_ms, None);
        health.wal.count_sync(1, Duration::from_secs(2));
        assert_eq!(health.status().unwrap().fsync_ms, Some(2000.0));
        health.record_status(1, 1, Some(5.0));
        assert_eq!(health.status().unwrap().fsync_ms, Some(5.0));
    }

    #[test]
    fn reserved_space_holds_eighty_thousand_renewals() {
        use ringfence_core::{Actor, ClientRequest, Command, Request, RequestKind};
        let lease = ringfence_protocol::LeaseId::from_bits(u128::MAX);
        let run = ringfence_protocol::RunId::from_bits(u128::MAX);
        let operation = RequestKind::Renew { lease, progress: Some(u64::MAX) };
        let request = Request::Client(ClientRequest {
            actor: Actor::Run(run),
            key: None,
            operation,
            request_id: None,
            lookup: None,
        });
        let command = Command { log_ms: 1 << 42, wall: crate::clock::wall(), request };
        let bytes = command.to_bytes().len() as u64 + crate::raft::adapter::log_store::RECORD_OVERHEAD_BYTES;
        assert!(LOW_SPACE_BYTES / bytes > 80_000, "a renewal takes {bytes} bytes");
    }

    #[tokio::test(start_paused = true)]
    async fn snapshot_is_retried_while_the_disk_is_full() {
        let directory = tempfile::tempdir().unwrap();
        let health = health(directory.path());
        let tries = Arc::new(AtomicU32::new(0));
        let (counted, seen) = (Arc::clone(&tries), Arc::clone(&health.snapshots));
        let written = retry_while_disk_full(&health.snapshots, move |store| {
            match counted.fetch_add(1, Ordering::Relaxed) {
                0 => {}
                _ => assert!(seen.waits_for_space()),
            }
            if counted.load(Ordering::Relaxed) < 4 {
                return Err(SnapshotError::DiskFull { action: "write", path: "a.snap".into() });
            }
            store.write(7, "1", b"head", b"state")
        });
        assert_eq!(written.await.unwrap().index, 7);
        assert_eq!(tries.load(Ordering::Relaxed), 4);
        assert!(health.is_healthy());
    }

    #[tokio::test]
    async fn other_snapshot_failures_return_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let health = health(directory.path());
        let failed = retry_while_disk_full(&health.snapshots, |_| {
            let source = Arc::new(io::ErrorKind::ReadOnlyFilesystem.into());
            Err::<(), _>(SnapshotError::Io { action: "create", path: "a.snap".into(), source })
        });
        let text = failed.await.unwrap_err().to_string();
        assert!(text.contains("a.snap") && text.contains("remount it read-write"), "{text}");
    }
}
