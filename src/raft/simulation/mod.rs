//! Deterministic simulation of a cluster on one thread.
//!
//! The real Raft, log, timer and peer protocol code runs against a virtual clock, with injected network and
//! disk faults. Clients compete for leases while a checker verifies safety.
//!
//! All randomness comes from one seed, so runs are reproducible. Select seeds with `RINGFENCE_SEEDS=17` or
//! `RINGFENCE_SEEDS=0..100000`.
mod checker;
mod client;
mod cluster;
mod link;
mod membership;
mod net;
mod node;
mod pipelining;
mod progress;
mod single;
mod slow_links;

pub(crate) use net::Net;
pub(crate) use single::SingleNode;

use crate::{
    raft::Consensus,
    simulated::{self, below},
    tasks::Tasks,
};
use checker::Checker;
use client::Client;
use cluster::{Cluster, pause};
use ringfence_core::Actor;
use std::{
    cell::Cell,
    num::NonZero,
    ops::Range,
    panic::{catch_unwind, resume_unwind},
    path::Path,
    sync::atomic::{AtomicU64, Ordering},
    thread,
};
use tokio_util::sync::CancellationToken;

const CLIENTS: usize = 3;
const FAULTS: u32 = 5;

/// Statistics of a simulation. The same seed yields the same summary.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Summary {
    trace: u64,
    grants: usize,
    power_failures: u64,
    exchanges: u64,
    terms: u64,
    lasted_ms: u64,
}

impl Summary {
    fn add(&mut self, other: &Self) {
        self.trace ^= other.trace;
        self.grants += other.grants;
        self.power_failures += other.power_failures;
        self.exchanges += other.exchanges;
        self.terms += other.terms;
        self.lasted_ms += other.lasted_ms;
    }
}

fn run(seed: u64) -> Summary {
    simulate(seed, async |directory, tasks| run_scenario(seed, directory, tasks).await)
}

/// Runs a scenario in simulated time.
pub(crate) fn simulate<T>(seed: u64, scenario: impl AsyncFnOnce(&Path, &Tasks) -> T) -> T {
    // Prefer tmpfs: the durability of the simulated disks does not depend on a real disk.
    let memory = Path::new("/dev/shm");
    let directory = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }.unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
    let came = runtime.unwrap().block_on(async {
        simulated::begin(seed);
        let _logging = std::env::var("RINGFENCE_LOG").ok().map(|filter| log_with_simulated_time(&filter));
        let tasks = Tasks::new(CancellationToken::new());
        let came = scenario(directory.path(), &tasks).await;
        tasks.stop().cancel();
        came
    });
    simulated::end();
    came
}

fn log_with_simulated_time(filter: &str) -> tracing::subscriber::DefaultGuard {
    let timer: fn(&mut tracing_subscriber::fmt::format::Writer<'_>) -> std::fmt::Result =
        |line| write!(line, "{}", simulated::elapsed_ms());
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_timer(timer).with_test_writer();
    tracing::subscriber::set_default(subscriber.finish())
}

async fn run_scenario(seed: u64, directory: &Path, tasks: &Tasks) -> Summary {
    let judge = Checker::new(seed);
    let cluster = Cluster::begin(directory, tasks.clone()).await;
    let over = Cell::new(false);
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        let mut client = Client { cluster: &cluster, judge: &judge, actor: Actor::Operator };
        client.create_run().await;
        clients.push(client);
    }
    let work = futures_util::future::join_all(clients.iter().map(|client| client.work(|| over.get())));
    let faults = async {
        for _ in 0..FAULTS {
            pause(below(700)).await;
            cluster.inject_fault().await;
            judge.compare(&cluster);
        }
        over.set(true);
    };
    let exchange = async {
        // Replace a node in half of the runs.
        if seed.is_multiple_of(2) {
            pause(below(2500)).await;
            cluster.replace_node(&judge).await;
        }
    };
    tokio::join!(biased; faults, exchange, work);
    cluster.heal(&judge).await;
    Summary {
        grants: judge.finish(&cluster),
        power_failures: cluster.power_failures.get(),
        exchanges: cluster.exchanges.get(),
        terms: cluster.running().iter().map(|node| node.status().term).max().unwrap_or(0),
        trace: judge.trace(),
        lasted_ms: simulated::elapsed_ms(),
    }
}

