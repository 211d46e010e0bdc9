//! The bounded queue in front of the log, and the one task that empties it.
//!
//! Commands that wait are put into one proposal; what arrives while an fsync runs shares the next one. There is no
//! linger timer: the fsync under way is the window. Only a wish that would wait in line anyway is held back, for the release that is
//! likely to follow: in a proposal of its own it would keep that release waiting, and so everybody in the line.
use super::{
    Unavailable,
    shared::Shared,
    types::{Applied, Payload},
};
use crate::{
    clock,
    stages::Stage,
    tasks::{AtEnd, Tasks},
};
use bytes::Bytes;
use futures_util::StreamExt;
use openraft::errors::ClientWriteError;
use ringfence_core::{Command, Operation, command::Request};
use std::{
    convert::Infallible,
    io,
    sync::{Arc, PoisonError},
    time::{Duration, Instant},
};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

/// How many requests wait before the next one is told that the node is overloaded.
const QUEUE: usize = 8192;
/// How many are put into one proposal.
const BATCH: usize = 1024;
/// How long requests are held while this node leads but has not applied its own term yet.
const SETTLE_LIMIT: Duration = Duration::from_secs(2);

/// How long a wish that would wait in line waits here for something to share a proposal with.
const COMPANY_LIMIT: Duration = Duration::from_millis(2);

/// How long requests wait here for the proposal before them. Followers are sent nothing more before they have that one: to propose
/// earlier makes nothing sooner, and costs an fsync. The limit is for a log that does not get on: then requests are to be refused.
const TURN_LIMIT: Duration = Duration::from_millis(3);
/// How many are told their outcomes at once. All at once, those who share a connection would get their answers together, ask again
/// together, and leave this thread nothing to do while the log takes that.
const PORTION: usize = 8;

/// A request and who waits for its outcome.
pub(super) struct Proposal {
    request: Request,
    /// Since when it waits.
    since: Instant,
    answer: oneshot::Sender<Result<Applied, Unavailable>>,
}

/// The near end of the queue.
#[derive(Clone)]
pub(super) struct Proposals {
    queue: mpsc::Sender<Proposal>,
}

impl Proposals {
    /// Makes the queue and starts the task that empties it.
    pub(super) fn channel() -> (Self, mpsc::Receiver<Proposal>) {
        let (queue, waiting) = mpsc::channel(QUEUE);
        (Self { queue }, waiting)
    }

    /// Puts a request into the log of this node, if it leads, and waits for what it gave.
    pub(super) async fn propose(&self, request: Request) -> Result<Applied, Unavailable> {
        let (answer, answered) = oneshot::channel();
        self.queue.try_send(Proposal { request, since: clock::monotonic(), answer }).map_err(|error| {
            match error {
                mpsc::error::TrySendError::Full(_) => Unavailable::Overloaded,
                mpsc::error::TrySendError::Closed(_) => Unavailable::ShuttingDown,
            }
        })?;
        // The batch that held it was dropped: nobody can say how far it came.
        answered.await.unwrap_or(Err(Unavailable::Uncertain))
    }
}

/// Empties the queue until the node stops.
pub(super) async fn run(shared: Arc<Shared>, mut waiting: mpsc::Receiver<Proposal>, tasks: Tasks) {
    let mut batch = Vec::new();
    let mut last = None;
    while waiting.recv_many(&mut batch, BATCH).await > 0 {
        if let Some(decided) = last.take().filter(|_| batch.len() < BATCH) {
            timeout(TURN_LIMIT, decided).await.ok();
        }
        if shared.replica.read(|state, _| batch.iter().all(|proposal| state.would_line_up(&proposal.request)))
        {
            // Cancel safe: nothing is taken out of the queue unless it is given back.
            batch.extend(timeout(COMPANY_LIMIT, waiting.recv()).await.ok().flatten());
        }
        // One turn for those who are about to ask: they share the proposal.
        tokio::task::yield_now().await;
        while batch.len() < BATCH
            && let Ok(next) = waiting.try_recv()
        {
            batch.push(next);
        }
        // Whoever has stopped waiting has been told that it did not happen only if it never does.
        let (under_way, decided) = oneshot::channel();
        last = Some(decided);
        submit(&shared, &mut batch, &tasks, under_way).await;
    }
}

/// Dropped when a proposal has its first outcome, or is not made.
type UnderWay = oneshot::Sender<Infallible>;

