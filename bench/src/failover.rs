//! Failover benchmark: measures downtime after the leader is killed.
use crate::{
    load::Client,
    results::Outage,
    systems::{System, Workload},
};
use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use std::time::{Duration, Instant};
use tokio::{sync::watch, task::JoinSet};

/// Number of concurrent clients.
pub(crate) const CLIENTS: usize = 16;
/// Duration of the load before the leader is killed.
const WARM_UP: Duration = Duration::from_millis(700);
/// Maximum time for all clients to recover.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(40);
/// Timeout of one request. A failed one is retried after `RETRY_DELAY`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// Kills the leader under load, measures the outage and restarts the node. Returns `None` if the system
/// exposes no cluster.
pub(crate) async fn round(system: &mut dyn System) -> Result<Option<Outage>> {
    if system.cluster().is_none() {
        return Ok(None);
    }
    let resources = Workload::Failover.resources(CLIENTS).into_iter();
    let clients = try_join_all(resources.map(|own| system.connect(Workload::Failover, own, 0))).await?;
    let (killed, when) = watch::channel(None);
    let mut tasks: JoinSet<Result<Instant>> = JoinSet::new();
    for client in clients {
        tasks.spawn(first_success_after_kill(client, when.clone()));
    }
    tokio::time::sleep(WARM_UP).await;
    let cluster = system.cluster().context("the system no longer exposes a cluster")?;
    cluster.kill_leader()?;
    let start = Instant::now();
    killed.send_replace(Some(start));
    let served = tokio::time::timeout(RECOVERY_TIMEOUT, tasks.join_all()).await;
    cluster.recover().await?;
    let served = served.context("timed out waiting for all clients to recover")?;
    let served: Vec<_> = served.into_iter().collect::<Result<_>>()?;
    let after = |at: Option<Instant>| at.map(|at| at - start).context("there are no clients");
    Ok(Some(Outage {
        first: after(served.iter().min().copied())?,
        last: after(served.iter().max().copied())?,
    }))
}

/// Runs the client until a step started after the kill succeeds, and returns its completion time.
async fn first_success_after_kill(
    mut client: Box<dyn Client>,
    killed: watch::Receiver<Option<Instant>>,
) -> Result<Instant> {
    loop {
        let begun = Instant::now();
        match tokio::time::timeout(REQUEST_TIMEOUT, client.step()).await {
            Ok(Ok(_)) if killed.borrow().is_some_and(|killed| begun >= killed) => return Ok(Instant::now()),
            Ok(Ok(_)) => {}
            Ok(Err(_)) | Err(_) => {
                client.switch_resource();
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Pending;

    /// A client that fails until the given time, simulating a cluster without a leader.
    struct Waiting(Instant);

    impl Client for Waiting {
        fn step(&mut self) -> Pending<'_, u32> {
            Box::pin(async {
                anyhow::ensure!(Instant::now() >= self.0, "nobody leads");
                tokio::time::sleep(Duration::from_millis(20)).await;
                Ok(1)
            })
        }
    }

    #[tokio::test]
    async fn step_started_before_the_kill_is_ignored() {
        let start = Instant::now();
        let (killed, when) = watch::channel(None);
        let served = first_success_after_kill(Box::new(Waiting(start)), when);
        let kill = async {
            tokio::time::sleep(Duration::from_millis(70)).await;
            let at = Instant::now();
            killed.send_replace(Some(at));
            at
        };
        let (served, killed) = tokio::join!(served, kill);
        assert!(served.unwrap() - killed >= Duration::from_millis(20));
    }

    #[tokio::test]
    async fn an_outage_lasts_until_the_first_success() {
        let start = Instant::now();
        let (_killed, when) = watch::channel(Some(start));
        let outage = Duration::from_millis(100);
        let served = first_success_after_kill(Box::new(Waiting(start + outage)), when).await.unwrap();
        assert!(served - start >= outage);
    }
}
