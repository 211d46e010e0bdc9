//! The decisions to replace a leader. openraft holds the elections, and none of this affects safety.
//!
//! openraft has one fixed lease for two purposes. A follower votes for no other node during it, so it must be short
//! for a quick failover. A leader rejects writes once its last acknowledged heartbeat is older, so it must be long on
//! a slow link. openraft therefore gets the long lease, and this module keeps the followers' timers.
pub(crate) mod abandon;
mod campaign;
pub(crate) mod crash;
mod stall;
pub(crate) mod timers;
pub(crate) mod voting;

use super::{
    adapter::types::{LogId, Vote},
    shared::Shared,
};
use crate::{clock, tasks::Tasks};
use openraft::{Instant as _, async_runtime::watch::WatchReceiver};
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// The state that other tasks share with the election timer.
#[derive(Debug, Default)]
pub(crate) struct Candidacy {
    /// Set while the node is removed or rolled back, or should let a node with a healthier disk lead.
    pub(crate) is_suspended: AtomicBool,
    /// The candidates to which this node has granted a pre-vote.
    rivals: Mutex<Vec<campaign::Rival>>,
    abandoned: abandon::Abandoned,
}

/// This node's vote, and the time since it changed or its leader was last heard. The silence of an abandoned vote
/// is endless.
#[derive(Debug, Clone, Copy)]
struct VoteState {
    vote: Vote,
    silence: Duration,
}

impl VoteState {
    /// Returns `None` once Raft has stopped.
    async fn of(shared: &Shared) -> Option<Self> {
        let state = shared.read_raft_state(|state| Self {
            vote: *state.vote_ref(),
            silence: state.vote_last_modified().map_or(Duration::MAX, |at| at.elapsed()),
        });
        let state = state.await?;
        Some(if abandon::is_abandoned(shared, state.vote) {
            Self { silence: Duration::MAX, ..state }
        } else {
            state
        })
    }

    /// Returns how long a silence must last before this node votes for another.
    fn lease(self, shared: &Shared) -> Duration {
        let links = &shared.local_identity.links;
        if shared.transferred_term.load(Ordering::Relaxed) == self.vote.leader_id.term {
            Duration::ZERO
        } else if self.vote.committed {
            shared.timers.follower_lease(links.round_trip(self.vote.leader_id.voted_for))
        } else {
            // The candidate needs a round trip to collect its votes and send its first heartbeat.
            2 * links.longest_round_trip()
        }
    }
}

fn last_log_id(shared: &Shared) -> Option<LogId> {
    shared.raft.data_metrics().borrow_watched().last_log
}

/// Runs the election timer as a follower, and watches for a stall as the leader.
pub(crate) async fn run(shared: Arc<Shared>, tasks: Tasks) {
    let mut stalls = stall::StallMonitor::default();
    loop {
        let (leading_term, is_alone) = (shared.leading_term(), is_sole_voter(&shared));
        // openraft's timer still elects a sole voter at once, and ends a leadership transfer that has failed.
        shared.raft.runtime_config().elect((is_alone || leading_term.is_some()) && may_campaign(&shared));

        let pause = match leading_term {
            _ if is_alone => shared.timers.election,
            Some(term) => stalls.check(&shared, term, &tasks).await,
            None if may_campaign(&shared) => {
                tokio::select! {
                    biased;
                    () = shared.leadership_changed() => {}
                    () = campaign_after_silence(&shared, stalls.handicap(), &tasks) => {}
                }
                continue;
            }
            None => shared.timers.election,
        };
        timeout(pause, shared.leadership_changed()).await.ok();
    }
}

fn is_sole_voter(shared: &Shared) -> bool {
    shared.server.borrow_watched().membership_config.voter_ids().eq([shared.local_identity.node()])
}

/// A node whose removal is uncommitted still campaigns, because it may be the only one with that entry.
fn may_campaign(shared: &Shared) -> bool {
    let (server, me) = (shared.server.borrow_watched(), shared.local_identity.node());
    let mut voters =
        server.membership_config.voter_ids().chain(server.committed_membership_config.voter_ids());
    !shared.candidacy.is_suspended.load(Ordering::Relaxed) && voters.any(|voter| voter == me)
}

fn excess_delay_to_majority(shared: &Shared) -> Duration {
    let membership = Arc::clone(&shared.server.borrow_watched().membership_config);
    match membership.voter_ids().count() {
        // The two possible successors depend on the same link, so waiting would favour neither.
        ..=3 => Duration::ZERO,
        voters => shared.local_identity.links.excess_delay(membership.voter_ids(), voters / 2),
    }
}

/// Waits until the leader has been silent for its lease and an election timeout, and then campaigns once.
async fn campaign_after_silence(shared: &Arc<Shared>, handicap: Duration, tasks: &Tasks) {
    let election_timeout = shared.timers.draw_election_timeout();
    let vote = loop {
        let Some(state) = VoteState::of(shared).await else { return std::future::pending().await };
        match (state.lease(shared) + election_timeout + handicap).saturating_sub(state.silence) {
            Duration::ZERO => break state.vote,
            left => drop(timeout(left, shared.candidacy.abandoned.changed.notified()).await),
        }
    };

    // A node with poor links can win an election by luck, and would then stall. The others go first.
    let delay = (2 * excess_delay_to_majority(shared)).min(shared.timers.stall_limit() * 2 / 3);
    sleep(delay).await;
    let is_still_silent = |state: VoteState| state.vote == vote && state.silence >= delay + election_timeout;
    if !VoteState::of(shared).await.is_some_and(is_still_silent) {
        return;
    }

    let started = clock::monotonic();
    if may_campaign(shared) && campaign::wins_pre_vote(shared, vote, tasks).await {
        tracing::info!(term = vote.leader_id.term + 1, "a majority has no leader; starting an election");
        shared.raft.trigger().elect(false).await.ok();
    }
    sleep(election_timeout.saturating_sub(clock::since(started))).await;
}
