//! Leadership transfer and successor selection.
use crate::raft::{
    shared::Shared,
    transport::{
        connection::PeerError,
        handshake::Purpose,
        links::CONNECT_ROUND_TRIPS,
        message::{RaftRequest, RaftResponse},
    },
};
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for querying whether a peer is healthy enough to be leader.
const HEALTH_QUERY_TIMEOUT: Duration = Duration::from_millis(300);

/// Returns the other voters, most up to date first. Empty unless this node is the leader.
fn other_voters(shared: &Shared) -> Vec<u64> {
    if shared.leading_term().is_none() {
        return Vec::new();
    }
    let metrics = shared.raft.metrics();
    let metrics = metrics.borrow_watched();
    let matched = |id: u64| metrics.replication.as_ref().and_then(|all| all.get(&id).copied().flatten());
    let mut others: Vec<_> = metrics.membership_config.voter_ids().filter(|id| *id != metrics.id).collect();
    others.sort_by_key(|id| std::cmp::Reverse(matched(*id)));
    others
}

/// Returns the most up-to-date other voter with a healthy disk.
pub(crate) async fn healthy_successor(shared: &Shared) -> Option<u64> {
    let others = other_voters(shared);
    let fit = join_all(others.iter().map(|id| is_healthy(shared, *id))).await;
    others.into_iter().zip(fit).find_map(|(id, fit)| (fit == Some(true)).then_some(id))
}

/// Selects a successor at shutdown: a healthy voter if there is one, otherwise the most up-to-date voter.
pub(crate) async fn successor(shared: &Shared) -> Option<u64> {
    match healthy_successor(shared).await {
        Some(successor) => Some(successor),
        None => other_voters(shared).into_iter().next(),
    }
}

/// Queries whether a peer's disk and journals are healthy enough for a leader. Returns `None` if it does not
/// respond, and `false` if it is not running.
pub(crate) async fn is_healthy(shared: &Shared, node: u64) -> Option<bool> {
    let member = shared.member(node)?;
    let identity = &shared.local_identity;
    let limit = HEALTH_QUERY_TIMEOUT + CONNECT_ROUND_TRIPS * identity.links.round_trip(node);
    let ask = async {
        let mut connection = identity.connect(node, &member, Purpose::Raft, limit).await?;
        let response = connection.send_request(&RaftRequest::MayLead, limit).await?;
        identity.links.add_spare(node, Purpose::Raft, connection);
        Ok::<_, PeerError>(response)
    };
    match ask.await {
        Ok(response) => Some(matches!(response, RaftResponse::MayLead(true))),
        Err(error) if error.is_connection_refused() => Some(false),
        Err(error) => {
            tracing::debug!(node, %error, "failed to query a peer's eligibility for leadership");
            None
        }
    }
}

/// Transfers leadership and returns whether this node stepped down.
///
/// If the successor does not take over in time, any other voter may: all were notified of the transfer. If none does,
/// this node starts an election.
pub(crate) async fn transfer_leadership(shared: &Shared, successor: u64) -> bool {
    tracing::info!(successor, "transferring leadership");
    shared.transferred_term.store(shared.leadership().term, std::sync::atomic::Ordering::Relaxed);
    if shared.raft.trigger().transfer_leader(successor).await.is_err() {
        return false;
    }
    let mut leadership = shared.leadership.subscribe();
    let deposed = leadership.wait_for(|leadership| !leadership.mine);
    let handed_over = matches!(timeout(TRANSFER_TIMEOUT + shared.round_trips(2), deposed).await, Ok(Ok(_)));
    if !handed_over && shared.local_identity.is_stopping.load(std::sync::atomic::Ordering::Relaxed) {
        tracing::info!(successor, "stopping before another node has become the leader");
    } else if !handed_over {
        tracing::warn!(successor, "leadership transfer timed out");
    }
    handed_over
}
