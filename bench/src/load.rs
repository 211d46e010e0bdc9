//! The load: clients that each do one thing after the other, and what of it fell into the time that is measured.
use crate::{cpu, figures::percentile};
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

/// How long the load runs before it is measured.
const RUN_UP: Duration = Duration::from_millis(300);
/// How long one step may take. Whoever hangs has failed.
const STEP_LIMIT: Duration = Duration::from_secs(20);

/// Something under way at a server.
pub(crate) type Pending<'a, T> = Pin<Box<dyn Future<Output = Result<T>> + Send + 'a>>;

/// One client with its own connection and its own work.
pub(crate) trait Client: Send {
    /// Does its work once, and says how many operations that was.
    fn step(&mut self) -> Pending<'_, u32>;

    /// After a failure: what was asked for may have been done, so that the next step has to take another resource.
    fn avoid(&mut self) {}

    /// After the last step: ends what would keep its system busy later, while another one is measured.
    fn tidy(&mut self) -> Pending<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}

const RUNNING_UP: u8 = 0;
const MEASURED: u8 = 1;
const OVER: u8 = 2;

/// What one load came to in the time that was measured.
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
    #[expect(clippy::cast_precision_loss, reason = "far fewer than 2^52 operations")]
    fn thousands(&self) -> f64 {
        self.operations as f64 / 1_000.0
    }

    pub(crate) fn per_second(&self) -> f64 {
        self.thousands() * 1_000.0 / self.elapsed.as_secs_f64()
    }

    /// Seconds of a processor that the servers took for 1,000 operations.
    pub(crate) fn server_cost(&self) -> f64 {
        self.server_cpu.as_secs_f64() / self.thousands()
    }

    /// The same of the load generator.
    pub(crate) fn client_cost(&self) -> f64 {
        self.client_cpu.as_secs_f64() / self.thousands()
    }

    /// Which part of the time the load generator, which has one thread, was at work. Near 1 it is what limits.
    pub(crate) fn client_share(&self) -> f64 {
        self.client_cpu.as_secs_f64() / self.elapsed.as_secs_f64()
    }
}

/// Has all clients work side by side, and measures `window` of it. `servers` are the processes whose time counts.
///
/// Fails where any client does: what was done beside an error is no figure.
pub(crate) async fn measure(
    clients: Vec<Box<dyn Client>>,
    window: Duration,
    servers: &[u32],
) -> Result<Sample> {
    let phase = Arc::new(AtomicU8::new(RUNNING_UP));
    let mut tasks: JoinSet<Result<Done>> = JoinSet::new();
    for client in clients {
        tasks.spawn(work(client, Arc::clone(&phase)));
    }
    tokio::time::sleep(RUN_UP).await;
    let before = (cpu::of_servers(servers)?, cpu::of_client()?);
    let started = Instant::now();
    phase.store(MEASURED, Ordering::Relaxed);
    tokio::time::sleep(window).await;
    phase.store(OVER, Ordering::Relaxed);
    let elapsed = started.elapsed();
    let after = (cpu::of_servers(servers)?, cpu::of_client()?);

    let mut done = Done::default();
    while let Some(ended) = tasks.join_next().await {
        let part = ended??;
        done.operations += part.operations;
        done.latencies.extend(part.latencies);
    }
    done.latencies.sort_unstable();
    ensure!(done.operations > 0, "nothing was done within {window:?}");
    let at = |percent| percentile(&done.latencies, percent).context("no latencies");
    Ok(Sample {
        operations: done.operations,
        elapsed,
        p50: at(50)?,
        p99: at(99)?,
        server_cpu: after.0.saturating_sub(before.0),
        client_cpu: after.1.saturating_sub(before.1),
    })
}

/// What was finished within the time that is measured.
#[derive(Debug, Default)]
struct Done {
    operations: u64,
    latencies: Vec<Duration>,
}

/// Has a client do its work once: when it began, how long it took, and how many operations that was.
pub(crate) async fn timed_step(client: &mut dyn Client) -> Result<(Instant, Duration, u32)> {
    let started = Instant::now();
    let operations = tokio::time::timeout(STEP_LIMIT, client.step()).await.context("no answer")??;
    Ok((started, started.elapsed(), operations))
}

async fn work(mut client: Box<dyn Client>, phase: Arc<AtomicU8>) -> Result<Done> {
    let mut done = Done::default();
    while phase.load(Ordering::Relaxed) != OVER {
        let (_, took, operations) = timed_step(&mut *client).await?;
        if phase.load(Ordering::Relaxed) == MEASURED {
            done.latencies.push(took);
            done.operations += u64::from(operations);
        }
    }
    client.tidy().await?;
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Napper(Duration);

    impl Client for Napper {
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
        let clients = (0..4).map(|_| Box::new(Napper(nap)) as Box<dyn Client>).collect();
        let sample = measure(clients, Duration::from_millis(400), &[]).await.unwrap();
        // 4 clients with 2 operations in no less than 20 ms: at most 20 steps each, and one that began before.
        assert!((8..=168).contains(&sample.operations), "{sample:?}");
        assert!(sample.p50 >= nap && sample.p99 >= sample.p50, "{sample:?}");
        assert_eq!(sample.server_cpu, Duration::ZERO);
    }

    #[tokio::test]
    async fn a_client_that_fails_leaves_no_figure() {
        let clients: Vec<Box<dyn Client>> =
            vec![Box::new(Napper(Duration::from_millis(1))), Box::new(Failing)];
        let error = measure(clients, Duration::from_millis(50), &[]).await.unwrap_err();
        assert_eq!(error.to_string(), "refused");
    }

    #[test]
    fn costs_are_those_of_a_thousand_operations() {
        let sample = Sample {
            operations: 4_000,
            elapsed: Duration::from_secs(2),
            p50: Duration::ZERO,
            p99: Duration::ZERO,
            server_cpu: Duration::from_secs(1),
            client_cpu: Duration::from_millis(500),
        };
        assert_eq!((sample.per_second(), sample.server_cost()), (2_000.0, 0.25));
        assert_eq!((sample.client_cost(), sample.client_share()), (0.125, 0.25));
    }
}
