//! Measures CPU contention, so that delays on an overloaded machine are not attributed to ringfence.
use crate::testbed::Pids;
use std::{collections::BTreeMap, fs, sync::PoisonError};

/// Returns the cumulative run queue wait of a process's main thread, which does a node's work (`schedstat`).
fn run_queue_wait_us(pid: u32) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/schedstat")).ok()?;
    Some(text.split_whitespace().nth(1)?.parse::<u64>().ok()? / 1000)
}

/// Tracks how long nodes wait for a CPU.
#[derive(Debug)]
pub(crate) struct RunQueueMonitor {
    pids: Pids,
    before_us: BTreeMap<u32, u64>,
}

impl RunQueueMonitor {
    pub(crate) const fn new(pids: Pids) -> Self {
        Self { pids, before_us: BTreeMap::new() }
    }

    /// Returns the longest total wait of any node since the previous call, in microseconds.
    pub(crate) fn longest_us(&mut self) -> u64 {
        let pids: Vec<_> =
            self.pids.lock().unwrap_or_else(PoisonError::into_inner).values().copied().collect();
        let now: BTreeMap<_, _> =
            pids.into_iter().filter_map(|pid| Some((pid, run_queue_wait_us(pid)?))).collect();
        let since =
            |(pid, now): (&u32, &u64)| now.saturating_sub(self.before_us.get(pid).copied().unwrap_or(0));
        let longest = now.iter().map(since).max().unwrap_or(0);
        self.before_us = now;
        longest
    }
}

/// Returns the cumulative CPU stall time from `/proc/pressure/cpu`, in microseconds, or `None` if it is
/// unavailable.
fn waited_us() -> Option<u64> {
    let text = fs::read_to_string("/proc/pressure/cpu").ok()?;
    let line = text.lines().find(|line| line.starts_with("some"))?;
    line.split_whitespace().find_map(|field| field.strip_prefix("total="))?.parse().ok()
}

/// An interval over which CPU pressure is measured.
#[derive(Debug)]
pub(crate) struct PressureWindow {
    begun: std::time::Instant,
    waited_us: Option<u64>,
}

impl PressureWindow {
    pub(crate) fn begin() -> Self {
        Self { begun: std::time::Instant::now(), waited_us: waited_us() }
    }

    /// Returns the percentage of the interval during which some task waited for a CPU.
    pub(crate) fn percent(&self) -> Option<u64> {
        let waited = waited_us()?.checked_sub(self.waited_us?)?;
        let elapsed = u64::try_from(self.begun.elapsed().as_micros()).ok()?;
        Some((100 * waited).checked_div(elapsed)?.min(100))
    }
}
