//! `ringfence mcp`: the tools of MCP upstreams and ringfence's own, over standard input and output.
use super::{exec::args::gateway_url, own_run, run_file};
use crate::shared::{
    connection::{self, ConnectionArgs},
    failure::Failure,
    input::flags,
    output,
    signals::signal_exit_code,
};
use clap::Args;
use ringfence_client::{
    Client, OperationFilter,
    agent::{Agent, IntentStore},
};
use ringfence_exec::{Gateway, RelayOptions, relay};
use ringfence_protocol::{OperationState, Reason, Role, Scope, api::Run, gateway::OperationKind};
use std::{path::PathBuf, process::ExitCode};
use tokio::io::{stdin, stdout};

const PIPE_BYTES: usize = 64 << 10;
const NEEDS_RUN: &str = "with --intent-store, the MCP server requires a run credential or a profile; set RINGFENCE_TOKEN \
    to a credential from `ringfence run create`, or unset it and set --cluster-dir";
const NO_TOOLS: &str = "there would be no tools; set --gateway for the tools of its MCP upstreams (or start the cluster \
    with `ringfence up --gateway FILE`), or --intent-store for the lease and operation tools";

/// Serve MCP tools over standard input and output: those of a gateway's MCP upstreams, and leases and operations.
///
/// Joins the run in RINGFENCE_TOKEN, or creates a run that ends when the host closes standard input.
#[derive(Debug, Args)]
#[command(after_help = "Examples of the command in a host's configuration:
  ringfence mcp --cluster-dir /srv/ringfence-data --upstream notes
  RINGFENCE_URL=http://127.0.0.1:7101 RINGFENCE_TOKEN=<run credential> ringfence mcp --intent-store DIR

DIR stores the idempotency key of each request. Use the same directory and run to continue a task after a crash.")]
pub(crate) struct McpArgs {
    /// Directory of this task's intent store, created if missing. Adds the lease and operation tools.
    #[arg(long, visible_alias = "notebook", value_name = "DIR", env = "RINGFENCE_NOTEBOOK")]
    intent_store: Option<PathBuf>,
    /// URL of a gateway. Adds the tools of its MCP upstreams, and with --intent-store also `http_request`, `ssh_exec`
    /// and `list_routes`. Default: the content of gateway.url in the cluster directory or profile.
    #[arg(long, value_name = "URL", env = "RINGFENCE_GATEWAY_URL")]
    gateway: Option<String>,
    /// CA certificates (PEM) of an `https://` gateway. Default: those of the system.
    #[arg(long, value_name = "FILE", env = "RINGFENCE_GATEWAY_CA_FILE")]
    gateway_ca_file: Option<PathBuf>,
    /// MCP upstream whose tools to offer; may be repeated. Default: all.
    #[arg(long, value_name = "NAME")]
    upstream: Vec<String>,
    /// Scope that a new run may read and write; may be repeated. Default: any.
    #[arg(long, value_name = "SCOPE", value_parser = flags::explained::<Scope>)]
    allow: Vec<Scope>,
    /// Name of a new run. Default: mcp.
    #[arg(long)]
    name: Option<Reason>,
    /// File that keeps the new run's credential, so that later processes join the run and none ends it. Needed if the
    /// host starts this command for each call. Give each agent its own file.
    #[arg(long, value_name = "FILE")]
    run_file: Option<PathBuf>,
}

impl McpArgs {
    fn check(&self, target: &ConnectionArgs) -> Result<(), Failure> {
        let is_joining = target.token.as_deref().and_then(ringfence_mcp::run_of).is_some();
        let problem = if self.intent_store.is_some()
            && !is_joining
            && (target.token.is_some() || target.dir.is_none())
        {
            NEEDS_RUN
        } else if self.gateway.is_none() && (self.intent_store.is_none() || !self.upstream.is_empty()) {
            NO_TOOLS
        } else if is_joining && !(self.allow.is_empty() && self.name.is_none() && self.run_file.is_none()) {
            "--allow, --name and --run-file describe a new run; remove them, or use a profile instead"
        } else {
            return Ok(());
        };
        Err(Failure::Usage(problem.to_owned()))
    }
}

