//! The bounded proposal queue and the task that drains it into the log.
//!
//! Queued commands are proposed as one batch, and commands that arrive during an fsync share the next one.
//! There is no general linger timer. Only acquire requests that would join the wait queue anyway are delayed,
//! to share a batch with the release that is likely to follow. Proposed alone, they would delay that release
//! and thus every waiter.
use super::{
    batching::{Pacer, RoundGuard, gather},
    lost_fences::pass_lost_fences,
};
use crate::{
    clock,
    raft::{
        Unavailable,
        adapter::types::{Applied, Payload},
        shared::Shared,
        transport::server::{FollowUp, ResponseSlot},
    },
    stages::Stage,
    tasks::{ExitPolicy, Tasks},
};
use futures_util::StreamExt;
use openraft::{errors::ClientWriteError, raft::WriteOption};
use ringfence_core::{Command, Reply, RequestKind, Success, command::Request};
use ringfence_protocol::LeaseId;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

/// Capacity of the proposal queue. Further requests are rejected as overloaded.
const QUEUE_CAPACITY: usize = 8192;
/// Maximum number of requests per batch.
const MAX_BATCH: usize = 1024;
/// Time that requests wait for a new leader to apply an entry of its own term.
const LEADER_READY_TIMEOUT: Duration = Duration::from_secs(2);

/// Time that an acquire request bound for the wait queue lingers for another request to batch with.
const ACQUIRE_LINGER: Duration = Duration::from_millis(2);

/// Number of results delivered before yielding. Otherwise clients that share a connection would proceed in
/// lockstep, leaving this thread idle during each log write.
const RESULTS_PER_YIELD: usize = 8;

/// A request and the channel for its outcome.
pub(crate) struct Proposal {
    request: Request,
    /// When the request was queued.
    since: Instant,
    responder: Responder,
}

/// The receiver of a proposal's outcome.
enum Responder {
    Local(oneshot::Sender<Result<Applied, Unavailable>>),
    Peer(ResponseSlot),
}

impl Responder {
    fn reject(self, reason: Unavailable) {
        match self {
            // The caller may have timed out.
            Self::Local(sender) => drop(sender.send(Err(reason))),
            Self::Peer(slot) => drop(slot.send(Err(reason))),
        }
    }
}

/// The sending half of the proposal queue.
#[derive(Clone)]
pub(crate) struct Proposals {
    queue: mpsc::Sender<Proposal>,
}

impl Proposals {
    /// Creates the queue and returns both halves.
    pub(crate) fn channel() -> (Self, mpsc::Receiver<Proposal>) {
        let (queue, waiting) = mpsc::channel(QUEUE_CAPACITY);
        (Self { queue }, waiting)
    }

    /// Appends a request to the log, if this node is the leader, and waits for its result.
    pub(crate) async fn propose(&self, request: Request) -> Result<Applied, Unavailable> {
        let (responder, responded) = oneshot::channel();
        self.enqueue(request, Responder::Local(responder));
        // If the batch was dropped, the outcome is unknown.
        responded.await.unwrap_or(Err(Unavailable::Uncertain))
    }

    /// Like [`Self::propose`], for a request that a follower has forwarded.
    pub(crate) fn propose_for_peer(&self, request: Request, response: ResponseSlot) {
        self.enqueue(request, Responder::Peer(response));
    }

    fn enqueue(&self, request: Request, responder: Responder) {
        match self.queue.try_send(Proposal { request, since: clock::monotonic(), responder }) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(proposal)) => {
                proposal.responder.reject(Unavailable::Overloaded);
            }
            Err(mpsc::error::TrySendError::Closed(proposal)) => {
                proposal.responder.reject(Unavailable::ShuttingDown);
            }
        }
    }
}

