//! Stores read positions with a step's result, so that its replay does not pass for a fresh read.
use crate::reads::{ChangeEvent, Drafts, Redone, Saved, StepReads, TaskReads, is_write_event};
use ringfence_protocol::{
    Reason,
    api::{HistoryEntry, HistoryOutcome},
};
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

const MAX_BYTES: usize = 16 << 10;

/// Returns whether a write can be built on this result. The second text is TypeScript's empty result.
pub(super) fn can_be_draft(result: &str) -> bool {
    !matches!(result, "null" | r#"{"$ringfence":"undefined","value":null}"#)
}

/// Returns as many of a result's positions as fit. A result without any counts as stale.
///
/// The cluster does not parse this JSON text, but the other SDKs do. `reads` maps each origin to a header. TypeScript
/// also lists in `steps` the rejected steps for which its direct reads count. In Python, `retries` maps the method and
/// URL of a rejected write to the direct reads that count only for it. `read_urls` has the URLs that the step has read
/// after a write below them, `changes` the resources that it has changed or read again, and TypeScript's `copies` the
/// order of its reads and writes.
pub(super) fn stored(reads: &StepReads, is_draft: bool) -> Option<String> {
    let changes = reads.changes();
    let mut writes = changes.clone();
    writes.retain(|event| is_write_event(event));
    let with = |mut value: serde_json::Value, changes: Vec<ChangeEvent>| {
        if !changes.is_empty() {
            value["changes"] = changes.into();
        }
        value
    };

    let choices = if is_draft {
        let [mut whole, least] = reads.save().map(|saved| serde_json::json!({ "reads": saved }));
        let read_urls = reads.read_urls();
        if !read_urls.is_empty() {
            whole["read_urls"] = read_urls.into();
        }
        vec![with(whole, changes), with(least.clone(), writes), least]
    } else if changes.is_empty() {
        Vec::new()
    } else {
        // The step leaves no read result, but its write has outdated those of other steps.
        vec![with(serde_json::json!({}), changes), with(serde_json::json!({}), writes)]
    };
    choices.into_iter().map(|value| value.to_string()).find(|text| text.len() <= MAX_BYTES)
}

/// Returns a result's headers, or `None` if its worker has stored none that this one knows.
fn saved_in(stored: Option<&str>) -> Option<Saved> {
    #[derive(Deserialize)]
    struct Stored {
        reads: Saved,
    }
    serde_json::from_str::<Stored>(stored?).ok().map(|stored| stored.reads)
}

/// Gives a task the effect of a replayed step's requests on its read results.
pub(super) fn replay_requests(task: &TaskReads, entry: &HistoryEntry, stored: Option<&str>) {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Stored {
        read_urls: Vec<String>,
        changes: Vec<ChangeEvent>,
    }
    let stored: Stored = serde_json::from_str(stored.unwrap_or_default()).unwrap_or_default();
    let target = entry.target.as_deref().filter(|_| entry.outcome == HistoryOutcome::Done);
    task.replay_requests(target, &stored.read_urls, &stored.changes);
}

/// The facts about an attempt's steps that decide whether a step's reads refresh their resources.
#[derive(Debug, Default)]
pub(super) struct JobReads(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The numbers of the steps that have ended with a 412.
    stale: BTreeMap<Option<Reason>, u64>,
    has_fixed_draft: bool,
    /// The stored headers of the steps that have a result and no write, by entry.
    drafts: BTreeMap<u64, Option<Saved>>,
}

impl JobReads {
    /// Returns whether a step runs again because of a 412.
    ///
    /// A retry of the job has not seen that 412. Without this, an earlier step's replay would make it recur.
    pub(super) fn redone(&self, entry: &HistoryEntry, is_rerunnable: bool) -> Option<Redone> {
        let state = self.lock();
        let was_reset = is_rerunnable && state.stale.values().any(|stale| entry.number < *stale);
        // A draft that cannot run again may still be the basis of the write.
        if state.has_fixed_draft {
            None
        } else if was_reset {
            Some(Redone::Draft)
        } else {
            state.stale.contains_key(&entry.name).then_some(Redone::RejectedStep)
        }
    }

    pub(super) fn note_end(&self, entry: &HistoryEntry) {
        let mut state = self.lock();
        state.stale.remove(&entry.name);
        if entry.is_stale {
            state.stale.insert(entry.name.clone(), entry.number);
        }
    }

    pub(super) fn note_result(&self, entry: &HistoryEntry, is_rerunnable: bool, stored: Option<&str>) {
        let saved = saved_in(stored);
        let may_have_read = saved.as_ref().is_none_or(|saved| !saved.is_empty());
        let is_unwritten = matches!(entry.outcome, HistoryOutcome::NotDone | HistoryOutcome::Lost);

        let mut state = self.lock();
        state.has_fixed_draft |= may_have_read && is_unwritten && !is_rerunnable;
        if is_unwritten {
            state.drafts.insert(entry.number, saved);
        }
    }

    #[cfg_attr(not(feature = "reqwest"), expect(dead_code, reason = "only `retry_on_conflict` needs them"))]
    pub(super) fn drafts(&self) -> Drafts {
        let mut drafts = Drafts::default();
        self.lock().drafts.values().for_each(|saved| drafts.add(saved.as_ref()));
        drafts
    }

    pub(super) fn note_replay(
        &self,
        task: &TaskReads,
        entry: &HistoryEntry,
        is_rerunnable: bool,
        stored: Option<&str>,
    ) {
        self.note_result(entry, is_rerunnable, stored);
        task.restore(saved_in(stored).as_ref());
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_positions_match_the_vectors() {
        for case in crate::reads::tests::cases_with("stored") {
            assert_eq!(
                serde_json::json!(saved_in(case["stored"].as_str())),
                case["saved"],
                "{}",
                case["name"]
            );
        }
    }
}
