//! The task that looks after the disk, and does what follows from how it is.
use super::{DiskHealth, LogBytes, compaction};
use crate::{
    clock,
    raft::{background::blocking, handover, journal, log_store::LogView, shared::Shared},
    storage::durable,
};
use openraft::{Instant as _, async_runtime::watch::WatchReceiver};
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::timeout;

/// With how many times as much of the log as it may have, those who still need what is to go are sent a snapshot instead.
const GIVEN_UP: u64 = 2;
/// The time between two looks.
const PAUSE: Duration = Duration::from_millis(200);
/// How many looks share one measurement of the disk.
const LOOKS_PER_MEASUREMENT: u32 = 5;
/// Leadership is handed over once in this time at the most: a change of leader costs more than a slow fsync.
const BETWEEN_HANDOVERS: Duration = Duration::from_secs(60);
/// How long to wait where nobody could be found, or nobody took it.
const BETWEEN_TRIES: Duration = Duration::from_secs(2);
/// How long Raft may take to say when it last heard of a leader.
const STATE_LIMIT: Duration = Duration::from_millis(500);

/// Looks after the disk until the node stops.
pub(in crate::raft) async fn watch(shared: Arc<Shared>, log: LogView, data_dir: PathBuf) {
    let mut watch = Watch { shared, log, data_dir, was: (false, false), next_handover: clock::monotonic() };
    loop {
        watch.measure().await;
        watch.compact().await;
        for _ in 0..LOOKS_PER_MEASUREMENT {
            watch.look().await;
            tokio::time::sleep(PAUSE).await;
        }
    }
}

struct Watch {
    shared: Arc<Shared>,
    log: LogView,
    data_dir: PathBuf,
    /// Whether the disk was low, and slow, when last looked at.
    was: (bool, bool),
    /// Leadership is not handed over before.
    next_handover: Instant,
}

impl Watch {
    fn disk(&self) -> &DiskHealth {
        &self.shared.disk
    }

    async fn measure(&self) {
        let folder = self.data_dir.clone();
        match blocking(move || Usage::of(&folder)).await {
            Ok(Ok(usage)) => {
                self.disk().note_free(usage.free);
                usage.publish();
            }
            Ok(Err(error)) => tracing::warn!(%error, "the data folder can't be measured"),
            Err(error) => tracing::error!(%error, "the data folder was not measured"),
        }
    }

    async fn compact(&self) {
        if self.disk().is_stuck() {
            return;
        }
        let limits = if self.disk().is_low() && self.disk().wal.segments() > 1 {
            compaction::SCARCE
        } else {
            compaction::USUAL
        };
        let (applied, snapshot) = {
            let metrics = self.shared.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.last_applied.map_or(0, |id| id.index), metrics.snapshot.map(|id| id.index))
        };
        let step = compaction::step(&self.log, applied, snapshot, limits);
        // Raft cuts nothing that a follower is being sent, which one that is slower than the cluster always is.
        let given_up = step.purge.filter(|_| self.log.bytes() > GIVEN_UP * limits.most);
        self.shared.myself.give_up(given_up);
        let trigger = self.shared.raft.trigger();
        // Where Raft has stopped, whoever watches that stops the node.
        if let Some(upto) = step.purge {
            trigger.purge_log(upto).await.ok();
        }
        if step.snapshot {
            trigger.snapshot().await.ok();
        }
    }

    async fn look(&mut self) {
        let (low, slow) = (self.disk().is_low(), self.disk().is_slow());
        self.tell(low, slow);
        let leads = self.shared.leading_term().is_some();
        if !low || !leads {
            self.disk().refuse_work(false);
        }
        let unfit = low || slow || self.disk().lacks_records();
        let may_stand = self.may_stand(unfit, leads).await
            && !self.shared.myself.is_removed()
            && !self.shared.myself.rollbacks.is_quarantined();
        self.shared.raft.runtime_config().elect(may_stand);
        if unfit && leads && clock::monotonic() >= self.next_handover {
            self.hand_over(low).await;
        }
    }

    /// Whether this node may stand for election. One whose disk is unfit leaves that to the others, until it seems that
    /// there is none: a cluster whose disks are all full still needs a leader, to renew and to release.
    async fn may_stand(&self, unfit: bool, leads: bool) -> bool {
        if !unfit || leads {
            return true;
        }
        if self.disk().is_stuck() {
            return false;
        }
        let heard = self.shared.raft.with_raft_state(|state| state.vote_last_modified());
        match timeout(STATE_LIMIT, heard).await {
            Ok(Ok(Some(heard))) => heard.elapsed() > self.shared.silence_limit,
            Ok(Ok(None) | Err(_)) | Err(_) => false,
        }
    }

    async fn hand_over(&mut self, low: bool) {
        let successor = handover::fit_successor(&self.shared).await;
        let handed_over = match successor {
            Some(successor) => handover::hand_over(&self.shared, successor).await,
            None => false,
        };
        // With nobody to take over, what is left of the space is for what keeps up and ends what there is.
        self.disk().refuse_work(low && successor.is_none());
        let pause = if handed_over { BETWEEN_HANDOVERS } else { BETWEEN_TRIES };
        self.next_handover = clock::monotonic() + pause;
    }

    fn tell(&mut self, low: bool, slow: bool) {
        let stalled = self.disk().is_stalled();
        metrics::gauge!("ringfence_storage_low").set(f64::from(u8::from(low)));
        metrics::gauge!("ringfence_storage_slow").set(f64::from(u8::from(slow)));
        metrics::gauge!("ringfence_storage_stalled").set(f64::from(u8::from(stalled)));
        let was = std::mem::replace(&mut self.was, (low, slow));
        if low != was.0 {
            if low {
                tracing::warn!(folder = %self.data_dir.display(), "the disk is full or nearly so: free some space");
            } else {
                tracing::info!("the disk has enough space again");
            }
        }
        if slow != was.1 {
            if slow {
                tracing::warn!(folder = %self.data_dir.display(), "the disk is slow or hangs: see its fsync times");
            } else {
                tracing::info!("the disk is quick enough again");
            }
        }
    }
}

/// What the data folder takes, and what is left.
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
            log: durable::folder_bytes(&data_dir.join("log"))?,
            snapshots: durable::folder_bytes(&data_dir.join("snapshots"))?,
            journal: journal_bytes(&data_dir.join(journal::AUDIT))?,
            archive: journal_bytes(&data_dir.join(journal::ARCHIVE))?,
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

fn journal_bytes(folder: &Path) -> io::Result<u64> {
    match durable::folder_bytes(folder) {
        // It begins with the cluster.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        other => other,
    }
}
