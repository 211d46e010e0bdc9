//! State shared by the consensus tasks, and leadership tracking.
use super::{
    adapter::{
        network::LocalIdentity,
        state_machine::{Position, Replica, StateMachine},
        types::{LogId, Member, TypeConfig, Vote},
        watch,
    },
    disk::DiskHealth,
    election::{Candidacy, crash::CrashDetector, timers::Timers},
    peer_status::PeerStatusTracker,
    pipeline::log_clock::LogClock,
};
use crate::{clock, storage::log::TruncationMarker, telemetry};
use openraft::{
    Instant as _, Raft, ServerState, async_runtime::watch::WatchReceiver, metrics::RaftServerMetrics,
    type_config::alias::WatchReceiverOf,
};
use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};
use tokio::time::timeout;

/// This node's view of the current leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Leadership {
    pub(crate) leader: Option<u64>,
    pub(crate) term: u64,
    /// Whether this node is the leader.
    pub(crate) mine: bool,
}

/// State shared by the consensus tasks.
pub(crate) struct Shared {
    pub(crate) raft: Raft<TypeConfig, StateMachine>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) clock: LogClock,
    pub(crate) local_identity: Arc<LocalIdentity>,
    pub(crate) grace_ms: u64,
    /// What this node waits for while it is to form a cluster automatically.
    pub(crate) formation_status: Mutex<Option<String>>,
    /// Set while this node, as sole voter, still has to skip the fences of a truncated log tail.
    pub(crate) truncated: Mutex<Option<TruncationMarker>>,
    /// Set while this node, which has restarted as sole voter, still has to move its fence counter ahead.
    pub(crate) must_advance_fences: std::sync::atomic::AtomicBool,
    /// The status reported by each member.
    pub(crate) peer_status: PeerStatusTracker,
    pub(crate) bulletin: super::peer_status::bulletin::Bulletin,
    /// When this node became leader.
    pub(crate) leading_since: Mutex<Option<Instant>>,
    /// When this node last received an append request or heartbeat from a leader.
    pub(crate) leader_contact: Mutex<Option<Instant>>,
    pub(crate) crash: CrashDetector,
    pub(crate) candidacy: Candidacy,
    /// The latest term whose leader is known to have begun a transfer.
    pub(crate) transferred_term: std::sync::atomic::AtomicU64,
    pub(crate) timers: Timers,
    /// The health of the local disk.
    pub(crate) disk: Arc<DiskHealth>,
    pub(crate) server: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    pub(crate) leadership: watch::Sender<Leadership>,
    pub(crate) position: watch::Receiver<Position>,
}

impl Shared {
    /// Returns the current leadership. The watch channel may lag slightly behind it.
    pub(crate) fn leadership(&self) -> Leadership {
        let server = self.server.borrow_watched();
        let mine = server.state == ServerState::Leader;
        Leadership { leader: server.current_leader, term: server.vote.leader_id.term, mine }
    }

    pub(crate) fn leading_term(&self) -> Option<u64> {
        let leadership = self.leadership();
        leadership.mine.then_some(leadership.term)
    }

    /// Returns the time since this node became leader, if it is the leader.
    pub(crate) fn leading_for(&self) -> Option<Duration> {
        let since = *self.leading_since.lock().unwrap_or_else(PoisonError::into_inner);
        since.map(|since| clock::monotonic().saturating_duration_since(since))
    }

    /// Records contact from the leader.
    pub(crate) fn record_leader_contact(&self) {
        *self.leader_contact.lock().unwrap_or_else(PoisonError::into_inner) = Some(clock::monotonic());
    }

    pub(crate) fn has_leader_contact_since(&self, moment: Instant) -> bool {
        self.leader_contact
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .is_some_and(|last_contact| last_contact > moment)
    }

    /// Whether `leader` has recently been active as leader. Raft itself keeps reporting the last known leader
    /// indefinitely.
    pub(crate) fn is_led_by(&self, leader: u64) -> bool {
        if leader == self.local_identity.node() {
            return !self.lost_majority();
        }
        let last_contact = *self.leader_contact.lock().unwrap_or_else(PoisonError::into_inner);
        last_contact.is_some_and(|last_contact| !self.exceeds_silence_limit(clock::since(last_contact)))
    }

