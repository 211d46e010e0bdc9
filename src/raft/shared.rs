//! What the tasks of a node's consensus share, and who leads.
use super::{
    disk::DiskHealth,
    log_clock::LogClock,
    network::Myself,
    replica::{Position, Replica, StateMachine},
    survey::Survey,
    types::{Member, TypeConfig},
    watch,
};
use crate::{clock, storage::log::Truncated, telemetry};
use openraft::{
    Instant as _, Raft, ServerState, async_runtime::watch::WatchReceiver, metrics::RaftServerMetrics,
    type_config::alias::WatchReceiverOf,
};
use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};
use tokio::time::timeout;

/// Who leads, as far as this node knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Leadership {
    pub(super) leader: Option<u64>,
    pub(super) term: u64,
    /// Whether it is this node.
    pub(super) mine: bool,
}

/// What the tasks of a node's consensus share.
pub(super) struct Shared {
    pub(super) raft: Raft<TypeConfig, StateMachine>,
    pub(super) replica: Arc<Replica>,
    pub(super) clock: LogClock,
    pub(super) myself: Arc<Myself>,
    pub(super) grace_ms: u64,
    /// Set while this node, as sole voter, still has to skip the fences of a truncated log tail.
    pub(super) truncated: Mutex<Option<Truncated>>,
    /// What the members know and have.
    pub(super) survey: Survey,
    /// Since when this node leads.
    pub(super) leading_since: Mutex<Option<Instant>>,
    /// When another node that leads has last said so.
    pub(super) leader_heard: Mutex<Option<Instant>>,
    /// How long a leader may be without a majority's answer before it refuses what it is asked for.
    pub(super) silence_limit: Duration,
    /// Whether the disk is full, or slow.
    pub(super) disk: Arc<DiskHealth>,
    pub(super) server: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    pub(super) leadership: watch::Sender<Leadership>,
    pub(super) position: watch::Receiver<Position>,
}

impl Shared {
    /// Who leads at this moment; the watch of it may be a turn behind.
    pub(super) fn leadership(&self) -> Leadership {
        let server = self.server.borrow_watched();
        let mine = server.state == ServerState::Leader;
        Leadership { leader: server.current_leader, term: server.vote.leader_id.term, mine }
    }

    pub(super) fn leading_term(&self) -> Option<u64> {
        let leadership = self.leadership();
        leadership.mine.then_some(leadership.term)
    }

    /// For how long this node has led, if it does.
    pub(super) fn leading_for(&self) -> Option<Duration> {
        let since = *self.leading_since.lock().unwrap_or_else(PoisonError::into_inner);
        since.map(|since| clock::monotonic().saturating_duration_since(since))
    }

    /// Another node has said that it leads.
    pub(super) fn hear_leader(&self) {
        *self.leader_heard.lock().unwrap_or_else(PoisonError::into_inner) = Some(clock::monotonic());
    }

    /// Whether whoever this node takes for the leader has lately shown that it leads. Raft itself never forgets whom it has voted for.
    pub(super) fn is_led_by(&self, leader: u64) -> bool {
        if leader == self.myself.get().node {
            return !self.lost_majority();
        }
        let heard = *self.leader_heard.lock().unwrap_or_else(PoisonError::into_inner);
        heard.is_some_and(|heard| clock::since(heard) <= self.silence_limit)
    }

    fn note_leading(&self, leads: bool) {
        let mut since = self.leading_since.lock().unwrap_or_else(PoisonError::into_inner);
        *since = if leads { since.or_else(|| Some(clock::monotonic())) } else { None };
    }

    /// Whether this node leads in name only: a majority has not answered it for longer than electing another takes.
    ///
    /// openraft lets such a leader stay until it hears of another; what it is asked for is refused here.
    pub(super) fn lost_majority(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let alone = metrics.membership_config.voter_ids().count() < 2;
        let acknowledged = metrics.last_quorum_acked.as_ref().map(|at| at.elapsed());
        !alone && acknowledged.is_some_and(|age| age > self.silence_limit)
    }

    /// The term in which this node leads and whose first entry it has applied, and with it all earlier ones: only
    /// then is the log time in its state the greatest of its log.
    pub(super) fn settled_now(&self) -> Option<u64> {
        let term = self.leading_term()?;
        if self.position.borrow().term != term || self.lost_majority() {
            return None;
        }
        let log_ms = self.replica.read(|state, _| state.log_ms());
        self.clock.lead(term, log_ms, clock::monotonic());
        Some(term)
    }

    /// Waits for [`Self::settled_now`] as long as this node leads.
    pub(super) async fn settled_term(&self, limit: Duration) -> Option<u64> {
        if let Some(term) = self.settled_now() {
            return Some(term);
        }
        let term = self.leading_term()?;
        let mut position = self.position.clone();
        let reached = position.wait_for(|position| position.term >= term);
        timeout(limit, reached).await.ok()?.ok()?;
        self.settled_now()
    }

    /// Returns when who leads may have changed.
    pub(super) async fn leadership_changed(&self) {
        let mut leadership = self.leadership.subscribe();
        if leadership.changed().await.is_err() {
            // Raft has stopped: whoever waits here is about to be stopped too.
            std::future::pending::<()>().await;
        }
    }

    /// Returns when it becomes known that somebody else leads than `leader`.
    pub(super) async fn another_leads(&self, leader: u64) {
        // The watch only wakes: what it has may be a turn behind `leadership`.
        let mut changes = self.leadership.subscribe();
        while self.leadership().leader.is_none_or(|other| other == leader) {
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Returns when this node knows that it was removed from its cluster.
    pub(super) async fn removed(&self) {
        let mut server = self.server.clone();
        tokio::select! {
            biased;
            // Both are cancel safe; neither is polled again.
            () = self.myself.removed() => (),
            () = async {
                while !self.is_left_out(&server.borrow_watched()) {
                    if server.changed().await.is_err() {
                        std::future::pending::<()>().await;
                    }
                }
            } => (),
        }
    }

    /// Whether the committed membership is one without this node, which was removed before.
    fn is_left_out(&self, server: &RaftServerMetrics<TypeConfig>) -> bool {
        let me = self.myself.get().node;
        let membership = &server.committed_membership_config;
        membership.log_id().is_some()
            && membership.get_node(&me).is_none()
            && self.replica.read(|state, _| state.is_retired(me))
    }

    pub(super) fn member(&self, node: u64) -> Option<Member> {
        self.server.borrow_watched().membership_config.get_node(&node).cloned()
    }

    /// The data folder that the membership knows a node by.
    pub(super) fn storage_of(&self, node: u64) -> Option<String> {
        self.member(node).map(|member| member.storage)
    }
}

/// Notes changes of leader, and ends when Raft has stopped.
pub(super) async fn follow_leadership(shared: Arc<Shared>) {
    let mut server = shared.server.clone();
    loop {
        shared.myself.set_addresses(
            super::survey::others(&shared).into_iter().map(|(id, member)| (id, member.peer)).collect(),
        );
        let known = *shared.leadership.borrow();
        let now = shared.leadership();
        telemetry::set_leading(now.mine);
        shared.note_leading(now.mine);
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
            tracing::info!(leader, term = now.term, this_node = now.mine, "the leader has changed");
        }
        if server.changed().await.is_err() {
            return;
        }
    }
}
