//! The node's only source of time.
//!
//! Monotonic time drives log time and deadlines. Wall-clock time is used for records, IDs, display and the
//! expiry of sessions and webhook messages, never for leases.
use ringfence_protocol::Timestamp;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

#[cfg(test)]
use crate::simulated;

/// Returns the current wall-clock time.
#[must_use]
pub fn wall() -> Timestamp {
    Timestamp::from_unix_ms(u64::try_from(since_epoch().as_millis()).unwrap_or(u64::MAX))
}

/// Returns the time since the Unix epoch at the clock's full resolution.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "only this module may read the system clock")]
pub fn since_epoch() -> Duration {
    #[cfg(test)]
    if let Some(wall) = simulated::wall() {
        return Duration::from_millis(wall.unix_ms());
    }
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO)
}

/// Returns the current monotonic time from tokio's clock, which tests can pause and advance.
#[must_use]
pub fn monotonic() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Returns the time elapsed since `moment`.
#[must_use]
pub fn since(moment: Instant) -> Duration {
    monotonic().saturating_duration_since(moment)
}
