//! The disk monitor task: measures usage, compacts the log and transfers leadership away from an unhealthy
//! disk.
use super::{DiskHealth, LogBytes, compaction};
use crate::{
    clock,
    raft::{
        adapter::log_store::LogView, background::blocking, membership::leader_transfer,
        recovery::journal_transfer, shared::Shared,
    },
    storage::durable,
};
use openraft::{Instant as _, async_runtime::watch::WatchReceiver};
use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::time::timeout;

/// Multiple of the log size limit above which followers that block compaction are sent a snapshot instead.
const FORCE_SNAPSHOT_FACTOR: u64 = 2;
/// Interval between health checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between disk usage measurements.
const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between leadership transfers, because a leader change costs more than a slow fsync.
const MIN_TRANSFER_INTERVAL: Duration = Duration::from_secs(60);
/// Retry delay if no successor was found or the transfer failed.
const TRANSFER_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Timeout for querying Raft for its last contact with a leader.
const STATE_QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// Monitors the disk until the node stops.
pub(crate) async fn watch(shared: Arc<Shared>, log: LogView, data_dir: PathBuf) {
    let mut meter = UsageMeter {
        shared: Arc::clone(&shared),
        log,
        data_dir: data_dir.clone(),
        synced: (0, Duration::ZERO),
    };
    let mut monitor =
        DiskMonitor { shared, data_dir, was: (false, false), next_handover: clock::monotonic() };

    // A measurement never returns from a hung file system, so the health checks must not wait for it.
    let measurements = async {
        loop {
            meter.measure().await;
            meter.compact().await;
            tokio::time::sleep(MEASUREMENT_INTERVAL).await;
        }
    };
    let checks = async {
        loop {
            monitor.check_health().await;
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    futures_util::future::join(measurements, checks).await;
}

struct DiskMonitor {
    shared: Arc<Shared>,
    data_dir: PathBuf,
    /// The `(low, slow)` status at the previous check.
    was: (bool, bool),
    /// The earliest time of the next leadership transfer.
    next_handover: Instant,
}

struct UsageMeter {
    shared: Arc<Shared>,
    log: LogView,
    data_dir: PathBuf,
    /// The number and total duration of log syncs at the previous measurement.
    synced: (u64, Duration),
}

impl UsageMeter {
    fn disk(&self) -> &DiskHealth {
        &self.shared.disk
    }

    async fn measure(&mut self) {
        let directory = self.data_dir.clone();
        let mut measurement = std::pin::pin!(blocking(move || Usage::of(&directory)));
        let result = match timeout(self.disk().slow_syncs.hung_after(), &mut measurement).await {
            Ok(result) => result,
            Err(_) => {
                self.disk().is_unresponsive.store(true, Ordering::Relaxed);
                measurement.await
            }
        };
        self.disk().is_unresponsive.store(false, Ordering::Relaxed);

        match result {
            Ok(Ok(usage)) => {
                self.disk().record_free_space(usage.free);
                let fsync_ms = self.recent_fsync_ms();
                self.disk().record_status(
                    usage.free,
                    usage.log + usage.snapshots + usage.journal + usage.archive,
                    fsync_ms,
                );
                usage.publish();
            }
            Ok(Err(error)) => {
                tracing::warn!(%error, "failed to measure the disk usage of the data directory");
            }
            Err(error) => tracing::error!(%error, "the disk usage measurement task failed"),
        }
    }

    fn recent_fsync_ms(&mut self) -> Option<f64> {
        let now = (self.disk().wal.syncs(), self.disk().wal.sync_time());
        let (count, time) = std::mem::replace(&mut self.synced, now);
        super::mean_ms(now.1.saturating_sub(time), now.0 - count)
    }

    async fn compact(&self) {
        if self.disk().is_stuck() {
            return;
        }
        let limits = if self.disk().is_low() && self.disk().wal.segments() > 1 {
            compaction::LOW_SPACE_LIMITS
        } else {
            compaction::NORMAL_LIMITS
        };
        let (applied, snapshot) = {
            let metrics = self.shared.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.last_applied.map_or(0, |id| id.index), metrics.snapshot.map(|id| id.index))
        };
        let step = compaction::step(&self.log, applied, snapshot, limits);
        // Raft does not purge entries that it is replicating, so a persistently slow follower would block
        // compaction.
        let given_up = step.purge.filter(|_| self.log.bytes() > FORCE_SNAPSHOT_FACTOR * limits.most);
        self.shared.local_identity.set_replication_floor(given_up);
        let trigger = self.shared.raft.trigger();
        // These fail only if Raft has stopped, in which case another task stops the node.
        if let Some(upto) = step.purge {
            trigger.purge_log(upto).await.ok();
        }
        if step.snapshot {
            trigger.snapshot().await.ok();
        }
    }
}

impl DiskMonitor {
    fn disk(&self) -> &DiskHealth {
        &self.shared.disk
    }

    async fn check_health(&mut self) {
        let (low, slow) = (self.disk().is_low(), self.disk().is_slow());
        self.report_health(low, slow);
        let leads = self.shared.leading_term().is_some();
        if !low || !leads {
            self.disk().set_rejects_growth(false);
        }
        let unfit = low || slow || self.disk().is_missing_records();
        let may_stand = self.may_campaign(unfit, leads).await
            && !self.shared.local_identity.is_removed()
            && !self.shared.local_identity.rollbacks.is_quarantined();
        self.shared.candidacy.is_suspended.store(!may_stand, Ordering::Relaxed);
        if unfit && leads && clock::monotonic() >= self.next_handover {
            self.transfer_leadership(low).await;
        }
    }

    /// Whether this node may start an election. An unhealthy node defers to the others until no leader has
    /// been heard from for a while: even if all disks are full, renewals and releases need a leader.
    async fn may_campaign(&self, unfit: bool, leads: bool) -> bool {
        if !unfit || leads {
            return true;
        }
        if self.disk().is_stuck() {
            return false;
        }
        let last_contact = self.shared.read_raft_state(|state| state.vote_last_modified());
        match timeout(STATE_QUERY_TIMEOUT, last_contact).await {
            Ok(Some(Some(last_contact))) => self.shared.exceeds_silence_limit(last_contact.elapsed()),
            Ok(Some(None) | None) | Err(_) => false,
        }
    }

    async fn transfer_leadership(&mut self, low: bool) {
        let successor = leader_transfer::healthy_successor(&self.shared).await;
        let handed_over = match successor {
            Some(successor) => leader_transfer::transfer_leadership(&self.shared, successor).await,
            None => false,
        };
        // Without a successor, reserve the remaining space for requests that renew or end existing objects.
        self.disk().set_rejects_growth(low && successor.is_none());
        let pause = if handed_over { MIN_TRANSFER_INTERVAL } else { TRANSFER_RETRY_DELAY };
        self.next_handover = clock::monotonic() + pause;
    }

    fn report_health(&mut self, low: bool, slow: bool) {
        let stalled = self.disk().is_stalled();
        metrics::gauge!("ringfence_storage_low").set(f64::from(u8::from(low)));
        metrics::gauge!("ringfence_storage_slow").set(f64::from(u8::from(slow)));
        metrics::gauge!("ringfence_storage_stalled").set(f64::from(u8::from(stalled)));
        let was = std::mem::replace(&mut self.was, (low, slow));
        if low != was.0 {
            if low {
                tracing::warn!(directory = %self.data_dir.display(), "the disk is full or nearly full; free some space");
            } else {
                tracing::info!("the disk has enough space again");
            }
        }
        if slow != was.1 {
            if slow {
                tracing::warn!(directory = %self.data_dir.display(), "the disk is slow or hung; check `ringfence_log_fsync_seconds`");
            } else {
                tracing::info!("disk latency is back to normal");
            }
        }
    }
}

/// Disk usage of the data directory and free space, in bytes.
struct Usage {
    free: u64,
    log: u64,
    snapshots: u64,
    journal: u64,
    archive: u64,
}

impl Usage {
    fn of(data_dir: &Path) -> io::Result<Self> {
        Ok(Self {
            free: durable::free_bytes(data_dir)?,
            log: durable::directory_bytes(&data_dir.join("log"))?,
            snapshots: durable::directory_bytes(&data_dir.join("snapshots"))?,
            journal: journal_bytes(&data_dir.join(journal_transfer::AUDIT))?,
            archive: journal_bytes(&data_dir.join(journal_transfer::ARCHIVE))?
                + journal_bytes(&data_dir.join(journal_transfer::PERMANENT_KEYS))?,
        })
    }

    #[expect(clippy::cast_precision_loss, reason = "a gauge is a float, and exact up to 2^53")]
    fn publish(&self) {
        metrics::gauge!("ringfence_storage_free_bytes").set(self.free as f64);
        metrics::gauge!("ringfence_log_bytes").set(self.log as f64);
        metrics::gauge!("ringfence_snapshot_bytes").set(self.snapshots as f64);
        metrics::gauge!("ringfence_audit_bytes").set(self.journal as f64);
        metrics::gauge!("ringfence_archive_bytes").set(self.archive as f64);
    }
}

fn journal_bytes(directory: &Path) -> io::Result<u64> {
    match durable::directory_bytes(directory) {
        // The directory does not exist before genesis.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        other => other,
    }
}