async fn submit(shared: &Arc<Shared>, batch: &mut Vec<Proposal>, tasks: &Tasks, under_way: UnderWay) {
    let Some(term) = shared.settled_term(SETTLE_LIMIT).await else {
        refuse(batch, Unavailable::NoLeader);
        return;
    };
    if let Err(error) = skip_lost_fences(shared).await {
        tracing::error!(%error, "failed to advance the fence counter past the truncated log tail");
        refuse(batch, Unavailable::NoLeader);
        return;
    }
    if shared.disk.is_stalled() {
        refuse_clients(batch, |_| true);
    } else if shared.disk.refuses_work() {
        refuse_clients(batch, Operation::grows);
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
    for Proposal { request, since, answer } in batch.drain(..) {
        Stage::Queue.took(since);
        payloads.push(Payload(Bytes::from(Command { log_ms, wall, request }.to_bytes())));
        waiting.push(answer);
    }
    metrics::counter!("ringfence_operations_total").increment(payloads.len() as u64);
    metrics::counter!("ringfence_appends_total").increment(1);
    let proposed = clock::monotonic();
    match shared.raft.client_write_many(payloads).await {
        Ok(outcomes) => {
            tasks.spawn("outcomes", AtEnd::Fine, hand_out(outcomes, proposed, waiting, under_way));
        }
        Err(error) => {
            tracing::error!(%error, "the log takes nothing any more");
            for answer in waiting {
                answer.send(Err(Unavailable::ShuttingDown)).ok();
            }
        }
    }
}

/// Commits [`Request::SkipFences`] before any other command, if the log was truncated and no peer has a copy.
async fn skip_lost_fences(shared: &Shared) -> io::Result<()> {
    let pending = || shared.truncated.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(truncated) = pending().clone() else { return Ok(()) };
    let (has_begun, log_ms) = shared.replica.read(|state, _| (state.identity().is_some(), state.log_ms()));
    if has_begun {
        let command = Command { log_ms, wall: clock::wall(), request: Request::SkipFences };
        shared.raft.client_write(Payload(command.to_bytes().into())).await.map_err(io::Error::other)?;
        tracing::warn!("the log had an incomplete tail and no peer has a copy; fencing tokens jump ahead");
    }
    super::background::blocking(move || truncated.clear()).await??;
    *pending() = None;
    Ok(())
}

fn refuse(batch: &mut Vec<Proposal>, why: Unavailable) {
    for proposal in batch.drain(..) {
        proposal.answer.send(Err(why)).ok();
    }
}

/// With a nearly full disk time goes on, and what is held can be kept up and given back: there is room kept back for
/// that. Once that is used up too, nothing more is taken that would wait in memory for who knows how long.
fn refuse_clients(batch: &mut Vec<Proposal>, refused: impl Fn(&Operation) -> bool) {
    // What was refused anyway need not be recorded.
    let refused = |request: &Request| {
        matches!(request, Request::Client(client) if refused(&client.operation))
            || matches!(request, Request::Denied(_) | Request::DeniedApproval(..))
    };
    for proposal in batch.extract_if(.., |proposal| refused(&proposal.request)) {
        proposal.answer.send(Err(Unavailable::StorageFull)).ok();
    }
}

type Outcomes = futures_util::stream::BoxStream<
    'static,
    Result<
        openraft::raft::WriteResult<super::types::TypeConfig>,
        openraft::errors::Fatal<super::types::TypeConfig>,
    >,
>;

async fn hand_out(
    outcomes: Outcomes,
    proposed: Instant,
    waiting: Vec<oneshot::Sender<Result<Applied, Unavailable>>>,
    under_way: UnderWay,
) {
    // It ends early where Raft does, and is asked once more for each who waits.
    let mut outcomes = outcomes.fuse();
    let mut under_way = Some(under_way);
    for (told, answer) in waiting.into_iter().enumerate() {
        if told > 0 && told.is_multiple_of(PORTION) {
            tokio::task::yield_now().await;
        }
        let outcome = match outcomes.next().await {
            Some(Ok(Ok(written))) => Ok(written.response),
            // Not taken into the log.
            Some(Ok(Err(ClientWriteError::ForwardToLeader(_)))) => Err(Unavailable::NoLeader),
            // Taken into the log, but the leadership was lost: it may be committed yet.
            Some(Ok(Err(
                ClientWriteError::LogEntryDiscarded(_)
                | ClientWriteError::ChangeMembershipError(_)
                | ClientWriteError::PreconditionFailed(_),
            )))
            | Some(Err(_))
            | None => Err(Unavailable::Uncertain),
        };
        drop(under_way.take());
        Stage::Log.took(proposed);
        // Whoever asked may have run out of time.
        answer.send(outcome).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::errors::Fatal;

    #[tokio::test]
    async fn the_next_proposal_may_be_made_before_all_of_the_last_one_are_told() {
        let (waiting, mut answers): (Vec<_>, Vec<_>) = (0..=PORTION).map(|_| oneshot::channel()).unzip();
        let (under_way, decided) = oneshot::channel();
        let next = async {
            decided.await.unwrap_err();
            answers.iter_mut().filter_map(|answer| answer.try_recv().ok()).count()
        };
        let outcomes = futures_util::stream::empty().boxed();
        let ((), told) = tokio::join!(hand_out(outcomes, clock::monotonic(), waiting, under_way), next);
        assert_eq!(told, PORTION);
    }

    #[tokio::test]
    async fn all_who_wait_are_told_where_raft_stops_in_the_middle() {
        // As openraft's own: after the failure there is nothing more, and it must not be asked again then.
        let stopped = futures_util::stream::unfold(Some(()), |state| async move {
            state.map(|()| (Err(Fatal::Stopped), None))
        });
        let (waiting, answers): (Vec<_>, Vec<_>) = (0..3).map(|_| oneshot::channel()).unzip();
        hand_out(stopped.boxed(), clock::monotonic(), waiting, oneshot::channel().0).await;
        for answer in answers {
            assert!(matches!(answer.await, Ok(Err(Unavailable::Uncertain))));
        }
    }
}
