//! The leader's access to the replicated webhook cursors.
use crate::raft::{Consensus, Unavailable};
use ringfence_core::{Request, level};
use ringfence_protocol::Name;

impl Consensus {
    /// Returns the current term if this node is to deliver webhooks: it is the leader, its audit journal is
    /// sound, and the feature level allows it.
    pub(crate) fn webhook_term(&self) -> Option<u64> {
        let is_ready = self.signs_heads() && self.read(|state, _| state.level() >= level::CONSOLE);
        self.shared().ready_term().filter(|_| is_ready)
    }

    /// Replicates that a webhook has nothing left to deliver up to the audit record `seq`.
    pub(crate) async fn advance_webhook(&self, webhook: Name, seq: u64) -> Result<(), Unavailable> {
        self.proposals().propose(Request::AdvanceWebhook(webhook, seq)).await.map(drop)
    }
}
