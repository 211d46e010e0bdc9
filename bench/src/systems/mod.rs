//! Drivers that start each system and implement the workloads on it.
//!
//! Systems run on loopback with their default durability. Each client has its own connection.
//! ringfence is also measured with all clients sharing one connection.
mod cluster;
mod etcd;
mod postgres;
mod redis;
mod ringfence;
mod zookeeper;

use crate::{
    compare::BenchConfig,
    load::{Client, Pending},
    mass_expiry::MassExpiryClient,
    server::Server,
    stages::StageMetrics,
};
use anyhow::Result;
pub(crate) use cluster::Cluster;
pub(crate) use etcd::ETCD;
use rand::RngExt;
use redis::Fsync;
pub(crate) use ringfence::RINGFENCE;
use ringfence::{Ringfence, Variant};
use std::{
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

/// Lease TTL, on systems that support one.
const TTL: Duration = Duration::from_secs(10);
/// TTL of leases acquired during setup, which takes longer than [`TTL`] on some systems.
const LONG_TTL: Duration = Duration::from_secs(120);

/// Mean retry interval after a conflict, on systems without a wait queue.
const POLL: Duration = Duration::from_millis(5);

/// Number of resources per client in the failover workload, in which responses may be lost.
const FAILOVER_RESOURCES: usize = 1_000;

/// The step that a client repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Workload {
    /// Acquires and releases an exclusive lease on an uncontended resource.
    Cycle,
    /// Makes one of the two writes of a cycle, in turn.
    Write,
    /// Runs each cycle with a new lease, on systems that separate leases from the keys held under them.
    CycleOfNewLease,
    /// Waits for, acquires and releases one contended resource.
    HandOff,
    /// Performs a linearizable read of a resource's holder.
    Owner,
    /// Renews one lease per request. The `live` leases are divided among the clients.
    Renew { live: usize },
    /// Like [`Renew`](Self::Renew), without a new grant.
    RenewUnsigned { live: usize },
    /// Renews all of the client's leases at once, as the SDKs do. A step counts once for each lease.
    RenewTogether { live: usize },
    /// Like [`RenewTogether`](Self::RenewTogether), without new grants.
    RenewTogetherUnsigned { live: usize },
    /// Has the cluster verify a grant, as a target without the guard does for each write.
    Verify,
    /// Claims, starts and completes an operation under a lease.
    Operation,
    /// Runs [`Cycle`](Self::Cycle) against any available node while the leader is killed.
    Failover,
}

impl Workload {
    /// Returns the resources of each client. Uncontended resources get fresh names, so that leases from
    /// earlier loads cannot conflict.
    pub(crate) fn resources(self, clients: usize) -> Vec<Vec<String>> {
        static LOADS: AtomicU32 = AtomicU32::new(0);
        let load = LOADS.fetch_add(1, Ordering::Relaxed);
        let own = |one: usize| format!("bench/own-{load}-{one}");
        let of_client = |nth: usize| match self {
            Self::HandOff => vec!["bench/contended".to_owned()],
            Self::Cycle
            | Self::Write
            | Self::CycleOfNewLease
            | Self::Owner
            | Self::Verify
            | Self::Operation => {
                vec![own(nth)]
            }
            Self::Renew { live }
            | Self::RenewUnsigned { live }
            | Self::RenewTogether { live }
            | Self::RenewTogetherUnsigned { live } => {
                (live * nth / clients..live * (nth + 1) / clients).map(own).collect()
            }
            Self::Failover => (nth * FAILOVER_RESOURCES..(nth + 1) * FAILOVER_RESOURCES).map(own).collect(),
        };
        (0..clients).map(of_client).collect()
    }
}

/// A running system under test.
pub(crate) trait System {
    fn name(&self) -> &'static str;

    /// Describes the version and settings.
    fn about(&self) -> String;

    /// Describes how the system implements a workload, or returns `None` if it is unsupported.
    fn describe_workload(&self, work: Workload) -> Option<&'static str>;

    fn servers(&self) -> Vec<u32>;

    /// Returns the cluster, if the system takes part in the failover benchmark.
    fn cluster(&mut self) -> Option<&mut Cluster> {
        None
    }

    /// Returns whether clients can connect to different nodes.
    fn can_spread(&self) -> bool {
        self.servers().len() > 1
    }

