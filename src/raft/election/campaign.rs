//! The pre-vote, in which a node finds out whether it could win an election without raising its term.
use super::{VoteState, last_log_id, voting};
use crate::{
    clock,
    raft::{
        adapter::{
            network::Peer,
            types::{LogId, TypeConfig, Vote},
        },
        pipeline::quorum::is_quorum,
        shared::Shared,
    },
    tasks::{ExitPolicy, Tasks},
};
use openraft::{
    RaftNetworkV2 as _, async_runtime::watch::WatchReceiver, network::RPCOption, raft::VoteRequest,
};
use std::{
    cmp::Reverse,
    sync::{Arc, PoisonError},
    time::{Duration, Instant},
};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

/// Time for a rival to sync its own vote.
const RIVAL_MARGIN: Duration = Duration::from_millis(20);

/// The order of preference among simultaneous candidates: the longest log, then the lowest ID.
type Rank = (Option<LogId>, Reverse<u64>);

fn rank(request: &VoteRequest<TypeConfig>) -> Rank {
    (request.last_log_id, Reverse(request.vote.leader_id.voted_for))
}

/// A candidate that has this node's pre-vote.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rival {
    rank: Rank,
    granted_at: Instant,
}

pub(super) fn record_rival(shared: &Shared, request: &VoteRequest<TypeConfig>) {
    let rival = Rival { rank: rank(request), granted_at: clock::monotonic() };
    let mut rivals = shared.candidacy.rivals.lock().unwrap_or_else(PoisonError::into_inner);
    rivals.retain(|known| known.rank.1 != rival.rank.1);
    rivals.push(rival);
}

/// Returns whether a majority would vote for this node, and no leader or other candidate has appeared meanwhile.
pub(super) async fn wins_pre_vote(shared: &Arc<Shared>, vote: Vote, tasks: &Tasks) -> bool {
    let started = clock::monotonic();
    let next = Vote::new(vote.leader_id.term + 1, shared.local_identity.node());
    let request = VoteRequest::new(next, last_log_id(shared));
    if timeout(shared.timers.pre_vote_limit(), collect_grants(shared, &request, tasks)).await != Ok(true) {
        return false;
    }

    // On a slow link, several nodes win their pre-votes at once, and would then split the vote. A rival that began
    // earlier or ranks higher goes first. The wait is limited, because that rival may be unable to win.
    let rivals = shared.candidacy.rivals.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let preferred = rivals.iter().filter(|rival| rival.granted_at < started || rival.rank > rank(&request));
    if let Some(granted_at) = preferred.map(|rival| rival.granted_at).max() {
        let round_trip = clock::since(started).max(shared.local_identity.links.longest_round_trip());
        sleep((round_trip * 3 / 2 + RIVAL_MARGIN).saturating_sub(clock::since(granted_at))).await;
    }

    let elapsed = clock::since(started);
    VoteState::of(shared).await.is_some_and(|state| state.vote == vote && state.silence >= elapsed)
}

async fn collect_grants(shared: &Arc<Shared>, request: &VoteRequest<TypeConfig>, tasks: &Tasks) -> bool {
    let membership = Arc::clone(&shared.server.borrow_watched().membership_config);
    let mut granted = vec![shared.local_identity.node()];
    let (sender, mut grants) = mpsc::channel(1);
    for node in membership.voter_ids().filter(|node| !granted.contains(node)) {
        let (shared, request, sender) = (Arc::clone(shared), request.clone(), sender.clone());
        // A request outlives its round, so that the next round finds the connection open.
        tasks.spawn("pre-vote", ExitPolicy::Fine, async move {
            if request_pre_vote(&shared, node, request).await {
                sender.send(node).await.ok();
            }
        });
    }
    drop(sender);

    while !is_quorum(membership.get_joint_config(), &granted) {
        let Some(node) = grants.recv().await else { return false };
        granted.push(node);
    }
    true
}

async fn request_pre_vote(shared: &Shared, node: u64, request: VoteRequest<TypeConfig>) -> bool {
    let Some(member) = shared.member(node) else { return false };
    let mut peer = Peer::new(Arc::clone(&shared.local_identity), node, member);
    let term = request.vote.leader_id.term;
    let Ok(response) = peer.pre_vote(request, RPCOption::new(shared.timers.pre_vote_limit())).await else {
        return false;
    };

    // Adopt a higher term, or a node with the longer log and one with the higher term would deny each other forever.
    if !response.vote_granted && response.vote.leader_id.term >= term.max(shared.leadership().term + 1) {
        voting::vote(shared, voting::adoption_of(shared, response.vote)).await.ok();
    }
    response.vote_granted
}
