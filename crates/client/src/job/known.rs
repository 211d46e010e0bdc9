//! The entries as the cluster last returned them, which can save the read of the history before a job ends.
use crate::TakenJob;
use ringfence_protocol::api::{HistoryEntry, HistoryUpdate};
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// The entries by number, or `None` once a change to the history may not have been in a response to this worker.
pub(super) struct KnownEntries(Mutex<Option<BTreeMap<u64, HistoryEntry>>>);

impl KnownEntries {
    pub(super) fn of(taken: &TakenJob) -> Self {
        let is_incomplete = taken.run().labels.keys().any(|label| label.as_str() == "history_incomplete");
        Self(Mutex::new((taken.attempt() == 1 && !is_incomplete).then(BTreeMap::new)))
    }

    fn lock(&self) -> MutexGuard<'_, Option<BTreeMap<u64, HistoryEntry>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes note of the response to an event. Without an entry, or with a reset, it can have changed any entry.
    pub(super) fn note(&self, update: Option<&HistoryUpdate>) {
        let mut known = self.lock();
        let entry = update.filter(|update| update.reset.is_empty()).and_then(|update| update.entry.as_ref());
        match (&mut *known, entry) {
            (Some(entries), Some(entry)) => drop(entries.insert(entry.number, entry.clone())),
            (Some(_) | None, _) => *known = None,
        }
    }

    pub(super) fn invalidate(&self) {
        *self.lock() = None;
    }

    /// Returns the whole history, unless the cluster may know more. An unfinished step can change without an event.
    pub(super) fn history(&self) -> Option<Vec<HistoryEntry>> {
        let entries: Vec<_> = self.lock().as_ref()?.values().cloned().collect();
        let is_final = |(entry, number): (&HistoryEntry, u64)| {
            entry.is_finished && entry.undoes.is_none() && entry.number == number
        };
        entries.iter().zip(1..).all(is_final).then_some(entries)
    }
}
