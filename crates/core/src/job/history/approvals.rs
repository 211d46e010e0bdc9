//! The approval of a write to a guard.
//!
//! A worker that gets `approval_required` claims an operation under the write's own key. The entry remains a direct
//! write, whose outcome only the guard can show, so here the operation follows the entry. The worker never starts or
//! completes it, and so cannot be killed between two such requests.
use super::{Worker, stale::PRECONDITION_FAILED};
use crate::{
    access::RequestContext,
    job::state::records::Entry,
    operation::claim::Claim,
    outcome::{Refusal, Reply, Success, operation::OperationReply},
    state::{ApplyContext, State},
    stored::approval::ApprovalRecord,
};
use alloc::vec::Vec;
use ringfence_protocol::{
    ApprovalId, OperationState, RunId,
    api::{ApprovalState, CancelReason, HistoryOutcome, JobState, Operation},
};

impl State {
    /// Returns the caller's attempt, and its entry whose write was sent to a guard with this key and is not done.
    pub(crate) fn guarded_write_of(&self, context: &RequestContext, key: &str) -> Option<(Worker, u64)> {
        if !self.features().approves_guarded_writes() {
            return None;
        }
        let (worker, history) = self.job_of(context.subject.run?)?;
        let entry = history.entry_of_key(key)?;

        let is_direct =
            entry.view.key == key && entry.view.target.is_some() && entry.view.operation.is_none();
        let is_open =
            !entry.is_spent && (entry.is_unwritten() || entry.view.outcome == HistoryOutcome::Unknown);
        (is_direct && is_open).then_some((worker, entry.view.number))
    }

    /// Requests the approval. Once it is given, the same claim makes the caller the executor, who can read the statement.
    pub(crate) fn claim_approval(
        &mut self,
        context: &RequestContext,
        (worker, number): (&Worker, u64),
        mut claim: Claim,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        // The claim checks that this lease covers the write. A business key could lead to another job's operation.
        (claim.spec.lease, claim.spec.business_key) = (Some(worker.lease), None);
        crate::freeze::check_unfrozen(self.freeze_of_lease(worker.lease))?;
        let mut claimed = self.claim(context, &claim, apply)?;
        let Reply::Operation(reply) = &mut claimed.reply else { return Ok(claimed) };
        let OperationReply::Operation(shown) = &mut **reply else { return Ok(claimed) };

        let id = shown.id;
        self.jobs.change_history(worker, |history| history.entry_mut(number).approval_operation = Some(id));
        if shown.state == OperationState::Queued {
            // If it has to wait for a gateway write, it stays queued and the worker claims it again.
            self.start_operation(context, id, Some(worker.lease), apply).ok();
        } else if shown.state == OperationState::Unknown {
            self.resume_operation(context, id, worker.lease, apply)?;
        }

        let outcome = shown.outcome;
        shown.clone_from(self.operations.get(id).expect("the operation was just claimed"));
        shown.outcome = outcome;
        Ok(claimed)
    }

    /// Returns the request for the approval of an unfinished step's write, also if its operation has ended.
    pub(crate) fn approval_of_entry(&self, entry: &Entry) -> Option<(ApprovalId, &ApprovalRecord)> {
        let operation =
            entry.approval_operation.or(entry.view.operation).filter(|_| !entry.view.is_finished)?;
        if let Some(in_memory) = self.operations.get(operation) {
            let approval = in_memory.approval?;
            return Some((approval, self.operations.approval(approval)?));
        }
        let (approval, record) = self.operations.archive_entry(operation)?.approval.as_ref()?;
        Some((*approval, record))
    }

    fn open_approval_operation(&self, id: RunId, number: u64) -> Option<Operation> {
        let operation =
            self.operations.get(self.jobs.history(id)?.entries.get(&number)?.approval_operation?)?;
        (!operation.state.is_terminal()).then(|| operation.as_ref().clone())
    }

    /// Gives the operation that carries an entry's approval the outcome of that entry.
    pub(super) fn settle_approval(&mut self, id: RunId, number: u64, apply: &mut ApplyContext) {
        let Some(mut operation) = self.open_approval_operation(id, number) else { return };
        let Some(entry) = self.jobs.history(id).map(|history| history.entry(number)) else { return };
        let (is_done, is_spent) = (entry.view.outcome == HistoryOutcome::Done, entry.is_spent);

        if is_done && operation.state != OperationState::AwaitingApproval {
            self.operations.end_approval_of(
                &operation,
                ApprovalState::Consumed,
                None,
                apply,
                self.features(),
                self.log_ms,
            );
            self.end_operation(operation, OperationState::Succeeded, None, apply);
        } else if operation.has_not_begun() {
            if is_done || is_spent {
                self.withdraw_approval(id, number, apply);
            }
        } else if is_spent {
            self.end_operation(operation, OperationState::Failed, None, apply);
        } else if entry.is_unwritten() {
            // No send can take effect, so the approval still holds for the next one. The exception is a conflict with
            // its read positions or its summary, which every later send would meet again.
            let is_outdated = (operation.read_positions.is_some() || operation.summary.is_some())
                && entry.view.status == Some(PRECONDITION_FAILED);
            operation.is_resumed = false;
            operation.set_detail(None);
            self.return_to_queue(operation, apply);
            if is_outdated && let Some(queued) = self.open_approval_operation(id, number) {
                let moved = (self.features().explains_replacements())
                    .then(|| (queued.resource.clone(), queued.expected_version.clone()));
                self.require_reapproval(&queued.into(), moved, apply);
            }
        }
    }

    /// A worker can be killed after its claim has started the operation, and before it has announced the write.
    pub(in crate::job) fn settle_approvals(&mut self, id: RunId, apply: &mut ApplyContext) {
        let entries = self.jobs.history(id).into_iter().flat_map(|history| history.entries.values());
        let numbers =
            entries.filter(|entry| entry.approval_operation.is_some()).map(|entry| entry.view.number);
        for number in Vec::from_iter(numbers) {
            self.settle_approval(id, number, apply);
        }
    }

    pub(super) fn withdraw_approval(&mut self, id: RunId, number: u64, apply: &mut ApplyContext) {
        if let Some(operation) = self.open_approval_operation(id, number).filter(Operation::has_not_begun) {
            // The next request tells its approver that the data has changed.
            let is_stale = self.jobs.history(id).is_some_and(|history| {
                let view = &history.entry(number).view;
                view.is_stale || view.status == Some(PRECONDITION_FAILED)
            });
            let moved = if is_stale { self.outdated_resource(&operation) } else { None };
            self.operations.supersede_approval_of(&operation, moved, apply, self.features(), self.log_ms);
            self.set_canceled(operation, CancelReason::Requested, None, apply);
        }
    }

    /// Takes the requests of a job that will not continue out of the approvers' inbox. Those of a finished job's
    /// run-once functions stay, because a later call can continue them.
    pub(in crate::job) fn withdraw_requests(&mut self, id: RunId, state: JobState, apply: &mut ApplyContext) {
        if state == JobState::Expired {
            return;
        }
        for number in 1..=self.jobs.history(id).map_or(0, |history| history.entries.len() as u64) {
            self.settle_approval(id, number, apply);
            self.withdraw_approval(id, number, apply);
            if state == JobState::Canceled {
                self.cancel_operation_of(id, number, apply);
            }
        }
    }
}
