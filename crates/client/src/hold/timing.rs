//! The keep-alive settings of a lease.
use ringfence_protocol::api::AcquireLease;
use std::time::Duration;

/// Default TTL of a lease.
pub const DEFAULT_TTL: Duration = Duration::from_secs(10);
const MIN_TTL_MS: u64 = 1_000;
const MAX_TTL_MS: u64 = 3_600_000;
/// Minimum safety margin. Two clocks accurate to ±200 ppm drift 0.4 ms apart per second, and the margin
/// covers twice that.
const MIN_MARGIN: Duration = Duration::from_millis(1);
const MARGIN_SHARE: u32 = 1_000;
/// The latest first deadline of a lease from the queue.
const FIRST_DEADLINE: Duration = Duration::from_secs(10);
/// Minimum interval between renewals.
const MIN_RENEW_INTERVAL: Duration = Duration::from_millis(50);

/// Keep-alive settings for a lease.
///
/// Defaults derive from the TTL, which here means the smallest of the request's `ttl_ms`, `stall_ms` and
/// `max_hold_ms`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeepAlive {
    /// Interval between sending renewals. Jitter shortens it by up to 10%, and it is shorter if a renewal
    /// grants less than the TTL. Default: a third of the TTL.
    pub renew_every: Option<Duration>,
    /// Safety margin by which the local deadline precedes expiry on the cluster. Default: 5% of the TTL, at
    /// least 50 ms.
    pub margin: Option<Duration>,
}

/// Error for invalid keep-alive settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TimingError {
    /// The TTL is outside the range that the cluster accepts.
    #[error("ttl_ms is {ttl_ms}, but must be from {MIN_TTL_MS} to {MAX_TTL_MS}")]
    Ttl {
        /// The requested TTL, in milliseconds.
        ttl_ms: u64,
    },
    /// The margin is too small to cover clock drift.
    #[error("margin is {margin:?}, but must be at least {least:?}, for a ttl of {ttl:?}")]
    Margin {
        /// The requested margin.
        margin: Duration,
        /// The minimum margin for this TTL.
        least: Duration,
        /// The TTL.
        ttl: Duration,
    },
    /// The renewal interval is too short.
    #[error("renew_every is {renew_every:?}, but must be at least {MIN_RENEW_INTERVAL:?}")]
    TooOften {
        /// The requested interval.
        renew_every: Duration,
    },
    /// The renewal interval is so long that one failed renewal would lose the lease.
    #[error("ttl is {ttl:?}, but must exceed twice renew_every ({renew_every:?}) plus margin ({margin:?})")]
    TooSeldom {
        /// The TTL.
        ttl: Duration,
        /// The renewal interval.
        renew_every: Duration,
        /// The margin.
        margin: Duration,
    },
}

/// A lease request with validated keep-alive settings.
#[derive(Debug, Clone)]
pub struct Hold {
    pub(super) lease: AcquireLease,
    pub(super) timing: Timing,
}

/// Validated settings with defaults applied.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timing {
    /// The smallest of the TTL, stall timeout and maximum hold time.
    pub(super) ttl: Duration,
    renew_every: Duration,
    pub(super) margin: Duration,
    /// The margin for the first deadline of a lease from the queue, or `None` if the holder must not start on that.
    pub(super) early_margin: Option<Duration>,
}

impl Hold {
    /// Validates the keep-alive settings against the request.
    ///
    /// # Errors
    /// [`TimingError`] with the violated constraint and its values.
    pub fn of(lease: AcquireLease, keep: KeepAlive) -> Result<Self, TimingError> {
        Ok(Self { timing: Timing::new(&lease, keep)?, lease })
    }

    /// Makes a lease from the queue wait for its first renewal, so that its first grant lasts for the whole TTL.
    #[doc(hidden)]
    #[must_use]
    pub const fn without_early_grant(mut self) -> Self {
        self.timing.early_margin = None;
        self
    }

    /// Returns the acquire request.
    #[must_use]
    pub const fn request(&self) -> &AcquireLease {
        &self.lease
    }
}

impl Timing {
    pub(super) fn new(lease: &AcquireLease, keep: KeepAlive) -> Result<Self, TimingError> {
        if let Some(ttl_ms) = lease.ttl_ms.filter(|ttl_ms| !(MIN_TTL_MS..=MAX_TTL_MS).contains(ttl_ms)) {
            return Err(TimingError::Ttl { ttl_ms });
        }
        let ttl = effective_ttl(lease);
        let margin_of =
            |ttl: Duration| keep.margin.unwrap_or_else(|| (ttl / 20).max(Duration::from_millis(50)));
        let (margin, early_margin) = (margin_of(ttl), Some(margin_of(ttl.min(FIRST_DEADLINE))));
        let renew_every = keep.renew_every.unwrap_or(ttl / 3);
        let least = (ttl / MARGIN_SHARE).max(MIN_MARGIN);
        if margin < least {
            return Err(TimingError::Margin { margin, least, ttl });
        }
        if renew_every < MIN_RENEW_INTERVAL {
            return Err(TimingError::TooOften { renew_every });
        }
        if ttl <= renew_every.saturating_mul(2).saturating_add(margin) {
            return Err(TimingError::TooSeldom { ttl, renew_every, margin });
        }
        Ok(Self { ttl, renew_every, margin, early_margin })
    }

