//! `ringfence-bench` runs the same workloads on ringfence, etcd, ZooKeeper, PostgreSQL and Redis on one
//! machine and reports the results.
//!
//! It measures throughput, latency, failover, mass expiry, sustained load and guard overhead. Every system,
//! including ringfence, is driven through its client library.
mod compare;
mod cpu;
mod delay;
mod failover;
mod soak;
mod statistics;
mod summary;
/// Guard overhead benchmark, which needs no cluster.
use ringfence_testkit::guard_cost as guard;
mod load;
mod machine;
mod mass_expiry;
mod plan;
mod plot;
mod report;
mod results;
mod server;
mod stages;
mod systems;

use anyhow::{Context, Result, bail, ensure};
use clap::{Parser, Subcommand};
use compare::BenchConfig;
use plan::{Part, Plan};
use results::Load;
use std::{io::Write, path::PathBuf, process::ExitCode, time::Duration};
use systems::Peer;
use tokio::signal::unix::{SignalKind, signal};

/// Allocator for the clients of all systems. CPU time used by the load generator is unavailable to the
/// servers.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Benchmark ringfence against other coordination systems.
#[derive(Debug, Parser)]
struct Options {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start every system on loopback, measure each load and write a report. Install the other systems with
    /// `bench/peers`.
    Compare {
        /// Measure only the main rows, in about fifteen minutes.
        #[arg(long)]
        quick: bool,
        /// Comma-separated systems to compare with. `shared` is ringfence with all clients on one connection.
        /// With --quick, the default is etcd and ZooKeeper.
        #[arg(long, value_delimiter = ',', default_value = "shared,etcd,zookeeper,postgresql,redis")]
        #[arg(default_value_if("quick", "true", "etcd,zookeeper"))]
        peers: Vec<Peer>,
        /// Comma-separated benchmarks to run. Default: all.
        #[arg(long, value_delimiter = ',')]
        only: Vec<Part>,
        /// Run only these comma-separated loads, each written as `WORKLOAD:CLIENTS[:PLACEMENT]`, such as
        /// `cycle:64:spread`.
        #[arg(long, value_delimiter = ',', conflicts_with_all = ["quick", "only"])]
        loads: Vec<Load>,
        /// Measurement time for each of `--loads`, in seconds.
        #[arg(long, default_value_t = 10, requires = "loads")]
        seconds: u64,
        /// Number of rounds for `--loads`.
        #[arg(long, default_value_t = 1, requires = "loads")]
        rounds: usize,
        /// Path of another `ringfence` binary to measure in the same rounds, to see the effect of a change.
        #[arg(long)]
        against: Option<PathBuf>,
        /// Benchmark only ringfence.
        #[arg(long, conflicts_with = "peers")]
        alone: bool,
        /// Path of the `ringfence` binary. Default: next to this executable.
        #[arg(long)]
        program: Option<PathBuf>,
        /// How that binary was built, for the report. Default: the name of its directory, which is Cargo's profile.
        #[arg(long)]
        build: Option<String>,
        /// Directory for the report.
        #[arg(long, default_value = "bench/results")]
        out: PathBuf,
        /// Directory for temporary server data. Must be on the disk to measure and accessible to all users.
        #[arg(long, default_value_os_t = std::env::temp_dir())]
        data: PathBuf,
    },
}

/// Prints a progress message to standard error.
fn print_progress(text: &str) {
    // Standard error may be closed.
    drop(writeln!(std::io::stderr(), "{text}"));
}

/// Runs all clients on one thread, so that every system gets the same load generator and the servers get the
/// remaining CPUs.
#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match run(Options::parse().command).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_progress(&format!("error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

async fn run(command: Command) -> Result<()> {
    let Command::Compare {
        quick,
        peers,
        only,
        loads,
        seconds,
        rounds,
        against,
        alone,
        program,
        build,
        out,
        data,
    } = command;
    let peers = if alone { Vec::new() } else { peers };
    let plan = if quick { Plan::quick() } else { Plan::full() };
    let plan = if only.is_empty() { plan } else { plan.only(&only) };
    let plan =
        if loads.is_empty() { plan } else { Plan::for_loads(loads, Duration::from_secs(seconds), rounds) };
    let data = tempfile::Builder::new().prefix("ringfence-bench-").tempdir_in(data)?;
    // PostgreSQL may run as another user, which needs access to its data directory.
    std::fs::set_permissions(data.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    let against = against.map(|path| find(Some(path))).transpose()?;
    let program = find(program)?;
    let profile = program.parent().and_then(|directory| directory.file_name()).unwrap_or_default();
    let build = build.unwrap_or_else(|| format!("`{}`", profile.display()));
    let place = BenchConfig { program, build, against, peers, directory: data.path().to_owned(), out };
    let mut terminated = signal(SignalKind::terminate())?;
    let report = tokio::select! {
        report = compare::compare(&plan, &place) => report?,
        _ = tokio::signal::ctrl_c() => bail!("interrupted"),
        _ = terminated.recv() => bail!("terminated"),
    };
    print_progress(&format!("report written to {}", report.display()));
    Ok(())
}

fn find(named: Option<PathBuf>) -> Result<PathBuf> {
    let program = match named {
        Some(program) => program,
        None => std::env::current_exe()?
            .parent()
            .context("this executable has no parent directory; pass --program")?
            .join("ringfence"),
    };
    ensure!(
        program.is_file(),
        "binary {} not found; build it with `cargo build --release -p ringfence` or pass --program",
        program.display()
    );
    Ok(program.canonicalize()?)
}
