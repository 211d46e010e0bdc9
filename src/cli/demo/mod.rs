//! `ringfence demo`: runs, prints and checks four scenarios against a real cluster and target.
//!
//! The demo waits for observed states instead of fixed delays. It stops every process that it started, unless
//! `--keep` is set.
mod collision;
mod context;
mod failover;
pub(crate) mod fleet;
mod lost_response;
mod paused;
pub(crate) mod target;
mod testbed;
mod wire;

use super::{connection::ConnectionArgs, failure::Failure, signals::Signals};
use clap::Args;
use context::DemoContext;
use std::{path::PathBuf, process::ExitCode};
use testbed::Testbed;
use wire::print_line;

/// Demonstrate a write conflict, a stale holder, a leader failure and a lost response.
///
/// Starts a local cluster and a guarded service, prints the requests and responses, and ends with one result
/// per scenario. Exits with 0 only if all scenarios pass.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence demo
  ringfence demo --keep  # leave the cluster and the target running")]
pub(crate) struct DemoArgs {
    /// Leave the cluster, the target and some agents running, and print a link to the console.
    #[arg(long)]
    keep: bool,
    /// Directory for data and logs. Default: a temporary directory.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Executable with the options and API of `examples/notification-policy`. Default: a built-in target.
    #[arg(long)]
    target_bin: Option<PathBuf>,
}

/// Run the lease holder of scenario 2 as a separate process.
#[derive(Debug, Args)]
pub(crate) struct AgentArgs {
    /// URL of the target.
    #[arg(long)]
    target: String,
}

/// The result of a scenario.
#[derive(Debug)]
struct Verdict {
    scene: &'static str,
    seen: Vec<String>,
    wrong: Vec<String>,
}

impl Verdict {
    const fn new(scene: &'static str) -> Self {
        Self { scene, seen: Vec::new(), wrong: Vec::new() }
    }

    /// Records an observation and whether it was expected.
    fn expect(&mut self, permission: bool, what: String) {
        if permission { self.seen.push(what) } else { self.wrong.push(what) }
    }

    fn failed(scene: &'static str, failure: &Failure) -> Self {
        Self { scene, seen: Vec::new(), wrong: vec![failure.to_string()] }
    }

    fn passed(&self) -> bool {
        self.wrong.is_empty() && !self.seen.is_empty()
    }

    fn line(&self, number: usize) -> String {
        if self.passed() {
            format!("PASS  {number} {}: {}", self.scene, self.seen.join("; "))
        } else {
            format!("FAIL  {number} {}: unexpected: {}", self.scene, self.wrong.join("; "))
        }
    }
}

/// Runs all scenarios.
///
/// # Errors
/// Returns [`Failure::Demo`] if a scenario fails, or another failure if the demo cannot run.
pub(crate) async fn run(args: DemoArgs) -> Result<ExitCode, Failure> {
    let mut signals = Signals::listen()?;
    let mut stage = Testbed::prepare(&args)?;
    let played = tokio::select! {
        // Cancel safe: `stage` owns the started processes and stops them below.
        heard = signals.next() => Err(Failure::Local(format!("interrupted by signal {}", heard.signal.as_raw()))),
        played = run_scenarios(&args, &mut stage) => played,
    };
    match played {
        Ok(0) if args.keep => stage.keep()?,
        Ok(failed) => {
            stage.clear(failed == 0).await?;
            if failed > 0 {
                return Err(Failure::Demo(failed));
            }
        }
        Err(failure) => {
            stage.clear(false).await?;
            return Err(failure);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs the scenarios and returns the number that failed.
async fn run_scenarios(args: &DemoArgs, stage: &mut Testbed) -> Result<usize, Failure> {
    let (file, target) = stage.start(args).await?;
    let mut world = DemoContext::new(&file, target)?;
    let verdicts = [
        to_verdict("collision", collision::run_scenario(&world).await),
        to_verdict("stale holder", paused::run_scenario(&world).await),
        to_verdict("leader lost", failover::run_scenario(&mut world).await),
        to_verdict("lost response", lost_response::run_scenario(&world).await),
    ];
    print_line("")?;
    for (number, verdict) in (1..).zip(&verdicts) {
        print_line(&verdict.line(number))?;
    }
    let failed = verdicts.iter().filter(|verdict| !verdict.passed()).count();
    if args.keep && failed == 0 {
        stage.start_fleet(&file, world.nodes.iter().map(|node| node.api.clone()).collect()).await?;
    }
    Ok(failed)
}

fn to_verdict(scene: &'static str, played: Result<Verdict, Failure>) -> Verdict {
    played.unwrap_or_else(|failure| Verdict::failed(scene, &failure))
}

/// Runs the lease holder of scenario 2.
///
/// # Errors
/// Fails if the holder cannot acquire its lease or send its write.
pub(crate) async fn agent(args: AgentArgs, target: &ConnectionArgs) -> Result<ExitCode, Failure> {
    paused::run_holder(&args, target).await?;
    Ok(ExitCode::SUCCESS)
}
