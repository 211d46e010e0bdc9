//! Named steps: whether a call replays a result, continues under an earlier key, or starts under a new one.
use super::Worker;
use crate::job::state::{
    reads::ToolView,
    records::{CallState, Entry, History},
};
use alloc::{string::ToString, vec::Vec};
use ringfence_protocol::{
    Reason,
    api::{BeginStep, EndStep, HistoryOutcome, StepResolution},
    idempotency::IdempotencyKey,
    refusal::HistoryRefusal,
};

/// The entry for a call of a step.
enum Choice {
    Existing(u64),
    New { undoes: Option<u64> },
    NothingToUndo,
}

impl Entry {
    /// Names the entry in an error.
    pub(super) fn label(&self) -> Reason {
        let unnamed = || Reason::shortened(self.view.target.as_ref().unwrap_or(&self.view.key));
        self.view.name.clone().unwrap_or_else(unnamed)
    }

    fn end_function(&mut self, end: &EndStep) {
        // The worker does not see the response to an adopted write.
        self.view.is_rejected |= self.client_key.is_some() && self.is_unwritten();

        if self.unguarded.is_some() {
            (self.view.outcome, self.unguarded) = match (&end.result, end.no_effect) {
                (Some(_), _) => (HistoryOutcome::Done, None),
                (None, true) => (HistoryOutcome::NotDone, None),
                (None, false) => (HistoryOutcome::Unknown, Some(CallState::Interrupted)),
            };
        }
    }

    /// Notes that the step is making its one write through the guard, the gateway or a run-once function.
    pub(super) fn begin_recorded_write(&mut self) {
        self.view.is_stale = false;
        self.clear_unguarded();
    }

    fn clear_unguarded(&mut self) {
        if self.unguarded.take().is_some() {
            self.view.outcome = HistoryOutcome::NotDone;
        }
    }

    pub(super) fn unsettled(&self) -> HistoryRefusal {
        HistoryRefusal::Unsettled(self.label(), self.view.operation)
    }
}

impl History {
    /// Returns the step's entry, or `None` if it has nothing to undo.
    pub(super) fn begin_step(
        &mut self,
        worker: &Worker,
        sequence: u64,
        begin: &BeginStep,
    ) -> Result<Option<u64>, HistoryRefusal> {
        let (name, earlier) = (&begin.step, self.call(begin.step.as_str()));
        // The writes of a resumed attempt have no steps, so a step could repeat one.
        if self.is_resumed {
            return Err(HistoryRefusal::Mixed);
        }
        match earlier {
            Some(call) if call.sequence == sequence => return Ok(call.entry),
            Some(call) if call.sequence > sequence || call.state == CallState::Running => {
                return Err(HistoryRefusal::Repeated(name.clone()));
            }
            Some(_) | None => self.check_may_continue(worker)?,
        }
        // Gateway writes are checked against the reads of the one running tool call's conversation.
        if let (Some(running), Some(_)) = (&self.reads.tool, &begin.tool) {
            return Err(HistoryRefusal::Running(running.step.clone()));
        }

        let undone_step = |entry: &Entry| self.entry(entry.view.undoes?).view.name.clone();
        let is_resolved = self.entries_of(name).any(|entry| entry.view.resolution.is_some());
        if !is_resolved
            && self.entries_of(name).next().is_some_and(|first| undone_step(first) != begin.undoes)
        {
            return Err(HistoryRefusal::OtherArguments(name.clone()));
        }
        let choice = match &begin.undoes {
            Some(original) => self.choose_undo(name, original)?,
            None => self.choose(name)?,
        };

        let number = match choice {
            Choice::NothingToUndo => {
                self.check_capacity(worker)?;
                self.unfinished.remove(name);
                self.set_call(name.as_str(), sequence, None, CallState::Returned);
                return Ok(None);
            }
            Choice::New { undoes } => self.push_step(worker, name, undoes)?,
            Choice::Existing(number) => {
                // Two iterations of a loop with one name would otherwise make one write.
                if earlier.is_some_and(|call| call.state == CallState::Returned && call.entry == Some(number))
                {
                    return Err(HistoryRefusal::Repeated(name.clone()));
                }
                // Only the program knows that a function which has made no request is safe to run again.
                if begin.rerunnable && worker.features.reruns_unknown_steps() {
                    self.entry_mut(number).clear_unguarded();
                }
                let entry = self.entry(number);
                if entry.unguarded.is_some() {
                    return Err(entry.unsettled());
                }
                let may_be_corrected = (entry.is_unwritten() && !entry.view.is_finished)
                    || entry.view.resolution == Some(StepResolution::Done);
                if entry.arguments != Some(begin.arguments) && !may_be_corrected {
                    return Err(HistoryRefusal::OtherArguments(name.clone()));
                }
                number
            }
        };

        self.unfinished.remove(name);
        let entry = self.entry_mut(number);
        (entry.arguments, entry.view.called_in) = (Some(begin.arguments), Some(worker.attempt));
        entry.is_rerunnable = begin.rerunnable;
        let state = if entry.view.is_finished { CallState::Returned } else { CallState::Running };
        if state == CallState::Running {
            self.start_function(worker, number, begin);
        } else if let Some(pin) = entry.pin {
            self.reads.pins.insert(number, pin);
        }
        self.set_call(name.as_str(), sequence, Some(number), state);
        Ok(Some(number))
    }