    /// Returns the maximum delay until the next renewal. `expires_in` is less than the TTL near the end of
    /// the run's lifetime.
    pub(super) fn next_after(&self, expires_in: Duration) -> Duration {
        let third = (expires_in.saturating_sub(self.margin) / 3).max(MIN_RENEW_INTERVAL);
        self.renew_every.min(third)
    }
}

/// Returns the smallest of the TTL, stall timeout and maximum hold time. The cluster validates the last two.
fn effective_ttl(lease: &AcquireLease) -> Duration {
    let ttl = lease.ttl_ms.map_or(DEFAULT_TTL, Duration::from_millis);
    let others = [lease.stall_ms, lease.max_hold_ms].into_iter().flatten().map(Duration::from_millis);
    others.fold(ttl, Duration::min)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease_request(ttl_ms: u64) -> AcquireLease {
        let body = serde_json::json!({"write_set": [], "ttl_ms": ttl_ms});
        serde_json::from_value(body).unwrap()
    }

    fn timing(ttl_ms: u64, renew_ms: Option<u64>, margin_us: Option<u64>) -> Result<Timing, TimingError> {
        let keep = KeepAlive {
            renew_every: renew_ms.map(Duration::from_millis),
            margin: margin_us.map(Duration::from_micros),
        };
        Timing::new(&lease_request(ttl_ms), keep)
    }

    #[test]
    fn invalid_settings_report_the_constraint_and_values() {
        let bad = [
            (999, None, None, &["999", "1000"][..]),
            (3_600_001, None, None, &["3600001", "3600000"]),
            (0, None, None, &["ttl_ms is 0"]),
            (5000, Some(6000), None, &["5s", "6s"]),
            (5000, Some(5000), None, &["5s", "renew_every (5s)"]),
            (5000, Some(2400), Some(200_000), &["5s", "2.4s", "200ms"]),
            (5000, Some(0), None, &["0ns", "50ms"]),
            (5000, Some(49), None, &["49ms", "50ms"]),
            (5000, None, Some(0), &["0ns", "5ms"]),
            (5000, None, Some(4999), &["4.999ms", "5ms", "5s"]),
            (5000, None, Some(5_000_000), &["5s", "margin (5s)"]),
            (1000, Some(u64::MAX / 1_000_000), None, &["1s"]),
        ];
        for (ttl_ms, renew_ms, margin_us, named) in bad {
            let text = timing(ttl_ms, renew_ms, margin_us).unwrap_err().to_string();
            assert!(named.iter().all(|name| text.contains(name)), "{text} names {named:?}");
        }
    }

    #[test]
    fn defaults_are_valid_for_every_accepted_ttl() {
        assert!((1_000..=3_600_000).step_by(977).all(|ttl_ms| timing(ttl_ms, None, None).is_ok()));
        assert!(timing(3_600_000, None, None).is_ok());
        assert!(timing(5000, Some(2000), Some(100_000)).is_ok());
    }

    #[test]
    fn renewal_interval_follows_the_minimum_of_ttl_stall_and_max_hold() {
        let second = Duration::from_secs(1);
        for (stall_ms, max_hold_ms) in [(Some(1000), None), (None, Some(1000)), (Some(5000), Some(1000))] {
            let mut request = lease_request(60_000);
            (request.stall_ms, request.max_hold_ms) = (stall_ms, max_hold_ms);
            let timing = Timing::new(&request, KeepAlive::default()).unwrap();
            assert_eq!((timing.ttl, timing.renew_every), (second, second / 3));
            let keep = KeepAlive { margin: Some(second), ..KeepAlive::default() };
            assert!(matches!(Timing::new(&request, keep), Err(TimingError::TooSeldom { .. })));
        }
    }

    #[test]
    fn lease_with_less_than_its_ttl_left_is_renewed_sooner() {
        let timing = timing(9000, None, None).unwrap();
        assert!(timing.next_after(Duration::from_millis(9000)) > Duration::from_millis(2500));
        assert!(timing.next_after(Duration::from_millis(2000)) < Duration::from_millis(520));
        assert!(timing.next_after(Duration::ZERO) >= MIN_RENEW_INTERVAL);
    }
}
