//! `ringfence demo`: runs, prints and checks five scenarios against a real cluster and target.
//!
//! The demo waits for observed states instead of fixed delays. It stops every process that it started, unless
//! `--keep` is set.
pub(crate) mod args;
mod collision;
mod context;
mod failover;
pub(crate) mod fleet;
mod lost_response;
mod refund;
mod takeover;
pub(crate) mod target;
mod testbed;
mod verdict;
mod wire;
mod worker;

use crate::shared::{connection::ConnectionArgs, failure::Failure};
use args::DemoArgs;
use clap::{Args, Subcommand};
use context::DemoContext;
use ringfence_protocol::RunId;
use std::process::ExitCode;
use testbed::Testbed;
use verdict::Verdict;
use wire::print_line;

const INTRODUCTION: &str = "
A and B are agents. A lease reserves a resource for a limited time, and each has a higher fencing token (fence)
than the last. An arrow shows the HTTP status of a request.";

/// Run one of the demo's agents as a separate process.
#[derive(Debug, Args)]
pub(crate) struct AgentArgs {
    #[command(subcommand)]
    agent: Agent,
}

#[derive(Debug, Subcommand)]
enum Agent {
    /// Work on a job until the demo pauses this process.
    #[command(hide = true)]
    Worker {
        /// ID of the job.
        job: RunId,
        /// URL of the policy on the target.
        policy: String,
        /// Also print each HTTP request and response.
        #[arg(long)]
        verbose: bool,
    },
    /// Read or write a note of the sample store, under `exec`.
    #[command(hide = true)]
    Note {
        /// Text to write. Default: read the note.
        text: Option<String>,
    },
}

/// Runs all scenarios.
///
/// # Errors
/// Returns [`Failure::Demo`] if a scenario fails, or another failure if the demo cannot run.
pub(crate) async fn run(args: DemoArgs) -> Result<ExitCode, Failure> {
    wire::set_verbose(args.verbose);
    let mut signals = crate::shared::signals::listen()?;
    let mut testbed = Testbed::prepare(&args)?;
    let result = tokio::select! {
        // Cancel safe: `testbed` owns the started processes and stops them below.
        received = signals.next() => Err(Failure::Local(format!("interrupted by signal {}", received.signal.as_raw()))),
        result = run_scenarios(&args, &mut testbed) => result,
    };
    match result {
        Ok(0) if args.keep => testbed.keep()?,
        Ok(failed) => {
            testbed.clear(failed == 0).await?;
            if failed > 0 {
                return Err(Failure::Demo(failed));
            }
        }
        Err(failure) => {
            testbed.clear(false).await?;
            return Err(failure);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs the scenarios and returns the number that failed.
async fn run_scenarios(args: &DemoArgs, testbed: &mut Testbed) -> Result<usize, Failure> {
    let (file, target) = testbed.start(args).await?;
    let mut context = DemoContext::new(&file, testbed.dir(), target)?;
    print_line(INTRODUCTION)?;
    let verdicts = [
        to_verdict("takeover", takeover::run_scenario(&context).await),
        to_verdict("lost update and undo", collision::run_scenario(&context).await),
        to_verdict("leader lost", failover::run_scenario(&mut context).await),
        to_verdict("lost response", lost_response::run_scenario(&context).await),
        to_verdict("gateway and approval", refund::run_scenario(&context, &file, testbed.dir()).await),
    ];
    print_line("")?;
    for (number, verdict) in (1..).zip(&verdicts) {
        print_line(&verdict.line(number))?;
    }
    let failed = verdicts.iter().filter(|verdict| !verdict.passed()).count();
    if args.keep && failed == 0 {
        testbed.start_fleet(&file, context.nodes.iter().map(|node| node.api.clone()).collect()).await?;
    }
    Ok(failed)
}

fn to_verdict(scenario: &'static str, result: Result<Verdict, Failure>) -> Verdict {
    result.unwrap_or_else(|failure| Verdict::failed(scenario, &failure))
}

/// Runs one of the demo's agents.
///
/// # Errors
/// Fails if the agent cannot take its job or send its request.
pub(crate) async fn agent(args: AgentArgs, cluster: &ConnectionArgs) -> Result<ExitCode, Failure> {
    match args.agent {
        Agent::Worker { job, policy, verbose } => {
            wire::set_verbose(verbose);
            worker::run_first(job, &policy, cluster).await?;
        }
        Agent::Note { text } => {
            let result = collision::request_note(text).await;
            print_line(&result.map_err(|error| Failure::local("the request for the note failed", error))?)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
