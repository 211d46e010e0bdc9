//! Responses to candidates. A follower denies them while it hears its leader, and otherwise leaves them to openraft.
use super::{
    VoteState,
    abandon::{ANY_NODE, abandon},
    campaign, last_log_id,
};
use crate::raft::{
    adapter::types::{TypeConfig, Vote},
    shared::Shared,
};
use openraft::{
    errors::RaftError,
    raft::{TransferLeaderRequest, VoteRequest, VoteResponse},
};

type Response = Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>>;

pub(crate) async fn pre_vote(shared: &Shared, request: VoteRequest<TypeConfig>) -> Response {
    if let Some(denial) = deny_during_lease(shared, &request).await {
        return Ok(denial);
    }
    let response = shared.raft.pre_vote(request.clone()).await?;
    if response.vote_granted {
        campaign::record_rival(shared, &request);
    }
    Ok(response)
}

pub(crate) async fn vote(shared: &Shared, request: VoteRequest<TypeConfig>) -> Response {
    // A candidate has already raised its term, so only an elected leader is worth defending against it.
    if request.leadership_transfer_from.is_none()
        && let Some(denial) = deny_during_lease(shared, &request).await
        && denial.vote.committed
    {
        return Ok(denial);
    }
    let response = shared.raft.vote(request.clone()).await?;

    // The old leader's last entries can arrive between a pre-vote and its vote. This node then takes its turn at once.
    if request.last_log_id < response.last_log_id
        && request.vote.leader_id.term > response.vote.leader_id.term
        && !shared.leadership().mine
    {
        abandon(shared, request.vote);
        shared.raft.vote(adoption_of(shared, request.vote)).await?;
    }
    Ok(response)
}

/// Returns a request that makes this node adopt the term of `vote`. That grants nothing: if the term's candidate asks,
/// its log is still compared.
pub(super) fn adoption_of(shared: &Shared, vote: Vote) -> VoteRequest<TypeConfig> {
    VoteRequest::new(Vote { committed: false, ..vote }, last_log_id(shared))
}

/// Returns a denial if the follower's lease is running. Otherwise it also ends openraft's longer lease.
async fn deny_during_lease(
    shared: &Shared,
    request: &VoteRequest<TypeConfig>,
) -> Option<VoteResponse<TypeConfig>> {
    if shared.leadership().mine {
        return None;
    }
    let state = VoteState::of(shared).await?;
    let is_other_node = request.vote.leader_id.voted_for != state.vote.leader_id.voted_for;
    if is_other_node && state.silence < state.lease(shared) {
        return Some(VoteResponse {
            vote: state.vote,
            vote_granted: false,
            last_log_id: last_log_id(shared),
        });
    }

    // The notice of a transfer to another node has no other effect.
    shared.raft.handle_transfer_leader(TransferLeaderRequest::new(state.vote, ANY_NODE, None)).await.ok();
    None
}