    /// Reads Raft's state, or returns `None` once Raft has stopped.
    ///
    /// `with_raft_state` would log an error if Raft stops meanwhile, as at a shutdown, or if the caller stops waiting.
    pub(crate) async fn read_raft_state<T: Send + 'static>(
        &self,
        read: impl FnOnce(&openraft::RaftState<TypeConfig>) -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.raft.external_request(move |state| drop(sender.send(read(state)))).await.ok()?;
        receiver.await.ok()
    }

    /// Whether a leader that has had no contact for this long counts as lost.
    pub(crate) fn exceeds_silence_limit(&self, silence: Duration) -> bool {
        // The first comparison spares each batch a lock.
        silence > self.timers.election_max
            && silence > self.timers.silence_limit(self.local_identity.links.longest_round_trip())
    }

    /// Returns the time that `count` round trips to the farthest peer take. A short timeout adds those that it spans.
    pub(crate) fn round_trips(&self, count: u32) -> Duration {
        count * self.local_identity.links.longest_round_trip()
    }

    fn record_leadership(&self, leads: bool) {
        let mut since = self.leading_since.lock().unwrap_or_else(PoisonError::into_inner);
        *since = if leads { since.or_else(|| Some(clock::monotonic())) } else { None };
    }

    /// Whether this leader has had no quorum acknowledgement for longer than an election takes, or has yielded.
    ///
    /// openraft keeps such a leader until it learns of a new one, so this check is needed to reject its
    /// requests.
    pub(crate) fn lost_majority(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let alone = metrics.membership_config.voter_ids().count() < 2;
        let acknowledged = metrics.last_quorum_acked.as_ref().map(|at| at.elapsed());
        let yielded_term = self.local_identity.yielded_term.load(std::sync::atomic::Ordering::Relaxed);
        !alone
            && (yielded_term == metrics.current_term
                || acknowledged.is_some_and(|age| self.exceeds_silence_limit(age)))
    }

    /// Returns the term if this node is a leader with a quorum and has applied the term's first entry. Only
    /// then does the state include all earlier entries and thus the highest log time.
    pub(crate) fn ready_term(&self) -> Option<u64> {
        let term = self.leading_term()?;
        if self.position.borrow().term != term || self.lost_majority() {
            return None;
        }
        let log_ms = self.replica.read(|state, _| state.log_ms());
        self.clock.start_term(term, log_ms, clock::monotonic());
        Some(term)
    }

    /// Waits up to `limit` for [`Self::ready_term`] to return a term, if this node is the leader.
    pub(crate) async fn wait_for_ready_term(&self, limit: Duration) -> Option<u64> {
        if let Some(term) = self.ready_term() {
            return Some(term);
        }
        let term = self.leading_term()?;
        let mut position = self.position.clone();
        let reached = position.wait_for(|position| position.term >= term);
        timeout(limit, reached).await.ok()?.ok()?;
        self.ready_term()
    }

    /// Waits until the leader may have changed.
    pub(crate) async fn leadership_changed(&self) {
        let mut leadership = self.leadership.subscribe();
        if leadership.changed().await.is_err() {
            // Raft has stopped, so the caller is about to be cancelled.
            std::future::pending::<()>().await;
        }
    }

    /// Waits until a node other than `leader` is known to be the leader.
    pub(crate) async fn wait_for_other_leader(&self, leader: u64) {
        // Use the channel only for wakeups, because its value may lag behind `leadership`.
        let mut changes = self.leadership.subscribe();
        while self.leadership().leader.is_none_or(|other| other == leader) {
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Waits until this node learns that it was removed from the cluster.
    pub(crate) async fn removed(&self) {
        let mut server = self.server.clone();
        tokio::select! {
            biased;
            // Both are cancel safe; neither is polled again.
            () = self.local_identity.removed() => (),
            () = async {
                while !self.is_removed_from_membership(&server.borrow_watched()) {
                    if server.changed().await.is_err() {
                        std::future::pending::<()>().await;
                    }
                }
            } => (),
        }
    }

    /// Whether this node is retired and absent from the committed membership.
    fn is_removed_from_membership(&self, server: &RaftServerMetrics<TypeConfig>) -> bool {
        let me = self.local_identity.node();
        let membership = &server.committed_membership_config;
        membership.log_id().is_some()
            && membership.get_node(&me).is_none()
            && self.replica.read(|state, _| state.is_retired(me))
    }

    pub(crate) fn member(&self, node: u64) -> Option<Member> {
        self.server.borrow_watched().membership_config.get_node(&node).cloned()
    }

    /// Returns a node's storage ID according to the membership. A node counts until its removal is committed,
    /// because until then it can win an election, and its log then replaces that entry.
    pub(crate) fn storage_of(&self, node: u64) -> Option<String> {
        let server = self.server.borrow_watched();
        let member = server
            .membership_config
            .get_node(&node)
            .or_else(|| server.committed_membership_config.get_node(&node));
        member.map(|member| member.storage.clone())
    }
}

/// Tracks leader changes until Raft stops.
pub(crate) async fn follow_leadership(shared: Arc<Shared>) {
    let mut led_term = None;
    let mut server = shared.server.clone();
    loop {
        let seen = leader_and_members(&server.borrow_watched());
        shared.local_identity.set_addresses(
            super::peer_status::others(&shared).into_iter().map(|(id, member)| (id, member.peer)).collect(),
        );
        let known = *shared.leadership.borrow();
        let now = shared.leadership();
        telemetry::set_leading(now.mine);
        shared.record_leadership(now.mine);
        if !now.mine {
            shared.clock.stop();
        }
        if now != known {
            shared.leadership.send_replace(now);
        }
        if let Some(leader) = now.leader
            && (now.leader, now.term) != (known.leader, known.term)
        {
            metrics::counter!("ringfence_leader_changes_total").increment(1);
            if led_term
                .replace(now.term)
                .is_some_and(|ended| ended != now.term && shared.ended_unplanned(ended))
            {
                metrics::counter!("ringfence_failovers_total").increment(1);
            }
            tracing::info!(leader, term = now.term, this_node = now.mine, "the leader has changed");
        }

        // A follower's metrics also change with every append.
        while leader_and_members(&server.borrow_watched()) == seen {
            if server.changed().await.is_err() {
                return;
            }
        }
    }
}

fn leader_and_members(
    server: &RaftServerMetrics<TypeConfig>,
) -> (Vote, ServerState, Option<u64>, Option<LogId>) {
    (server.vote, server.state, server.current_leader, *server.membership_config.log_id())
}

impl Shared {
    /// Whether the leader of `term` was replaced without a transfer. Only voters are notified of one.
    fn ended_unplanned(&self, term: u64) -> bool {
        let is_voter = self
            .server
            .borrow_watched()
            .membership_config
            .voter_ids()
            .any(|id| id == self.local_identity.node());
        is_voter && self.transferred_term.load(std::sync::atomic::Ordering::Relaxed) < term
    }
}
