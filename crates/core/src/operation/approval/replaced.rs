//! The reason that an approver is asked again about a write.
use crate::{
    operation::state::{
        Operations,
        tables::{ApprovalRecord, Decision, OperationIndex, StaleResource},
    },
    state::State,
    stored::text::{self, UnusedApproval},
};
use alloc::string::String;
use ringfence_protocol::{
    OperationState,
    api::{ApprovalState, CancelReason, Operation},
};

/// The number of a resource's latest operations among which an earlier request is found.
const MAX_SEARCHED: usize = 64;
const PRECONDITION_FAILED: u16 = 412;

fn cause_of(earlier: &Operation, record: &ApprovalRecord) -> Option<UnusedApproval> {
    let is_stale = earlier.state == OperationState::Failed
        && earlier.result.as_ref().is_some_and(|result| result.status == Some(PRECONDITION_FAILED));

    match record.state {
        _ if is_stale => Some(UnusedApproval::Outdated),
        ApprovalState::Superseded if record.moved.is_some() => Some(UnusedApproval::Outdated),
        ApprovalState::Superseded => Some(UnusedApproval::Withdrawn),
        ApprovalState::Expired => Some(UnusedApproval::Expired),
        ApprovalState::Pending
        | ApprovalState::Approved
        | ApprovalState::Consumed
        | ApprovalState::Denied => None,
    }
}

/// Returns what has led to the withdrawal of an approval, if the two operations show it.
fn cause_of_withdrawal(earlier: &Operation, operation: &Operation) -> UnusedApproval {
    if earlier.cancel_reason == Some(CancelReason::StaleRead) {
        UnusedApproval::Outdated
    } else if earlier.fingerprint == operation.fingerprint {
        UnusedApproval::Withdrawn
    } else {
        UnusedApproval::OtherCommand
    }
}

impl State {
    /// Adds to the effect of a request what became of the earlier ones for that resource and action.
    pub(super) fn explain_replacement(&self, operation: &Operation, effect: &mut String) {
        if self.round_of(operation.summary.as_ref()) > 1 {
            text::append_extension(effect);
        } else if self.features().explains_replacements() {
            self.explain_unused_approval(operation, effect);
        }
        if self.features().details_replacements() {
            self.explain_denial(operation, effect);
        }
    }

    /// Returns the change to record in an approval that is superseded because its write has met newer data.
    pub(crate) fn outdated_resource(&self, operation: &Operation) -> Option<StaleResource> {
        (self.features().details_replacements())
            .then(|| (operation.resource.clone(), operation.expected_version.clone()))
    }

    fn explain_unused_approval(&self, operation: &Operation, effect: &mut String) {
        let Some(earlier) = self.previous_request(operation) else { return };
        let Some((record, decision)) = self.operations.decision_on(earlier) else { return };
        let Some(mut cause) = cause_of(earlier, record) else { return };
        if !self.features().details_replacements() {
            return text::append_unused_approval(effect, &decision.by, cause);
        }

        if matches!(cause, UnusedApproval::Withdrawn) {
            cause = cause_of_withdrawal(earlier, operation);
        }
        text::append_unused_approval(effect, &decision.by, cause);

        // A retried claim has replaced the summary in `operation`, but is not stored yet.
        let approved = self.operations.get(earlier.id).and_then(|stored| stored.summary.as_ref());
        if let Some((summary, approved)) = operation.summary.as_ref().zip(approved) {
            text::append_differences(effect, &summary.differences(approved));
        }
    }

    /// A command line that is run again has a new run, so the same command counts in any run of its principal. Another
    /// command counts only in the same run or job.
    fn explain_denial(&self, operation: &Operation, effect: &mut String) {
        let decided = || {
            self.operations.earlier_requests(operation).filter(|it| self.operations.decision_on(it).is_some())
        };
        let is_same =
            |it: &Operation| it.fingerprint == operation.fingerprint && it.created_by == operation.created_by;

        let same = decided().find(|it| is_same(it));
        let own = decided().find(|it| self.has_same_requester(it, operation));
        for earlier in same.into_iter().chain(own) {
            if let Some((record, decision)) = self.operations.decision_on(earlier)
                && record.state == ApprovalState::Denied
            {
                return text::append_denial(effect, &decision.by, is_same(earlier), decision.reason.as_ref());
            }
        }
    }

    /// Returns the operation itself if it has had an approval, or else its requester's latest with the same action.
    fn previous_request<'a>(&'a self, operation: &'a Operation) -> Option<&'a Operation> {
        if operation.approval.is_some() {
            return Some(operation);
        }
        self.operations.earlier_requests(operation).find(|it| self.has_same_requester(it, operation))
    }

    /// Returns whether an earlier operation is from the same run, or from another attempt of its job.
    fn has_same_requester(&self, earlier: &Operation, operation: &Operation) -> bool {
        let Some((other, run)) = earlier.run.zip(operation.run) else { return false };
        other == run || self.job_of(run).is_some_and(|(_, history)| history.writers.contains(&other))
    }
}

impl Operations {
    /// Returns the approval of an operation, if a person has looked at it and decided.
    fn decision_on(&self, operation: &Operation) -> Option<(&ApprovalRecord, &Decision)> {
        let record: &ApprovalRecord = self.approval(operation.approval?)?;
        Some((record, record.decision.as_ref().filter(|decision| !decision.beforehand)?))
    }

    /// Returns the operations with the same resource and action that have had an approval, newest first.
    fn earlier_requests<'a>(&'a self, operation: &'a Operation) -> impl Iterator<Item = &'a Operation> {
        let index = OperationIndex::Resource(operation.tenant.clone(), operation.resource.clone());
        let latest = self.listed_backwards(index, None).take(MAX_SEARCHED).map(|it| &**it);
        latest.filter(move |it| it.approval.is_some() && it.action == operation.action)
    }
}
