//! Log time: the clock with which the leader stamps entries.
//!
//! A new leader continues from the highest `log_ms` in its log, using its monotonic clock. Time advances by
//! at most [`MAX_STEP_MS`] between entries, so that a stalled leader does not expire all leases at once. The
//! excess is never made up. Log time never runs faster than real time, so no lease expires early.
use crate::clock;
use ringfence_protocol::planted::{self, Bug};
use std::{
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

/// Maximum advance of log time between two entries, in milliseconds.
pub(crate) const MAX_STEP_MS: u64 = 1000;

/// The clock state for one term as leader.
#[derive(Debug, Clone, Copy)]
struct TermClock {
    term: u64,
    /// The log time of the last entry.
    last_ms: u64,
    /// The local monotonic instant that corresponds to `last_ms`.
    at: Instant,
}

impl TermClock {
    fn step(&self, now: Instant) -> (u64, Instant) {
        if planted::has(Bug::ExpiryByWallClock) {
            return (clock::wall().unix_ms(), now);
        }
        let elapsed = now.saturating_duration_since(self.at);
        let whole_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        if whole_ms > MAX_STEP_MS {
            (self.last_ms + MAX_STEP_MS, now)
        } else {
            // Carry over the sub-millisecond remainder, or time would stand still under load.
            (self.last_ms + whole_ms, self.at + Duration::from_millis(whole_ms))
        }
    }
}

/// The source of log time. Runs only while this node is the leader.
#[derive(Debug, Default)]
pub(crate) struct LogClock {
    running: Mutex<Option<TermClock>>,
}

impl LogClock {
    /// Starts the clock for `term` at `log_ms`, unless it is already running for that term.
    pub(crate) fn start_term(&self, term: u64, log_ms: u64, now: Instant) {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        if running.is_none_or(|running| running.term != term) {
            *running = Some(TermClock { term, last_ms: log_ms, at: now });
        }
    }

    /// Lets time pass without the entries that would advance it.
    #[cfg(test)]
    pub(crate) fn skip(&self, ms: u64) {
        self.running.lock().unwrap().as_mut().expect("this node is the leader").last_ms += ms;
    }

    /// Stops the clock after losing leadership.
    pub(crate) fn stop(&self) {
        *self.running.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Returns the log time for the next entry, or `None` if this node is not the leader of `term`.
    pub(crate) fn stamp(&self, term: u64, now: Instant) -> Option<u64> {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        let running = running.as_mut().filter(|running| running.term == term)?;
        (running.last_ms, running.at) = running.step(now);
        Some(running.last_ms)
    }

    /// Returns the current log time without advancing the clock. No earlier entry has a higher timestamp.
    pub(crate) fn peek(&self, now: Instant) -> Option<u64> {
        let running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        running.as_ref().map(|running| running.step(now).0)
    }

    /// Returns the time since the last entry was stamped.
    pub(crate) fn since_stamp(&self, now: Instant) -> Option<Duration> {
        let running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        running.as_ref().map(|running| now.saturating_duration_since(running.at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(start: Instant, ms: u64) -> Instant {
        start + Duration::from_millis(ms)
    }

    #[test]
    fn time_resumes_from_the_log_and_pauses_between_leaders() {
        let (clock, start) = (LogClock::default(), Instant::now());
        assert_eq!(clock.stamp(1, start), None);
        clock.start_term(1, 5000, start);
        assert_eq!(clock.stamp(1, at(start, 300)), Some(5300));
        clock.stop();
        assert_eq!(clock.peek(at(start, 400)), None);
        clock.start_term(2, 5300, at(start, 90_000));
        assert_eq!(clock.stamp(2, at(start, 90_010)), Some(5310));
        assert_eq!(clock.stamp(1, at(start, 90_020)), None, "the old term stamps nothing more");
    }

    #[test]
    fn stall_advances_time_by_at_most_one_second() {
        let (clock, start) = (LogClock::default(), Instant::now());
        clock.start_term(1, 0, start);
        assert_eq!(clock.stamp(1, at(start, 60_000)), Some(1000));
        assert_eq!(clock.stamp(1, at(start, 60_500)), Some(1500));
        assert_eq!(clock.stamp(1, at(start, 61_000)), Some(2000));
    }

    #[test]
    fn many_stamps_within_a_millisecond_do_not_stop_time() {
        let (clock, start) = (LogClock::default(), Instant::now());
        clock.start_term(1, 0, start);
        let mut last = 0;
        for step in 1..=100_000_u64 {
            last = clock.stamp(1, start + Duration::from_micros(step * 10)).unwrap();
        }
        assert_eq!(last, 1000);
    }

    #[test]
    fn same_term_does_not_restart_the_clock() {
        let (clock, start) = (LogClock::default(), Instant::now());
        clock.start_term(1, 0, start);
        assert_eq!(clock.stamp(1, at(start, 700)), Some(700));
        clock.start_term(1, 0, at(start, 800));
        assert_eq!(clock.stamp(1, at(start, 900)), Some(900));
    }

    #[test]
    fn peeked_time_never_exceeds_the_next_stamp() {
        let (clock, start) = (LogClock::default(), Instant::now());
        clock.start_term(1, 0, start);
        for ms in [1, 999, 1000, 1001, 5000] {
            let now = at(start, ms);
            assert!(clock.peek(now) <= Some(MAX_STEP_MS));
        }
        assert_eq!(clock.peek(at(start, 5000)), clock.stamp(1, at(start, 5000)));
    }
}
