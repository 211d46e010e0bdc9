//! The read barrier: one confirmation of leadership serves all reads that arrived before it began.
use super::{
    batching::{Pacer, gather},
    quorum::Quorum,
};
use crate::{
    clock,
    raft::{Consensus, ReadPoint, Unavailable, shared::Shared},
    tasks::Tasks,
};
use futures_util::{StreamExt, future::try_join, stream};
use openraft::raft::linearizable_read::LinearizerOption;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

/// Capacity of the read queue. Further reads are rejected as overloaded.
const QUEUE_CAPACITY: usize = 8192;
/// Number of reads released before yielding. Releasing all at once would delay the first response on a shared
/// connection until the last is ready, leaving the clients and this node idle in turn.
const READS_PER_YIELD: usize = 16;
/// Maximum number of concurrent confirmations. A slow link has one in flight for each millisecond of its round trip.
const MAX_IN_FLIGHT: usize = 320;
/// Number of requests for a read point that a follower has in flight under a heavy load. With one, a read that just
/// misses a batch waits for two round trips to the leader. More than two only make the batches smaller.
const FORWARDED_IN_FLIGHT: usize = 2;
const LEADER_READY_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for one leadership confirmation, after which the waiting reads fail with a no-leader error.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) type Waiter = oneshot::Sender<Result<ReadPoint, Unavailable>>;

/// The sending half of the read queue.
#[derive(Clone)]
pub(crate) struct Reads {
    queue: mpsc::Sender<Waiter>,
}

impl Reads {
    pub(crate) fn channel() -> (Self, mpsc::Receiver<Waiter>) {
        let (queue, waiting) = mpsc::channel(QUEUE_CAPACITY);
        (Self { queue }, waiting)
    }

    /// Waits for a leadership confirmation that starts after this call.
    pub(crate) async fn confirm(&self) -> Result<ReadPoint, Unavailable> {
        let (waiter, responded) = oneshot::channel();
        self.queue.try_send(waiter).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => Unavailable::Overloaded,
            mpsc::error::TrySendError::Closed(_) => Unavailable::ShuttingDown,
        })?;
        // Reads have no side effects, so an unknown outcome can be reported as not applied.
        responded.await.unwrap_or(Err(Unavailable::NoLeader))
    }
}

/// Confirms batches of reads as the leader until the node stops.
pub(crate) async fn run(shared: Arc<Shared>, waiting: mpsc::Receiver<Waiter>, tasks: Tasks) {
    let quorum = Quorum::new(Arc::clone(&shared), tasks);
    serve(waiting, 1, || confirm(&shared, &quorum)).await;
}

/// Has the leader confirm batches of reads until the node stops.
pub(crate) async fn forward(consensus: Consensus, waiting: mpsc::Receiver<Waiter>) {
    serve(waiting, FORWARDED_IN_FLIGHT, || consensus.forward_read()).await;
}

/// Calls `confirm` once for each batch, after its last read has arrived. `depth` is that of the [`Pacer`].
async fn serve<F: Future<Output = Result<ReadPoint, Unavailable>>>(
    waiting: mpsc::Receiver<Waiter>,
    depth: usize,
    confirm: impl Fn() -> F,
) {
    let batches = stream::unfold((waiting, Pacer::new(depth)), |(mut waiting, mut pacer)| async move {
        let mut batch = vec![waiting.recv().await?];
        pacer.wait_for_turn().await;
        gather(&mut waiting, &mut batch, QUEUE_CAPACITY).await;
        let round = pacer.start_round(batch.len());
        Some(((batch, round), (waiting, pacer)))
    });
    let confirm = &confirm;
    let rounds = batches.for_each_concurrent(MAX_IN_FLIGHT, |(mut batch, round)| async move {
        let point = timeout(CONFIRM_TIMEOUT, confirm()).await.unwrap_or(Err(Unavailable::NoLeader));
        notify_readers(&mut batch, point).await;
        drop(round);
    });
    rounds.await;
}

async fn notify_readers(batch: &mut Vec<Waiter>, point: Result<ReadPoint, Unavailable>) {
    while !batch.is_empty() {
        for waiter in batch.drain(..batch.len().min(READS_PER_YIELD)) {
            waiter.send(point).ok();
        }
        tokio::task::yield_now().await;
    }
}

