//! The reason that an approver is asked again about a write, from feature level 15.
use crate::{
    level,
    state::{
        State,
        operation_tables::{ApprovalRecord, OperationIndex},
    },
    stored::text::{self, UnusedApproval},
};
use alloc::string::String;
use ringfence_protocol::{
    OperationState, RunId,
    api::{ApprovalState, Operation},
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

impl State {
    /// Adds to the effect of a request why the same run or job has not used its previous approval for that resource.
    pub(super) fn explain_replacement(&self, operation: &Operation, effect: &mut String) {
        if self.level < level::POSITIONS {
            return;
        }

        let Some(earlier) = self.previous_request(operation) else { return };
        let Some(record) = earlier.approval.and_then(|id| self.tables.approvals.get(&id)) else { return };
        if let Some(decision) = record.decision.as_ref().filter(|decision| !decision.beforehand)
            && let Some(cause) = cause_of(earlier, record)
        {
            text::append_unused_approval(effect, &decision.by, cause);
        }
    }

    /// Returns the operation itself if it has had an approval, or else its requester's latest with the same action.
    fn previous_request<'a>(&'a self, operation: &'a Operation) -> Option<&'a Operation> {
        if operation.approval.is_some() {
            return Some(operation);
        }

        let run = operation.run?;
        let attempts = self.job_of(run).map(|(_, history)| &history.writers);
        let is_own = |other: RunId| other == run || attempts.is_some_and(|runs| runs.contains(&other));

        let index = OperationIndex::Resource(operation.tenant.clone(), operation.resource.clone());
        let mut latest = self.tables.listed_backwards(index, None).take(MAX_SEARCHED).map(|it| &**it);
        latest.find(|it| it.approval.is_some() && it.action == operation.action && it.run.is_some_and(is_own))
    }
}
