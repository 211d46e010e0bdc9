//! The entry point of the command line, and the commands that need code of the node.
mod help;
pub(crate) mod operate;
mod up;

use clap::{CommandFactory, Parser, Subcommand};
use operate::{cluster, doctor, health, manual, serve};
use ringfence_cli::{
    block_on,
    shared::{
        connection::ConnectionArgs, failure::Failure, input, output, report::RetryMode, show::Output, signals,
    },
};
use ringfence_exec::confine::init;
use ringfence_process::stderr;
use std::process::ExitCode;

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
  ringfence gateway add git --global        # protect your repositories on the host of `origin`
  ringfence exec -- git push                # run a command through the gateway
  ringfence up                              # or start a three-node cluster for this directory
  ringfence ui                              # print a sign-in link for the web console
  ringfence job assign ship-7 --scope orders/7
  ringfence demo                            # see a stale holder rejected, a failover and an approval

A duration needs its unit: 500ms, 30s, 5m, 1h.
Exit codes: 0 success, 1 failure, 2 usage, 3 conflict or stale, 4 not allowed, 5 no leader or unreachable.
RINGFENCE_LOG sets the log filter, such as `debug`.";

#[derive(Debug, Subcommand)]
enum Command {
    Serve(serve::ServeArgs),
    Up(up::args::UpArgs),
    Down(up::down::DownArgs),
    #[command(flatten)]
    Client(Box<ringfence_cli::Command>),
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    Doctor(doctor::DoctorArgs),
    Health(health::HealthArgs),
    Completions(manual::CompletionsArgs),
    Man(manual::ManArgs),
}

fn definition() -> clap::Command {
    help::arrange(Cli::command())
}

/// Parses the command line, runs the command and returns its exit code.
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
    if std::env::args_os().skip(1).eq(ringfence_cli::shared::global::BACKGROUND) {
        ringfence_exec::process::detach();
    }
    init_log();
    let mut cli = match input::flags::parse::<Cli>(definition()) {
        Ok(cli) => cli,
        Err(code) => return code,
    };
    let retry_mode =
        if let Command::Client(command) = &cli.command { command.retry_mode() } else { RetryMode::AsTyped };
    cli.target.discover();
    let target = cli.target.clone();
    let code = execute(cli).unwrap_or_else(|failure| failure.report_named(retry_mode, &target));
    if signals::was_asked_to_end() {
        stderr::shorten_exit();
    }
    stderr::flush();
    signals::repeat_interrupt();
    code
}

/// Logs go to standard error. `RINGFENCE_LOG` takes the directives of tracing's filter.
fn init_log() {
    // openraft warns about every failed RPC; the transport logs peer outages instead. Its `raft_inner` reports each call
    // that meets a stopped Raft, which is normal in a shutdown. The node itself reports why Raft has stopped. A command
    // prints its own note about a freeze.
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
                "info,openraft=error,openraft::raft::raft_inner=off,ringfence_client=warn,ringfence_client::hold::freeze=off",
            )
        });
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| output::Log).with_ansi(false).init();
}

fn execute(cli: Cli) -> Result<ExitCode, Failure> {
    let has_ca = cli.target.ca_path().is_some();
    dispatch(cli).map_err(|failure| if has_ca { failure } else { failure.without_ca_file() })
}

fn dispatch(cli: Cli) -> Result<ExitCode, Failure> {
    let Cli { target, output, command } = cli;
    match command {
        Command::Client(command) => command.run(&target, output),
        Command::Serve(args) => serve::run(&args),
        Command::Up(args) => block_on(up::run(args)),
        Command::Down(_) => up::down::run(&target),
        Command::Doctor(_) => block_on(doctor::run(&target, output)),
        Command::Health(args) => block_on(health::run(args, &target)),
        Command::Completions(args) => manual::completions(&args),
        Command::Man(args) => manual::man(&args),
        Command::Cluster(command) => block_on(cluster::run(command, &target, output)),
    }
}