async fn confirm(shared: &Shared, quorum: &Quorum) -> Result<ReadPoint, Unavailable> {
    let term = shared.wait_for_ready_term(LEADER_READY_TIMEOUT).await.ok_or(Unavailable::NoLeader)?;
    metrics::counter!("ringfence_read_rounds_total").increment(1);

    // This only fetches the commit index, and shows that this node has not voted for another. The quorum does the rest.
    // Each must begin after the reads arrived, in any order.
    let commit_index = async {
        shared.raft.get_read_linearizer(LinearizerOption::new(None, true)).await.map_err(|error| {
            tracing::debug!(%error, "leadership could not be confirmed");
            Unavailable::NoLeader
        })
    };
    let heartbeats = async {
        tokio::select! {
            biased;
            is_confirmed = quorum.confirm(term) => is_confirmed.then_some(()).ok_or(Unavailable::NoLeader),
            () = shared.wait_for_other_leader(shared.local_identity.node()) => Err(Unavailable::NoLeader),
        }
    };
    let ((), linearizer) = try_join(heartbeats, commit_index).await?;
    if linearizer.read_log_id().committed_leader_id().term != term {
        return Err(Unavailable::NoLeader);
    }

    let ready = linearizer.await_ready(&shared.raft).await.map_err(|_| Unavailable::ShuttingDown)?;
    // Read the clock after the confirmation, so that an already deposed leader never returns its log time.
    let log_ms = shared.clock.peek(clock::monotonic()).ok_or(Unavailable::NoLeader)?;
    Ok(ReadPoint { index: ready.read_log_id().index(), log_ms })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn read_that_arrives_during_a_confirmation_waits_for_the_next() {
        let ((reads, waiting), rounds) = (Reads::channel(), std::cell::Cell::new(0));
        let (started, finish) = (tokio::sync::Notify::new(), tokio::sync::Semaphore::new(0));
        let confirm = || async {
            let index = rounds.get() + 1;
            rounds.set(index);
            started.notify_one();
            drop(finish.acquire().await);
            Ok(ReadPoint { index, log_ms: 0 })
        };
        let late = async {
            started.notified().await;
            tokio::join!(biased; reads.confirm(), async { finish.add_permits(1) }).0
        };
        tokio::select! {
            points = async { tokio::join!(reads.confirm(), reads.confirm(), late) } => {
                assert_eq!(<[_; 3]>::from(points).map(|point| point.unwrap().index), [1, 1, 2]);
            }
            () = serve(waiting, 1, confirm) => unreachable!("the queue is open"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_confirmations_are_limited_and_start_after_their_reads() {
        let ((reads, waiting), start) = (Reads::channel(), tokio::time::Instant::now());
        let confirm = || async {
            let log_ms = u64::try_from(start.elapsed().as_millis()).unwrap();
            tokio::time::sleep(Duration::from_millis(1900)).await;
            Ok(ReadPoint { index: 1, log_ms })
        };
        let started_at =
            (0..MAX_IN_FLIGHT as u64 + 2).map(|nth| (nth * 5, &reads)).map(|(ms, reads)| async move {
                tokio::time::sleep(Duration::from_millis(ms)).await;
                reads.confirm().await.unwrap().log_ms
            });
        tokio::select! {
            times = futures_util::future::join_all(started_at) => {
                assert_eq!(times[..2], [0, 5]);
                assert!(times[MAX_IN_FLIGHT - 1] < 1900);
                assert_eq!(times[MAX_IN_FLIGHT..], [1900, 1900]);
            }
            () = serve(waiting, 2, confirm) => unreachable!("the queue is open"),
        }
    }

    #[tokio::test]
    async fn first_reads_complete_before_the_last_are_released() {
        let channels = (0..=READS_PER_YIELD).map(|_| oneshot::channel::<Result<ReadPoint, Unavailable>>());
        let (mut batch, mut responses): (Vec<_>, Vec<_>) = channels.unzip();
        let (first, mut last) = (responses.remove(0), responses.pop().unwrap());
        let reader = async {
            first.await.unwrap().unwrap();
            last.try_recv().is_err()
        };
        let ((), is_last_waiting) =
            tokio::join!(notify_readers(&mut batch, Ok(ReadPoint { index: 1, log_ms: 1 })), reader);
        assert!(is_last_waiting, "all were told at once");
    }
}
