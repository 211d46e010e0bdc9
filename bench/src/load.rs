//! Closed-loop load generator. Only steps that complete within the measurement window are counted.
use crate::{cpu, statistics::percentile};
use anyhow::{Context, Result, ensure};
use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

/// Warm-up time before the measurement window.
const WARM_UP: Duration = Duration::from_millis(300);
/// Timeout of one step. Exceeding it fails the measurement.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

/// A boxed future for a request to a server.
pub(crate) type Pending<'a, T> = Pin<Box<dyn Future<Output = Result<T>> + Send + 'a>>;

/// A benchmark client that runs one workload.
pub(crate) trait Client: Send {
    /// Runs one step and returns the number of operations performed.
    fn step(&mut self) -> Pending<'_, u32>;

    /// Switches to another resource after a failure, because the failed request may have taken effect.
    fn switch_resource(&mut self) {}

    /// Cleans up after the last step, so that the system is idle while another one is measured.
    fn clean_up(&mut self) -> Pending<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}

const WARMING_UP: u8 = 0;
const MEASURED: u8 = 1;
const FINISHED: u8 = 2;

/// Measurements of one load over one window.
#[derive(Debug, Clone)]
pub(crate) struct Sample {
    pub(crate) operations: u64,
    pub(crate) elapsed: Duration,
    pub(crate) p50: Duration,
    pub(crate) p99: Duration,
    pub(crate) server_cpu: Duration,
    pub(crate) client_cpu: Duration,
}

impl Sample {
    /// Combines the passes of a round. Totals are summed, and each percentile is the median of the passes.
    pub(crate) fn combine(passes: &[Self]) -> Option<Self> {
        let median = |latency: fn(&Self) -> Duration| {
            let mut latencies: Vec<_> = passes.iter().map(latency).collect();
            latencies.sort_unstable();
            percentile(&latencies, 50)
        };
        Some(Self {
            operations: passes.iter().map(|pass| pass.operations).sum(),
            elapsed: passes.iter().map(|pass| pass.elapsed).sum(),
            p50: median(|pass| pass.p50)?,
            p99: median(|pass| pass.p99)?,
            server_cpu: passes.iter().map(|pass| pass.server_cpu).sum(),
            client_cpu: passes.iter().map(|pass| pass.client_cpu).sum(),
        })
    }

    #[expect(clippy::cast_precision_loss, reason = "far fewer than 2^52 operations")]
    fn thousands(&self) -> f64 {
        self.operations as f64 / 1_000.0
    }

    pub(crate) fn per_second(&self) -> f64 {
        self.thousands() * 1_000.0 / self.elapsed.as_secs_f64()
    }

    /// Returns the servers' CPU seconds per 1,000 operations.
    pub(crate) fn server_cost(&self) -> f64 {
        self.server_cpu.as_secs_f64() / self.thousands()
    }

    /// Returns the load generator's CPU seconds per 1,000 operations.
    pub(crate) fn client_cost(&self) -> f64 {
        self.client_cpu.as_secs_f64() / self.thousands()
    }

    /// Returns the CPU utilization of the single-threaded load generator. Near 1, the generator is the
    /// bottleneck.
    pub(crate) fn client_utilization(&self) -> f64 {
        self.client_cpu.as_secs_f64() / self.elapsed.as_secs_f64()
    }
}

/// Runs all clients concurrently and measures them for `window`. CPU time is read from the processes in
/// `servers`.
///
/// Fails if any client fails, because the sample would not be valid.
pub(crate) async fn measure(
    clients: Vec<Box<dyn Client>>,
    window: Duration,
    max_pause: Duration,
    servers: &[u32],
) -> Result<Sample> {
    let phase = Arc::new(AtomicU8::new(WARMING_UP));
    let mut tasks: JoinSet<Result<Completions>> = JoinSet::new();
    for client in clients {
        tasks.spawn(work(client, max_pause, Arc::clone(&phase)));
    }
    tokio::time::sleep(WARM_UP).await;
    let before = (cpu::server_time(servers)?, cpu::client_time()?);
    let started = Instant::now();
    phase.store(MEASURED, Ordering::Relaxed);
    tokio::time::sleep(window).await;
    phase.store(FINISHED, Ordering::Relaxed);
    let elapsed = started.elapsed();
    let after = (cpu::server_time(servers)?, cpu::client_time()?);

    let mut done = Completions::default();
    while let Some(ended) = tasks.join_next().await {
        let part = ended??;
        done.operations += part.operations;
        done.latencies.extend(part.latencies);
    }
    done.latencies.sort_unstable();
    ensure!(done.operations > 0, "no operation completed within {window:?}");
    let at = |percent| percentile(&done.latencies, percent).context("no latencies were recorded");
    Ok(Sample {
        operations: done.operations,
        elapsed,
        p50: at(50)?,
        p99: at(99)?,
        server_cpu: after.0.saturating_sub(before.0),
        client_cpu: after.1.saturating_sub(before.1),
    })
}

