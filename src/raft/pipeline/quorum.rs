//! Confirmation of leadership by a round of heartbeats that does not wait for earlier rounds.
//!
//! openraft has one heartbeat in flight for each follower, so its own ReadIndex takes up to two round trips. These
//! rounds send the same heartbeat on a pipelined connection of their own.
use crate::{
    raft::{
        adapter::{
            network::{Appends, Peer},
            types::{StoredMembership, TypeConfig, Vote},
        },
        shared::Shared,
        transport::pipelined::WINDOW_REQUESTS,
    },
    tasks::{ExitPolicy, Tasks},
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use openraft::{async_runtime::watch::WatchReceiver, errors::RPCError, raft::AppendEntriesRequest};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    pin::pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::sleep,
};

/// Pause after a failure, so that reads do not flood a node that is down with connection attempts.
const RECONNECT_DELAY: Duration = Duration::from_millis(20);
/// A round asks the last quorum first, and the other voters after this delay. On a fast network, they are rarely needed.
const HEDGE_DELAY: Duration = Duration::from_millis(2);
/// One round in this many asks all voters at once, so that the fastest of them become the next quorum.
const FULL_ROUND_INTERVAL: u64 = 16;

#[cfg(test)]
thread_local! {
    /// An injected bug for the simulation on this thread: a response also confirms the later heartbeats.
    pub(crate) static OLD_RESPONSE_CONFIRMS: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

struct Heartbeat {
    request: AppendEntriesRequest<TypeConfig>,
    /// Gets the follower's ID.
    acknowledged: oneshot::Sender<u64>,
}

/// The leader's connections to the other voters, which open on first use.
pub(super) struct Quorum {
    shared: Arc<Shared>,
    tasks: Tasks,
    followers: Mutex<BTreeMap<u64, mpsc::Sender<Heartbeat>>>,
    /// The nodes that confirmed the last round.
    last_quorum: Mutex<Vec<u64>>,
    rounds: AtomicU64,
}

impl Quorum {
    pub(super) fn new(shared: Arc<Shared>, tasks: Tasks) -> Self {
        Self {
            shared,
            tasks,
            followers: Mutex::default(),
            last_quorum: Mutex::default(),
            rounds: AtomicU64::new(0),
        }
    }

    /// Returns whether a majority, with this node, accepts a heartbeat of `term` that is sent after this call.
    pub(super) async fn confirm(&self, term: u64) -> bool {
        let mut responses = FuturesUnordered::new();
        let asks_all = self.rounds.fetch_add(1, Ordering::Relaxed).is_multiple_of(FULL_ROUND_INTERVAL);
        let first = if asks_all { Vec::new() } else { self.last_quorum().clone() };
        let Some(membership) = self.send(term, |node| first.contains(&node), &responses) else {
            return false;
        };

        let mut confirmed = vec![self.shared.local_identity.node()];
        let (mut hedge, mut has_asked_all) = (pin!(sleep(HEDGE_DELAY)), false);
        while !is_quorum(membership.get_joint_config(), &confirmed) {
            let response = tokio::select! {
                biased;
                response = responses.next() => response,
                () = &mut hedge, if !has_asked_all => None,
            };
            match response {
                Some(node) => confirmed.extend(node),
                None if has_asked_all => return false,
                // The first followers are slow, have failed or are too few.
                None => {
                    self.send(term, |node| !first.contains(&node), &responses);
                    has_asked_all = true;
                }
            }
        }
        *self.last_quorum() = confirmed;
        true
    }

    fn last_quorum(&self) -> MutexGuard<'_, Vec<u64>> {
        self.last_quorum.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a heartbeat to the selected voters. Returns the membership, or `None` if this node does not lead in `term`.
    fn send(
        &self,
        term: u64,
        is_selected: impl Fn(u64) -> bool,
        responses: &FuturesUnordered<oneshot::Receiver<u64>>,
    ) -> Option<Arc<StoredMembership>> {
        let me = self.shared.local_identity.node();
        let vote = Vote::new_committed(term, me);
        let metrics = self.shared.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.as_ref().filter(|_| metrics.vote == vote)?;

        // The metrics can lag by one membership entry. That is safe, because the majorities of two consecutive
        // configurations intersect.
        let membership = &metrics.membership_config;
        let is_voter = |node: &u64| membership.get_joint_config().iter().any(|voters| voters.contains(node));
        let mut followers = self.followers.lock().unwrap_or_else(PoisonError::into_inner);
        followers.retain(|node, _| is_voter(node));
        for (&node, member) in
            membership.nodes().filter(|(node, _)| **node != me && is_voter(node) && is_selected(**node))
        {
            let follower = followers.entry(node).or_insert_with(|| {
                self.spawn(node, Peer::new(Arc::clone(&self.shared.local_identity), node, member.clone()))
            });
            // A follower that has lost this entry may have lost its vote too, and reports a conflict.
            let prev_log_id = matched.get(&node).copied().flatten();
            let request =
                AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: None };
            let (acknowledged, response) = oneshot::channel();
            // A stalled follower's queue is full, and the round does without it.
            if follower.try_send(Heartbeat { request, acknowledged }).is_ok() {
                responses.push(response);
            }
        }
        Some(Arc::clone(membership))
    }

    fn spawn(&self, node: u64, mut peer: Peer) -> mpsc::Sender<Heartbeat> {
        let (sender, mut queue) = mpsc::channel(WINDOW_REQUESTS);
        let limit = self.shared.timers.stall_limit();
        self.tasks.spawn("read heartbeats", ExitPolicy::Fine, async move {
            while send_heartbeats(node, Appends::new(&mut peer, limit), &mut queue).await.is_err() {
                sleep(RECONNECT_DELAY).await;
            }
        });
        sender
    }
}

