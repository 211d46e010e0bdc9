//! The task that compresses the full segments of a journal.
//!
//! It yields to requests: on a machine without spare CPU time or disk bandwidth, segments wait until the load falls.
use crate::{
    audit::{CompressionCursor, Journal},
    clock,
    raft::background::in_background,
};
use std::{
    io,
    time::{Duration, Instant},
};
use tokio::time::sleep;

const POLL: Duration = Duration::from_millis(500);
const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(10);
/// The pause after a segment, as a multiple of the time for which its compression waited for a CPU or the disk.
const PAUSE_FACTOR: u32 = 200;
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// A journal that gains fewer records per second is not busy, and needs no pause.
const BUSY_RATE: u128 = 200;

/// The size of a journal at some time.
struct Sample(Instant, u64);

impl Sample {
    fn of(journal: &Journal) -> Self {
        Self(clock::monotonic(), journal.progress().borrow().size)
    }

    fn was_busy_until(&self, later: &Self) -> bool {
        u128::from(later.1.saturating_sub(self.1)) * 1000 > BUSY_RATE * (later.0 - self.0).as_millis()
    }
}

pub(crate) async fn run(journal: Journal) {
    // Replacing a file bypasses the simulated disk.
    #[cfg(test)]
    if crate::simulated::is_active() {
        return std::future::pending().await;
    }
    let (mut cursor, mut last) = (CompressionCursor::default(), Sample::of(&journal));
    let mut paused_until = last.0;
    loop {
        let now = Sample::of(&journal);
        let is_paused = now.0 < paused_until && last.was_busy_until(&now);
        last = now;
        if is_paused || !journal.has_segments_after(cursor) {
            sleep(POLL).await;
            continue;
        }
        let own = journal.clone();
        let compress = move || {
            let result = own.compress_next(&mut cursor).map_err(io::Error::other);
            (result.map(|()| ringfence_platform::thread_cpu_time()), cursor)
        };
        let result;
        (result, cursor) =
            in_background("compression", compress).await.unwrap_or_else(|error| (Err(error), cursor));
        let end = Sample::of(&journal);
        match result {
            Ok(worked) if last.was_busy_until(&end) => {
                paused_until =
                    end.0 + ((end.0 - last.0).saturating_sub(worked) * PAUSE_FACTOR).min(MAX_PAUSE);
            }
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(%error, "failed to compress a journal segment");
                sleep(PAUSE_AFTER_ERROR).await;
            }
        }
    }
}
