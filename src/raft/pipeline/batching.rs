//! Batching without a timer.
//!
//! A round between nodes costs about as much CPU time as several requests. A batch therefore stays open while the
//! node has other work that adds to it, and closes as soon as a turn of the event loop adds nothing. An idle node
//! delays no request.
use tokio::sync::mpsc;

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
    async fn batch_stays_open_while_requests_arrive_up_to_both_limits() {
        assert_eq!(gathered(0, 100).await, 0);
        assert_eq!(gathered(5, 100).await, 5);
        assert_eq!(gathered(5, 3).await, 3);
        assert_eq!(gathered(50, 100).await, MAX_TURNS);
    }
}
