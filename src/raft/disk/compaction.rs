//! Size-based log compaction.
//!
//! openraft compacts by entry count, which does not limit a log of very large entries. This module limits the
//! log's size in bytes and compacts early when the disk is nearly full.

/// Size queries on the in-memory log, which matches the log on disk except for entries awaiting deletion.
pub(crate) trait LogBytes {
    /// Returns the approximate on-disk size of all entries, in bytes.
    fn bytes(&self) -> u64;
    /// Returns the size of the entries after `index`, in bytes.
    fn bytes_after(&self, index: u64) -> u64;
    /// Returns the last index to purge so that at most `keep` bytes remain, or `None` if the log already
    /// fits.
    fn last_beyond(&self, keep: u64) -> Option<u64>;
}

/// The compaction threshold and the amount of log retained for lagging followers.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// Size above which the log is compacted, in bytes.
    pub(super) most: u64,
    /// Size retained after compaction, in bytes.
    pub(super) keep: u64,
}

/// Limits while the disk has enough free space.
pub(super) const NORMAL_LIMITS: Limits = Limits { most: 96 << 20, keep: 24 << 20 };
/// Limits while the disk is nearly full and compaction can free a segment.
pub(super) const LOW_SPACE_LIMITS: Limits = Limits { most: 2 << 20, keep: 1 << 20 };

/// The next compaction actions.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct CompactionPlan {
    /// The index up to which to purge the log.
    pub(super) purge: Option<u64>,
    /// Whether to take a snapshot so that more can be purged.
    pub(super) snapshot: bool,
}

/// Plans compaction from the applied index and the last index of the latest snapshot.
pub(super) fn step(
    log: &impl LogBytes,
    applied: u64,
    snapshot: Option<u64>,
    limits: Limits,
) -> CompactionPlan {
    if log.bytes() <= limits.most {
        return CompactionPlan::default();
    }
    let Some(wanted) = log.last_beyond(limits.keep).map(|index| index.min(applied)) else {
        return CompactionPlan::default();
    };
    let purge = snapshot.map(|index| index.min(wanted)).filter(|index| log.bytes_after(*index) < log.bytes());
    let behind = snapshot.map_or(log.bytes(), |index| log.bytes_after(index));
    let helps = snapshot.is_none_or(|index| index < wanted);
    CompactionPlan { purge, snapshot: helps && behind > limits.most - limits.keep }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::Range;

    /// Entries of one byte each.
    struct Log(Range<u64>);

    impl LogBytes for Log {
        fn bytes(&self) -> u64 {
            self.0.end - self.0.start
        }

        fn bytes_after(&self, index: u64) -> u64 {
            self.0.end.saturating_sub((index + 1).max(self.0.start))
        }

        fn last_beyond(&self, keep: u64) -> Option<u64> {
            self.0.end.checked_sub(keep + 1).filter(|index| *index >= self.0.start)
        }
    }

    const LIMITS: Limits = Limits { most: 100, keep: 20 };

    fn decide(log: Range<u64>, applied: u64, snapshot: Option<u64>) -> (Option<u64>, bool) {
        let step = step(&Log(log), applied, snapshot, LIMITS);
        (step.purge, step.snapshot)
    }

    #[test]
    fn log_within_the_limit_is_not_compacted() {
        assert_eq!(decide(0..100, 99, None), (None, false));
        assert_eq!(decide(50..150, 149, Some(60)), (None, false));
    }

    #[test]
    fn oversized_log_is_snapshotted_then_purged() {
        assert_eq!(decide(0..101, 100, None), (None, true));
        assert_eq!(decide(0..101, 100, Some(100)), (Some(80), false));
        assert_eq!(decide(81..101, 100, Some(100)), (None, false));
    }

    #[test]
    fn new_snapshot_is_taken_only_if_purging_to_the_old_one_is_not_enough() {
        assert_eq!(decide(0..101, 100, Some(5)), (Some(5), true));
        assert_eq!(decide(0..101, 100, Some(50)), (Some(50), false));
    }

    #[test]
    fn unapplied_entries_do_not_trigger_another_snapshot() {
        assert_eq!(decide(0..500, 10, Some(10)), (Some(10), false));
        assert_eq!(decide(11..500, 10, Some(10)), (None, false));
    }
}
