//! `ringfence gateway`
mod add;
pub(crate) mod address;
mod init;
pub mod pinned;
mod remove;
mod renewable;
pub mod starter_policies;
mod text;
mod tools;
mod working_directory;

use crate::{
    access::{freeze, policy},
    shared::{
        connection::ConnectionArgs,
        failure::Failure,
        gateway_store,
        global::Global,
        local::TOKEN_FILE,
        output,
        show::{Output, print_result},
        token_access,
    },
};
use clap::{Args, Subcommand};
use http::{HeaderName, HeaderValue};
use ringfence_client::Error;
use ringfence_gateway::{Server, Verdict};
use ringfence_protocol::{Reason, Role};
use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};
use text::print;
use tokio_util::sync::CancellationToken;

/// Protect HTTP APIs, SSH hosts and MCP servers that cannot embed the guard.
///
/// Without a subcommand, serves until SIGTERM or SIGINT. Requires a token with the role `gateway`. The configuration,
/// secrets and certificates are reloaded when they change.
#[derive(Debug, Args)]
pub(crate) struct GatewayArgs {
    /// Configuration file, TOML.
    #[arg(long, global = true, value_name = "FILE", default_value = crate::shared::local::DEFAULT_CONFIG)]
    config: PathBuf,
    /// Use your own configuration for all directories, in ~/.config/ringfence or below XDG_CONFIG_HOME. Any command that finds
    /// no nearer cluster then starts one for it in the background.
    #[arg(long, global = true, conflicts_with = "config")]
    global: bool,
    #[command(subcommand)]
    command: Option<GatewayCommand>,
}

#[derive(Debug, Subcommand)]
enum GatewayCommand {
    Add(Box<add::AddArgs>),
    /// Remove an upstream from the configuration, and delete its stored secret. Its rules stay in the policy.
    Remove {
        /// Name of the upstream.
        name: String,
    },
    Init(Box<init::InitArgs>),
    Check(CheckArgs),
    /// Compare the tools of an MCP upstream with the configuration, and print the digests to accept.
    ///
    /// Starts or connects to the server, and calls no tool.
    Tools {
        /// Name of the upstream.
        name: String,
    },
    /// Stop all new gateway calls of the tenant, and void its open approvals. `ringfence freeze` also stops all other writes.
    Freeze {
        /// Reason, shown to agents and recorded in the audit journal.
        #[arg(long, default_value = "emergency")]
        reason: Reason,
    },
    /// Lift the freeze of gateway calls. If there are several, lift each with `ringfence unfreeze NUMBER`.
    Unfreeze {
        /// Reason, recorded in the audit journal.
        #[arg(long, default_value = "lifted")]
        reason: Reason,
    },
    /// Show the freezes that stop the tenant's gateway calls.
    Status,
}

/// Validate the configuration, and optionally explain how a request would be handled, without sending it.
///
/// Without a request, it also starts the program of each MCP upstream, and tests the credential of each upstream that
/// has a preset or a `check_path`. A failure is an error if the upstream has a `check_path`, and otherwise a warning.
#[derive(Debug, Args)]
struct CheckArgs {
    /// HTTP method of the request.
    #[arg(requires = "path")]
    method: Option<String>,
    /// Path and query, starting with the upstream's name: /tracker/projects/ops/tickets
    path: Option<String>,
    /// Request body. The default content type is JSON.
    #[arg(long, requires = "path")]
    body: Option<String>,
    /// Request header. May be repeated.
    #[arg(long, value_name = "NAME: VALUE", value_parser = super::collide::header, requires = "path")]
    header: Vec<(HeaderName, HeaderValue)>,
    /// Policy file to check against the upstreams; `-` for standard input. With a request, shows the rules that it meets.
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    /// Do not test credentials against the upstreams.
    #[arg(long)]
    offline: bool,
}

pub(crate) async fn run(
    mut args: GatewayArgs,
    connection: &ConnectionArgs,
    how: Output,
) -> Result<ExitCode, Failure> {
    let mut connection = connection.clone();
    if args.global {
        let Global { config, dir } = Global::paths()?;
        args.config = config;
        connection =
            ConnectionArgs { dir: Some(dir), is_global: true, url: Vec::new(), token: None, ..connection };
    }
    let connection = &connection;

    if args.config == Path::new(crate::shared::local::DEFAULT_CONFIG) && !args.config.exists() {
        args.config = gateway_store::nearest_config().unwrap_or(args.config);
    }
    match args.command {
        Some(GatewayCommand::Add(new)) => return add::run(*new, &args.config, args.global, connection).await,
        Some(GatewayCommand::Remove { name }) => remove::run(&name, &args.config, args.global),
        None => serve(&args.config, connection).await,
        Some(GatewayCommand::Init(args)) => print(init::for_output(&init::run(&args).await?).trim_end()),
        Some(GatewayCommand::Tools { name }) => tools::run(&args.config, &name, how).await,
        Some(GatewayCommand::Check(request)) => check(&args.config, request, how).await,
        Some(GatewayCommand::Freeze { reason }) => freeze::gateway::freeze(reason, connection, how).await,
        Some(GatewayCommand::Unfreeze { reason }) => freeze::gateway::unfreeze(reason, connection, how).await,
        Some(GatewayCommand::Status) => freeze::gateway::status(connection, how).await,
    }
    .map(|()| ExitCode::SUCCESS)
}

