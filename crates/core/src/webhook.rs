//! The replicated part of webhooks: delivery positions in the audit journal, and the details of a message.
use crate::{
    outcome::Success,
    state::{Now, State, empty_reply},
};
use alloc::string::String;
use ringfence_protocol::{ApprovalId, Name, Reason, RunId, api::Approval};

impl State {
    /// Returns the sequence number of the audit record up to which a webhook has nothing left to deliver.
    #[must_use]
    pub fn webhook_cursor(&self, webhook: &Name) -> Option<u64> {
        self.webhook_cursors.get(webhook).copied()
    }

    pub(crate) fn advance_webhook(&mut self, webhook: &Name, seq: u64) -> Success {
        self.webhook_cursors.update(webhook, |cursor| *cursor = seq.max(*cursor));
        empty_reply()
    }

    /// Returns an approval without checking access.
    #[must_use]
    pub fn approval_details(&self, id: ApprovalId, now: Now) -> Option<Approval> {
        self.approval_view(id, now.log_ms, now.wall)
    }

    /// Returns the title of the summary that a request shows, without checking access.
    #[must_use]
    pub fn approval_title(&self, approval: &Approval) -> Option<String> {
        // A later request for the same operation has replaced its summary.
        let operation =
            self.operations.get(approval.operation_id?).filter(|it| it.approval == Some(approval.id))?;
        Some(operation.summary.as_ref()?.content().title)
    }

    /// Returns a run's name without checking access.
    #[must_use]
    pub fn run_name(&self, id: RunId) -> Option<Reason> {
        self.lessor.run(id).map(|run| run.name.clone())
    }
}
