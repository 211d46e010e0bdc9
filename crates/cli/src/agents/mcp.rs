//! `ringfence mcp`: the tools of a gateway's MCP upstreams, over standard input and output.
use super::{
    command_run::CommandRun,
    exec::args::gateway_url,
    own_run, run_file,
    shared_run::{Agent, SharedRun},
};
use crate::shared::{
    connection::{self, ConnectionArgs},
    failure::Failure,
    input::{flags, values},
    output,
    signals::signal_exit_code,
};
use clap::Args;
use ringfence_client::{Client, OperationFilter};
use ringfence_exec::{Gateway, RelayOptions, relay};
use ringfence_protocol::{OperationState, Reason, Role, Scope, api::Run, gateway::OperationKind};
use std::{path::PathBuf, process::ExitCode};
use tokio::io::{stdin, stdout};

const NO_GATEWAY: &str = "there would be no tools; set --gateway for the tools of its MCP upstreams, or start the cluster \
    with `ringfence up --gateway FILE`";

/// Serve the tools of a gateway's MCP upstreams over standard input and output.
///
/// Joins the run in RINGFENCE_TOKEN, or the shared run of --name. Otherwise it creates a run that ends when the host
/// closes standard input.
#[derive(Debug, Args)]
#[command(after_help = "Example of the command in a host's configuration:
  ringfence mcp --cluster-dir /srv/ringfence-data --upstream notes")]
pub(crate) struct McpArgs {
    /// URL of the gateway. Default: the content of gateway.url in the cluster directory or profile.
    #[arg(long, value_name = "URL", env = "RINGFENCE_GATEWAY_URL")]
    gateway: Option<String>,
    /// CA certificates (PEM) of an `https://` gateway. Default: those of the system.
    #[arg(long, value_name = "FILE", env = "RINGFENCE_GATEWAY_CA_FILE")]
    gateway_ca_file: Option<PathBuf>,
    /// MCP upstream whose tools to offer; may be repeated. Default: all.
    #[arg(long, value_name = "NAME")]
    upstream: Vec<String>,
    /// Scope that a new run may read and write; may be repeated. Default: any.
    #[arg(long, value_name = "SCOPE", value_parser = values::explained::<Scope>)]
    allow: Vec<Scope>,
    /// Name of the agent. Processes with the same --name and --allow share a run, one at a time, and one that finds it
    /// busy gets a further one, with the same reads and budgets. Default: the run is not shared, and is named mcp.
    #[arg(long)]
    name: Option<Reason>,
    /// File that keeps the new run's credential, so that later processes join the run and none ends it. Use it if the
    /// host starts this command for each call, and makes calls in parallel. Give each agent its own file.
    #[arg(long, value_name = "FILE")]
    run_file: Option<PathBuf>,
}

pub(crate) async fn run(mut args: McpArgs, target: &ConnectionArgs) -> Result<ExitCode, Failure> {
    let url = gateway_url(args.gateway.take(), target)?;
    // A wrong directory would otherwise be reported as a missing gateway.
    target.urls()?;
    let url = url.ok_or_else(|| Failure::Usage(NO_GATEWAY.to_owned()))?;
    let describes_run = !args.allow.is_empty() || args.name.is_some() || args.run_file.is_some();
    if describes_run && target.has_run_credential() {
        let problem =
            "--allow, --name and --run-file describe a new run; remove them, or use a profile instead";
        return Err(Failure::Usage(problem.to_owned()));
    }

    let caller = target.client(Role::Orchestrator)?;
    if let Some(credential) = target.token.as_deref().filter(|_| target.has_run_credential()) {
        return serve(args, target, &url, flags::token(credential), false).await;
    }
    let name = args.name.clone().unwrap_or_else(|| Reason::shortened("mcp"));
    if let Some(file) = &args.run_file {
        let credential = run_file::credential(&caller, file, name, &args.allow).await?;
        return serve(args, target, &url, &credential, false).await;
    }
    let mut signals = crate::shared::signals::listen()?;
    let shared = match args.name.clone().map(Agent::named) {
        Some(agent) => SharedRun::join(&caller, target, &agent, &args.allow).await?,
        None => None,
    };
    let run = match shared {
        Some(shared) => CommandRun::Shared(shared),
        None => CommandRun::Own(own_run::create(&caller, name, &args.allow, None).await?),
    };
    let (credential, is_own) = (run.run().token.as_deref(), matches!(run, CommandRun::Own(_)));
    let code = tokio::select! {
        code = serve(args, target, &url, credential.unwrap_or_default(), is_own) => code,
        signal = signals.next() => Ok(signal_exit_code(signal)),
        never = run.keep(&caller) => match never {},
    };
    if is_own {
        withdraw_approvals(&caller, run.run()).await;
    }
    run.leave(&caller).await;
    code
}

/// Cancels the calls that await approval, because no other run can send them.
async fn withdraw_approvals(caller: &Client, run: &Run) -> Option<()> {
    let holder = caller.with_token(run.token.as_deref()?).ok()?;
    let filter = OperationFilter {
        run: Some(run.id),
        state: Some(OperationState::AwaitingApproval),
        ..OperationFilter::default()
    };
    for operation in holder.api().operations(&filter).await.ok()?.body.items {
        // If this fails, the approval expires.
        if operation.kind() == OperationKind::Gateway {
            holder.api().cancel_operation(operation.id).await.ok();
        }
    }
    Some(())
}

async fn serve(
    args: McpArgs,
    target: &ConnectionArgs,
    url: &str,
    credential: &str,
    has_transient_run: bool,
) -> Result<ExitCode, Failure> {
    let ca = args.gateway_ca_file;
    ca.as_deref().filter(|file| !file.exists()).map(connection::read).transpose()?;
    let gateway = Gateway::new(url, credential, ca.or_else(|| target.ca_path()).as_deref())?;

    let options = RelayOptions { upstreams: args.upstream, has_transient_run, notify: output::note };
    let relayed = relay(gateway, options, Box::new(stdin()), Box::new(stdout())).await;
    relayed.map(|()| ExitCode::SUCCESS).map_err(|error| Failure::Local(error.to_string()))
}
