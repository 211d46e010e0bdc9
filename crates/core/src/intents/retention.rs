//! How long operations that are over are kept.
use crate::{
    limits,
    outcome::Done,
    state::{State, nothing},
};
use serde::{Deserialize, Serialize};

pub(super) const DAY_MS: u64 = 86_400_000;
const DEFAULT_DAYS: u16 = 7;

/// How long operations are kept once they are over, in whole days: within [`limits::RETENTION_DAYS`], and 7 unless something else is
/// said.
///
/// It is part of the state, so that all nodes forget the same at the same entry. It holds for what is over already, too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Retention(u16);

impl Default for Retention {
    fn default() -> Self {
        Self(DEFAULT_DAYS)
    }
}

impl Retention {
    /// So many days; `None` where that is out of bounds.
    #[must_use]
    pub fn from_days(days: u16) -> Option<Self> {
        limits::RETENTION_DAYS.contains(&days).then_some(Self(days))
    }

    /// The same in days.
    #[must_use]
    pub const fn days(self) -> u16 {
        self.0
    }

    /// Until when what ended at this log time is kept.
    pub(super) fn until_ms(self, ended_ms: u64) -> u64 {
        ended_ms.saturating_add(u64::from(self.0) * DAY_MS)
    }
}

impl State {
    /// How long operations that are over are kept.
    #[must_use]
    pub const fn retention(&self) -> Retention {
        self.intents.retention
    }

    /// What is past its retention by now goes with the next entries.
    pub(crate) const fn retain(&mut self, retention: Retention) -> Done {
        self.intents.retention = retention;
        nothing()
    }
}
