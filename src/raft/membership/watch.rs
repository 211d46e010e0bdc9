//! Background tasks that complete interrupted membership changes and detect this node's removal.
use super::MembershipManager;
use crate::raft::shared::Shared;
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

/// Interval between checks for an interrupted change.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Completes changes left by a failed leader, whenever this node is the leader.
pub(crate) async fn finish_joint_changes(changes: MembershipManager) {
    loop {
        changes.finish_joint_change().await;
        sleep(CHECK_INTERVAL).await;
    }
}

/// Waits until this node learns of its removal, then disables elections.
///
/// The leader stops replicating to a node that is being removed. The node finds out when a peer rejects its
/// connection, or from its own copy of the membership.
pub(crate) async fn watch_removal(shared: Arc<Shared>) {
    shared.removed().await;
    shared.local_identity.set_removed();
    shared.raft.runtime_config().elect(false);
    tracing::error!(
        "this node was removed from its cluster and no longer serves requests; stop it. To rejoin, \
         add it with an empty data directory and an unused ID"
    );
    // The node keeps returning 503 until it is stopped.
    std::future::pending::<()>().await;
}
