//! `ringfence mcp`
use super::{failure::Failure, target::Target};
use clap::Args;
use ringfence_client::agent::{Agent, Notebook};
use ringfence_protocol::Role;
use std::{path::PathBuf, process::ExitCode};
use tokio::io::{stdin, stdout};

/// Serve leases and operations as tools for a model to an agent host, over standard input and output.
#[derive(Debug, Args)]
#[command(after_help = "An agent host starts it, with the credential of one run:
  RINGFENCE_URL=http://127.0.0.1:7101 RINGFENCE_TOKEN=<of `ringfence run create`> ringfence mcp --notebook DIR

The notebook keeps the key of everything that was asked for. Give a task that goes on after a crash the same folder.")]
pub(crate) struct McpArgs {
    /// A folder for this task: made if it isn't there.
    #[arg(long, visible_alias = "intent-store", value_name = "DIR", env = "RINGFENCE_NOTEBOOK")]
    notebook: PathBuf,
}

pub(crate) async fn run(args: McpArgs, target: &Target) -> Result<ExitCode, Failure> {
    let run = target.token.as_deref().and_then(ringfence_mcp::run_of).ok_or_else(|| {
        Failure::Usage(
            "a model gets the credential of one run, in RINGFENCE_TOKEN: `ringfence run create`".to_owned(),
        )
    })?;
    let client = target.client(Role::Orchestrator)?;
    let notebook =
        Notebook::open(args.notebook).map_err(|error| Failure::local("the notebook can't be used", error))?;
    let served = ringfence_mcp::serve(Agent::new(client, notebook), run, stdin(), stdout()).await;
    served.map_err(|error| Failure::Local(error.to_string()))?;
    Ok(ExitCode::SUCCESS)
}
