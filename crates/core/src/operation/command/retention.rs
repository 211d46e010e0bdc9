//! Retention of finished operations.
use crate::limits;
use serde::{Deserialize, Serialize};

pub(crate) const DAY_MS: u64 = 86_400_000;
const DEFAULT_DAYS: u16 = 7;

/// The retention period for finished operations, in days, within [`limits::RETENTION_DAYS`]. Default: 7.
///
/// It is replicated, so that all nodes evict the same operations at the same log entry. A change also applies
/// to operations that have already finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Retention(u16);

impl Default for Retention {
    fn default() -> Self {
        Self(DEFAULT_DAYS)
    }
}

impl Retention {
    /// Creates a retention period. Returns `None` if `days` is out of range.
    #[must_use]
    pub fn from_days(days: u16) -> Option<Self> {
        limits::RETENTION_DAYS.contains(&days).then_some(Self(days))
    }

    /// Returns the period in days.
    #[must_use]
    pub const fn days(self) -> u16 {
        self.0
    }

    /// Returns the log time before which an operation must have ended to be expired at `now_ms`.
    pub(crate) fn cutoff_ms(self, now_ms: u64) -> u64 {
        now_ms.saturating_add(1).saturating_sub(self.until_ms(0))
    }

    /// Returns the eviction time of an operation that ended at log time `ended_ms`.
    #[must_use]
    pub fn until_ms(self, ended_ms: u64) -> u64 {
        ended_ms.saturating_add(u64::from(self.0) * DAY_MS)
    }
}
