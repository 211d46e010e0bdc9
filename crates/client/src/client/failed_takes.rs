//! The jobs that a client has failed to take.
use ringfence_protocol::RunId;
use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard, PoisonError},
};

const MAX_FAILED_TAKES: usize = 10_000;

/// The latest IDs that a client has tried to take, unless it has then finished or paused their job.
#[derive(Debug, Default)]
pub(crate) struct FailedTakes(Mutex<VecDeque<RunId>>);

impl FailedTakes {
    fn ids(&self) -> MutexGuard<'_, VecDeque<RunId>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) const fn begin(&self, id: RunId) -> PendingTake<'_> {
        PendingTake { takes: self, id, counts: true }
    }

    pub(crate) fn insert(&self, id: RunId) {
        let mut ids = self.ids();
        ids.retain(|other| *other != id);
        if ids.len() == MAX_FAILED_TAKES {
            ids.pop_front();
        }
        ids.push_back(id);
    }

    pub(crate) fn remove(&self, id: RunId) {
        self.ids().retain(|other| *other != id);
    }

    pub(crate) fn contains(&self, id: RunId) -> bool {
        self.ids().contains(&id)
    }
}

/// A take without a response. It counts when it is dropped, so that an abandoned call counts too.
pub(crate) struct PendingTake<'a> {
    takes: &'a FailedTakes,
    pub(crate) id: RunId,
    pub(crate) counts: bool,
}

impl Drop for PendingTake<'_> {
    fn drop(&mut self) {
        if self.counts {
            self.takes.insert(self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{FailedTakes, MAX_FAILED_TAKES, RunId};

    #[test]
    fn only_the_latest_ids_are_kept() {
        let ids = (0..).map(RunId::from_bits).take(MAX_FAILED_TAKES).collect();
        let takes = FailedTakes(std::sync::Mutex::new(ids));
        takes.insert(RunId::from_bits(0));
        takes.insert(RunId::from_bits(1 << 20));

        assert!(takes.contains(RunId::from_bits(0)) && !takes.contains(RunId::from_bits(1)));
        assert_eq!(takes.ids().len(), MAX_FAILED_TAKES);
    }
}
