//! The writes that a worker announces, and the evidence that it reports about them.
use super::Worker;
use crate::{
    job::state::records::{CallState, Entry, History},
    state::digest::Digest,
};
use ringfence_protocol::{
    Reason,
    api::{FindingKind, HistoryOutcome, SendWrite, WriteFinding},
    refusal::HistoryRefusal,
};

impl Entry {
    /// Fails if a write to another target could be this entry's second effect. A key protects only at one target.
    pub(super) fn check_unwritten(&self) -> Result<(), HistoryRefusal> {
        match self.view.outcome {
            HistoryOutcome::NotDone | HistoryOutcome::Lost => Ok(()),
            HistoryOutcome::Unknown => Err(self.unsettled()),
            HistoryOutcome::Done | HistoryOutcome::Failed => Err(HistoryRefusal::Written(self.label())),
        }
    }

    /// The target would replay its response, although the job may have undone that write since.
    pub(super) fn check_key_is_new(&self, worker: &Worker) -> Result<(), HistoryRefusal> {
        if self.view.outcome == HistoryOutcome::Done && self.view.attempt < worker.attempt {
            return Err(HistoryRefusal::KeyUsed(self.label()));
        }
        Ok(())
    }

    fn check_target(&self, target: Option<&str>) -> Result<(), HistoryRefusal> {
        if target.is_none() || target == self.view.target.as_deref() {
            Ok(())
        } else {
            self.check_unwritten()
        }
    }
}

impl History {
    pub(super) fn record_send(
        &mut self,
        worker: &Worker,
        sequence: u64,
        send: &SendWrite,
    ) -> Result<u64, HistoryRefusal> {
        let name = match (&send.step, &send.key) {
            (Some(step), _) if !worker.is_resumed => step.as_str(),
            (None, Some(key)) if worker.is_resumed => key,
            _ => return Err(HistoryRefusal::Unnamed),
        };
        if let Some(number) =
            self.call(name).filter(|call| call.sequence == sequence).and_then(|call| call.entry)
        {
            return Ok(number);
        }

        let number = match &send.step {
            Some(step) => {
                self.entry_for_step_write(worker, step, self.running_entry(step, sequence)?, send)?
            }
            None => self.entry_for_new_write(worker, name, send)?,
        };
        self.set_call(name, sequence, Some(number), CallState::Running);

        // A write that is done is only replayed, and an operation is recorded when it is claimed.
        let entry = self.entry_mut(number);
        if send.target.is_some() && entry.view.outcome != HistoryOutcome::Done {
            (entry.has_earlier_send, entry.may_redo) = (entry.view.outcome == HistoryOutcome::Unknown, false);

            let view = &mut entry.view;
            view.target.clone_from(&send.target);
            (view.outcome, view.attempt, view.sends) =
                (HistoryOutcome::Unknown, worker.attempt, view.sends + 1);
            (view.operation, view.resource, view.status, view.guard) = (None, None, None, None);
            self.set_details(number, |view| view.route.clone_from(&send.route));
        }
        Ok(number)
    }