/// Drains the queue until the node stops.
pub(crate) async fn run(shared: Arc<Shared>, mut waiting: mpsc::Receiver<Proposal>, tasks: Tasks) {
    let mut batch = Vec::new();
    let mut pacer = Pacer::new(1);
    while waiting.recv_many(&mut batch, MAX_BATCH).await > 0 {
        if batch.len() < MAX_BATCH {
            pacer.wait_for_turn().await;
        }
        if shared.replica.read(|state, _| batch.iter().all(|proposal| state.would_queue(&proposal.request))) {
            // Cancel safe: `recv` removes a request only when it returns it.
            batch.extend(timeout(ACQUIRE_LINGER, waiting.recv()).await.ok().flatten());
        }
        gather(&mut waiting, &mut batch, MAX_BATCH).await;
        // A request is reported as not applied only if it never will be, even if its caller stopped waiting.
        let batch_guard = pacer.start_round(batch.len());
        submit(&shared, &mut batch, &tasks, batch_guard).await;
    }
}

async fn submit(shared: &Arc<Shared>, batch: &mut Vec<Proposal>, tasks: &Tasks, batch_guard: RoundGuard) {
    let Some(term) = shared.wait_for_ready_term(LEADER_READY_TIMEOUT).await else {
        refuse(batch, Unavailable::NoLeader);
        return;
    };
    if let Err(error) = pass_lost_fences(shared).await {
        tracing::error!(%error, "failed to advance the fence counter after a restart");
        refuse(batch, Unavailable::NoLeader);
        return;
    }
    if shared.disk.is_stalled() {
        refuse_clients(batch, |_| true);
    } else if shared.disk.rejects_growth() {
        refuse_clients(batch, RequestKind::grows);
    }
    if batch.is_empty() {
        return;
    }
    let Some(log_ms) = shared.clock.stamp(term, clock::monotonic()) else {
        refuse(batch, Unavailable::NoLeader);
        return;
    };
    let wall = clock::wall();
    let (mut payloads, mut waiting) = (Vec::with_capacity(batch.len()), Vec::with_capacity(batch.len()));
    let mut operations = 0;
    for Proposal { request, since, responder } in batch.drain(..) {
        operations += if let Request::Renewals(merged) = &request { merged.len() } else { 1 };
        Stage::Queue.record_since(since);
        payloads.push(Payload(Command { log_ms, wall, request }.encode()));
        waiting.push(responder);
    }
    metrics::counter!("ringfence_operations_total").increment(operations as u64);
    metrics::counter!("ringfence_appends_total").increment(1);
    let proposed = clock::monotonic();
    match shared.raft.client_write_many(payloads, WriteOption::default()).await {
        Ok(outcomes) => {
            let replica = Arc::clone(&shared.replica);
            let subscribe = move |lease, follower| {
                replica.read(|state, index| {
                    replica.feed().grant_reports.subscribe(state, index, lease, follower);
                });
            };
            tasks.spawn(
                "outcomes",
                ExitPolicy::Fine,
                deliver_outcomes(outcomes, proposed, waiting, batch_guard, subscribe),
            );
        }
        Err(error) => {
            tracing::error!(%error, "failed to append to the log because raft has stopped");
            for responder in waiting {
                responder.reject(Unavailable::ShuttingDown);
            }
        }
    }
}

fn refuse(batch: &mut Vec<Proposal>, why: Unavailable) {
    for proposal in batch.drain(..) {
        proposal.responder.reject(why);
    }
}

/// Rejects the client requests that match `refused` for lack of disk space.
///
/// On a nearly full disk, reserved space still allows ticks, renewals and releases. Once that is exhausted,
/// all client requests are rejected instead of waiting in memory indefinitely.
fn refuse_clients(batch: &mut Vec<Proposal>, refused: impl Fn(&RequestKind) -> bool) {
    // Audit records of denied requests are best effort and can be dropped.
    let refused = |request: &Request| {
        request.client().is_some_and(|client| refused(&client.operation))
            || matches!(request, Request::Renewals(all) if all.iter().any(|it| refused(&it.request().operation)))
            || matches!(request, Request::Denied(_))
    };
    for proposal in batch.extract_if(.., |proposal| refused(&proposal.request)) {
        proposal.responder.reject(Unavailable::StorageFull);
    }
}

