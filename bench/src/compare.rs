//! Runs a comparison: starts all systems, measures each load in interleaved rounds, measures failover, and
//! stops them.
use crate::{
    cpu, failover, guard,
    load::{Sample, measure},
    machine::Machine,
    mass_expiry,
    plan::Plan,
    print_progress,
    report::{self, RunMetadata},
    results::{Load, Placement, Results, SystemInfo},
    soak,
    systems::{self, Peer, System},
};
use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use std::{
    collections::BTreeMap,
    path::PathBuf,
    time::{Duration, Instant},
};

/// Time that the systems stay idle before their memory is read.
const IDLE_TIME: Duration = Duration::from_secs(3);
/// Interval over which the servers' CPU time is read between two measurements.
const IDLE_POLL: Duration = Duration::from_millis(100);
const MAX_IDLE_WAIT: Duration = Duration::from_secs(5);
const WARM_UP_TURN: Duration = Duration::from_secs(3);

/// The systems to compare and the paths to use.
#[derive(Debug)]
pub(crate) struct BenchConfig {
    pub(crate) program: PathBuf,
    /// How that program was built.
    pub(crate) build: String,
    /// Another build of ringfence to compare with.
    pub(crate) against: Option<PathBuf>,
    pub(crate) peers: Vec<Peer>,
    /// Directory for server data.
    pub(crate) directory: PathBuf,
    /// Directory for the report.
    pub(crate) out: PathBuf,
}

/// Runs the benchmarks and writes the report. A failed measurement is listed in the report and does not abort
/// the others.
pub(crate) async fn compare(plan: &Plan, place: &BenchConfig) -> Result<PathBuf> {
    let machine = Machine::inspect(&place.directory)?;
    let mut systems = systems::start(place, &place.peers, "loads", Duration::ZERO).await?;
    tokio::time::sleep(IDLE_TIME).await;
    let mut results = Results::default();
    results.contestants.extend(systems.iter().map(|system| SystemInfo::of(&**system, &plan.loads)));
    let mut by_round_trip = BTreeMap::<_, Vec<_>>::new();
    for load in &plan.loads {
        by_round_trip.entry(load.placement.round_trip()).or_default().push(*load);
    }
    let direct = by_round_trip.remove(&Duration::ZERO).unwrap_or_default();
    results.busy = run_loads(&mut results, plan, &direct, &systems).await;
    for round in 1..=plan.kills {
        print_progress(&format!("failover {round} of {}", plan.kills));
        kill_leaders(&mut results, &mut systems).await;
    }
    stop(systems).await;
    for (round_trip, delayed) in by_round_trip {
        let name = format!("delayed-{}", round_trip.as_millis());
        let systems = systems::start(place, &only_etcd(place), &name, round_trip).await?;
        run_loads(&mut results, plan, &delayed, &systems).await;
        stop(systems).await;
    }
    if plan.mass_expiry > 0
        && let Err(error) = run_mass_expiry(&mut results, plan.mass_expiry, place).await
    {
        results.failures.push(format!("mass-expiry benchmark: {error:#}"));
    }
    if !plan.soak.is_zero()
        && let Err(error) = run_soak(&mut results, plan.soak, place).await
    {
        results.failures.push(format!("soak test: {error:#}"));
    }
    if plan.guard {
        print_progress("measuring guard overhead in memory and on PostgreSQL");
        results.guard = guard::in_memory().to_vec();
        for connections in [1, 16] {
            results.guarded.push((connections, guard::on_postgres(connections).await));
        }
    }

    let day = time::OffsetDateTime::now_utc().date().to_string();
    report::write(
        &place.out,
        &RunMetadata { day, build: place.build.clone(), passes: plan.passes, window: plan.window, machine },
        &results,
    )
}

fn only_etcd(place: &BenchConfig) -> Vec<Peer> {
    place.peers.iter().copied().filter(|peer| *peer == Peer::Etcd).collect()
}

/// Warms the systems up and measures the loads. Returns the load average after each round.
async fn run_loads(
    results: &mut Results,
    plan: &Plan,
    loads: &[Load],
    systems: &[Box<dyn System>],
) -> Vec<f64> {
    let mut busy = Vec::new();
    if loads.is_empty() {
        return busy;
    }
    for system in systems {
        warm_up(&**system, loads).await;
    }
    let mut rounds: Vec<_> = (0..plan.rounds).map(|_| Passes::new()).collect();
    for pass in 1..=plan.passes {
        for (round, passes) in (1..).zip(&mut rounds) {
            print_progress(&format!("pass {pass} of {}, round {round} of {}", plan.passes, plan.rounds));
            run_pass(results, passes, loads, plan.window, systems).await;
            if pass == plan.passes {
                busy.push(cpu::load_average());
            }
        }
    }
    for ((load, system), samples) in rounds.into_iter().flatten() {
        let samples: Result<Vec<_>> = samples.into_iter().collect();
        results.add(load, system, samples.and_then(|all| Sample::combine(&all).context("no pass was run")));
    }
    busy
}

