//! The sizes of batches, and the times at which their rounds start.
//!
//! A round between nodes costs about as much CPU time as several requests. A batch therefore stays open while the
//! node has other work that adds to it, and closes as soon as a turn of the event loop adds nothing. An idle node
//! delays no request.
use crate::clock;
use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

/// The load is light if requests are at least this far apart on average.
const LIGHT_INTERVAL: Duration = Duration::from_millis(1);
/// Number of requests that can arrive at once under a light load.
const LIGHT_BURST: u32 = 8;
/// Maximum wait for an earlier round. Longer rounds overlap, and a stalled log does not keep requests from failing.
const MAX_ROUND_WAIT: Duration = Duration::from_millis(3);

/// Maximum number of event loop turns for which a batch stays open.
const MAX_TURNS: usize = 8;

/// Moves requests from `queue` to `batch` until no more arrive or the batch has `limit` requests.
pub(crate) async fn gather<T>(queue: &mut mpsc::Receiver<T>, batch: &mut Vec<T>, limit: usize) {
    for _ in 0..MAX_TURNS {
        let before = batch.len();
        tokio::task::yield_now().await;
        batch.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(limit.saturating_sub(before)));
        if batch.len() == before || batch.len() >= limit {
            return;
        }
    }
}

/// A guard that is dropped when a round has ended.
pub(crate) type RoundGuard = oneshot::Sender<!>;

/// Decides when the next round starts.
///
/// Under a light load, it starts at once, so that a request takes one round trip. Under a heavy load, a round for each
/// request would use up the CPU time of all nodes, so a batch collects requests until an earlier round has ended.
pub(crate) struct Pacer {
    /// Number of rounds in flight under a heavy load.
    depth: usize,
    latest: VecDeque<oneshot::Receiver<!>>,
    /// When the recent requests would all have arrived under a light load. This is a leaky bucket.
    drained_at: Instant,
}

impl Pacer {
    pub(crate) fn new(depth: usize) -> Self {
        Self { depth, latest: VecDeque::new(), drained_at: clock::monotonic() }
    }

    pub(crate) async fn wait_for_turn(&mut self) {
        let is_heavy = self.drained_at > clock::monotonic() + LIGHT_INTERVAL * LIGHT_BURST;
        if is_heavy
            && self.latest.len() == self.depth
            && let Some(earlier) = self.latest.pop_front()
        {
            timeout(MAX_ROUND_WAIT, earlier).await.ok();
        }
    }

    pub(crate) fn start_round(&mut self, requests: usize) -> RoundGuard {
        let (now, capacity) = (clock::monotonic(), 8 * LIGHT_BURST);
        let added = LIGHT_INTERVAL * u32::try_from(requests).unwrap_or(capacity);
        self.drained_at = (self.drained_at.max(now) + added).min(now + LIGHT_INTERVAL * capacity);

        if self.latest.len() == self.depth {
            self.latest.pop_front();
        }
        let (guard, ended) = oneshot::channel();
        self.latest.push_back(ended);
        guard
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the size of a batch while one request arrives in each of `turns` turns.
    async fn gathered(turns: usize, limit: usize) -> usize {
        let (sender, mut queue) = mpsc::channel(100);
        let arrive = async {
            for request in 0..turns {
                sender.try_send(request).unwrap();
                tokio::task::yield_now().await;
            }
        };
        let mut batch = Vec::new();
        tokio::join!(biased; gather(&mut queue, &mut batch, limit), arrive);
        batch.len()
    }

    #[tokio::test]
    async fn round_waits_for_an_earlier_one_only_under_a_heavy_load() {
        use futures_util::FutureExt;
        let waits = |is_heavy, in_flight| {
            let mut pacer = Pacer::new(2);
            let _rounds = Vec::from_iter((0..in_flight).map(|_| pacer.start_round(1)));
            if is_heavy {
                pacer.drained_at += Duration::from_secs(600);
            }
            pacer.wait_for_turn().now_or_never().is_none()
        };
        assert!(!waits(false, LIGHT_BURST));
        assert!(!waits(true, 1));
        assert!(waits(true, 2));
    }

    #[tokio::test]
    async fn batch_stays_open_while_requests_arrive_up_to_both_limits() {
        assert_eq!(gathered(0, 100).await, 0);
        assert_eq!(gathered(5, 100).await, 5);
        assert_eq!(gathered(5, 3).await, 3);
        assert_eq!(gathered(50, 100).await, MAX_TURNS);
    }
}
