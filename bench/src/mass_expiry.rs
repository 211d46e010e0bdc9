//! Mass-expiry benchmark: measures acquisition rate, memory usage and expiry delay for many leases that
//! expire at the same time.
use crate::{
    compare::sample,
    load::{Pending, Sample},
    results::{Load, Placement},
    systems::{System, Workload},
};
use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use std::{
    fs,
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

/// Number of clients, each acquiring leases sequentially.
const CLIENTS: usize = 64;
/// Time from the start of the benchmark until all leases expire.
const EXPIRE_AFTER: Duration = Duration::from_secs(60);
const MAX_ACQUIRE_TIME: Duration = Duration::from_secs(40);
/// Maximum time to wait for the last lease to expire after its deadline.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(120);
/// Number of jobs, with ten entries each, to plan while the leases are live.
pub(crate) const JOBS: usize = 1_000;
/// Measurement window for lease cycles.
const WINDOW: Duration = Duration::from_secs(3);

/// A client that acquires leases and lets them expire.
pub(crate) trait MassExpiryClient: Send {
    /// Acquires one more lease.
    fn acquire_next(&mut self, ttl: Duration) -> Pending<'_, ()>;

    /// Returns whether the leases of all clients have expired.
    fn all_expired(&mut self) -> Pending<'_, bool>;
}

/// Result of the mass-expiry benchmark.
#[derive(Debug, Clone)]
pub(crate) struct MassExpiryResult {
    pub(crate) leases: usize,
    pub(crate) took: Duration,
    /// Total memory of all nodes, before and after acquiring the leases.
    pub(crate) bytes: [u64; 2],
    /// Delay between the deadline and the removal of the last lease.
    pub(crate) late: Duration,
    /// Lease cycles of 64 clients, before and after acquiring the leases.
    pub(crate) cycles: [Sample; 2],
    /// Time to plan [`JOBS`] jobs while the leases are live, if the system supports planning.
    pub(crate) plan: Option<Duration>,
}

/// Runs the benchmark with up to `leases` leases, as time permits. Returns `None` if the system has no
/// individually expiring leases.
pub(crate) async fn measure(system: &dyn System, leases: usize) -> Result<Option<MassExpiryResult>> {
    let resources = Workload::Renew { live: leases }.resources(CLIENTS);
    let shares: Vec<_> = resources.iter().map(Vec::len).collect();
    let Some(hoarders) =
        resources.into_iter().map(|own| system.mass_expiry_client(own)).collect::<Option<Vec<_>>>()
    else {
        return Ok(None);
    };
    let hoarders = try_join_all(hoarders).await?;
    let load = Load { work: Workload::Cycle, clients: CLIENTS, placement: Placement::Leader };
    let cycles_before = sample(system, load, WINDOW).await?;
    let bytes_before = memory(&system.servers())?;

    let start = Instant::now();
    let mut tasks: JoinSet<Result<(Box<dyn MassExpiryClient>, usize)>> = JoinSet::new();
    for (hoarder, share) in hoarders.into_iter().zip(shares) {
        tasks.spawn(acquire_leases(hoarder, start, share));
    }
    let made = tasks.join_all().await.into_iter().collect::<Result<Vec<_>>>()?;
    let took = start.elapsed();
    let bytes = [bytes_before, memory(&system.servers())?];
    let cycles = [cycles_before, sample(system, load, WINDOW).await?];
    let plan = system.plan(JOBS).await?;

    let leases = made.iter().map(|(_, made)| made).sum();
    let end = start + EXPIRE_AFTER;
    tokio::time::sleep_until(end.into()).await;
    if let Some((mut hoarder, _)) = made.into_iter().next() {
        while !hoarder.all_expired().await? {
            ensure!(
                end.elapsed() < EXPIRY_TIMEOUT,
                "leases are still live {EXPIRY_TIMEOUT:?} after their deadline"
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    Ok(Some(MassExpiryResult { leases, took, bytes, late: end.elapsed(), cycles, plan }))
}

async fn acquire_leases(
    mut hoarder: Box<dyn MassExpiryClient>,
    start: Instant,
    most: usize,
) -> Result<(Box<dyn MassExpiryClient>, usize)> {
    let mut made = 0;
    while made < most && start.elapsed() < MAX_ACQUIRE_TIME {
        hoarder.acquire_next(EXPIRE_AFTER.saturating_sub(start.elapsed())).await?;
        made += 1;
    }
    Ok((hoarder, made))
}

/// Returns the total resident memory of the processes, in bytes (`VmRSS` in `proc(5)`).
pub(crate) fn memory(servers: &[u32]) -> Result<u64> {
    let of_one = |pid: &u32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        resident(&status).context("the process status has no VmRSS field")
    };
    servers.iter().map(of_one).sum()
}

fn resident(status: &str) -> Option<u64> {
    let kibibytes =
        status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB"))?;
    Some(kibibytes.parse::<u64>().ok()? * 1_024)
}

impl MassExpiryResult {
    #[expect(clippy::cast_precision_loss, reason = "far fewer than 2^52 leases")]
    pub(crate) fn per_second(&self) -> f64 {
        self.leases as f64 / self.took.as_secs_f64()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_memory_is_in_kibibytes() {
        assert_eq!(resident("Name:\ta\nVmRSS:\t    2048 kB\nThreads:\t1\n"), Some(2 << 20));
        assert_eq!(resident("Name:\ta\n"), None);
    }
}
