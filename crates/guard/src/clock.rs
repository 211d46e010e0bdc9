//! Time sources. No other module reads the wall clock.
//!
//! Fencing does not depend on clocks. The wall clock governs grant expiry (disabled by
//! [`Expiry::OrderOnly`](crate::Expiry::OrderOnly)), approval expiry, response retention and the deadlines of
//! external effects ([`ExternalEffect`](crate::ExternalEffect)).
use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant, SystemTime},
};

/// The guard's time source.
pub trait Clock: fmt::Debug + Send + Sync {
    /// Returns the wall-clock time, in milliseconds since the Unix epoch.
    fn unix_ms(&self) -> u64;

    /// Returns the monotonic time since an arbitrary origin.
    fn elapsed(&self) -> Duration;
}

/// The system's wall and monotonic clocks.
#[derive(Debug, Clone, Copy)]
pub struct SystemClock {
    start: Instant,
}

impl Default for SystemClock {
    fn default() -> Self {
        Self { start: Instant::now() }
    }
}

impl Clock for SystemClock {
    fn unix_ms(&self) -> u64 {
        #[expect(clippy::disallowed_methods, reason = "this is the clock module")]
        let now = SystemTime::now();
        // With a clock before 1970 no grant expires, but fencing still applies.
        let since_epoch = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
    }

    fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }
}

/// A manually advanced clock for tests.
#[derive(Debug)]
pub struct ManualClock {
    start_ms: u64,
    elapsed_ms: AtomicU64,
}

impl ManualClock {
    /// Creates a clock stopped at `unix_s` seconds since the Unix epoch.
    #[must_use]
    pub const fn at_unix_s(unix_s: u64) -> Self {
        Self { start_ms: unix_s.saturating_mul(1000), elapsed_ms: AtomicU64::new(0) }
    }

    /// Advances the clock by `ms` milliseconds.
    pub fn advance_ms(&self, ms: u64) {
        self.elapsed_ms.fetch_add(ms, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn unix_ms(&self) -> u64 {
        self.start_ms.saturating_add(self.elapsed_ms.load(Ordering::SeqCst))
    }

    fn elapsed(&self) -> Duration {
        Duration::from_millis(self.elapsed_ms.load(Ordering::SeqCst))
    }
}
