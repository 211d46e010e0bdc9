//! Recovery from a stale write: which steps run again, so that the next write builds on a fresh read.
use super::Worker;
use crate::{
    job::state::records::{CallState, Entry, History},
    state::digest::Digest,
};
use alloc::vec::Vec;
use ringfence_protocol::{Reason, api::HistoryOutcome};

pub(super) const PRECONDITION_FAILED: u16 = 412;
/// The results of a function that returns nothing. The second is the TypeScript SDK's.
const EMPTY_RESULTS: [&str; 2] = ["null", r#"{"$ringfence":"undefined","value":null}"#];

#[derive(Default)]
pub(super) struct Recovery {
    pub(super) reset: Vec<Reason>,
    pub(super) blocked_by: Vec<Reason>,
    /// The step to show a person, if a retry would be rejected again.
    pub(super) stuck_at: Option<Reason>,
}

impl Entry {
    /// Whether the step has returned a value without a write. A later write can be built from that value.
    pub(super) fn is_draft(&self) -> bool {
        self.is_unwritten()
            && self.view.tool.is_none()
            && self.result.as_ref().is_some_and(|result| !EMPTY_RESULTS.contains(&result.as_str()))
    }

    fn may_be_reset(&self) -> bool {
        let view = &self.view;
        self.is_rerunnable
            && view.is_finished
            && self.is_unwritten()
            && view.undoes.or(view.undone_by).is_none()
    }
}

impl History {
    /// A draft that is not rerunnable binds only the attempts that replay it. Its own may draft again under another name.
    pub(super) fn pin_draft(&mut self, number: u64, cursor: u64) {
        let entry = self.entry_mut(number);
        entry.pin = (cursor > 0).then_some(cursor);
        if cursor > 0 && entry.is_rerunnable {
            self.reads.pins.insert(number, cursor);
        }
    }

    /// Handles a step that has ended unfinished. `condition` is set if its worker has seen a stale rejection.
    /// `is_unread` is whether only an earlier attempt has read the written object.
    pub(super) fn recover_from_rejection(
        &mut self,
        worker: &Worker,
        number: u64,
        condition: Option<&str>,
        is_unread: bool,
    ) -> Recovery {
        let entry = self.entry_mut(number);
        let is_by_gateway = entry.view.is_stale;
        let is_by_upstream = entry.view.is_rejected && entry.view.status == Some(PRECONDITION_FAILED);
        entry.view.is_stale = is_by_gateway || is_by_upstream || condition.is_some();

        if !entry.view.is_stale {
            return Recovery::default();
        }

        // A model reads again by itself.
        if entry.view.tool.is_some() {
            entry.windows.clear();
            return Recovery::default();
        }

        // A guard's stored rejection spends the key, so the earlier one can be in another entry.
        let (step, condition) = (entry.label(), Some(Digest::of(&condition)));
        let is_repeated = self.entries_of(&step).any(|entry| entry.stale_condition == condition);
        self.entry_mut(number).stale_condition = condition;

        let suspects: Vec<_> = if is_by_gateway {
            self.reads.stale_pins.iter().copied().filter(|number| self.entry(*number).is_draft()).collect()
        } else {
            self.suspects_of_guard(worker, is_repeated)
        };

        if suspects.is_empty() && is_by_gateway && is_repeated && is_unread {
            return Recovery { stuck_at: Some(step), ..Recovery::default() };
        }

        // Resetting only some could combine a fresh version with a stale draft.
        let undeclared =
            suspects.iter().map(|number| self.entry(*number)).filter(|entry| !entry.may_be_reset());
        let blocked_by: Vec<_> = undeclared.map(Entry::label).collect();
        if let Some(first) = blocked_by.first() {
            let stuck_at = (is_by_gateway || is_repeated).then(|| first.clone());
            return Recovery { reset: Vec::new(), blocked_by, stuck_at };
        }
        Recovery {
            reset: suspects.first().map(|first| self.reset_from(*first)).unwrap_or_default(),
            ..Recovery::default()
        }
    }

    /// The cluster does not see reads of a guarded service, so any draft can have supplied the rejected version.
    fn suspects_of_guard(&self, worker: &Worker, is_repeated: bool) -> Vec<u64> {
        let called = || self.entries.values().filter(|entry| entry.view.called_in == Some(worker.attempt));
        let drafts = || called().filter(|entry| entry.is_draft());
        let first_declared_after = |number| {
            drafts()
                .find(|entry| entry.may_be_reset() && entry.view.number > number)
                .map(|entry| entry.view.number)
        };

        // A draft before a done write has usually gone into that write, which would then be called with other
        // arguments. Such drafts are reset only once the later ones have not changed the version.
        let last_write = called().filter(|entry| entry.view.outcome == HistoryOutcome::Done).last();
        let recent =
            last_write.filter(|_| !is_repeated).and_then(|entry| first_declared_after(entry.view.number));
        let first = recent.or_else(|| first_declared_after(0)).unwrap_or(0);

        drafts().map(|entry| entry.view.number).filter(|number| *number >= first).collect()
    }

    /// Resets the steps from this entry on that are safe to run again, and returns their names.
    pub(super) fn reset_from(&mut self, first: u64) -> Vec<Reason> {
        let later = self.entries.range(first..).filter(|(_, entry)| entry.may_be_reset());
        let steps: Vec<_> = later.map(|(number, entry)| (*number, entry.label())).collect();

        for (number, step) in &steps {
            self.set_result(*number, None);
            let pin = self.entry_mut(*number).pin.take();

            // The program still has the old result, until it calls the step again.
            if let Some(call) = self.call(step.as_str()) {
                self.set_call(step.as_str(), call.sequence, call.entry, CallState::Interrupted);
                if let Some(pin) = pin {
                    self.reads.pins.insert(*number, pin);
                }
            }
        }
        steps.into_iter().map(|(_, step)| step).collect()
    }
}
