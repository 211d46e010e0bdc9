//! The command line.
use crate::{
    faults::Fault,
    judge, program,
    run::Play,
    suites::{Place, tell},
};
use anyhow::{Result, bail};
use clap::{Parser, Subcommand};
use std::{path::PathBuf, process::ExitCode, time::Duration};
use tokio::signal::unix::{SignalKind, signal};

/// Breaks a real cluster while others work on it, and judges what it promised.
///
/// Exit codes: 0 every promise held and there was enough to judge; 1 a promise was broken, or nothing was proven; 2 the
/// judge itself failed, which says nothing about ringfence.
#[derive(Parser)]
struct Options {
    /// The `ringfence` program to judge; else the one beside this program.
    #[arg(long, global = true)]
    program: Option<PathBuf>,
    /// Where histories and reports go.
    #[arg(long, global = true, default_value = "target/chaos")]
    out: PathBuf,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// For every change: a run with a fixed seed, one with a random one, and the hunt for some planted bugs.
    Smoke {
        /// Instead of the random one.
        #[arg(long)]
        seed: Option<u64>,
    },
    /// Every fault with every workload, a minute each; prints a table in Markdown.
    Matrix {
        /// Of all that is left to chance.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Hunts for every planted bug: each has to be found by the checker whose promise it breaks.
    Planted {
        /// Which; all of them where none is named.
        bugs: Vec<String>,
    },
    /// All faults with other seeds, again and again.
    Soak {
        /// For how long.
        #[arg(long)]
        minutes: u64,
    },
    /// Chosen faults, in any order, for a while.
    Play {
        /// Which; all of them where none is named.
        #[arg(value_enum)]
        faults: Vec<Fault>,
        /// For how long.
        #[arg(long, default_value_t = 30)]
        seconds: u64,
        /// Of all that is left to chance; a random one where it isn't given.
        #[arg(long)]
        seed: Option<u64>,
        /// How many nodes the cluster has.
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=7))]
        nodes: u64,
        /// Of a thousand leases, how many have a holder that dies instead of giving them back.
        #[arg(long, default_value_t = 0)]
        dying: u32,
    },
    /// Upgrades a cluster node by node under load, then injects faults.
    Upgrade {
        /// The `ringfence` binary of the older release.
        #[arg(long)]
        from: PathBuf,
        /// Random seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Judges a recorded history again.
    Check {
        /// JSON lines, as a run has written them.
        history: PathBuf,
    },
}

/// Does what was typed.
#[must_use]
pub fn main() -> ExitCode {
    match execute(Options::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            crate::say(&format!("{error:#}"));
            ExitCode::from(2)
        }
    }
}

fn execute(options: Options) -> Result<bool> {
    if let Command::Check { history } = &options.command {
        let judged = judge::again(history)?;
        tell(&format!("{}\n{}", judged.summary(), judged.report.display()))?;
        return Ok(judged.holds());
    }
    let place = Place { program: program::find(options.program)?, out: options.out };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut terminated = signal(SignalKind::terminate())?;
        tokio::select! {
            held = perform(&place, options.command) => held,
            // All processes, mounts and namespaces go with what is dropped here.
            _ = tokio::signal::ctrl_c() => bail!("interrupted"),
            _ = terminated.recv() => bail!("terminated"),
        }
    })
}

async fn perform(place: &Place, command: Command) -> Result<bool> {
    match command {
        Command::Smoke { seed } => place.smoke(seed).await,
        Command::Matrix { seed } => place.matrix(seed).await,
        Command::Planted { bugs } => place.planted(&bugs).await,
        Command::Soak { minutes } => place.soak(Duration::from_secs(60 * minutes)).await,
        Command::Play { faults, seconds, seed, nodes, dying } => {
            let faults = if faults.is_empty() { Fault::ALL } else { &faults };
            let seed = seed.unwrap_or_else(rand::random);
            let play = Play { nodes, dying, ..Play::new(faults, Duration::from_secs(seconds), seed) };
            Ok(place.play("play", &play).await?.holds())
        }
        Command::Upgrade { from, seed } => {
            let play = Play::new(
                &[Fault::HandOver, Fault::KillAll, Fault::PauseLeader],
                Duration::from_secs(25),
                seed,
            );
            Ok(place
                .play("upgrade", &Play { upgrade_from: Some(program::find(Some(from))?), ..play })
                .await?
                .holds())
        }
        Command::Check { .. } => bail!("a history is judged without a cluster"),
    }
}
