//! Gateway writes of clients that know nothing of steps, such as MCP hosts, commands and vendors' SDKs.
//!
//! Such a write has no key, or one that differs in each attempt. It belongs to the one running step, whose entry
//! remembers the request, so that the same request continues the same operation when the step runs again.
use super::{Worker, operations::READ};
use crate::{
    job::state::records::{AdoptedWrite, CallState, Entry, History},
    outcome::Refusal,
    state::{ApplyContext, State, digest::Digest},
};
use alloc::{boxed::Box, format};
use ringfence_protocol::{
    OperationState, ResourceId, RunId,
    api::{HistoryOutcome, Json},
    gateway::{DETAILS, GatewayClaim, MARKER, request_digest},
    refusal::HistoryRefusal,
};

/// An SDK gives this prefix to the key of a request that it knows to be outside any step.
const UNNAMED: &str = "unnamed.";

/// The member of a command's details that has the digest of its request, if the command hides a credential.
const IDENTITY: &str = "identity";

fn request_of(claim: &GatewayClaim) -> Digest {
    let command = claim.command.value();
    if let Some(identity) =
        command[DETAILS][IDENTITY].as_str().and_then(|it| u128::from_str_radix(it, 16).ok())
    {
        return Digest::from_bytes(identity.to_be_bytes());
    }

    let details = (&command[MARKER], request_digest(&claim.command));
    Digest::of(&(details, &claim.resource, &claim.action, &claim.business_key))
}

impl History {
    fn adopting_entry(&self) -> Result<Option<&Entry>, HistoryRefusal> {
        if !self.adopts || self.is_resumed {
            return Ok(None);
        }

        let mut running = self.calls.values().filter(|call| call.state == CallState::Running);
        let first = running.next().and_then(|call| call.entry);
        if running.next().is_some() {
            return Err(HistoryRefusal::Ambiguous);
        }
        Ok(first.map(|number| self.entry(number)))
    }

    /// Keeps each running step from finishing without a write, because a rejected one may have been its own.
    fn expect_writes(&mut self, key: &str) {
        for call in self.calls.clone().values().filter(|call| call.state == CallState::Running) {
            if let Some(number) = call.entry {
                self.entry_mut(number).client_key.get_or_insert_with(|| Digest::of(&key));
            }
        }
    }

    /// Makes a key belong to an entry. If an ended step has it, its operation moves too, with any approval.
    fn adopt(&mut self, number: u64, claim: &GatewayClaim) {
        let key = Digest::of(&claim.key);
        if let Some(earlier) = self.keys.insert(key, number) {
            let entry = self.entry_mut(earlier);
            entry.adopted = None;
            if let Some(operation) = entry.view.operation.take() {
                entry.view.target = None;
                self.operations.remove(&operation);
            }
        }

        let entry = self.entry_mut(number);
        entry.adopted = Some(Box::new(AdoptedWrite { key: claim.key.clone(), request: request_of(claim) }));
        entry.client_key = Some(key);
    }
}

impl State {
    /// Gives a claim a command that hides its credentials, if the level allows. A step still recognizes the request.
    pub fn replace_claimed_command(&self, claim: &mut GatewayClaim, hidden: &Json) {
        let mut command = hidden.value();
        if self.features().hides_credentials()
            && let Some(details) = command.get_mut(DETAILS).and_then(|details| details.as_object_mut())
        {
            let identity = u128::from_be_bytes(request_of(claim).to_bytes());
            details.insert(IDENTITY.into(), format!("{identity:032x}").into());
            claim.command = (&command).into();
        }
    }

    /// Returns the key that [`Self::attribute_job_write`] can give a write of this run.
    pub(crate) fn adopted_key(&self, run: RunId) -> Option<&str> {
        Some(&self.job_of(run)?.1.adopting_entry().ok()??.adopted.as_ref()?.key)
    }

