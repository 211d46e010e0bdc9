//! A monotonic clock for lease deadlines that advances during system suspend.
//!
//! `std::time::Instant` and tokio's timers stop during suspend, so an expired lease would appear
//! valid after resume. Every lease deadline is therefore a [`BootInstant`], and timers only wake the loops
//! that read this clock. Wall clocks are not used.
use std::{fmt, time::Duration};

/// An instant measured since boot, including time spent suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct BootInstant(Duration);

impl BootInstant {
    /// Creates the instant that is `elapsed` after boot.
    #[must_use]
    pub const fn since_boot(elapsed: Duration) -> Self {
        Self(elapsed)
    }

    /// Adds a duration, saturating on overflow.
    #[must_use]
    pub const fn plus(self, more: Duration) -> Self {
        Self(self.0.saturating_add(more))
    }

    /// Subtracts a duration, saturating at boot time.
    #[must_use]
    pub const fn minus(self, less: Duration) -> Self {
        Self(self.0.saturating_sub(less))
    }

    /// Returns the time elapsed since `earlier`, saturating at zero.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// A time source for lease deadlines.
///
/// Implementations must be monotonic and include time spent suspended.
pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// Returns the current instant.
    fn now(&self) -> BootInstant;
}

/// `CLOCK_BOOTTIME` on Linux, and `CLOCK_MONOTONIC` on macOS.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> BootInstant {
        BootInstant(ringfence_platform::time_since_boot())
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_clock_is_monotonic() {
        let mut last = SystemClock.now();
        assert!(last > BootInstant::default());
        for _ in 0..1000 {
            let now = SystemClock.now();
            assert!(now >= last);
            last = now;
        }
    }

    #[test]
    fn instants_saturate_at_both_ends() {
        let moment = BootInstant::since_boot(Duration::from_secs(5));
        assert_eq!(moment.minus(Duration::from_secs(6)), BootInstant::default());
        assert_eq!(moment.since(moment.plus(Duration::from_secs(1))), Duration::ZERO);
        assert!(moment.plus(Duration::MAX) > moment);
    }
}