    /// Prepares the entry of a step whose function is about to run.
    fn start_function(&mut self, worker: &Worker, number: u64, begin: &BeginStep) {
        self.reads.pins.remove(&number);
        self.reads.stale_pins.remove(&number);

        let entry = self.entry_mut(number);
        (entry.view.is_stale, entry.view.is_rejected, entry.client_key) = (false, false, None);
        // The old URL may be the reason for the decision, so no lookup must go there.
        if entry.view.resolution.take().is_some() && entry.view.operation.is_none() {
            entry.view.target = None;
        }

        // A function that has used the guard or the gateway before is known to write through them.
        if begin.unguarded && entry.view.target.is_none() {
            entry.unguarded = Some(CallState::Running);
            (entry.view.outcome, entry.view.attempt) = (HistoryOutcome::Unknown, worker.attempt);
        }

        if let Some(tool) = &begin.tool {
            // A conversation that repeats another's call can have copied arguments that build on an older read.
            let numbers = self.steps.get(&begin.step).cloned().unwrap_or_default();
            let mut first: Vec<_> =
                numbers.into_iter().flat_map(|it| core::mem::take(&mut self.entry_mut(it).windows)).collect();
            if first.is_empty() {
                first.clone_from(&begin.reads);
            }
            self.entry_mut(number).windows.clone_from(&first);

            self.tool_calls += 1;
            let order = Some(self.tool_calls);
            self.set_details(number, |view| {
                (view.tool, view.arguments, view.order) = (Some(tool.clone()), Some(begin.arguments), order);
            });
            self.reads.tool = Some(ToolView {
                step: begin.step.clone(),
                conversation: tool.conversation.clone(),
                windows: [begin.reads.clone(), first],
            });
        }
    }

    /// Begins a step just before the event with this sequence number. Its function already runs, so it cannot be replayed.
    pub(super) fn begin_new_step(
        &mut self,
        worker: &Worker,
        sequence: u64,
        begin: &BeginStep,
    ) -> Result<(), HistoryRefusal> {
        if self.call(begin.step.as_str()).is_some() {
            return Ok(());
        }
        if self.steps.contains_key(&begin.step) {
            return Err(HistoryRefusal::Repeated(begin.step.clone()));
        }
        self.begin_step(worker, sequence.saturating_sub(1), begin).map(drop)
    }

    pub(super) fn entries_of(&self, step: &Reason) -> impl DoubleEndedIterator<Item = &Entry> {
        self.steps.get(step).into_iter().flatten().map(|number| self.entry(*number))
    }

    /// Returns the entry that stands for a step now. That is its last, unless a restore has lost the undoing of an earlier one.
    pub(super) fn current_entry(&self, step: &Reason) -> Option<&Entry> {
        self.entries_of(step)
            .find(|entry| (!entry.is_spent || entry.view.is_finished) && !self.is_undone(entry))
    }

    fn check_settled(&self, entry: &Entry) -> Result<(), HistoryRefusal> {
        if self.is_running(entry) {
            return Err(HistoryRefusal::Running(entry.label()));
        }
        if entry.view.outcome == HistoryOutcome::Unknown { Err(entry.unsettled()) } else { Ok(()) }
    }

