//! The counter from which reads and changes take their versions. The changes themselves are in
//! [`ChangeLog`](super::change_log::ChangeLog).
//!
//! [`Versions`](super::versions::Versions) also advance for writes that fail, and do not name the writer. A read is
//! stale only after an effect of *another* run, so a record keeps the latest changes of two different runs.
use super::upgrade::LegacyChanges;
use ringfence_protocol::{RunId, refusal::Change};
use serde::{Deserialize, Serialize};

/// The latest change, and the latest one of any other run, each with its version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Latest(pub(super) [Option<(u64, Change)>; 2]);

impl Latest {
    pub(super) fn add(&mut self, added: (u64, Change)) {
        let mut all = [self.0[0], self.0[1], Some(added)];
        all.sort_by_key(|known| core::cmp::Reverse(known.map(|(version, _)| version)));
        let run = all[0].map(|(_, change)| change.run);
        self.0 = [all[0], all.into_iter().flatten().find(|(_, change)| Some(change.run) != run)];
    }

    pub(super) fn version(&self) -> u64 {
        self.0[0].map_or(0, |(version, _)| version)
    }

    pub(super) fn of_other(&self, run: RunId) -> Option<(u64, Change)> {
        self.0.into_iter().flatten().find(|(_, change)| change.run != run)
    }
}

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
