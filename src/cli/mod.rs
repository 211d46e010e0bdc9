//! The `ringfence` command-line interface.
//!
//! Each command has a module in the directory of its group in the help. `shared` has what they have in common.
mod access;
mod agents;
mod help;
pub(crate) mod operate;
mod services;
mod shared;
mod start;

use access::{approval, audit, policy, tenant, token};
#[cfg(feature = "mcp")]
use agents::mcp;
use agents::{exec, lease, op, plan, resource, run, watch};
use clap::{CommandFactory, Parser, Subcommand};
use operate::{cluster, doctor, health, manual, serve};
use ringfence_exec::confine::init;
use services::{adoption, collide, gateway};
use shared::{
    connection::ConnectionArgs,
    failure::{Failure, RetryMode},
    input, output,
    show::Output,
};
use start::{demo, ui, up};
use std::{future::Future, process::ExitCode};

/// Leases with fencing tokens for agent runs, so that targets can reject stale writes.
#[derive(Debug, Parser)]
#[command(name = "ringfence", version, about, after_help = HELP)]
struct Cli {
    #[command(flatten)]
    target: ConnectionArgs,
    /// Output format.
    #[arg(long, global = true, value_enum, default_value_t = Output::Table, help_heading = help::OUTPUT_HEADING)]
    output: Output,
    #[command(subcommand)]
    command: Command,
}

const HELP: &str = "Examples:
  ringfence gateway add git                 # protect the `origin` of this repository
  ringfence up                              # start a local three-node cluster in ./ringfence-data
  ringfence exec -- git push                # run a command through the gateway
  ringfence ui                              # print a sign-in link for the web console
  ringfence run create deploy --allow release/prod-eu
  ringfence lease exec --scope release/prod-eu -- ./deploy.sh
  ringfence demo                            # see a stale holder rejected, a failover and an approval

Each --NAME-ms option has an alias --NAME that takes a duration: 500ms, 30s, 5m, 1h.
Exit codes: 0 success, 1 failure, 2 usage, 3 conflict or stale, 4 not allowed, 5 no leader or unreachable.
RINGFENCE_LOG sets the log filter, such as `debug`.";

#[derive(Debug, Subcommand)]
enum Command {
    Serve(serve::ServeArgs),
    Up(up::UpArgs),
    Demo(demo::DemoArgs),
    Ui(ui::UiArgs),
    #[command(hide = true)]
    DemoAgent(demo::AgentArgs),
    #[command(hide = true)]
    DemoFleet(demo::fleet::FleetArgs),
    #[command(hide = true)]
    DemoTarget(demo::target::TargetArgs),
    #[command(hide = true)]
    Supervise(ringfence_exec::process::supervisor::SuperviseArgs),
    Exec(exec::args::ExecArgs),
    #[command(subcommand)]
    Run(run::RunCommand),
    #[command(subcommand)]
    Lease(lease::LeaseCommand),
    Gateway(gateway::GatewayArgs),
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
    #[command(subcommand)]
    Resource(resource::ResourceCommand),
    Watch(watch::WatchArgs),
    #[command(subcommand)]
    Token(token::TokenCommand),
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    #[command(subcommand)]
    Tenant(tenant::TenantCommand),
    Doctor(doctor::DoctorArgs),
    Health(health::HealthArgs),
    Completions(manual::CompletionsArgs),
    Man(manual::ManArgs),
}

impl Command {
    /// Returns how to retry this command if its outcome is unknown.
    const fn retry_mode(&self) -> RetryMode {
        // The other commands already identify the object that they change, or their key.
        let draws_a_key = matches!(
            self,
            Self::Run(run::RunCommand::Create { .. })
                | Self::Lease(lease::LeaseCommand::Acquire { .. })
                | Self::Approval(approval::ApprovalCommand::Allow { .. })
                | Self::Token(token::TokenCommand::Create { .. })
        );
        if draws_a_key { RetryMode::WithItsKey } else { RetryMode::AsTyped }
    }
}

fn definition() -> clap::Command {
    help::arrange(Cli::command())
}

