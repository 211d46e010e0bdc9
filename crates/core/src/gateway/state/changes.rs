//! The counter from which reads and changes take their versions. The changes themselves are in
//! [`ChangeLog`](super::change_log::ChangeLog).
//!
//! [`Versions`](super::versions::Versions) also advance for writes that fail, and do not name the writer. A read is
//! stale only after an effect of *another* run, so a record keeps the latest changes of two different runs.
use super::upgrade::records::LegacyChanges;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Changes {
    /// 0 until the first tracked read. Earlier changes cannot make a read stale, and are not recorded.
    pub(super) counter: u64,
    /// Reads below this version predate a loss of log entries.
    pub(super) valid_from: u64,
    pub(super) legacy: LegacyChanges,
}

impl Changes {
    pub(crate) const fn is_active(&self) -> bool {
        self.counter > 0
    }

    /// Returns the version of a read that begins now.
    pub(crate) fn sample(&mut self) -> u64 {
        self.counter = self.counter.max(1);
        self.counter
    }

    /// Returns the version of a change that takes effect now.
    pub(crate) fn advance(&mut self) -> u64 {
        self.counter = self.sample() + 1;
        self.counter
    }

    /// Makes every earlier read stale, after log entries with up to `lost` changes were lost.
    pub(super) fn invalidate(&mut self, lost: u64) {
        if self.is_active() {
            let counter = self.counter.saturating_add(lost);
            *self = Self { counter, valid_from: counter, ..Self::default() };
        }
    }
}
