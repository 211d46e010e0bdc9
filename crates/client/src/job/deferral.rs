//! Saves a request for each new step, by sending its `begin` with its next event.
use crate::Error;
use ringfence_protocol::{
    ErrorCode, Problem, Reason,
    api::{BeginStep, HistoryEvent, HistoryOutcome, JobDetails},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

/// The `begin` of a running step that the cluster does not have yet.
#[derive(Clone)]
pub(super) struct Deferred {
    pub(super) begin: BeginStep,
    /// The number for another caller's event that carries the `begin`. It is lower than that of any event of the step,
    /// which would look outdated if it arrived second.
    pub(super) sequence: u64,
}

#[derive(Default)]
struct State {
    pending: BTreeMap<Reason, Deferred>,
    known_names: BTreeSet<Reason>,
    is_stopped: bool,
}

/// The cluster does not know that these steps are running, so the worker makes its checks meanwhile.
#[derive(Default)]
pub(super) struct DeferredBegins(Mutex<State>);

impl DeferredBegins {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes note of the history. It is empty in the first attempt, and a later one reads it first.
    pub(super) fn observe(&self, job: &JobDetails) {
        let mut state = self.lock();
        state.known_names.extend(job.history.iter().filter_map(|entry| entry.name.clone()));
        state.is_stopped |= job.attention.is_some()
            || job.history.iter().any(|entry| entry.outcome == HistoryOutcome::Lost)
            || job.attempts.iter().any(|attempt| attempt.is_resumed);
    }

    /// Returns whether the step is certainly new, so that its function can run at once.
    pub(super) fn defer(&self, begin: &BeginStep, sequence: u64) -> Result<bool, Error> {
        let (mut state, step) = (self.lock(), &begin.step);
        if state.pending.contains_key(step) {
            return Err(running(step, "this attempt has already called it, so give each call its own name"));
        }
        if let Some(original) = begin.undoes.as_ref().filter(|original| state.pending.contains_key(*original))
        {
            return Err(running(original, "await it before undoing it"));
        }

        // The cluster decides on a name that it might reject.
        let is_plain = begin.undoes.is_none() && !step.as_str().trim().is_empty();
        let is_new = state.known_names.insert(step.clone()) && is_plain && !state.is_stopped;
        if is_new {
            state.pending.insert(step.clone(), Deferred { begin: begin.clone(), sequence });
        }
        Ok(is_new)
    }

    pub(super) fn get(&self, step: &Reason) -> Option<Deferred> {
        self.lock().pending.get(step).cloned()
    }

    /// Returns the `begin` that a step's own event must carry.
    pub(super) fn of_event(&self, event: &HistoryEvent) -> Option<Deferred> {
        if let HistoryEvent::Send(send) = event {
            self.get(send.step.as_ref()?)
        } else if let HistoryEvent::End(end) = event {
            self.get(&end.step)
        } else {
            None
        }
    }

    pub(super) fn remove(&self, step: &Reason) {
        self.lock().pending.remove(step);
    }

    /// Defers no further step, and returns those that are still deferred.
    pub(super) fn disable(&self) -> Vec<Deferred> {
        let mut state = self.lock();
        state.is_stopped = true;
        state.pending.values().cloned().collect()
    }

    /// Defers no further step, or fails with `advice` if one is still running.
    pub(super) fn stop(&self, advice: &str) -> Result<(), Error> {
        let mut state = self.lock();
        if let Some(step) = state.pending.keys().next() {
            return Err(running(step, advice));
        }
        state.is_stopped = true;
        Ok(())
    }
}

/// Returns the error that the cluster has for the same mistake.
fn running(step: &Reason, advice: &str) -> Error {
    let detail = format!("the step `{step}` is still running; {advice}");
    let mut problem = Problem::new(ErrorCode::InvalidTransition, detail.as_str());
    problem.field = Some("step".to_owned());
    Error::Refused { problem: Box::new(problem), unanswered: None }
}
