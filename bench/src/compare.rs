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
    results::{Load, Results, SystemInfo},
    soak,
    systems::{self, Peer, System, Workload},
};
use anyhow::Result;
use futures_util::future::try_join_all;
use std::{path::PathBuf, time::Duration};

/// The systems to compare and the paths to use.
#[derive(Debug)]
pub(crate) struct BenchConfig {
    pub(crate) program: PathBuf,
    pub(crate) peers: Vec<Peer>,
    /// Directory for server data.
    pub(crate) folder: PathBuf,
    /// Directory for the report.
    pub(crate) out: PathBuf,
}

/// Runs the benchmarks and writes the report. A failed measurement is listed in the report and does not abort
/// the others.
pub(crate) async fn compare(plan: &Plan, place: &BenchConfig) -> Result<PathBuf> {
    let machine = Machine::inspect(&place.folder)?;
    let mut systems = systems::start(&place.program, &place.peers, &place.folder).await?;
    let mut results = Results::default();
    for system in &systems {
        results.contestants.push(SystemInfo::of(&**system, &plan.loads));
        print_progress(&format!("{} {}: warming up", system.name(), system.about()));
        let load = Load { work: Workload::Cycle, clients: 64 };
        if let Err(error) = sample(&**system, load, system.warm_up()).await {
            print_progress(&format!("  {error:#}"));
        }
    }
    if !plan.loads.is_empty() {
        for round in 1..=plan.rounds {
            print_progress(&format!("round {round} of {}", plan.rounds));
            run_round(&mut results, plan, &systems).await;
            results.busy.push(cpu::load_average());
        }
    }
    for round in 1..=plan.kills {
        print_progress(&format!("failover {round} of {}", plan.kills));
        kill_leaders(&mut results, &mut systems).await;
    }
    stop(systems).await;
    if plan.hoard > 0
        && let Err(error) = run_mass_expiry(&mut results, plan.hoard, place).await
    {
        results.failures.push(format!("mass-expiry benchmark: {error:#}"));
    }
    if !plan.endurance.is_zero()
        && let Err(error) = run_soak(&mut results, plan.endurance, place).await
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
    report::write(&place.out, &RunMetadata { day, window: plan.window, machine }, &results)
}

async fn run_round(results: &mut Results, plan: &Plan, systems: &[Box<dyn System>]) {
    for load in &plan.loads {
        print_progress(&format!("  {:?}, {} clients", load.work, load.clients));
        for system in systems.iter().filter(|system| system.describe_workload(load.work).is_some()) {
            let before = system.stage_metrics().await;
            let sample = sample(&**system, *load, plan.window).await;
            if let (Ok(Some(before)), Ok(Some(after))) = (before, system.stage_metrics().await) {
                results.accounts.push((*load, before, after));
            }
            match &sample {
                Ok(sample) => {
                    print_progress(&format!("    {}: {:.0} per second", system.name(), sample.per_second()))
                }
                Err(error) => print_progress(&format!("    {}: {error:#}", system.name())),
            }
            results.add(*load, system.name(), sample);
        }
    }
}

async fn kill_leaders(results: &mut Results, systems: &mut [Box<dyn System>]) {
    for system in systems {
        let outage = failover::round(&mut **system).await;
        match &outage {
            Ok(None) => {}
            Ok(Some(outage)) => {
                print_progress(&format!("  {}: unavailable for {:.2?}", system.name(), outage.first))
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
    let folder = place.folder.join("hoard");
    std::fs::create_dir(&folder)?;
    let peers: Vec<_> = place.peers.iter().copied().filter(|peer| *peer == Peer::Etcd).collect();
    let systems = systems::start(&place.program, &peers, &folder).await?;
    for system in &systems {
        print_progress(&format!("{}: {leases} live leases", system.name()));
        results.add_mass_expiry(system.name(), mass_expiry::measure(&**system, leases).await);
    }
    stop(systems).await;
    Ok(())
}

async fn run_soak(results: &mut Results, time: Duration, place: &BenchConfig) -> Result<()> {
    let folder = place.folder.join("endurance");
    std::fs::create_dir(&folder)?;
    let systems = systems::start(&place.program, &[], &folder).await?;
    for system in &systems {
        print_progress(&format!("{}: full load for {time:?}", system.name()));
        results.endurance = soak::measure(&**system, time).await?;
    }
    stop(systems).await;
    Ok(())
}

/// Measures one load with newly connected clients.
pub(crate) async fn sample(system: &dyn System, load: Load, window: Duration) -> Result<Sample> {
    let Load { work, clients } = load;
    let parts = work.resources(clients).into_iter();
    let clients = try_join_all(parts.map(|resources| system.connect(work, resources))).await?;
    measure(clients, window, &system.servers()).await
}