fn supports(system: &dyn System, load: Load) -> bool {
    system.describe_workload(load.work).is_some()
        && (load.placement == Placement::Leader || system.can_spread())
}

/// Runs every load in turn, because a JIT compiler discards its code when another kind of request arrives.
async fn warm_up(system: &dyn System, loads: &[Load]) {
    print_progress(&format!("{} {}: warming up", system.name(), system.about()));
    let deadline = Instant::now() + system.warm_up();
    let turns = loads.iter().filter(|load| supports(system, **load)).cycle();
    for load in turns.take_while(|_| Instant::now() < deadline) {
        if let Err(error) = sample(system, *load, WARM_UP_TURN).await {
            return print_progress(&format!("  {error:#}"));
        }
    }
}

/// The samples of one round, by load and system.
type Passes = BTreeMap<(Load, &'static str), Vec<Result<Sample>>>;

async fn run_pass(
    results: &mut Results,
    passes: &mut Passes,
    loads: &[Load],
    window: Duration,
    systems: &[Box<dyn System>],
) {
    for load in loads {
        print_progress(&format!("  {:?}, {} clients, {}", load.work, load.clients, load.placement.label()));
        for system in systems.iter().filter(|system| supports(system.as_ref(), *load)) {
            wait_until_idle(systems).await;
            let before = system.stage_metrics().await;
            let sample = sample(&**system, *load, window).await;
            if let (Ok(Some(before)), Ok(Some(after))) = (before, system.stage_metrics().await) {
                results.accounts.push((*load, before, after));
            }
            match &sample {
                Ok(sample) => {
                    print_progress(&format!("    {}: {:.0} per second", system.name(), sample.per_second()));
                }
                Err(error) => print_progress(&format!("    {}: {error:#}", system.name())),
            }
            passes.entry((*load, system.name())).or_default().push(sample);
        }
    }
}

/// Waits for work that a system has deferred, such as compression or a checkpoint, which would slow the next one.
async fn wait_until_idle(systems: &[Box<dyn System>]) {
    let servers: Vec<_> = systems.iter().flat_map(|system| system.servers()).collect();
    let used = || cpu::server_time(&servers).unwrap_or_default();
    let (deadline, mut before) = (Instant::now() + MAX_IDLE_WAIT, used());
    while Instant::now() < deadline {
        tokio::time::sleep(IDLE_POLL).await;
        let after = used();
        if after.saturating_sub(before) < IDLE_POLL / 3 {
            return;
        }
        before = after;
    }
}

async fn kill_leaders(results: &mut Results, systems: &mut [Box<dyn System>]) {
    for system in systems {
        let outage = failover::round(&mut **system).await;
        match &outage {
            Ok(None) => {}
            Ok(Some(outage)) => {
                print_progress(&format!("  {}: unavailable for {:.2?}", system.name(), outage.first));
            }
            Err(error) => print_progress(&format!("  {}: {error:#}", system.name())),
        }
        results.add_outage(system.name(), outage);
    }
}

/// Stops all systems. Errors are only logged, so that the report is still written.
async fn stop(systems: Vec<Box<dyn System>>) {
    for system in systems {
        let name = system.name();
        if let Err(error) = system.stop().await {
            print_progress(&format!("failed to stop {name}: {error:#}"));
        }
    }
}

/// Runs the mass-expiry benchmark on fresh servers, so that earlier loads do not affect memory or disk usage.
async fn run_mass_expiry(results: &mut Results, leases: usize, place: &BenchConfig) -> Result<()> {
    let systems = systems::start(place, &only_etcd(place), "expiry", Duration::ZERO).await?;
    for system in &systems {
        print_progress(&format!("{}: {leases} live leases", system.name()));
        results.add_mass_expiry(system.name(), mass_expiry::measure(&**system, leases).await);
    }
    stop(systems).await;
    Ok(())
}

async fn run_soak(results: &mut Results, time: Duration, place: &BenchConfig) -> Result<()> {
    let systems = systems::start(place, &[], "soak", Duration::ZERO).await?;
    if let Some(system) = systems.first() {
        print_progress(&format!("{}: full load for {time:?}", system.name()));
        results.soak = soak::measure(&**system, time).await?;
    }
    stop(systems).await;
    Ok(())
}

/// Measures one load with newly connected clients.
pub(crate) async fn sample(system: &dyn System, load: Load, window: Duration) -> Result<Sample> {
    let Load { work, clients, placement } = load;
    let connect = |(client, resources)| system.connect(work, resources, placement.node_of(client));
    let clients = try_join_all(work.resources(clients).into_iter().enumerate().map(connect)).await?;
    measure(clients, window, placement.max_pause(), &system.servers()).await
}
