//! `ringfence mcp`: runs the MCP server over standard input and output.
use crate::cli::shared::{connection::ConnectionArgs, failure::Failure};
use clap::Args;
use ringfence_client::agent::{Agent, IntentStore};
use ringfence_protocol::Role;
use std::{path::PathBuf, process::ExitCode};
use tokio::io::{stdin, stdout};

/// Serve leases and operations as MCP tools over standard input and output.
#[derive(Debug, Args)]
#[command(
    after_help = "Configure the agent host to start this command with a run credential from `ringfence run create`:
  RINGFENCE_URL=http://127.0.0.1:7101 RINGFENCE_TOKEN=<run credential> ringfence mcp --intent-store DIR

DIR stores the idempotency key of each request. Use the same directory to resume a task after a crash."
)]
pub(crate) struct McpArgs {
    /// Directory of this task's intent store. Created if missing.
    #[arg(long, visible_alias = "notebook", value_name = "DIR", env = "RINGFENCE_NOTEBOOK")]
    intent_store: PathBuf,
    /// URL of a gateway. Adds the tools `http_request`, `ssh_exec` and `list_routes`.
    #[arg(long, value_name = "URL", env = "RINGFENCE_GATEWAY_URL")]
    gateway: Option<String>,
    /// CA certificates (PEM) of an `https://` gateway. Default: those of the system.
    #[arg(long, value_name = "FILE", env = "RINGFENCE_GATEWAY_CA_FILE")]
    gateway_ca_file: Option<PathBuf>,
}

pub(crate) async fn run(args: McpArgs, target: &ConnectionArgs) -> Result<ExitCode, Failure> {
    let run = target.token.as_deref().and_then(ringfence_mcp::run_of).ok_or_else(|| {
        Failure::Usage(
            "the MCP server requires a run credential; set RINGFENCE_TOKEN to one from `ringfence \
             run create`"
                .to_owned(),
        )
    })?;
    let client = target.client(Role::Orchestrator)?;
    let store = IntentStore::open(args.intent_store)
        .map_err(|error| Failure::local("failed to open the intent store (--intent-store)", error))?;
    let ca = args.gateway_ca_file.as_deref().map(crate::cli::shared::connection::read).transpose()?;
    let credential = crate::cli::shared::input::flags::token(target.token.as_deref().unwrap_or_default());
    let gateway = args
        .gateway
        .map(|url| ringfence_mcp::Gateway::new(&url, credential, ca.as_deref()))
        .transpose()
        .map_err(|error| Failure::Usage(format!("--gateway: {error}")))?;
    let served =
        ringfence_mcp::serve_with_gateway(Agent::new(client, store), run, gateway, stdin(), stdout()).await;
    served.map_err(|error| Failure::Local(error.to_string()))?;
    Ok(ExitCode::SUCCESS)
}
