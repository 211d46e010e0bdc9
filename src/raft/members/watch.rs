//! What goes on by itself: a half done change is finished, and a node that was removed notices.
use super::Changes;
use crate::raft::shared::Shared;
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

/// Between two looks for a change that was left half done.
const LOOK: Duration = Duration::from_secs(1);

/// Finishes what a leader that died began, whenever this node leads.
pub(in crate::raft) async fn finish_half_done(changes: Changes) {
    loop {
        changes.finish_half_done().await;
        sleep(LOOK).await;
    }
}

/// Waits until this node learns that it was removed, and keeps it quiet from then on.
///
/// A leader sends nothing more to a node that is on its way out: it learns of it when it asks for votes and a peer
/// refuses it, or by its own copy of the membership.
pub(in crate::raft) async fn notice_removal(shared: Arc<Shared>) {
    shared.removed().await;
    shared.myself.set_removed();
    shared.raft.runtime_config().elect(false);
    tracing::error!(
        "this node was removed from its cluster: it answers nothing any more. Stop it; to run it in the cluster again, \
         give it a new data directory and add it under an id that no node had before"
    );
    // The node goes on to answer 503 until somebody stops it.
    std::future::pending::<()>().await;
}