pub(crate) async fn run(mut args: McpArgs, target: &ConnectionArgs) -> Result<ExitCode, Failure> {
    args.gateway = gateway_url(args.gateway.take(), target)?;
    // A wrong directory would otherwise be reported as a missing gateway.
    target.urls()?;
    args.check(target)?;
    let caller = target.client(Role::Orchestrator)?;
    if let Some(credential) = target.token.as_deref().filter(|_| target.has_run_credential()) {
        return serve(args, target, &caller, flags::token(credential)).await;
    }
    let name = args.name.clone().unwrap_or_else(|| Reason::shortened("mcp"));
    if let Some(file) = &args.run_file {
        let credential = run_file::credential(&caller, file, name, &args.allow).await?;
        return serve(args, target, &caller, &credential).await;
    }
    let mut signals = crate::shared::signals::listen()?;
    let run = own_run::create(&caller, name, &args.allow, None).await?;
    let code = tokio::select! {
        code = serve(args, target, &caller, run.token.as_deref().unwrap_or_default()) => code,
        signal = signals.next() => Ok(signal_exit_code(signal)),
        never = own_run::keep(&caller, Some(&run), false) => match never {},
    };
    withdraw_approvals(&caller, &run).await;
    own_run::end(&caller, &run).await;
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
    caller: &Client,
    credential: &str,
) -> Result<ExitCode, Failure> {
    let ca = args.gateway_ca_file;
    ca.as_deref().filter(|file| !file.exists()).map(connection::read).transpose()?;
    let has_transient_run = args.run_file.is_none() && !target.has_run_credential();
    let mut options = RelayOptions {
        upstreams: args.upstream,
        reserved: Vec::new(),
        has_transient_run,
        notify: output::note,
    };
    let further_ca = ca.clone().or_else(|| target.ca_path());
    let upstreams = args.gateway.as_deref().map(|url| Gateway::new(url, credential, further_ca.as_deref()));
    let Some(directory) = args.intent_store else {
        let gateway = upstreams.expect("checked with the options")?;
        return finished(relay(gateway, options, Box::new(stdin()), Box::new(stdout()), None).await);
    };
    let run = ringfence_mcp::run_of(credential).ok_or_else(|| Failure::Usage(NEEDS_RUN.to_owned()))?;
    let client = caller
        .with_token(credential)
        .map_err(|error| Failure::local("failed to create the API client", error))?;
    let store = IntentStore::open(directory)
        .map_err(|error| Failure::local("failed to open the intent store (--intent-store)", error))?;
    let routes = args
        .gateway
        .map(|url| ringfence_mcp::Gateway::with_ca_file(url.trim(), credential, ca.as_deref()))
        .transpose();
    let routes = routes.map_err(|error| Failure::Usage(format!("--gateway: {error}")))?;
    let agent = Agent::new(client, store);
    let Some(gateway) = upstreams.transpose()? else {
        return finished(ringfence_mcp::serve(agent, run, stdin(), stdout()).await);
    };
    options.reserved = ringfence_mcp::tool_names();
    let (local, own) = tokio::io::duplex(PIPE_BYTES);
    let (from_relay, to_relay) = tokio::io::split(own);
    let (served, _) = tokio::try_join!(
        async { finished(ringfence_mcp::serve_with_gateway(agent, run, routes, from_relay, to_relay).await) },
        async { finished(relay(gateway, options, Box::new(stdin()), Box::new(stdout()), Some(local)).await) },
    )?;
    Ok(served)
}

fn finished(result: Result<(), impl ToString>) -> Result<ExitCode, Failure> {
    result.map(|()| ExitCode::SUCCESS).map_err(|error| Failure::Local(error.to_string()))
}
