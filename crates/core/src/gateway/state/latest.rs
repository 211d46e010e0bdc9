//! The latest changes of two different runs.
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