    /// Finds the step that makes a gateway write. If the step has made this write before, the claim gets that key.
    pub(crate) fn attribute_job_write(
        &mut self,
        run: RunId,
        claim: &mut GatewayClaim,
        apply: &mut ApplyContext,
    ) -> Result<(), Refusal> {
        let Some((worker, history)) = self.job_of(run) else { return Ok(()) };
        if claim.action.as_str() == READ || claim.key.starts_with(UNNAMED) {
            return Ok(());
        }

        if let Some(owner) =
            history.entry_of_key(&claim.key).or_else(|| history.entry_of_predecessor(&claim.key))
        {
            let (number, is_adopted) =
                (owner.view.number, owner.adopted.as_ref().is_some_and(|it| it.key == claim.key));
            if history.is_running(owner) {
                self.jobs.change_history(&worker, |history| {
                    let entry = history.entry_mut(number);
                    entry.begin_recorded_write();
                    entry.client_key = entry.client_key.or(is_adopted.then(|| Digest::of(&claim.key)));
                });
                return Ok(());
            }
            if !(is_adopted && owner.is_unwritten()) {
                return Ok(());
            }
        }

        let number = match history.adopting_entry() {
            Ok(Some(entry)) => entry.view.number,
            Ok(None) => return Ok(()),
            Err(refusal) => {
                self.jobs.change_history(&worker, |history| history.expect_writes(&claim.key));
                return Err(worker.reject(refusal));
            }
        };
        self.jobs.change_history(&worker, |history| history.entry_mut(number).begin_recorded_write());

        // The step must not finish as if the write had been made, even if its function ignores the error.
        self.adopt_write(&worker, number, claim, apply).map_err(|refusal| {
            self.jobs.change_history(&worker, |history| history.entry_mut(number).view.is_rejected = true);
            worker.reject(refusal)
        })
    }

    fn adopt_write(
        &mut self,
        worker: &Worker,
        number: u64,
        claim: &mut GatewayClaim,
        apply: &mut ApplyContext,
    ) -> Result<(), HistoryRefusal> {
        let (history, client_key) = (self.jobs.history_of(worker), Digest::of(&claim.key));
        let entry = history.entry(number);

        // After a success in the same call, an equal request with another key can be meant as a second write.
        let has_other_key = entry.client_key.is_some_and(|key| key != client_key);
        let may_continue = !(entry.is_spent || (has_other_key && entry.view.outcome == HistoryOutcome::Done));
        if let Some(adopted) =
            entry.adopted.as_ref().filter(|it| may_continue && it.request == request_of(claim))
        {
            claim.key.clone_from(&adopted.key);
            self.jobs
                .change_history(worker, |history| history.entry_mut(number).client_key = Some(client_key));
            return Ok(());
        }

        entry.check_unwritten()?;
        history.check_capacity(worker)?;

        // This call's first write is still waiting, so the new one is a second write and not a correction.
        let operation = entry.view.operation.and_then(|id| self.operations.get(id));
        let is_waiting = operation.is_some_and(|operation| {
            operation.state == OperationState::AwaitingApproval
                || self
                    .gateway
                    .write_record(operation.id)
                    .is_some_and(|write| write.progress.ticket.is_some())
        });
        if has_other_key && is_waiting {
            return Err(HistoryRefusal::Written(entry.label()));
        }

        self.cancel_operation_of(worker.job_id, number, apply);
        self.jobs.change_history(worker, |history| history.adopt(number, claim));
        Ok(())
    }

    /// Records that the check for lost updates has rejected the write with this key.
    pub(crate) fn note_stale_write(&mut self, run: RunId, key: &str, resource: &ResourceId) {
        if let Some((worker, history)) = self.job_of(run)
            && let Some(number) = history.entry_of_key(key).map(|entry| entry.view.number)
        {
            self.jobs.change_history(&worker, |history| {
                let view = &mut history.entry_mut(number).view;
                (view.is_stale, view.resource) = (true, Some(resource.clone()));
            });
        }
    }
}
