//! `ringfence-bench`: does the same work on ringfence and on the systems that people use today, side by side on this
//! machine, and reports what each took.
//!
//! In reading order: `compare` (the course of it), `load` (clients at work, measured), `failover`, `hoard`, `endurance`, `guard`, `systems` (one file each),
//! `stages` (where time went), `results`, `aims` and `report` (what it came to). It knows ringfence by its client alone, as the others by theirs.
mod aims;
mod compare;
mod cpu;
mod endurance;
mod failover;
mod figures;
/// What the guard costs: it needs no cluster.
#[path = "../../crates/guard/benches/cost/measured.rs"]
mod guard;
mod hoard;
mod load;
mod machine;
mod plan;
mod plot;
mod report;
mod results;
mod server;
mod stages;
mod systems;

use anyhow::{Context, Result, bail, ensure};
use clap::{Parser, Subcommand};
use compare::Place;
use plan::{Part, Plan};
use results::Load;
use std::{io::Write, path::PathBuf, process::ExitCode, time::Duration};
use systems::Peer;
use tokio::signal::unix::{SignalKind, signal};

/// For the clients of all systems alike: what the load takes of the machine, the servers lack.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Does the same work on ringfence and its peers, and reports what each took.
#[derive(Debug, Parser)]
struct Options {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Starts every system on loopback, has them take turns at each load, and writes a report. `bench/peers` installs them.
    Compare {
        /// Fewer loads, a second each: four minutes instead of half an hour.
        #[arg(long)]
        quick: bool,
        /// Beside whom, comma-separated; `shared` is ringfence itself, where all clients share a connection.
        #[arg(long, value_delimiter = ',', default_value = "shared,etcd,zookeeper,postgresql,redis")]
        peers: Vec<Peer>,
        /// These parts only, comma-separated; else all.
        #[arg(long, value_delimiter = ',')]
        only: Vec<Part>,
        /// These loads only, for `--seconds` each: `cycle:64` is the work and the number of clients. Comma-separated.
        #[arg(long, value_delimiter = ',', conflicts_with_all = ["quick", "only"])]
        loads: Vec<Load>,
        /// How long each of `--loads` is measured.
        #[arg(long, default_value_t = 10, requires = "loads")]
        seconds: u64,
        /// ringfence alone.
        #[arg(long, conflicts_with = "peers")]
        alone: bool,
        /// The `ringfence` program; else the one beside this program.
        #[arg(long)]
        program: Option<PathBuf>,
        /// Where the report goes.
        #[arg(long, default_value = "bench/results")]
        out: PathBuf,
        /// Where the servers keep their data until the end: on the disk that is to be measured, where everybody may enter.
        #[arg(long, default_value_os_t = std::env::temp_dir())]
        data: PathBuf,
    },
}

/// Tells whoever waits how far it is.
fn say(text: &str) {
    // Nobody may be listening.
    drop(writeln!(std::io::stderr(), "{text}"));
}

/// Clients and measurement have one thread: all systems get the same, and the servers the rest of the machine.
#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match run(Options::parse().command).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            say(&format!("error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

async fn run(command: Command) -> Result<()> {
    let Command::Compare { quick, peers, only, loads, seconds, alone, program, out, data } = command;
    let peers = if alone { Vec::new() } else { peers };
    let plan = if quick { Plan::quick() } else { Plan::full() };
    let plan = if only.is_empty() { plan } else { plan.only(&only) };
    let plan = if loads.is_empty() { plan } else { Plan::just(loads, Duration::from_secs(seconds)) };
    let data = tempfile::Builder::new().prefix("ringfence-bench-").tempdir_in(data)?;
    // PostgreSQL runs as somebody else, who has to get to its folder.
    std::fs::set_permissions(data.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    let place = Place { program: find(program)?, peers, folder: data.path().to_owned(), out };
    let mut terminated = signal(SignalKind::terminate())?;
    let report = tokio::select! {
        report = compare::compare(&plan, &place) => report?,
        _ = tokio::signal::ctrl_c() => bail!("interrupted"),
        _ = terminated.recv() => bail!("terminated"),
    };
    say(&format!("the report is {}", report.display()));
    Ok(())
}

fn find(named: Option<PathBuf>) -> Result<PathBuf> {
    let program = match named {
        Some(program) => program,
        None => std::env::current_exe()?.parent().context("this program is in no folder")?.join("ringfence"),
    };
    ensure!(
        program.is_file(),
        "there is no {}: build it with `cargo build --profile dist`, or name one with --program",
        program.display()
    );
    Ok(program.canonicalize()?)
}
