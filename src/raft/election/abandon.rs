//! Reasons to stop waiting for a leader or candidate, although its messages may still arrive.
//!
//! A node that has abandoned one campaigns, and votes for others. An election still needs a majority of such nodes.
use crate::{
    clock,
    raft::{adapter::types::Vote, shared::Shared},
};
use openraft::async_runtime::watch::WatchReceiver;
use std::{
    pin::pin,
    sync::{Mutex, PoisonError},
    time::Instant,
};
use tokio::{sync::Notify, time::timeout};

/// The target in a notice of a leadership transfer that leaves the choice to the followers. Node IDs start at 1.
pub(crate) const ANY_NODE: u64 = 0;

#[derive(Debug, Default)]
pub(super) struct Abandoned {
    latest: Mutex<Option<(Vote, Instant)>>,
    pub(super) changed: Notify,
}

/// Abandons the leader or candidate of `vote` for as long as an election can take.
pub(crate) fn abandon(shared: &Shared, vote: Vote) {
    let abandoned = &shared.candidacy.abandoned;
    let mut latest = abandoned.latest.lock().unwrap_or_else(PoisonError::into_inner);
    if latest.is_none_or(|(known, _)| known.leader_id.term <= vote.leader_id.term) {
        *latest = Some((vote, clock::monotonic()));
        abandoned.changed.notify_one();
    }
}

pub(super) fn is_abandoned(shared: &Shared, vote: Vote) -> bool {
    let latest = *shared.candidacy.abandoned.latest.lock().unwrap_or_else(PoisonError::into_inner);
    latest.is_some_and(|(known, at)| known == vote && clock::since(at) < shared.timers.yield_time())
}

/// Awaits a ping, and abandons the leader while one to it is overdue. A leader on such links may still commit, but
/// forwarded requests would miss their deadlines.
pub(crate) async fn watch_ping<T>(shared: &Shared, node: u64, ping: impl Future<Output = T>) -> T {
    let (vote, mut ping) = (shared.server.borrow_watched().vote, pin!(ping));
    loop {
        if let Ok(response) = timeout(shared.timers.ping_limit(), &mut ping).await {
            return response;
        }
        if vote.committed && vote.leader_id.voted_for == node {
            tracing::debug!(node, "a ping to the leader is overdue");
            abandon(shared, vote);
        }
    }
}