/// Operations completed within the measurement window.
#[derive(Debug, Default)]
struct Completions {
    operations: u64,
    latencies: Vec<Duration>,
}

/// Runs one step and returns its start time, latency and operation count.
pub(crate) async fn timed_step(client: &mut dyn Client) -> Result<(Instant, Duration, u32)> {
    let started = Instant::now();
    let operations =
        tokio::time::timeout(STEP_TIMEOUT, client.step()).await.context("the request timed out")??;
    Ok((started, started.elapsed(), operations))
}

async fn work(mut client: Box<dyn Client>, max_pause: Duration, phase: Arc<AtomicU8>) -> Result<Completions> {
    let mut done = Completions::default();
    while phase.load(Ordering::Relaxed) != FINISHED {
        if !max_pause.is_zero() {
            tokio::time::sleep(max_pause.mul_f64(rand::random())).await;
        }
        let (_, took, operations) = timed_step(&mut *client).await?;
        if phase.load(Ordering::Relaxed) == MEASURED {
            done.latencies.push(took);
            done.operations += u64::from(operations);
        }
    }
    client.clean_up().await?;
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct SleepingClient(Duration);

    impl Client for SleepingClient {
        fn step(&mut self) -> Pending<'_, u32> {
            Box::pin(async {
                tokio::time::sleep(self.0).await;
                Ok(2)
            })
        }
    }

    struct Failing;

    impl Client for Failing {
        fn step(&mut self) -> Pending<'_, u32> {
            Box::pin(async { anyhow::bail!("refused") })
        }
    }

    #[tokio::test]
    async fn operations_of_all_clients_count_once_each() {
        let nap = Duration::from_millis(20);
        let clients = (0..4).map(|_| Box::new(SleepingClient(nap)) as Box<dyn Client>).collect();
        let sample = measure(clients, Duration::from_millis(400), Duration::ZERO, &[]).await.unwrap();
        // Each of 4 clients completes at most 21 steps of 20 ms, including one started before the window. A
        // step is 2 operations.
        assert!((8..=168).contains(&sample.operations), "{sample:?}");
        assert!(sample.p50 >= nap && sample.p99 >= sample.p50, "{sample:?}");
        assert_eq!(sample.server_cpu, Duration::ZERO);
    }

    #[tokio::test]
    async fn client_failure_fails_the_measurement() {
        let clients: Vec<Box<dyn Client>> =
            vec![Box::new(SleepingClient(Duration::from_millis(1))), Box::new(Failing)];
        let error = measure(clients, Duration::from_millis(50), Duration::ZERO, &[]).await.unwrap_err();
        assert_eq!(error.to_string(), "refused");
    }

    #[test]
    fn round_has_the_mean_rate_and_the_median_latency_of_its_passes() {
        let pass = |operations, p99| Sample {
            p99: Duration::from_millis(p99),
            ..crate::results::tests::sample(operations)
        };
        let round = Sample::combine(&[pass(1_000, 90), pass(2_000, 4), pass(6_000, 5)]).unwrap();
        assert_eq!((round.per_second(), round.p99), (3_000.0, Duration::from_millis(5)));
        assert_eq!(round.server_cpu, Duration::from_millis(1_500));
    }

    #[test]
    fn cpu_costs_are_per_thousand_operations() {
        let sample = Sample {
            operations: 4_000,
            elapsed: Duration::from_secs(2),
            p50: Duration::ZERO,
            p99: Duration::ZERO,
            server_cpu: Duration::from_secs(1),
            client_cpu: Duration::from_millis(500),
        };
        assert_eq!((sample.per_second(), sample.server_cost()), (2_000.0, 0.25));
        assert_eq!((sample.client_cost(), sample.client_utilization()), (0.125, 0.25));
    }
}