    fn entry_for_step_write(
        &mut self,
        worker: &Worker,
        step: &Reason,
        mut number: u64,
        send: &SendWrite,
    ) -> Result<u64, HistoryRefusal> {
        // Without either, the worker only asks for the key of a gateway request, which may be a read.
        if send.target.is_some() || send.key.is_some() {
            // Until a run-once function is claimed, nothing else shows that an unguarded tool has started.
            let entry = self.entry_mut(number);
            entry.view.is_rejected |= entry.unguarded.is_some() && send.target.is_none();
            entry.begin_recorded_write();
        }
        let entry = self.entry(number);
        entry.check_target(send.target.as_deref())?;

        // A run-once function has keys of its own, which would replay its result for another step or after an undo.
        // Tool calls rely on that replay: a model that repeats a payment makes a new step with the same key.
        let passes_key_on = |owner: &Entry| {
            (entry.view.tool.is_some() && owner.view.tool.is_some())
                && owner.view.name.as_ref() != Some(step)
                && owner.view.outcome != HistoryOutcome::Unknown
                && !self.is_undone(owner)
        };
        match send.key.as_deref().map(|key| self.entry_of_key(key).filter(|owner| !passes_key_on(owner))) {
            Some(Some(owner))
                if owner.view.name.as_ref() != Some(step)
                    || (owner.view.number != number && !owner.is_unwritten()) =>
            {
                return Err(HistoryRefusal::KeyUsed(owner.label()));
            }
            Some(Some(_)) => return Ok(number),
            Some(None) => entry.check_unwritten().and_then(|()| self.check_capacity(worker))?,
            None => {}
        }

        if entry.is_spent {
            let Entry { arguments, is_rerunnable, view: spent, .. } = entry.clone();
            let windows = core::mem::take(&mut self.entry_mut(number).windows);
            number = self.push_step(worker, step, spent.undoes)?;

            let entry = self.entry_mut(number);
            (entry.arguments, entry.is_rerunnable, entry.windows) = (arguments, is_rerunnable, windows);
            self.set_details(number, |view| {
                (view.tool, view.arguments, view.order) = (spent.tool, spent.arguments, spent.order);
            });
        }
        if let Some(key) = &send.key {
            self.keys.insert(Digest::of(key), number);
        }
        Ok(number)
    }

    fn entry_for_new_write(
        &mut self,
        worker: &Worker,
        key: &str,
        send: &SendWrite,
    ) -> Result<u64, HistoryRefusal> {
        if let Some(entry) = self.entry_of_key(key) {
            entry.check_key_is_new(worker)?;
            entry.check_target(send.target.as_deref())?;
            return Ok(entry.view.number);
        }
        self.check_capacity(worker)?;
        Ok(self.push(send.name.clone(), key, worker.attempt))
    }

    /// Ignores evidence that does not decide the outcome, so a report can be repeated or delayed.
    pub(super) fn apply_finding(&mut self, worker: &Worker, finding: &WriteFinding) {
        use HistoryOutcome::{Done, Lost, NotDone, Unknown};

        let number = finding.number;
        if self.entries.get(&number).is_none_or(|entry| entry.view.resolution.is_some()) {
            return;
        }
        let entry = self.entry_mut(number);
        let is_latest = finding.sends == entry.view.sends;

        // The cluster knows the outcome of an operation better than the worker does.
        if entry.view.operation.is_some() || entry.view.target.is_none() {
            entry.is_spent |= finding.kind == FindingKind::Spent && entry.view.outcome == NotDone;
            return;
        }

        entry.view.outcome = match (finding.kind, entry.view.outcome) {
            (FindingKind::Done, NotDone | Unknown) => Done,
            // The stored failure also answers any send that is still on its way.
            (FindingKind::Spent, NotDone | Unknown) if is_latest => NotDone,
            (FindingKind::Rejected, Unknown) if is_latest && !entry.has_earlier_send => NotDone,
            // A lookup fences out only earlier attempts. This attempt's own request can still arrive.
            (FindingKind::Absent, Unknown) if is_latest && entry.view.attempt < worker.attempt => NotDone,
            (FindingKind::Lost, Done) if is_latest => Lost,
            _ => return,
        };
        entry.is_spent = finding.kind == FindingKind::Spent;
        (entry.view.status, entry.view.guard) = (finding.status, finding.guard.clone());

        if entry.view.outcome == Lost {
            // An attempt that has begun may already have relied on the write.
            let is_expected =
                entry.may_redo && entry.view.called_in != Some(worker.attempt) && !worker.is_resumed;
            entry.may_redo = is_expected;
            self.set_result(number, None);
            self.loss = self.loss.or((!is_expected).then_some(number));
        }
    }
}