type Outcomes = futures_util::stream::BoxStream<
    'static,
    Result<
        openraft::raft::WriteResult<crate::raft::adapter::types::TypeConfig>,
        openraft::errors::Fatal<crate::raft::adapter::types::TypeConfig>,
    >,
>;

/// Delivers the outcomes of a batch. Followers get theirs first and in one write, so that they work in parallel with
/// this node. `subscribe` is called for each queued lease whose grant a follower wants reported.
async fn deliver_outcomes(
    outcomes: Outcomes,
    proposed: Instant,
    waiting: Vec<Responder>,
    batch_guard: RoundGuard,
    subscribe: impl Fn(LeaseId, FollowUp),
) {
    // The stream ends early if Raft stops, but is still polled once per remaining caller.
    let mut outcomes = outcomes.fuse();
    let mut batch_guard = Some(batch_guard);
    let mut local = Vec::new();
    for responder in waiting {
        let outcome = match outcomes.next().await {
            Some(Ok(Ok(written))) => Ok(written.response),
            // Not appended to the log.
            Some(Ok(Err(ClientWriteError::ForwardToLeader(_)))) => Err(Unavailable::NoLeader),
            // Appended before leadership was lost, so it may still be committed.
            Some(Ok(Err(
                ClientWriteError::LogEntryDiscarded(_)
                | ClientWriteError::ChangeMembershipError(_)
                | ClientWriteError::PreconditionFailed(_),
            )))
            | Some(Err(_))
            | None => Err(Unavailable::Uncertain),
        };
        drop(batch_guard.take());
        Stage::Log.record_since(proposed);
        match responder {
            Responder::Local(sender) => local.push((sender, outcome)),
            Responder::Peer(slot) => {
                if let (Some(lease), Some(follower)) = (queued_lease(&outcome), slot.send(outcome)) {
                    subscribe(lease, follower);
                }
            }
        }
    }
    for (delivered, (sender, outcome)) in local.into_iter().enumerate() {
        if delivered > 0 && delivered.is_multiple_of(RESULTS_PER_YIELD) {
            tokio::task::yield_now().await;
        }
        // The caller may have timed out.
        sender.send(outcome).ok();
    }
}

fn queued_lease(outcome: &Result<Applied, Unavailable>) -> Option<LeaseId> {
    let Ok(Applied { reply: Some(Ok(Success { reply: Reply::Waiting(waiting), .. })), .. }) = outcome else {
        return None;
    };
    Some(waiting.lease.id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::errors::Fatal;

    fn local() -> (Responder, oneshot::Receiver<Result<Applied, Unavailable>>) {
        let (sender, receiver) = oneshot::channel();
        (Responder::Local(sender), receiver)
    }

    #[tokio::test]
    async fn next_batch_can_start_before_all_results_are_delivered() {
        let (waiting, mut responses): (Vec<_>, Vec<_>) = (0..=RESULTS_PER_YIELD).map(|_| local()).unzip();
        let (batch_guard, decided) = oneshot::channel();
        let next = async {
            decided.await.unwrap_err();
            responses.iter_mut().filter_map(|response| response.try_recv().ok()).count()
        };
        let outcomes = futures_util::stream::empty().boxed();
        let ((), reported) = tokio::join!(
            deliver_outcomes(outcomes, clock::monotonic(), waiting, batch_guard, |_, _| ()),
            next
        );
        assert_eq!(reported, RESULTS_PER_YIELD);
    }

    #[tokio::test]
    async fn all_callers_get_a_result_if_raft_stops_mid_batch() {
        // Like openraft's stream, this one ends after the failure and must not be polled again.
        let stopped = futures_util::stream::unfold(Some(()), |state| async move {
            state.map(|()| (Err(Fatal::Stopped), None))
        });
        let (waiting, responses): (Vec<_>, Vec<_>) = (0..3).map(|_| local()).unzip();
        deliver_outcomes(stopped.boxed(), clock::monotonic(), waiting, oneshot::channel().0, |_, _| ()).await;
        for responder in responses {
            assert!(matches!(responder.await, Ok(Err(Unavailable::Uncertain))));
        }
    }
}
