//! The warnings of a worker, and the next steps that they name.
use super::held::HeldJob;
use ringfence_protocol::{
    Reason,
    api::{HistoryEntry, HistoryOutcome, HistoryUpdate, JobDetails},
};
use std::{
    collections::BTreeSet,
    sync::{Mutex, PoisonError},
};
use tracing::warn;

const MAX_ORIGIN_WARNINGS: usize = 1000;

/// Logs a warning about the service of a write, once in a process.
pub(super) fn warn_of_origin(entry: &HistoryEntry, warning: &'static str) {
    static WARNED: Mutex<BTreeSet<(String, &str)>> = Mutex::new(BTreeSet::new());

    let url = entry.target.as_ref().and_then(|target| target.split(' ').nth(1)).unwrap_or_default();
    let origin = url.split('/').take(3).collect::<Vec<_>>().join("/");
    let mut warned = WARNED.lock().unwrap_or_else(PoisonError::into_inner);
    if warned.len() < MAX_ORIGIN_WARNINGS && warned.insert((origin.clone(), warning)) {
        warn!(origin, "{warning}");
    }
}

/// Returns the word by which `job resolve` knows a write.
pub(super) fn label_of(entry: &HistoryEntry) -> String {
    entry.name.as_ref().map_or_else(|| entry.number.to_string(), ToString::to_string)
}

fn shell_word(text: &str) -> String {
    let is_plain = text.chars().all(|it| it.is_ascii_alphanumeric() || "_./:-".contains(it));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Whether a lost step has run again since, or undid a step that is lost too.
fn is_made_good(lost: &HistoryEntry, history: &[HistoryEntry]) -> bool {
    history.iter().any(|entry| {
        // A redo writes in a step's first lost entry, so the numbers alone do not give the order of the writes.
        let is_later = (entry.attempt, entry.number) > (lost.attempt, lost.number);
        let is_rewritten = is_later && entry.name == lost.name && entry.outcome == HistoryOutcome::Done;

        // An original that was sent after its undoing has been lost and redone.
        let was_lost = entry.outcome == HistoryOutcome::Lost || entry.attempt > lost.attempt;
        is_rewritten || (lost.undoes == Some(entry.number) && was_lost)
    })
}

impl HeldJob {
    pub(super) fn resolve_command(&self, step: &str, flag: &str) -> String {
        format!(
            "`ringfence job resolve {} {} {flag} --evidence TEXT`",
            shell_word(self.name()),
            shell_word(step)
        )
    }

    /// Explains the cluster's decision after a stale rejection.
    pub(super) fn stale_advice(&self, update: &HistoryUpdate) -> Option<String> {
        if let Some(step) = update.blocked_by.first() {
            let command = self.resolve_command(step.as_str(), "--again");
            return Some(format!(
                "the result of the step `{step}` may be stale; run it with `rerunnable_step`, or run {command}"
            ));
        }
        let steps: Vec<_> = update.reset.iter().map(Reason::as_str).collect();
        (!steps.is_empty())
            .then(|| format!("a write was stale; retry the job, which runs these steps again: {steps:?}"))
    }

    /// Describes a step's write that may have taken effect, with what helps most first.
    pub(super) fn unknown_advice(&self, entry: &HistoryEntry) -> String {
        let resolve =
            entry.operation.map(|id| format!("check the target and run `ringfence op resolve {id}`"));
        let advice = match resolve {
            Some(resolve) if entry.outcome == HistoryOutcome::Unknown && !entry.is_in_flight => {
                format!("{resolve}. Until then, another call helps only if the target recognizes retries")
            }
            Some(resolve) => format!("call the step again, or {resolve}"),
            None => "call the step again, or let the job fail and retry".to_owned(),
        };
        let step = label_of(entry);
        let command = self.resolve_command(&step, "--done|--again");
        format!(
            "the write of the step `{step}` may have taken effect; {advice}. If the job stays stuck, a person can run {command}"
        )
    }

    /// Warns of the writes that a job of steps has not accounted for when it finishes.
    pub(super) fn warn_of_leftovers(&self, job: &JobDetails) {
        for entry in job.history.iter().filter(|entry| entry.resolution.is_none()) {
            let step = entry.name.as_ref().map_or("", Reason::as_str);
            let is_in_effect =
                entry.outcome == HistoryOutcome::Done && entry.undoes.or(entry.undone_by).is_none();
            if is_in_effect && entry.called_in != Some(self.taken.attempt()) {
                warn!(
                    "the step `{step}`, which this attempt did not call, is still in effect; if it reverses another, run \
                     it with `undo`, and if it is a fallback for a stale, throttled or unapproved step, check the data"
                );
            } else if entry.outcome == HistoryOutcome::Lost && !is_made_good(entry, &job.history) {
                warn!("the step `{step}` was lost in a restore, and this attempt has not made it again");
            }
        }

        if job.may_be_incomplete {
            warn!(
                "the job's history may lack writes, so a replayed step may have been undone; check its services"
            );
        }
    }
}
