//! Merging of concurrent single renewals into one command, on the node that receives them.
//!
//! They then share a message to the leader and a log entry. Each keeps its caller, its result and its audit record.
use super::batching::gather;
use crate::raft::{Unavailable, consensus::Consensus};
use futures_util::{StreamExt, stream::FuturesUnordered};
use ringfence_core::{ClientRequest, Refusal, Reply, Request, Success, command::Renewal};
use std::{future::poll_fn, task::Poll};
use tokio::sync::{mpsc, oneshot};

/// Capacity of the queue. Further renewals are proposed one by one.
const QUEUE_CAPACITY: usize = 4096;
/// A merged response is one message between nodes, so this limit and that on write sets bound its size.
const MAX_BATCH: usize = 64;
const MAX_ENTRIES: usize = 8;

type Proposed = Result<(Result<Success, Refusal>, u64), Unavailable>;
pub(crate) type Waiter = (Renewal, oneshot::Sender<Proposed>);

/// The sending half of the queue.
pub(crate) struct Renewals(mpsc::Sender<Waiter>);

impl Renewals {
    pub(crate) fn channel() -> (Self, mpsc::Receiver<Waiter>) {
        let (queue, waiting) = mpsc::channel(QUEUE_CAPACITY);
        (Self(queue), waiting)
    }
}

impl Consensus {
    /// Proposes a request with others if it is a single renewal. Returns `None` if it must be proposed alone.
    pub(super) async fn propose_refresh(&self, request: &ClientRequest) -> Option<Proposed> {
        let renewal = Renewal::of(request).filter(|renewal| {
            self.read(|state, _| {
                state.entries_of(renewal.lease).is_some_and(|entries| entries <= MAX_ENTRIES)
            })
        })?;
        let (responder, response) = oneshot::channel();
        self.renewals().0.try_send((renewal, responder)).ok()?;
        Some(response.await.unwrap_or(Err(Unavailable::Uncertain)))
    }

    async fn propose_together(&self, batch: Vec<Waiter>) {
        let (renewals, responders): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let proposed = self.propose_with_retry(&Request::Renewals(renewals)).await;
        let results: Vec<Proposed> = match proposed {
            Ok((Ok(Success { reply: Reply::Each(results), .. }), index)) => {
                results.into_iter().map(|result| Ok((result, index))).collect()
            }
            other => vec![other; responders.len()],
        };
        for (responder, result) in responders.into_iter().zip(results) {
            // The caller may have timed out.
            responder.send(result).ok();
        }
    }
}

/// Drains the queue until the node stops.
pub(crate) async fn run(consensus: Consensus, mut waiting: mpsc::Receiver<Waiter>) {
    let (mut in_flight, mut batch) = (FuturesUnordered::new(), Vec::new());
    loop {
        // Polls the batches in flight, and never completes.
        let progress = poll_fn(|context| {
            while let Poll::Ready(Some(())) = in_flight.poll_next_unpin(context) {}
            Poll::Pending
        });
        let collect = async {
            let is_open = waiting.recv_many(&mut batch, MAX_BATCH).await > 0;
            gather(&mut waiting, &mut batch, MAX_BATCH).await;
            is_open
        };
        if !tokio::select! { biased; never = progress => never, is_open = collect => is_open } {
            return;
        }
        in_flight.push(consensus.propose_together(std::mem::take(&mut batch)));
    }
}
