//! Exponential backoff with jitter.
use std::time::Duration;

const INITIAL_DELAY: Duration = Duration::from_millis(50);
const MAX_DELAY: Duration = Duration::from_secs(1);
/// Maximum delay for a queued request. The cluster keeps its position only for the grace period, about one
/// second.
const MAX_QUEUED_DELAY: Duration = Duration::from_millis(200);
/// Number of consecutive failures (about two seconds) after which the queue position is assumed lost.
const MAX_QUEUED_FAILURES: u32 = 12;

/// Backoff state for consecutive failures.
#[derive(Debug)]
pub(crate) struct Backoff {
    /// Remaining connection failures that are retried without delay.
    free: usize,
    failures: u32,
    in_queue: bool,
}

impl Backoff {
    pub(crate) const fn new(nodes: usize) -> Self {
        Self { free: nodes.saturating_sub(1), failures: 0, in_queue: false }
    }

    /// Creates the backoff for a queued request. The first retry is immediate, and delays stay short while
    /// the queue position may still exist.
    pub(crate) const fn in_queue(nodes: usize) -> Self {
        Self { in_queue: true, ..Self::new(nodes) }
    }

    /// Resets the failure count of a queued request after a node has accepted and held it.
    pub(crate) const fn reset_if_queued(&mut self) {
        if self.in_queue {
            self.failures = 0;
        }
    }

    /// Records a failure and returns the delay. An unreachable node adds no delay while untried nodes remain.
    pub(crate) fn after_failure(&mut self, not_sent: bool) -> Duration {
        if not_sent && self.free > 0 {
            self.free -= 1;
            return Duration::ZERO;
        }
        let failures = self.failures;
        self.failures = failures.saturating_add(1);
        jittered(match failures {
            0 if self.in_queue => Duration::ZERO,
            1..MAX_QUEUED_FAILURES if self.in_queue => doubled(failures - 1).min(MAX_QUEUED_DELAY),
            _ => doubled(failures).min(MAX_DELAY),
        })
    }
}

fn doubled(times: u32) -> Duration {
    INITIAL_DELAY.saturating_mul(1 << times.min(10))
}

/// Returns a random 50% to 100% of `pause`, so that clients do not retry in lockstep.
pub(crate) fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(rand::random_range(0.5..=1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_nodes_are_skipped_then_delays_grow_to_a_limit() {
        let mut backoff = Backoff::new(3);
        assert_eq!(backoff.after_failure(true), Duration::ZERO);
        assert_eq!(backoff.after_failure(true), Duration::ZERO);
        let pauses: Vec<_> = (0..20).map(|_| backoff.after_failure(true)).collect();
        assert!(pauses[0] >= INITIAL_DELAY / 2 && pauses[0] <= INITIAL_DELAY);
        assert!(pauses.iter().all(|pause| *pause <= MAX_DELAY));
        assert!(pauses[19] >= MAX_DELAY / 2);
    }

    #[test]
    fn queued_request_retries_quickly_beyond_the_grace_period() {
        let mut backoff = Backoff::in_queue(3);
        for _ in 0..2 {
            assert_eq!(backoff.after_failure(false), Duration::ZERO);
            let pauses: Vec<_> = (1..MAX_QUEUED_FAILURES).map(|_| backoff.after_failure(false)).collect();
            assert!(pauses[0] <= INITIAL_DELAY && pauses.iter().all(|pause| *pause <= MAX_QUEUED_DELAY));
            assert!(pauses.iter().sum::<Duration>() >= Duration::from_millis(1000));
            assert!(backoff.after_failure(false) > MAX_QUEUED_DELAY);
            backoff.reset_if_queued();
        }
    }

    #[test]
    fn unavailable_response_is_followed_by_a_delay() {
        assert!(Backoff::new(3).after_failure(false) >= INITIAL_DELAY / 2);
    }
}
