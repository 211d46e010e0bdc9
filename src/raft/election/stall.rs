//! A leader that cannot commit or apply yields: it tells its followers, and stops sending in case they do not hear that.
//!
//! Its messages may arrive although it gets no response, or too few, or although its entries queue on a narrow link.
//! The followers cannot see that. The leader keeps its term, and resumes if a majority still wants it afterwards.
use super::{abandon::ANY_NODE, campaign};
use crate::{
    clock,
    raft::{
        adapter::{network::Peer, types::Vote},
        membership::leader_transfer,
        peer_status::others,
        pipeline::quorum::is_quorum,
        shared::Shared,
    },
    tasks::{ExitPolicy, Tasks},
};
use futures_util::future::join_all;
use openraft::{
    Instant as _, RaftNetworkV2 as _, async_runtime::watch::WatchReceiver, network::RPCOption,
    raft::TransferLeaderRequest,
};
use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

/// Time for which a stall counts as recent.
const STALL_RETENTION: Duration = Duration::from_secs(60);
/// Time without an applied entry that counts as a stall. A large entry or a busy host takes far less.
const APPLY_LIMIT: Duration = Duration::from_secs(3);
const MAX_DOUBLINGS: u32 = 4;
/// A node that has just yielded campaigns later than the others, because its links are suspect.
const HANDICAP: Duration = Duration::from_secs(1);
const HANDICAP_RETENTION: Duration = Duration::from_secs(6);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stall {
    /// No majority acknowledges heartbeats in time.
    Heartbeats,
    /// Heartbeats are acknowledged, but an entry stays uncommitted.
    Entries,
    /// Entries are committed, but this node applies none, as when its journal waits for a hung disk.
    Applying,
}

#[derive(Debug, Default)]
pub(super) struct StallMonitor {
    /// The term that is being watched, and since when.
    watched: Option<(u64, Instant)>,
    /// Samples of the last log index that are still uncommitted, oldest first.
    uncommitted: VecDeque<(Option<u64>, Instant)>,
    /// The applied index while it is behind the committed one, and since when it has not moved.
    unapplied: Option<(u64, Instant)>,
    yielded_at: Option<Instant>,
    /// Each recent stall of entries doubles their limit. If every node is slow, replacing leaders does not help.
    doublings: u32,
}

impl StallMonitor {
    pub(super) fn handicap(&self) -> Duration {
        if self.has_yielded_within(HANDICAP_RETENTION) { HANDICAP } else { Duration::ZERO }
    }

    fn has_yielded_within(&self, period: Duration) -> bool {
        self.yielded_at.is_some_and(|at| clock::since(at) < period)
    }

    /// Yields if the leader of `term` has stalled. Returns the time until the next check.
    pub(super) async fn check(&mut self, shared: &Arc<Shared>, term: u64, tasks: &Tasks) -> Duration {
        let Some(stall) = self.find_stall(shared, term) else { return shared.timers.election / 2 };
        self.watched = None;
        if !others_could_lead(shared, stall).await {
            tracing::debug!(?stall, "this leader has stalled, but the other nodes could not do without it");
            return Duration::ZERO;
        }

        tracing::warn!(
            ?stall,
            "this leader cannot commit, and lets another be elected; if the other nodes are running, check for a \
             slow link or disk with `ringfence doctor`"
        );
        self.yielded_at = Some(clock::monotonic());
        self.doublings = (self.doublings + u32::from(stall != Stall::Heartbeats)).min(MAX_DOUBLINGS);
        yield_leadership(shared, term, tasks).await;
        Duration::ZERO
    }

    fn find_stall(&mut self, shared: &Shared, term: u64) -> Option<Stall> {
        let now = clock::monotonic();
        let since = match self.watched {
            Some((watched, since)) if watched == term => since,
            Some(_) | None => {
                self.uncommitted.clear();
                self.unapplied = None;
                self.watched.insert((term, now)).1
            }
        };
        if !self.has_yielded_within(STALL_RETENTION) {
            self.doublings = 0;
        }

        let (metrics, limit) = (shared.raft.metrics(), shared.timers.stall_limit());
        let metrics = metrics.borrow_watched();
        let is_acknowledged = metrics.last_quorum_acked.as_ref().is_some_and(|at| at.elapsed() <= limit);
        // A new leader may first have to open its connections.
        if !is_acknowledged && now - since > 2 * limit {
            return Some(Stall::Heartbeats);
        }

        let committed = metrics.cluster_committed.map(|log_id| log_id.index);
        let applied = shared.position.borrow().index;
        self.unapplied.take_if(|(index, _)| *index != applied);
        if Some(applied) < committed {
            let (_, since) = self.unapplied.get_or_insert((applied, now));
            if now - *since > APPLY_LIMIT.max(limit) * (1 << self.doublings) {
                return Some(Stall::Applying);
            }
        }

        self.uncommitted.push_back((metrics.last_log_index, now));
        self.uncommitted.retain(|(index, _)| *index > committed);
        let (_, appended) = self.uncommitted.front()?;

        // A new leader first has to bring its followers up to date.
        let is_new = metrics.cluster_committed.is_none_or(|log_id| log_id.committed_leader_id().term != term);
        (now - *appended > limit * (1 << self.doublings.max(is_new.into()))).then_some(Stall::Entries)
    }
}

/// Whether the other voters may be able to form a majority. One that does not respond may just be out of reach.
async fn others_could_lead(shared: &Shared, stall: Stall) -> bool {
    let membership = Arc::clone(&shared.server.borrow_watched().membership_config);
    let others: Vec<_> =
        membership.voter_ids().filter(|node| *node != shared.local_identity.node()).collect();
    let candidates = others.into_iter().map(|node| async move {
        // Entries also wait for a follower whose disk is slow, or which catches up while another is down.
        let is_unable = stall != Stall::Heartbeats
            && timeout(shared.timers.election, leader_transfer::is_healthy(shared, node)).await
                == Ok(Some(false));
        (!is_unable).then_some(node)
    });
    let candidates: Vec<_> = join_all(candidates).await.into_iter().flatten().collect();
    is_quorum(membership.get_joint_config(), &candidates)
}

/// Sends no appends or heartbeats until this node has lost the term, or has won a pre-vote after the others' turn.
async fn yield_leadership(shared: &Arc<Shared>, term: u64, tasks: &Tasks) {
    let identity = &shared.local_identity;
    let vote = Vote::new_committed(term, identity.node());
    let deposed = async {
        while shared.leading_term() == Some(term) {
            shared.leadership_changed().await;
        }
    };
    let wanted = async {
        sleep(shared.timers.yield_time()).await;
        while !campaign::wins_pre_vote(shared, vote, tasks).await {
            sleep(shared.timers.election).await;
        }
    };

    identity.yielded_term.store(term, Ordering::Relaxed);
    for (node, member) in others(shared) {
        let (mut peer, limit) = (Peer::new(Arc::clone(identity), node, member), shared.timers.yield_time());
        tasks.spawn("yield", ExitPolicy::Fine, async move {
            peer.transfer_leader(TransferLeaderRequest::new(vote, ANY_NODE, None), RPCOption::new(limit))
                .await
                .ok();
        });
    }
    tokio::select! {
        biased;
        // The old term stays silent, so that its queued requests are dropped.
        () = deposed => {}
        () = wanted => {
            tracing::info!("no other leader was elected, and a majority responds again; resuming");
            identity.yielded_term.store(0, Ordering::Relaxed);
        }
    }
}
