//! The submission queue of the log's writer thread.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::submission::Submission;

/// The outcome of waiting for submissions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitOutcome {
    /// Submissions are pending.
    Work,
    /// The wait timed out.
    Nothing,
    /// The queue is empty and closed.
    Closed,
}

/// The receiving end of the queue, with submissions received but not yet written.
pub(super) struct SubmissionQueue {
    queue: Receiver<Submission>,
    waiting: VecDeque<Submission>,
}

impl SubmissionQueue {
    pub(super) fn new(queue: Receiver<Submission>) -> Self {
        Self { queue, waiting: VecDeque::new() }
    }

    /// Waits for a submission, with an optional timeout.
    pub(super) fn wait(&mut self, limit: Option<Duration>) -> WaitOutcome {
        if self.waiting.is_empty() {
            let received = match limit {
                Some(limit) => self.queue.recv_timeout(limit),
                None => self.queue.recv().map_err(|_closed| RecvTimeoutError::Disconnected),
            };
            match received {
                Ok(submission) => self.waiting.push_back(submission),
                Err(RecvTimeoutError::Timeout) => return WaitOutcome::Nothing,
                Err(RecvTimeoutError::Disconnected) => return WaitOutcome::Closed,
            }
        }
        self.waiting.extend(self.queue.try_iter());
        WaitOutcome::Work
    }

    /// Takes the longest prefix that fits in `limit` bytes, but at least one submission if any is pending.
    pub(super) fn next_batch(&mut self, limit: usize) -> Vec<Submission> {
        let mut length = 0;
        let mut count = 0;
        for submission in &self.waiting {
            length += submission.encoded_len();
            if count > 0 && length > limit {
                break;
            }
            count += 1;
        }
        self.waiting.drain(..count).collect()
    }

    /// Waits for `time` while buffering new submissions. Returns `false` immediately if the log is closing.
    pub(super) fn pause(&mut self, time: Duration) -> bool {
        let end = Instant::now() + time;
        loop {
            match self.queue.recv_timeout(end.saturating_duration_since(Instant::now())) {
                Ok(submission) => self.waiting.push_back(submission),
                Err(RecvTimeoutError::Timeout) => return true,
                Err(RecvTimeoutError::Disconnected) => return false,
            }
        }
    }
}