fn client(connection: &ConnectionArgs) -> Result<ringfence_client::Client, Failure> {
    let (None, Some(dir)) = (&connection.token, &connection.dir) else {
        return connection.client(Role::Target);
    };
    token_access::check(dir)?;
    let file = dir.join(TOKEN_FILE);
    let token = ringfence_input::file::read_config(&file).map_err(|error| {
        Failure::Usage(format!(
            "failed to read {}, which `ringfence up` or `ringfence tenant create` writes: {error}",
            file.display()
        ))
    })?;
    connection.client_following(&token, file)
}

async fn serve(file: &Path, connection: &ConnectionArgs) -> Result<(), Failure> {
    ringfence_process::service::begin()
        .map_err(|error| Failure::local("failed to install signal handlers", error))?;
    let load = || Ok((ringfence_gateway::check(file)?.load_proxy()?, client(connection)?));
    let (proxy, client) = load().map_err(Failure::permanent)?;
    let mut signals = crate::shared::signals::listen()?;
    let _traces = ringfence_trace::init("ringfence-gateway", proxy.as_ref()).map_err(Failure::Usage)?;
    let access = ringfence_gateway::ClusterAccess { urls: connection.urls()?, ca_file: connection.ca_path() };
    let server = Server::bind(file, client).await?.reporting(access);
    ringfence_process::service::ready();
    output::announce(&server.announcement());
    let stop = CancellationToken::new();
    // SIGHUP conventionally means reload, which happens by itself.
    let on_signal = async {
        while signals.next().await.signal == rustix::process::Signal::HUP {}
        stop.cancel();
    };
    tokio::join!(server.run(stop.clone()), on_signal);
    Ok(())
}

async fn check(file: &Path, args: CheckArgs, how: Output) -> Result<(), Failure> {
    let config = ringfence_gateway::check(file)?;
    let mut warnings = config.warnings();
    if args.method.is_none() {
        warnings.extend(ringfence_gateway::rehearse(file).await?);
    }
    let (mut failed, mut errors) = (Vec::new(), Vec::new());
    if args.method.is_none() && !args.offline {
        for (name, is_required, verdict) in ringfence_gateway::test_credentials(&config).await {
            let (Verdict::Failed(cause) | Verdict::Unconfirmed(cause)) = &verdict else { continue };
            let has_failed = matches!(verdict, Verdict::Failed(_));
            // Scripts check a configuration with dummy secrets, or without a network.
            let list = if has_failed && is_required { &mut errors } else { &mut warnings };
            list.push(format!("upstreams.{name}: {cause}"));
            failed.extend(has_failed.then_some(name));
        }
    }
    warnings.iter().for_each(|warning| output::note(&format!("warning: {warning}")));
    if !errors.is_empty() {
        return Err(Failure::Local(errors.join("\nerror: ")));
    }
    let policy = args.policy.as_deref().map(policy::file::PolicyFile::read).transpose()?;
    policy.iter().try_for_each(|file| file.review(&config.presets()))?;
    let (Some(method), Some(path)) = (args.method, args.path) else {
        let mut result = serde_json::json!({"valid": true});
        if !failed.is_empty() {
            result["failed_upstreams"] = failed.clone().into();
        }
        if !warnings.is_empty() {
            result["warnings"] = warnings.into();
        }
        let state = if failed.is_empty() {
            "is valid".to_owned()
        } else {
            format!("can be loaded, but the test of `{}` failed", failed.join("`, `"))
        };
        return print_result(how, &result, || format!("{} {state}", file.display()));
    };
    let request = http::Request::builder()
        .method(method.to_uppercase().as_str())
        .uri(path)
        .header("content-type", "application/json")
        .body(args.body.unwrap_or_default().into());
    let mut request = request.map_err(|error| Failure::Usage(format!("invalid method or path: {error}")))?;
    request.headers_mut().extend(args.header.into_iter().collect::<http::HeaderMap>());
    let (mut plan, claim) = ringfence_gateway::explain_claim(&config, request)
        .map_err(|problem| Error::Refused { problem: Box::new(problem), unanswered: None })?;
    if let Some((file, claim)) = policy.zip(claim) {
        plan["policy"] = policy::describe_claim(&file.policies, &claim)?.into();
    }
    let line = |(name, value): (&String, &serde_json::Value)| {
        format!("{name}: {}", value.as_str().map_or_else(|| value.to_string(), output::escape))
    };
    print_result(how, &plan, || {
        plan.as_object().into_iter().flatten().map(line).collect::<Vec<_>>().join("\n")
    })
}
