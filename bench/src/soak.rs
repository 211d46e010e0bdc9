//! Soak test: measures leader stability and latency during snapshots under sustained full load.
use crate::{
    load::{Client, timed_step},
    statistics::percentile,
    systems::{System, Workload},
};
use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use std::time::{Duration, Instant};
use tokio::{task::JoinSet, time::sleep};

const CLIENTS: usize = 64;
/// Number of leases held throughout the test to give snapshots a realistic size.
const LIVE: usize = 100_000;
const LEASE_TTL: Duration = Duration::from_secs(3_600);
/// Polling interval for detecting a snapshot in progress.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Result of the soak test.
#[derive(Debug, Clone)]
pub(crate) struct SoakResult {
    pub(crate) elapsed: Duration,
    pub(crate) cycles: usize,
    /// Number of elections, measured as the increase in the Raft term.
    pub(crate) elections: u64,
    /// Number of intervals in which at least one node was writing a snapshot.
    pub(crate) snapshots: usize,
    /// p99 cycle latency without and with a concurrent snapshot.
    pub(crate) p99: [Option<Duration>; 2],
}

/// A start time and a duration.
type TimeSpan = (Instant, Duration);

/// Runs lease cycles on 64 clients for `time`. Returns `None` if the system does not report its term.
pub(crate) async fn measure(system: &dyn System, time: Duration) -> Result<Option<SoakResult>> {
    let Some(term) = system.term().await? else { return Ok(None) };
    fill(system).await?;
    let resources = Workload::Cycle.resources(CLIENTS).into_iter();
    let clients = try_join_all(resources.map(|own| system.connect(Workload::Cycle, own, 0))).await?;
    let start = Instant::now();
    let mut tasks: JoinSet<Result<Vec<TimeSpan>>> = JoinSet::new();
    for client in clients {
        tasks.spawn(work(client, start + time));
    }
    let snapshots = watch(system, start + time).await;
    let cycles = tasks.join_all().await.into_iter().collect::<Result<Vec<_>>>()?.concat();
    let elapsed = start.elapsed();
    let elections = system.term().await?.context("the system reported no term after the soak test")? - term;
    let p99 = [false, true].map(|met| {
        let those = cycles.iter().filter(|cycle| snapshots.iter().any(|other| overlap(cycle, other)) == met);
        let mut times: Vec<_> = those.map(|(_, took)| *took).collect();
        times.sort_unstable();
        percentile(&times, 99)
    });
    Ok(Some(SoakResult { elapsed, cycles: cycles.len(), elections, snapshots: snapshots.len(), p99 }))
}

async fn fill(system: &dyn System) -> Result<()> {
    let mut tasks: JoinSet<Result<()>> = JoinSet::new();
    for own in (Workload::Renew { live: LIVE }).resources(CLIENTS) {
        let count = own.len();
        let mut hoarder = system
            .mass_expiry_client(own)
            .context("the system does not support individually expiring leases")?
            .await?;
        tasks.spawn(async move {
            for _ in 0..count {
                hoarder.acquire_next(LEASE_TTL).await?;
            }
            Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect()
}

async fn work(mut client: Box<dyn Client>, end: Instant) -> Result<Vec<TimeSpan>> {
    let mut done = Vec::new();
    while Instant::now() < end {
        let (start, took, _) = timed_step(&mut *client).await?;
        done.push((start, took));
    }
    Ok(done)
}

/// Records the intervals in which snapshots are written, until `end`.
async fn watch(system: &dyn System, end: Instant) -> Vec<TimeSpan> {
    let (mut seen, mut begun) = (Vec::new(), None);
    while Instant::now() < end {
        match (begun, system.writes_snapshot()) {
            (None, true) => begun = Some(Instant::now()),
            (Some(start), false) => {
                seen.push((start, start.elapsed()));
                begun = None;
            }
            (None, false) | (Some(_), true) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
    seen
}

fn overlap(one: &TimeSpan, other: &TimeSpan) -> bool {
    one.0 < other.0 + other.1 && other.0 < one.0 + one.1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cycle_overlaps_a_snapshot_only_if_concurrent() {
        let start = Instant::now();
        let at = |from, to: u64| (start + Duration::from_secs(from), Duration::from_secs(to - from));
        let snapshot = at(10, 20);
        assert!([at(5, 11), at(12, 13), at(19, 30), at(5, 30)].iter().all(|cycle| overlap(cycle, &snapshot)));
        assert!([at(5, 10), at(20, 21)].iter().all(|cycle| !overlap(cycle, &snapshot)));
    }
}