/// Returns the seeds in `RINGFENCE_SEEDS`, or else `default`.
fn selected_seeds(default: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var("RINGFENCE_SEEDS") else { return default };
    let number =
        |text: &str| text.parse::<u64>().expect("RINGFENCE_SEEDS must be a number or a range such as 0..100");
    match text.split_once("..") {
        Some((first, end)) => number(first)..number(end),
        None => number(&text)..number(&text) + 1,
    }
}

/// Runs all seeds, using one thread per core.
fn run_all(seeds: &Range<u64>) -> Summary {
    let next = AtomicU64::new(seeds.start);
    let work = || {
        let mut total = Summary::default();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if !seeds.contains(&seed) {
                return total;
            }
            match catch_unwind(|| run(seed)) {
                Ok(summary) => total.add(&summary),
                Err(panic) => {
                    // The test has failed, so the other threads need not start further seeds.
                    next.store(seeds.end, Ordering::Relaxed);
                    resume_unwind(panic);
                }
            }
        }
    };
    thread::scope(|scope| {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        let mut total = Summary::default();
        for thread in threads {
            total.add(&thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
        }
        total
    })
}

#[test]
fn seeds() {
    #[cfg(feature = "planted")]
    ringfence_protocol::planted::plant_from_environment().unwrap();
    let (seeds, started) = (selected_seeds(0..12), std::time::Instant::now());
    let total = run_all(&seeds);
    println!("seeds {seeds:?} in {:?}: {total:?}", started.elapsed());
    let runs = seeds.count();
    if runs >= 10 {
        assert!(total.grants > 5 * runs, "too few grants: {total:?}");
        assert!(total.power_failures > runs as u64, "too few power failures: {total:?}");
        assert!(total.exchanges > runs as u64 / 4, "too few node replacements: {total:?}");
        assert!(total.terms > runs as u64, "too few leader changes: {total:?}");
    }
}

/// The cluster is otherwise idle, so only ticks advance log time.
#[test]
fn unrenewed_lease_expires_within_half_a_second_of_its_deadline() {
    for seed in 0..6 {
        let late_ms = simulate(seed, async |directory, tasks| {
            let (judge, cluster) = (Checker::new(seed), Cluster::begin(directory, tasks.clone()).await);
            let mut client = Client { cluster: &cluster, judge: &judge, actor: Actor::Operator };
            client.create_run().await;
            let held = client.acquire().await.expect("there is no conflicting lease");
            let is_held = |node: &Consensus| node.read(|state, _| state.stats().live_leases > 0);
            while cluster.running().iter().any(is_held) && simulated::elapsed_ms() < held.until_ms + 5000 {
                pause(5).await;
            }
            simulated::elapsed_ms() - held.until_ms
        });
        // Allow time to commit the entry that expires the lease.
        assert!(late_ms <= 600, "seed {seed}: {late_ms} ms late");
        assert!(late_ms > 0, "seed {seed}");
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in [1, 2] {
        assert_eq!(run(seed), run(seed));
    }
}

/// Runs each injected bug in a separate process, because injection is process-wide.
#[cfg(feature = "planted")]
#[test]
fn injected_bugs_are_found() {
    use ringfence_protocol::planted::{Bug, VARIABLE};
    let hunts = [
        // Lost entries can first show in openraft, in a renewal, in the order of fencing tokens, or in the journal.
        (
            Bug::AckBeforeFsync,
            &["is lost", "not whole", "log reversion", "NotFound(Lease)", "between", "journal ends"][..],
        ),
        (Bug::FenceFromRows, &["fence"]),
        (Bug::ExpiryByWallClock, &["ended early", "is lost", "is not renewed"]),
        (Bug::UnconfirmedReads, &["does not see"]),
        (Bug::SnapshotForgetsCounter, &["two states"]),
    ];
    for (bug, found) in hunts {
        let mut judged = std::process::Command::new(std::env::current_exe().unwrap());
        judged
            .args(["raft::simulation::seeds", "--exact"])
            .env(VARIABLE, bug.name())
            .env("RINGFENCE_SEEDS", "0..60");
        let done = judged.output().unwrap();
        let said = String::from_utf8_lossy(&done.stdout) + String::from_utf8_lossy(&done.stderr);
        let is_found = found.iter().any(|words| said.contains(words));
        assert!(!done.status.success() && is_found, "{}: {said}", bug.name());
    }
}