/// Whether `nodes` has a majority of each configuration.
pub(crate) fn is_quorum(configs: &[BTreeSet<u64>], nodes: &[u64]) -> bool {
    configs
        .iter()
        .all(|voters| 2 * voters.iter().filter(|voter| nodes.contains(voter)).count() > voters.len())
}

/// Runs until the queue closes or the connection fails.
async fn send_heartbeats(
    node: u64,
    mut appends: Appends<'_>,
    queue: &mut mpsc::Receiver<Heartbeat>,
) -> Result<(), RPCError<TypeConfig>> {
    let mut waiting = VecDeque::<oneshot::Sender<u64>>::new();
    loop {
        let has_room = appends.has_room();
        tokio::select! {
            biased;
            response = appends.receive() => {
                let is_accepted = appends.interpret(response?).await?.is_ok();
                // A response may be older than the later heartbeats, so it confirms only its own.
                if let Some(round) = waiting.pop_front().filter(|_| is_accepted) {
                    round.send(node).ok();
                }
                #[cfg(test)]
                if is_accepted && OLD_RESPONSE_CONFIRMS.get() {
                    waiting.drain(..).for_each(|round| round.send(node).unwrap_or_default());
                }
            }
            heartbeat = queue.recv(), if has_room => match heartbeat {
                None => return Ok(()),
                Some(finished) if finished.acknowledged.is_closed() => {}
                Some(Heartbeat { request, acknowledged }) => {
                    appends.send(request).await?;
                    waiting.push_back(acknowledged);
                }
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_is_a_majority_of_every_configuration() {
        let joint = [BTreeSet::from([1, 2, 3]), BTreeSet::from([2, 3, 4, 5])];
        assert!(is_quorum(&joint[..1], &[1, 2]));
        assert!(!is_quorum(&joint[..1], &[1, 4]), "node 4 is not a voter");
        assert!(!is_quorum(&joint, &[1, 2, 3]));
        assert!(is_quorum(&joint, &[2, 3, 4]));
    }
}
