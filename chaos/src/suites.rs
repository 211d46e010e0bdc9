//! Test suites: smoke, fault matrix and soak.
use crate::{
    check::WORKLOADS,
    faults::Fault,
    run::RunConfig,
    verdict::{self, RunResult},
};
use anyhow::Result;
use std::{
    io::Write,
    path::PathBuf,
    time::{Duration, Instant},
};

/// Seed of the first smoke run.
const FIXED_SEED: u64 = 20_260;
/// Duration of each of the two smoke runs.
const SMOKE: Duration = Duration::from_secs(35);
/// Duration of the run for each fault in the matrix.
pub(crate) const MATRIX_RUN_TIME: Duration = Duration::from_secs(60);
/// Duration of one soak round.
const ROUND: Duration = Duration::from_secs(120);
/// The faults that expose the most bugs in the least time.
const SMOKE_FAULTS: [Fault; 6] = [
    Fault::KillOne,
    Fault::KillAll,
    Fault::PauseLeader,
    Fault::CutLeader,
    Fault::CutOneWay,
    Fault::LostResponses,
];
/// Runs test suites with a given binary and output directory.
#[derive(Debug)]
pub(crate) struct Runner {
    pub(crate) program: PathBuf,
    pub(crate) out: PathBuf,
}

/// Prints a result to standard output.
pub(crate) fn print_result(text: &str) -> Result<()> {
    Ok(writeln!(std::io::stdout(), "{text}")?)
}

impl Runner {
    /// Executes and checks a run, prints its summary and returns the result.
    pub(crate) async fn run_once(&self, name: &str, config: &RunConfig) -> Result<RunResult> {
        let judged = verdict::run_and_check(config, &self.program, &self.out.join(name)).await?;
        let word = if judged.holds() { "holds" } else { "BROKEN" };
        let (summary, report) = (judged.summary(), judged.report.display());
        crate::print_progress(&format!("{name}: {word}, seed {}: {summary}\n  {report}", config.seed));
        if !judged.holds() {
            crate::print_progress(&format!("  to rerun: {}", config.command()));
        }
        Ok(judged)
    }

    /// Runs the smoke suite: one fixed seed, one random seed and a few injected bugs.
    pub(crate) async fn smoke(&self, seed: Option<u64>) -> Result<bool> {
        let fixed = self.run_once("smoke-fixed", &RunConfig::new(&SMOKE_FAULTS, SMOKE, FIXED_SEED)).await?;
        let seed = seed.unwrap_or_else(rand::random);
        let random = self.run_once("smoke-random", &RunConfig::new(Fault::ALL, SMOKE, seed)).await?;
        // Only injected bugs prove that the checkers can fail, so report when they are skipped.
        let found = match cfg!(feature = "planted") {
            true => self.injected_bugs_smoke().await?,
            false => {
                print_result("skipped the injected-bug tests; build with `--features planted` to run them")?;
                true
            }
        };
        Ok(fixed.holds() && random.holds() && found)
    }

    /// Runs each fault with all workloads and prints a Markdown table.
    pub(crate) async fn matrix(&self, seed: u64) -> Result<bool> {
        let totals =
            "grants | rejections | stale writes rejected | unknown | faults | leader changes | verdict";
        print_result(&format!("| fault | {} | {totals} |", WORKLOADS.join(" | ")))?;
        print_result(&format!("|{}", " --- |".repeat(WORKLOADS.len() + 8)))?;
        let mut holds = true;
        for fault in Fault::ALL {
            let judged = self
                .run_once(
                    &format!("matrix-{}", fault.name()),
                    &RunConfig::new(&[*fault], MATRIX_RUN_TIME, seed),
                )
                .await?;
            holds &= judged.holds();
            print_result(&row(*fault, &judged))?;
        }
        Ok(holds)
    }

    /// Runs rounds with new seeds until `time` has elapsed or a check fails.
    pub(crate) async fn soak(&self, time: Duration) -> Result<bool> {
        let started = Instant::now();
        for round in 1_u32.. {
            if !self.run_once("soak", &RunConfig::new(Fault::ALL, ROUND, rand::random())).await?.holds() {
                return Ok(false);
            }
            if started.elapsed() >= time {
                print_result(&format!("{round} rounds of {} s: all checks passed", ROUND.as_secs()))?;
                return Ok(true);
            }
        }
        Ok(true)
    }
}

fn row(fault: Fault, judged: &RunResult) -> String {
    let mut cells = vec![format!("`{}`", fault.name())];
    cells.extend(WORKLOADS.map(|workload| judged.workloads.get(workload).unwrap_or(&0).to_string()));
    let counts = &judged.counts;
    let totals = [
        counts.grants,
        counts.refusals,
        counts.stale_fences,
        counts.unknown,
        counts.faults,
        counts.leader_changes,
    ];
    cells.extend(totals.map(|count| count.to_string()));
    cells.push(if judged.holds() { "holds" } else { "**broken**" }.to_owned());
    format!("| {} |", cells.join(" | "))
}