    /// Fails unless an attempt to undo a step has certainly had no effect.
    fn check_not_undoing(&self, undo: &Entry) -> Result<(), HistoryRefusal> {
        self.check_settled(undo)?;
        if undo.is_unwritten() || undo.is_spent { Ok(()) } else { Err(undo.unsettled()) }
    }

    fn choose(&self, step: &Reason) -> Result<Choice, HistoryRefusal> {
        let Some(entry) = self.current_entry(step) else { return Ok(Choice::New { undoes: None }) };

        // A replay would report a reservation that may have been released, and a new write could reserve twice.
        if let Some(undo) = entry.view.undone_by {
            self.check_not_undoing(self.entry(undo))?;
        }
        Ok(Choice::Existing(entry.view.number))
    }

    fn choose_undo(&self, step: &Reason, original: &Reason) -> Result<Choice, HistoryRefusal> {
        let last = self.entries_of(original).next_back().filter(|entry| entry.view.undoes.is_none());
        let last = last.ok_or_else(|| HistoryRefusal::NoOriginal(original.clone()))?;
        let target = self.current_entry(original).unwrap_or(last);
        self.check_settled(target)?;

        if target.is_unwritten() && !target.view.is_finished {
            return Ok(Choice::NothingToUndo);
        }
        if let Some(undo) = target.view.undone_by.map(|number| self.entry(number)) {
            if undo.view.name.as_ref() == Some(step) && (!undo.is_spent || undo.view.is_finished) {
                return Ok(Choice::Existing(undo.view.number));
            }
            // Another step has tried to undo the same one.
            if undo.has_taken_effect() {
                return Ok(Choice::NothingToUndo);
            }
            self.check_not_undoing(undo)?;
        }
        Ok(Choice::New { undoes: Some(target.view.number) })
    }

    /// The key derives from names, so that a target still recognizes the write after the history has been evicted.
    pub(super) fn push_step(
        &mut self,
        worker: &Worker,
        step: &Reason,
        undoes: Option<u64>,
    ) -> Result<u64, HistoryRefusal> {
        self.check_capacity(worker)?;
        let generation = self.steps.get(step).map_or(0, |numbers| numbers.len() as u64).to_string();
        let key = IdempotencyKey::derived(&["step", worker.job.as_str(), step.as_str(), &generation]);

        let number = self.push(Some(step.clone()), key.as_str(), worker.attempt);
        self.steps.get_or_default(step).push(number);
        let view = &mut self.entry_mut(number).view;
        (view.undoes, view.called_in) = (undoes, Some(worker.attempt));
        if let Some(original) = undoes {
            self.entry_mut(original).view.undone_by = Some(number);
        }
        Ok(number)
    }

    pub(super) fn end_step(
        &mut self,
        worker: &Worker,
        sequence: u64,
        end: &EndStep,
    ) -> Result<Option<u64>, HistoryRefusal> {
        if let Some(call) = self.call(end.step.as_str()).filter(|call| call.sequence == sequence) {
            return Ok(call.entry);
        }
        let number = self.running_entry(&end.step, sequence)?;
        if let Some(finding) = &end.finding {
            self.apply_finding(worker, finding);
        }

        self.reads.tool.take_if(|tool| tool.step == end.step);
        let entry = self.entry_mut(number);
        entry.end_function(end);

        // A finished step never runs again, so a write that did not arrive would be skipped.
        let is_confirmed = !(entry.view.is_rejected
            || matches!(entry.view.outcome, HistoryOutcome::Unknown | HistoryOutcome::Failed));
        let result = end.result.clone().filter(|_| is_confirmed);
        if result.is_some() {
            (entry.view.is_stale, entry.stale_condition, entry.windows) = (false, None, Vec::new());
            self.unfinished.remove(&end.step);
        }
        let state = if result.is_some() { CallState::Returned } else { CallState::Interrupted };
        let positions = end.read_positions.clone().filter(|_| result.is_some());
        self.set_result(number, result);
        self.set_read_positions(number, positions);
        self.set_call(end.step.as_str(), sequence, Some(number), state);
        Ok(Some(number))
    }
}
