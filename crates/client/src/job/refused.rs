//! Replays the refusal of a step that the job has already got past.
//!
//! A card is declined, the job pays by wallet, and its worker dies. If the retry sent the charge again and the card
//! accepted it, the order would be paid twice.
use ringfence_protocol::{
    Reason,
    api::{HistoryEntry, HistoryOutcome},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

/// A stale or throttled write can succeed unchanged, or after a new read.
const RETRIED: [u16; 5] = [408, 412, 425, 428, 429];
const APPROVAL_REQUIRED: u16 = 409;

/// Returns a step's last write if it was refused. After a spent key, a replay leaves an empty entry.
fn refusal_of<'a>(entries: &[&'a HistoryEntry]) -> Option<&'a HistoryEntry> {
    let (last, sent) = (entries.last()?, *entries.iter().rfind(|entry| entry.target.is_some())?);
    let is_plain = !last.is_finished && last.undoes.is_none() && last.tool.is_none();
    let is_decided = last.resolution.or(sent.resolution).is_some();
    (is_plain && !is_decided && !last.is_stale && is_refused(sent)).then_some(sent)
}

fn is_refused(entry: &HistoryEntry) -> bool {
    let Some(status @ 400..499) = entry.status else { return false };
    let awaits_approval = status == APPROVAL_REQUIRED && entry.approval_operation.is_some();
    let is_retried = entry.is_stale || RETRIED.contains(&status) || awaits_approval;
    entry.outcome == HistoryOutcome::NotDone && !is_retried
}

fn is_in_effect(entry: &HistoryEntry) -> bool {
    !matches!(entry.outcome, HistoryOutcome::NotDone | HistoryOutcome::Lost)
        && entry.undoes.or(entry.undone_by).is_none()
}

/// The refusals of a job's earlier attempts.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// Each refused step, with the later steps that have written since.
    passed: BTreeMap<Reason, (HistoryEntry, Vec<Reason>)>,
    called: Mutex<BTreeSet<Reason>>,
}

impl Refusals {
    pub(super) fn of(history: &[HistoryEntry]) -> Self {
        // A step gets another entry when its key is spent, so only its first one shows the order of the calls.
        let mut steps = BTreeMap::<&Reason, Vec<&HistoryEntry>>::new();
        for entry in history.iter().filter(|entry| entry.called_in.is_some()) {
            if let Some(name) = &entry.name {
                steps.entry(name).or_default().push(entry);
            }
        }

        let mut passed = BTreeMap::new();
        for (name, entries) in &steps {
            let Some(refused) = refusal_of(entries) else { continue };
            let has_written_since = |other: &[&HistoryEntry]| {
                other[0].number > entries[0].number
                    && other.iter().any(|entry| is_in_effect(entry) && entry.attempt >= refused.attempt)
            };
            let writers = steps.iter().filter(|(_, other)| has_written_since(other));
            let writers = writers.map(|(other, _)| (*other).clone()).collect();
            passed.insert((*name).clone(), (refused.clone(), writers));
        }
        Self { passed, called: Mutex::default() }
    }

    pub(super) fn note_call(&self, step: &Reason) {
        self.called().insert(step.clone());
    }

    fn called(&self) -> MutexGuard<'_, BTreeSet<Reason>> {
        self.called.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a step's refusal and a later step that may be its fallback. One that this attempt has already called does
    /// not depend on this call's outcome.
    pub(super) fn find(&self, step: &Reason) -> Option<(&HistoryEntry, &Reason)> {
        let ((entry, writers), called) = (self.passed.get(step)?, self.called());
        Some((entry, writers.iter().find(|name| !called.contains(name))?))
    }
}
