//! Slow disk detection.
//!
//! A leader with slow fsyncs can still commit through its followers. But persisting its votes is delayed, and
//! if a follower is down, every commit waits for the leader's disk. A persistently slow disk therefore
//! triggers a leadership transfer. A single slow fsync does not, because a leader change costs more.
use std::{
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
    time::Duration,
};

/// Number of consecutive slow or fast fsyncs needed to change the disk's status.
const CONSECUTIVE_SYNCS: u32 = 3;
/// Multiple of the slow threshold after which an unfinished fsync counts as hung.
const HUNG_FACTOR: u32 = 4;

/// A detector of slow disks, based on fsync latency.
#[derive(Debug)]
pub(crate) struct SlowSyncDetector {
    limit: Duration,
    slow: AtomicBool,
    /// Number of consecutive recent fsyncs that contradict `slow`.
    against: AtomicU32,
}

impl SlowSyncDetector {
    /// Creates a detector that treats fsyncs longer than `limit` as slow.
    pub(crate) const fn new(limit: Duration) -> Self {
        Self { limit, slow: AtomicBool::new(false), against: AtomicU32::new(0) }
    }

    /// Records the duration of an fsync. Called only by the log writer thread.
    pub(crate) fn record_sync(&self, took: Duration) {
        let slow = self.slow.load(Ordering::Relaxed);
        if (took > self.limit) == slow {
            self.against.store(0, Ordering::Relaxed);
        } else if self.against.fetch_add(1, Ordering::Relaxed) + 1 == CONSECUTIVE_SYNCS {
            self.against.store(0, Ordering::Relaxed);
            self.slow.store(!slow, Ordering::Relaxed);
        }
    }

    /// Whether the disk is slow.
    pub(super) fn is_slow(&self) -> bool {
        self.slow.load(Ordering::Relaxed)
    }

    /// Whether the fsync in progress has run long enough to count as hung.
    pub(super) fn is_hung(&self, running: Option<Duration>) -> bool {
        running.is_some_and(|time| time > self.hung_after())
    }

    pub(super) fn hung_after(&self) -> Duration {
        self.limit * HUNG_FACTOR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_millis(500);

    fn after(syncs: &str) -> bool {
        let judged = SlowSyncDetector::new(LIMIT);
        for sync in syncs.chars() {
            judged.record_sync(if sync == 's' { LIMIT + Duration::from_millis(1) } else { LIMIT });
        }
        judged.is_slow()
    }

    #[test]
    fn slow_status_changes_after_three_consecutive_fsyncs() {
        for syncs in ["", "s", "ss", "ssqss", "qsqsqs", "sssqqq", "sssqqqss"] {
            assert!(!after(syncs), "{syncs}");
        }
        for syncs in ["sss", "sssqq", "sssqqsqq", "sssqqqsss"] {
            assert!(after(syncs), "{syncs}");
        }
    }

    #[test]
    fn unfinished_fsync_records_the_disk_as_hung() {
        let judged = SlowSyncDetector::new(LIMIT);
        assert!(!judged.is_hung(None));
        assert!(!judged.is_hung(Some(4 * LIMIT)));
        assert!(judged.is_hung(Some(5 * LIMIT)));
    }
}
