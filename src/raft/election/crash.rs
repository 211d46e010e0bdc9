//! An early election after the leader's process has died.
//!
//! The kernel closes a dead process's connections and refuses new ones. Packet loss, a partition or a slow leader
//! causes timeouts instead, and those are left to the election timeout. A follower that sees a close and then a
//! refusal asks the other voters in a pre-vote whether they see the same. If a majority does, the most up-to-date of
//! them starts an election without waiting for the leader lease to expire.
//!
//! A wrong guess costs one election, but never safety: no read or write relies on the leader lease.
use super::last_log_id;
use crate::{
    clock,
    raft::{
        adapter::{
            network::Peer,
            types::{TypeConfig, Vote},
        },
        shared::Shared,
        transport::{connection::PeerError, handshake::Purpose},
    },
};
use futures_util::future::join_all;
use openraft::{
    RaftNetworkV2 as _,
    async_runtime::watch::WatchReceiver,
    network::RPCOption,
    raft::{TransferLeaderRequest, VoteRequest, VoteResponse},
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

/// Interval between tries. A dying process can still accept a connection, and a voter can notice the crash late.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// This node's evidence that the leader has crashed.
#[derive(Debug, Default)]
pub(crate) struct CrashDetector {
    closed: Notify,
    /// The vote of the leader whose address refuses connections.
    crashed: Mutex<Option<Vote>>,
}

impl CrashDetector {
    /// Reports that a connection from the leader has closed.
    pub(crate) fn connection_closed(&self) {
        self.closed.notify_one();
    }

    fn set_crashed(&self, leader: Option<Vote>) {
        *self.crashed.lock().unwrap_or_else(PoisonError::into_inner) = leader;
    }
}

/// Responds to the pre-vote of an early election. It is granted if this node has found the same leader dead.
pub(crate) fn confirm_crash(shared: &Shared, request: &VoteRequest<TypeConfig>) -> VoteResponse<TypeConfig> {
    let vote = shared.server.borrow_watched().vote;
    let crashed = *shared.crash.crashed.lock().unwrap_or_else(PoisonError::into_inner);
    let vote_granted = crashed == Some(vote) && request.vote.leader_id.term == vote.leader_id.term + 1;
    VoteResponse { vote, vote_granted, last_log_id: last_log_id(shared) }
}

/// Checks the leader after each closed connection, for at most an election timeout.
pub(crate) async fn run(shared: Arc<Shared>) {
    loop {
        shared.crash.closed.notified().await;
        let limit = shared.timers.election + shared.round_trips(3);
        timeout(limit, replace_crashed_leader(&shared, limit / 2)).await.ok();
        shared.crash.set_crashed(None);
    }
}

/// Returns when the leader proves to be alive or the term changes.
async fn replace_crashed_leader(shared: &Shared, rpc_timeout: Duration) -> Option<()> {
    let (vote, me) = (shared.server.borrow_watched().vote, shared.local_identity.node());
    let leader = shared.leadership().leader.filter(|leader| *leader != me)?;
    let member = shared.member(leader)?;
    let mut refused_since = None;
    while shared.server.borrow_watched().vote == vote && may_campaign(shared) {
        let is_refused =
            match shared.local_identity.connect(leader, &member, Purpose::Probe, rpc_timeout).await {
                Err(error @ PeerError::Unreachable { .. }) => error.is_connection_refused(),
                Ok(_) | Err(_) => return None,
            };
        if is_refused && shared.has_leader_contact_since(*refused_since.get_or_insert_with(clock::monotonic))
        {
            return None;
        }
        shared.crash.set_crashed(is_refused.then_some(vote));
        if is_refused && wins_pre_vote(shared, vote, leader, rpc_timeout).await {
            tracing::warn!(
                leader,
                "a majority finds that the leader's process has exited; starting an election"
            );
            // Voters disregard the leader lease only in the election of a leadership transfer.
            shared.raft.handle_transfer_leader(TransferLeaderRequest::new(vote, me, None)).await.ok();
            return None;
        }
        sleep(RETRY_INTERVAL).await;
    }
    None
}

fn may_campaign(shared: &Shared) -> bool {
    shared.disk.is_healthy()
        && !shared.local_identity.rollbacks.is_quarantined()
        && !shared.local_identity.is_removed()
}

async fn wins_pre_vote(shared: &Shared, vote: Vote, leader: u64, limit: Duration) -> bool {
    let me = shared.local_identity.node();
    let configs = shared.server.borrow_watched().membership_config.membership().get_joint_config().clone();
    let others: BTreeSet<u64> =
        configs.iter().flatten().copied().filter(|node| ![me, leader].contains(node)).collect();
    let ask = async |node| {
        // The flag indicates this kind of pre-vote.
        let request = VoteRequest {
            vote: Vote::new(vote.leader_id.term + 1, me),
            last_log_id: last_log_id(shared),
            leadership_transfer_from: Some(vote),
        };
        let mut peer = Peer::new(Arc::clone(&shared.local_identity), node, shared.member(node)?);
        let response = timeout(limit, peer.pre_vote(request, RPCOption::new(limit))).await.ok()?.ok()?;
        response.vote_granted.then_some((node, response.last_log_id))
    };
    let mut witnesses: BTreeMap<_, _> =
        join_all(others.into_iter().map(ask)).await.into_iter().flatten().collect();
    witnesses.insert(me, last_log_id(shared));
    candidate(&configs, &witnesses) == Some(me)
}

/// Returns the voter that is to start the election, if the witnesses of the crash are a majority of each
/// configuration. Choosing the longest log, then the lowest ID, avoids a split vote.
fn candidate<L: Ord>(configs: &[BTreeSet<u64>], witnesses: &BTreeMap<u64, L>) -> Option<u64> {
    let is_majority = |voters: &BTreeSet<u64>| {
        2 * voters.iter().filter(|node| witnesses.contains_key(node)).count() > voters.len()
    };
    let voters = witnesses.iter().filter(|(node, _)| configs.iter().any(|voters| voters.contains(node)));
    let (best, _) = voters.max_by_key(|(node, log)| (*log, Reverse(*node)))?;
    configs.iter().all(is_majority).then_some(*best)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_witnesses_has_a_candidate() {
        let three = [BTreeSet::from([1, 2, 3])];
        assert_eq!(candidate(&three, &BTreeMap::from([(2, 10)])), None);
        assert_eq!(candidate(&three, &BTreeMap::from([(2, 10), (4, 10)])), None, "node 4 is a learner");
        let joint = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 3, 4])];
        assert_eq!(candidate(&joint, &BTreeMap::from([(2, 10), (3, 10)])), None);
        assert_eq!(candidate(&joint, &BTreeMap::from([(2, 10), (3, 10), (4, 10)])), Some(2));
    }

    #[test]
    fn the_voter_with_the_longest_log_is_the_candidate() {
        let three = [BTreeSet::from([1, 2, 3])];
        assert_eq!(candidate(&three, &BTreeMap::from([(2, 10), (3, 11), (4, 12)])), Some(3));
        assert_eq!(candidate(&three, &BTreeMap::from([(2, 10), (3, 10)])), Some(2));
    }
}
