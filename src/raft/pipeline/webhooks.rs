//! The leader's access to the replicated webhook cursors.
use crate::raft::{Consensus, Unavailable};
use ringfence_core::Request;
use ringfence_protocol::Name;

impl Consensus {
    /// Returns the current term if this node is to deliver webhooks, which it does while it [signs tree
    /// heads](Self::signs_heads).
    pub(crate) fn webhook_term(&self) -> Option<u64> {
        self.shared().ready_term().filter(|_| self.signs_heads())
    }

    /// Replicates that a webhook has nothing left to deliver up to the audit record `seq`.
    pub(crate) async fn advance_webhook(&self, webhook: Name, seq: u64) -> Result<(), Unavailable> {
        self.proposals().propose(Request::AdvanceWebhook(webhook, seq)).await.map(drop)
    }
}