/// Parses the command line, runs the command and returns its exit code.
#[must_use]
pub fn main() -> ExitCode {
    // Parsing the arguments would already touch several huge pages.
    if std::env::args_os().nth(1).is_some_and(|command| command == "serve" || command == "gateway") {
        crate::node::defer_huge_pages();
    }
    if let [_, command, workspace] = &Vec::from_iter(std::env::args_os())[..]
        && command == init::COMMAND
    {
        return init::run(workspace.as_ref()).map_or_else(
            |error| Failure::local("failed to confine the command", error).report(RetryMode::AsTyped),
            |()| ExitCode::SUCCESS,
        );
    }
    init_log();
    let cli = match input::flags::parse::<Cli>(definition()) {
        Ok(cli) => cli,
        Err(code) => return code,
    };
    let retry_mode = cli.command.retry_mode();
    let code = execute(cli).unwrap_or_else(|failure| failure.report(retry_mode));
    if shared::signals::was_asked_to_end() {
        crate::stderr::shorten_exit();
    }
    crate::stderr::flush();
    shared::signals::repeat_interrupt();
    code
}

/// Logs go to standard error. `RINGFENCE_LOG` takes the directives of tracing's filter.
fn init_log() {
    // openraft warns about every failed RPC; the transport logs peer outages instead. Its `raft_inner` reports each call
    // that meets a stopped Raft, which is normal in a shutdown. The node itself reports why Raft has stopped.
    let filter = std::env::var("RINGFENCE_LOG")
        .ok()
        .filter(|filter| !filter.trim().is_empty())
        .and_then(|filter| {
            tracing_subscriber::EnvFilter::try_new(filter.trim())
                .inspect_err(|error| output::note(&format!("note: ignoring RINGFENCE_LOG: {error}")))
                .ok()
        })
        .unwrap_or_else(|| {
            tracing_subscriber::EnvFilter::new(
                "info,openraft=error,openraft::raft::raft_inner=off,ringfence_client=warn",
            )
        });
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| output::Log).with_ansi(false).init();
}

fn execute(mut cli: Cli) -> Result<ExitCode, Failure> {
    cli.target.discover();
    let has_ca = cli.target.ca_path().is_some();
    dispatch(cli).map_err(|failure| if has_ca { failure } else { failure.without_ca_file() })
}

fn dispatch(cli: Cli) -> Result<ExitCode, Failure> {
    let Cli { target, output, command } = cli;
    match command {
        Command::Serve(args) => serve::run(&args),
        Command::Up(args) => block_on(up::run(args)),
        Command::Demo(args) => block_on(demo::run(args)),
        Command::Ui(args) => block_on(ui::run(args, &target, output)),
        Command::DemoFleet(args) => block_on(demo::fleet::run(args, &target)),
        Command::DemoTarget(args) => block_on(demo::target::run(args, &target)),
        Command::DemoAgent(args) => block_on(demo::agent(args, &target)),
        Command::Supervise(args) => block_on(exec::supervise(args, &target)),
        Command::Exec(args) => block_on(exec::run(args.into_job(&target)?, &target)),
        Command::Run(command) => block_on(run::run(command, &target, output)),
        Command::Lease(command) => block_on(lease::run(command, &target, output)),
        Command::Gateway(args) => block_on(gateway::run(args, &target, output)),
        Command::Plan(args) => block_on(plan::run(args, &target, output)),
        Command::Op(command) => block_on(op::run(command, &target, output)),
        Command::Approval(command) => block_on(approval::run(command, &target, output)),
        Command::Policy(command) => block_on(policy::run(command, &target, output)),
        Command::Collide(args) => block_on(collide::run(args, &target, output)),
        Command::Adoption(args) => adoption::run(&args, output),
        #[cfg(feature = "mcp")]
        Command::Mcp(args) => {
            let runtime = runtime()?;
            let code = runtime.block_on(mcp::run(args, &target));
            // A read of standard input cannot be interrupted, and must not delay the exit after a signal.
            runtime.shutdown_background();
            // A host need not read the log of its server.
            crate::stderr::shorten_exit();
            code
        }
        Command::Watch(args) => block_on(watch::run(args, &target, output)),
        Command::Token(command) => block_on(token::run(command, &target, output)),
        Command::Resource(command) => block_on(resource::run(command, &target, output)),
        Command::Audit(command) => block_on(audit::run(command, &target, output)),
        Command::Tenant(command) => block_on(tenant::run(command, &target, output)),
        Command::Doctor(_) => block_on(doctor::run(&target, output)),
        Command::Health(args) => block_on(health::run(args, &target)),
        Command::Completions(args) => manual::completions(&args),
        Command::Man(args) => manual::man(&args),
        Command::Cluster(command) => block_on(cluster::run(command, &target, output)),
    }
}

fn block_on(work: impl Future<Output = Result<ExitCode, Failure>>) -> Result<ExitCode, Failure> {
    runtime()?.block_on(work)
}

fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Failure::local("failed to start the async runtime", error))
}
