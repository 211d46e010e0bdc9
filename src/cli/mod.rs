//! The command line.
//!
//! In reading order: `target` (which cluster, as whom), `failure` (what went wrong, and the exit code), `show` (tables
//! and JSON), `output` (the process's streams), then one file a command; `cluster` is for whoever
//! runs one, `up` is a local one, `exec` holds a lease while a command runs, `demo` plays and judges,
//! `collide` does so with services of others, and `adoption` says what those don't guard yet.
mod adoption;
mod approval;
mod audit;
pub(crate) mod cluster;
mod collide;
mod demo;
mod exec;
mod failure;
mod input;
mod keys;
mod lease;
mod local;
#[cfg(feature = "mcp")]
mod mcp;
mod op;
mod output;
mod plan;
mod policy;
mod run;
mod serve;
mod show;
mod signals;
mod target;
mod terms;
mod token;
mod up;
mod watch;

use clap::{Parser, Subcommand};
use failure::{Failure, Repeat};
use ringfence_protocol::{ResourceId, Role};
use show::{Output, show};
use std::{future::Future, process::ExitCode};
use target::Target;

/// Fenced leases for agent runs, and the refusal of stale writes at the target.
#[derive(Debug, Parser)]
#[command(name = "ringfence", version, about, after_help = HELP)]
struct Cli {
    #[command(flatten)]
    target: Target,
    /// Columns for people, or the API's own body as it came, one JSON document.
    #[arg(long, global = true, value_enum, default_value_t = Output::Table, help_heading = "How answers are shown")]
    output: Output,
    #[command(subcommand)]
    command: Command,
}

const HELP: &str = "Examples:
  ringfence up                                   a local cluster of three nodes, kept in ./ringfence-data
  export RINGFENCE_DIR=$PWD/ringfence-data       the commands below find nodes and tokens there
  ringfence run create deploy --allow release/prod-eu
  ringfence lease exec --scope release/prod-eu -- ./deploy.sh
  ringfence demo                                 what a collision, a stale holder and a lost leader come to

Each --NAME-ms option has a twin --NAME that takes a duration: 500ms, 30s, 5m, 1h.
Exit codes: 0 done, 1 failed, 2 usage, 3 conflict or stale, 4 not allowed, 5 no leader or unreachable.
RINGFENCE_LOG takes the directives of a tracing filter, such as `debug`.";

#[derive(Debug, Subcommand)]
enum Command {
    Serve(serve::ServeArgs),
    Up(up::UpArgs),
    Demo(demo::DemoArgs),
    #[command(hide = true)]
    DemoAgent(demo::AgentArgs),
    #[command(hide = true)]
    Supervise(exec::supervisor::SuperviseArgs),
    #[command(subcommand)]
    Run(run::RunCommand),
    #[command(subcommand)]
    Lease(lease::LeaseCommand),
    Plan(plan::PlanArgs),
    #[command(subcommand)]
    Op(op::OpCommand),
    #[command(subcommand)]
    Approval(approval::ApprovalCommand),
    #[command(subcommand)]
    Policy(policy::PolicyCommand),
    Collide(collide::CollideArgs),
    Adoption(adoption::AdoptionArgs),
    #[cfg(feature = "mcp")]
    Mcp(mcp::McpArgs),
    /// Who holds what.
    #[command(subcommand)]
    Resource(ResourceCommand),
    Watch(watch::WatchArgs),
    #[command(subcommand)]
    Token(token::TokenCommand),
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
}

impl Command {
    /// How it is repeated where nobody knows whether it was done.
    const fn repeat(&self) -> Repeat {
        // The others name what they change, or their key.
        let draws_a_key = matches!(
            self,
            Self::Run(run::RunCommand::Create { .. })
                | Self::Lease(lease::LeaseCommand::Acquire { .. })
                | Self::Approval(approval::ApprovalCommand::Allow { .. })
                | Self::Token(token::TokenCommand::Create { .. })
        );
        if draws_a_key { Repeat::WithItsKey } else { Repeat::AsTyped }
    }
}

#[derive(Debug, Subcommand)]
enum ResourceCommand {
    /// Print the resource ID for any name, such as a path with spaces.
    Id {
        /// Name, with `/` between its segments.
        name: String,
    },
    /// Show who holds a resource.
    Show {
        /// Which.
        resource: ResourceId,
    },
}

/// Parses what was typed, does it, and says how it went.
#[must_use]
pub fn main() -> ExitCode {
    init_log();
    let cli = match input::flags::parse::<Cli>() {
        Ok(cli) => cli,
        Err(code) => return code,
    };
    let repeat = cli.command.repeat();
    execute(cli).unwrap_or_else(|failure| failure.report(repeat))
}

/// Logs go to standard error. `RINGFENCE_LOG` takes the directives of tracing's filter.
fn init_log() {
    // openraft warns about every failed RPC; the transport logs peer outages instead.
    let filter = std::env::var("RINGFENCE_LOG")
        .ok()
        .filter(|filter| !filter.trim().is_empty())
        .and_then(|filter| {
            tracing_subscriber::EnvFilter::try_new(filter.trim())
                .inspect_err(|error| output::note(&format!("note: ignoring RINGFENCE_LOG: {error}")))
                .ok()
        })
        .unwrap_or_else(|| tracing_subscriber::EnvFilter::new("info,openraft=error,ringfence_client=warn"));
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| output::Log).with_ansi(false).init();
}

fn execute(cli: Cli) -> Result<ExitCode, Failure> {
    let Cli { target, output, command } = cli;
    match command {
        Command::Serve(args) => serve::run(args),
        Command::Up(args) => block_on(up::run(args)),
        Command::Demo(args) => block_on(demo::run(args)),
        Command::DemoAgent(args) => block_on(demo::agent(args, &target)),
        Command::Supervise(args) => block_on(exec::supervisor::run(args)),
        Command::Run(command) => block_on(run::run(command, &target, output)),
        Command::Lease(command) => block_on(lease::run(command, &target, output)),
        Command::Plan(args) => block_on(plan::run(args, &target, output)),
        Command::Op(command) => block_on(op::run(command, &target, output)),
        Command::Approval(command) => block_on(approval::run(command, &target, output)),
        Command::Policy(command) => block_on(policy::run(command, &target, output)),
        Command::Collide(args) => block_on(collide::run(args, &target, output)),
        Command::Adoption(args) => adoption::run(&args, output),
        #[cfg(feature = "mcp")]
        Command::Mcp(args) => block_on(mcp::run(args, &target)),
        Command::Watch(args) => block_on(watch::run(args, &target, output)),
        Command::Token(command) => block_on(token::run(command, &target, output)),
        Command::Resource(ResourceCommand::Show { resource }) => {
            block_on(async { show(output, &target.client(Role::Orchestrator)?.resource(&resource).await?) })
        }
        Command::Resource(ResourceCommand::Id { name }) => {
            let id = ringfence_protocol::Scope::from_name(&name)
                .map_err(|error| Failure::Usage(error.to_string()))?;
            show::say(output, &serde_json::json!({"resource": id}), || id.to_string())
                .map(|()| ExitCode::SUCCESS)
        }
        Command::Audit(command) => block_on(audit::run(command, &target, output)),
        Command::Cluster(command) => block_on(cluster::run(command, &target, output)),
    }
}

fn block_on(work: impl Future<Output = Result<ExitCode, Failure>>) -> Result<ExitCode, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Failure::local("no runtime", error))?.block_on(work)
}
