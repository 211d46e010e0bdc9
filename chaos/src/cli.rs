//! Command-line interface.
use crate::{
    faults::Fault,
    program,
    run::RunConfig,
    suites::{Runner, print_result},
    verdict,
};
use anyhow::{Result, bail};
use clap::{Parser, Subcommand};
use std::{path::PathBuf, process::ExitCode, time::Duration};
use tokio::signal::unix::{SignalKind, signal};

/// Inject faults into a real cluster under load and check its guarantees.
///
/// Exit codes: 0 if all checks passed; 1 if a guarantee was violated or the run had too little activity; 2 if
/// the harness failed and there is no verdict.
#[derive(Parser)]
struct Options {
    /// Path of the `ringfence` binary to test. Default: next to this executable.
    #[arg(long, global = true)]
    program: Option<PathBuf>,
    /// Directory for histories and reports.
    #[arg(long, global = true, default_value = "target/chaos")]
    out: PathBuf,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run the smoke suite: one fixed seed, one random seed and a few injected bugs.
    Smoke {
        /// Seed of the second run. Default: random.
        #[arg(long)]
        seed: Option<u64>,
    },
    /// Run each fault with all workloads for one minute and print a Markdown table.
    Matrix {
        /// Random seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Verify that each injected bug is detected by the expected checker.
    InjectedBugs {
        /// Names of the bugs to inject. Default: all.
        bugs: Vec<String>,
    },
    /// Run all faults repeatedly with new seeds.
    Soak {
        /// Duration, in minutes.
        #[arg(long)]
        minutes: u64,
    },
    /// Inject selected faults in random order.
    Run {
        /// Faults to inject. Default: all.
        #[arg(value_enum)]
        faults: Vec<Fault>,
        /// Duration, in seconds.
        #[arg(long, default_value_t = 30)]
        seconds: u64,
        /// Random seed. Default: chosen at random.
        #[arg(long)]
        seed: Option<u64>,
        /// Number of nodes, from 3 to 7.
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=7))]
        nodes: u64,
        /// Additional holders that crash instead of releasing their lease, per 1,000 leases.
        #[arg(long, default_value_t = 0)]
        dying: u32,
    },
    /// Upgrade a cluster node by node under load, raise its feature level, and then inject faults.
    Upgrade {
        /// The `ringfence` binary of the previous release.
        #[arg(long)]
        from: PathBuf,
        /// Random seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Run the checkers on a recorded history.
    Check {
        /// Path of the `history.jsonl` file written by a run.
        history: PathBuf,
    },
}

/// Parses the command line and runs the command.
pub fn main() -> ExitCode {
    match execute(Options::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            crate::print_progress(&format!("{error:#}"));
            ExitCode::from(2)
        }
    }
}

fn execute(options: Options) -> Result<bool> {
    if let Command::Check { history } = &options.command {
        let judged = verdict::check_file(history)?;
        print_result(&format!("{}\n{}", judged.summary(), judged.report.display()))?;
        return Ok(judged.holds());
    }
    let place = Runner { program: program::find(options.program)?, out: options.out };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut terminated = signal(SignalKind::terminate())?;
        tokio::select! {
            held = perform(&place, options.command) => held,
            // Dropping the future cleans up all processes, mounts and namespaces.
            _ = tokio::signal::ctrl_c() => bail!("interrupted"),
            _ = terminated.recv() => bail!("terminated"),
        }
    })
}

async fn perform(place: &Runner, command: Command) -> Result<bool> {
    match command {
        Command::Smoke { seed } => place.smoke(seed).await,
        Command::Matrix { seed } => place.matrix(seed).await,
        Command::InjectedBugs { bugs } => place.injected_bugs(&bugs).await,
        Command::Soak { minutes } => place.soak(Duration::from_secs(60 * minutes)).await,
        Command::Run { faults, seconds, seed, nodes, dying } => {
            let faults = if faults.is_empty() { Fault::ALL } else { &faults };
            let seed = seed.unwrap_or_else(rand::random);
            let config =
                RunConfig { nodes, dying, ..RunConfig::new(faults, Duration::from_secs(seconds), seed) };
            Ok(place.run_once("play", &config).await?.holds())
        }
        Command::Upgrade { from, seed } => {
            let config = RunConfig::new(
                &[Fault::HandOver, Fault::KillAll, Fault::PauseLeader],
                Duration::from_secs(25),
                seed,
            );
            Ok(place
                .run_once("upgrade", &RunConfig { upgrade_from: Some(program::find(Some(from))?), ..config })
                .await?
                .holds())
        }
        Command::Check { .. } => bail!("the check command does not use a cluster"),
    }
}
