//! Soak test: measures leader stability and latency during snapshots under sustained full load.
use crate::{
    load::{Client, timed_step},
    mass_expiry::memory,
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
/// Number of cycles after which a node's bounded tables are full, so that only the retained keys still grow.
pub(crate) const WARM_UP_CYCLES: usize = 600_000;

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
    /// The peak of the nodes' mean RSS, in bytes.
    pub(crate) peak_bytes: u64,
    /// The growth of that peak for each cycle after the warm-up, in bytes.
    pub(crate) bytes_per_cycle: Option<u64>,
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
    let (snapshots, sizes) = watch(system, start + time).await?;
    let mut cycles = tasks.join_all().await.into_iter().collect::<Result<Vec<_>>>()?.concat();
    let elapsed = start.elapsed();
    let elections = system.term().await?.context("the system reported no term after the soak test")? - term;
    let p99 = [false, true].map(|met| {
        let those = cycles.iter().filter(|cycle| snapshots.iter().any(|other| overlap(cycle, other)) == met);
        let mut times: Vec<_> = those.map(|(_, took)| *took).collect();
        times.sort_unstable();
        percentile(&times, 99)
    });
    cycles.sort_unstable();
    let peak =
        |end: Instant| sizes.iter().filter(|(at, _)| *at <= end).map(|(_, bytes)| *bytes).max().unwrap_or(0);
    let peak_bytes = peak(start + elapsed);
    let bytes_per_cycle = cycles
        .get(WARM_UP_CYCLES)
        .map(|(warm, _)| (peak_bytes - peak(*warm)) / (cycles.len() - WARM_UP_CYCLES) as u64);
    let (cycles, snapshots) = (cycles.len(), snapshots.len());
    Ok(Some(SoakResult { elapsed, cycles, elections, snapshots, p99, peak_bytes, bytes_per_cycle }))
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

/// Records the intervals in which snapshots are written, and the nodes' mean RSS, until `end`.
async fn watch(system: &dyn System, end: Instant) -> Result<(Vec<TimeSpan>, Vec<(Instant, u64)>)> {
    let (mut seen, mut begun, mut sizes, nodes) = (Vec::new(), None, Vec::new(), system.servers());
    while Instant::now() < end {
        sizes.push((Instant::now(), memory(&nodes)? / nodes.len() as u64));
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
    Ok((seen, sizes))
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
