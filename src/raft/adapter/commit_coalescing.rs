//! Piggybacks commit notifications on the next append request, if one follows soon.

use super::types::TypeConfig;
use crate::clock;
use futures_util::{
    Stream, StreamExt,
    stream::{self, BoxStream, Fuse},
};
use openraft::raft::AppendEntriesRequest;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// Maximum delay of a commit notification when more entries are expected.
const MAX_COMMIT_DELAY: Duration = Duration::from_millis(1);

/// Drops empty append requests that are quickly superseded.
///
/// An empty request carries only the commit index, which the next request carries too. If the next one
/// arrives soon, its response serves both. Otherwise each write of a single sequential client would cost two
/// requests per follower.
pub(crate) fn coalesce_commits(
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin + Send + 'static,
) -> BoxStream<'static, AppendEntriesRequest<TypeConfig>> {
    let overtaking = CommitCoalescer { requests: requests.fuse(), silent_since: None, pays: false };
    stream::unfold(overtaking, |mut overtaking| async { Some((overtaking.next().await?, overtaking)) })
        .boxed()
}

struct CommitCoalescer<R> {
    requests: Fuse<R>,
    /// When the last request was sent, if it was empty.
    silent_since: Option<Instant>,
    /// Whether the last empty request was superseded, or would have been if delayed.
    pays: bool,
}

impl<R: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin> CommitCoalescer<R> {
    async fn next(&mut self) -> Option<AppendEntriesRequest<TypeConfig>> {
        let mut request = self.requests.next().await?;
        if let Some(since) = self.silent_since.take() {
            self.pays = clock::since(since) < MAX_COMMIT_DELAY;
        }
        if request.entries.is_empty()
            && self.pays
            && let Ok(Some(overtaking)) = timeout(MAX_COMMIT_DELAY, self.requests.next()).await
        {
            request = overtaking;
        }
        if request.entries.is_empty() {
            self.silent_since = Some(clock::monotonic());
        }
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::adapter::types::{Entry, Vote};
    use openraft::{entry::RaftEntry, testing::log_id};
    use tokio::time::sleep;

    /// Builds a request with `count` entries after index `previous`.
    fn request(previous: u64, count: u64) -> AppendEntriesRequest<TypeConfig> {
        let at = |index| log_id::<TypeConfig>(1, 1, index);
        let entries = (previous + 1..=previous + count).map(|index| Entry::new_blank(at(index)));
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(at(previous)),
            entries: entries.collect(),
            leader_commit: Some(at(previous)),
        }
    }

    /// Feeds in requests, each with a delay in milliseconds and an entry count, and returns those that are
    /// sent.
    async fn sent<const N: usize>(course: [(u64, u64, u64); N]) -> Vec<(u64, usize)> {
        let requests = stream::iter(course).then(|(after_ms, previous, count)| async move {
            sleep(Duration::from_millis(after_ms)).await;
            request(previous, count)
        });
        let sent = coalesce_commits(requests.boxed());
        sent.map(|request| (request.prev_log_id.unwrap().index, request.entries.len())).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn commit_is_piggybacked_on_entries_that_follow_soon() {
        let course = [(0, 1, 1), (0, 2, 0), (0, 2, 1), (0, 3, 0), (0, 3, 2), (0, 5, 0), (0, 5, 1)];
        // The first commit is sent immediately, because no further entries are expected yet.
        assert_eq!(sent(course).await, [(1, 1), (2, 0), (2, 1), (3, 2), (5, 1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn commit_is_sent_promptly_if_no_entries_follow() {
        let started = tokio::time::Instant::now();
        let course = [(0, 1, 0), (0, 1, 1), (0, 2, 0), (50, 2, 1), (0, 3, 0), (0, 3, 1)];
        assert_eq!(sent(course).await, [(1, 0), (1, 1), (2, 0), (2, 1), (3, 0), (3, 1)]);
        assert!(started.elapsed() < Duration::from_millis(55));
        assert_eq!(sent([(0, 1, 1), (0, 2, 0)]).await, [(1, 1), (2, 0)], "the last one");
    }
}