    /// Connects a client to a node, counting from the leader, and prepares it to run `work` on `resources`.
    fn connect(&self, work: Workload, resources: Vec<String>, node: usize) -> Pending<'_, Box<dyn Client>>;

    /// Connects a mass-expiry client, if the system has individually expiring leases.
    fn mass_expiry_client(&self, _: Vec<String>) -> Option<Pending<'_, Box<dyn MassExpiryClient>>> {
        None
    }

    /// Returns the leader's cumulative stage metrics, if available.
    fn stage_metrics(&self) -> Pending<'_, Option<StageMetrics>> {
        Box::pin(async { Ok(None) })
    }

    /// Returns the current leader term, if available.
    fn term(&self) -> Pending<'_, Option<u64>> {
        Box::pin(async { Ok(None) })
    }

    /// Returns whether any node is writing a snapshot.
    fn writes_snapshot(&self) -> bool {
        false
    }

    /// Measures the time to plan jobs of ten entries each against the live leases, if the system supports
    /// planning.
    fn plan(&self, _jobs: usize) -> Pending<'_, Option<Duration>> {
        Box::pin(async { Ok(None) })
    }

    /// Returns the warm-up time needed to reach steady-state performance.
    fn warm_up(&self) -> Duration {
        Duration::from_secs(2)
    }

    fn stop(self: Box<Self>) -> Pending<'static, ()>;
}

/// A system to compare ringfence with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Peer {
    /// ringfence with all clients sharing one connection.
    Shared,
    Etcd,
    #[value(name = "zookeeper")]
    ZooKeeper,
    #[value(name = "postgresql")]
    Postgres,
    Redis,
}

/// Starts ringfence and `peers` in the new directory `name`. `delay` is added to each round trip between the
/// nodes of ringfence and etcd.
pub(crate) async fn start(
    config: &BenchConfig,
    peers: &[Peer],
    name: &str,
    delay: Duration,
) -> Result<Vec<Box<dyn System>>> {
    let directory = &config.directory.join(name);
    std::fs::create_dir(directory)?;
    let ringfence = |program, variant| Ringfence::start(program, directory, variant, delay);
    let mut systems: Vec<Box<dyn System>> =
        vec![Box::new(ringfence(&config.program, Variant::Standard).await?)];
    if let Some(program) = &config.against {
        systems.push(Box::new(ringfence(program, Variant::OtherBuild).await?));
    }
    for peer in peers {
        match peer {
            Peer::Shared => systems.push(Box::new(ringfence(&config.program, Variant::Multiplexed).await?)),
            Peer::Etcd => systems.push(Box::new(etcd::Etcd::start(directory, delay).await?)),
            Peer::ZooKeeper => systems.push(Box::new(zookeeper::ZooKeeper::start(directory).await?)),
            Peer::Postgres => systems.push(Box::new(postgres::Postgres::start(directory).await?)),
            Peer::Redis => {
                for fsync in [Fsync::Always, Fsync::ByDefault] {
                    systems.push(Box::new(redis::Redis::start(directory, fsync).await?));
                }
            }
        }
    }
    Ok(systems)
}

async fn stop_all(servers: Vec<Server>) -> Result<()> {
    for server in servers {
        server.stop().await?;
    }
    Ok(())
}

/// Sleeps before a retry, with jitter to keep clients from retrying in lockstep.
async fn pause() {
    let pause = POLL.mul_f64(rand::rng().random_range(0.5..1.5));
    tokio::time::sleep(pause).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn each_lease_is_assigned_to_exactly_one_client() {
        let parts = Workload::Renew { live: 1_000 }.resources(64);
        let all: BTreeSet<_> = parts.iter().flatten().collect();
        assert_eq!((parts.len(), all.len()), (64, 1_000));
        assert!(parts.iter().all(|part| (15..=16).contains(&part.len())));
        // The next load uses different resources.
        let next = Workload::Renew { live: 1_000 }.resources(64);
        assert!(next.iter().flatten().all(|resource| !all.contains(resource)));
    }

    #[test]
    fn only_the_hand_off_workload_shares_a_resource() {
        let distinct = |work: Workload| work.resources(32).into_iter().collect::<BTreeSet<_>>().len();
        assert_eq!((distinct(Workload::HandOff), distinct(Workload::Cycle)), (1, 32));
    }
}
