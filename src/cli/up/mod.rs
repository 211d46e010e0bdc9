//! `ringfence up`: runs a local cluster with one process per node.
pub(super) mod args;
mod background;
mod directory;
pub(crate) mod down;
pub(crate) mod gateway;
mod layout;
mod members;
mod nodes;
mod restore;
mod sample;

pub(in crate::cli) use restore::ClusterDirectory;

use crate::{clock, storage::lock::DirectoryLock};
use args::UpArgs;
use directory::{check_count, locked, open_directory};
use layout::Layout;
use members::READY_TIMEOUT;
use nodes::{Nodes, POLL};
use ringfence_cli::{
    services::gateway::starter_policies,
    shared::{
        discovery::{DEFAULT_DIR, local_clusters},
        failure::Failure,
        gateway_store,
        global::Global,
        local::{ClusterFile, URL_FILE, write_cluster_file},
        output, pid_file,
    },
};
use ringfence_client::Client;
use ringfence_protocol::{ErrorCode, Name, Role, api::CreateToken};
use std::{collections::BTreeMap, fs, path::Path, process::ExitCode};

/// Runs the cluster until interrupted.
///
/// # Errors
/// Stops the nodes that were started, then returns the [`Failure`].
pub(crate) async fn run(mut args: UpArgs) -> Result<ExitCode, Failure> {
    ringfence_process::stderr::never_block(ringfence_process::stderr::Timeouts::SERVER);
    if args.background {
        let Global { config, dir } = Global::paths()?;
        (args.dir, args.gateway) = (dir, Some(config));
    }
    args.discover();
    let mut gateway = gateway::LocalGateway::new(args.gateway.clone())?;
    check_count(args.nodes)?;
    let dir = open_directory(&args.dir)?;
    // `down` waits for the PID file, so the directory is unlocked first.
    let _locks = (
        DirectoryLock::acquire(&dir).map_err(|error| locked(&error))?,
        pid_file::create(&dir).map_err(|error| Failure::local("failed to write up.pid", error))?,
    );
    if let Some(config) = args.gateway.as_ref().filter(|_| args.background) {
        gateway.address = background::prepare(&dir, config).await?;
    }
    let sample = if args.sample { Some(sample::start(&dir).await?) } else { None };
    if let Some((_, config)) = &sample {
        gateway = gateway::LocalGateway::new(Some(config.clone()))?;
    }
    let layout = Layout::open(&dir, args.nodes, args.port, true)?;
    ignore_in_git(&dir)?;
    let configs = layout
        .write_configs(&dir)
        .map_err(|error| Failure::local("failed to write the node configuration files", error))?;
    let mut signals = ringfence_cli::shared::signals::listen()?;
    let known = if dir.join(ringfence_cli::shared::local::CLUSTER_FILE).exists() {
        Some(ClusterFile::read(&dir)?)
    } else {
        None
    };
    let mut nodes = Nodes::start(members::to_start(&dir, configs)?, known.is_none(), &args)?;
    let outcome = tokio::select! {
        // Cancel safe: the nodes are stopped below, and the next start resumes from the state on disk.
        _ = signals.next() => Ok(()),
        outcome = serve(&dir, &mut nodes, known, &gateway, args.background) => outcome,
        never = background::limit_logs(&dir), if args.background => match never {},
    };
    if args.background {
        fs::remove_file(dir.join(URL_FILE)).ok();
    }
    gateway.stop().await;
    nodes.stop().await;
    outcome.map(|()| ExitCode::SUCCESS)
}

/// Keeps `git add` from committing the cluster's tokens. A directory of another name may also have the user's files.
fn ignore_in_git(dir: &Path) -> Result<(), Failure> {
    let file = dir.join(".gitignore");
    if !dir.ends_with(DEFAULT_DIR) || file.exists() {
        return Ok(());
    }
    fs::write(&file, "*\n")
        .map_err(|error| Failure::local(&format!("failed to write {}", file.display()), error))
}

async fn serve(
    dir: &Path,
    nodes: &mut Nodes,
    known: Option<ClusterFile>,
    gateway: &gateway::LocalGateway,
    is_background: bool,
) -> Result<(), Failure> {
    let operator = layout::operator_token(dir)?;
    let urls: Vec<String> = nodes.list().into_iter().map(|node| node.api).collect();
    let client = Client::new(urls, &operator)
        .map_err(|error| Failure::local("failed to create the API client", error))?;
    let status = members::until_complete(dir, &client, nodes).await?;
    wait_until_ready(&client).await?;
    let urls: Vec<&str> = status.nodes.iter().map(|node| node.api.as_str()).collect();
    let mut saved = match known {
        Some(known) if tokens_are_valid(&client, &known).await => known.tokens,
        Some(_) | None => BTreeMap::new(),
    };
    saved.insert(Role::Operator, operator);
    let tokens = complete_tokens(&client, saved).await?;
    let file = ClusterFile {
        format: ringfence_protocol::format::V1,
        cluster: status.cluster,
        nodes: nodes.list(),
        tokens,
    };
    write_cluster_file(dir, &file).map_err(|error| Failure::local("failed to write cluster.json", error))?;
    if let Some(config) = &gateway.config {
        starter_policies::install_policies(&gateway_store::secrets_of(config), dir).await?;
    } else if let Ok(earlier) = fs::read_to_string(dir.join(ringfence_exec::confine::GATEWAY_PATH_FILE)) {
        output::note(&format!(
            "note: no gateway is started, although this cluster last had one with {earlier}"
        ));
    }
    let server = gateway.bind(dir, &client).await?;
    if let Some(url) = urls.first() {
        let is_nearest = local_clusters().next().is_some_and(|nearest| nearest == dir);
        let option = if is_nearest { String::new() } else { format!(" --cluster-dir {}", dir.display()) };
        output::note(&format!("The console is at {url}/ui. For a sign-in link, run: ringfence ui{option}"));
    }
    output::announce(&format!("ready {}", urls.join(",")));
    if let Some(server) = server {
        gateway.start(server);
    }
    if is_background {
        return Err(Failure::Local(format!("the node exited: {}", nodes.next_exit().await.1)));
    }
    nodes.watch().await;
    Ok(())
}

/// Waits until a node serves clients. A cluster with old data first has to raise its feature level.
async fn wait_until_ready(client: &Client) -> Result<(), Failure> {
    let started = clock::monotonic();
    loop {
        match client.readyz().await {
            Ok(_) => return Ok(()),
            Err(error) if started.elapsed() > READY_TIMEOUT => return Err(error.into()),
            Err(_) => tokio::time::sleep(POLL).await,
        }
    }
}

/// Returns whether the saved tokens are still valid. A cluster restored from an older backup rejects them.
async fn tokens_are_valid(client: &Client, known: &ClusterFile) -> bool {
    let Some(admin) = known.token(Role::Admin) else { return false };
    let Ok(client) = client.with_token(&admin) else { return false };
    let refusal = client.cluster().await.err().and_then(|error| error.code());
    !matches!(refusal, Some(ErrorCode::Unauthenticated | ErrorCode::CredentialRevoked))
}

/// Creates a token in the `default` tenant for each role that lacks one. The admin creates all but its own.
async fn complete_tokens(
    client: &Client,
    mut tokens: BTreeMap<Role, String>,
) -> Result<BTreeMap<Role, String>, Failure> {
    for role in Role::ALL {
        if tokens.contains_key(&role) {
            continue;
        }
        let creator = tokens.get(&Role::Admin).unwrap_or(&tokens[&Role::Operator]);
        let creator = client
            .with_token(creator)
            .map_err(|error| Failure::local("failed to create the API client", error))?;
        match make_token(&creator, role).await {
            Ok(token) => drop(tokens.insert(role, token)),
            // The cluster holds a feature level that lacks the role. A later start adds the token.
            Err(error) if error.code() == Some(ErrorCode::InvalidTransition) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(tokens)
}

async fn make_token(client: &Client, role: Role) -> Result<String, ringfence_client::Error> {
    // Self-approval is forbidden, so the approver needs a different name.
    let name = if role == Role::Approver { "local-approver" } else { "local" };
    let name: Name = name.parse().expect("a name");
    let tenant = Some("default".parse().expect("a tenant"));
    let made = client.api().create_token(&CreateToken::new(name, role.into(), tenant), None).await?;
    Ok(made.body.secret.expect("a token created without a key has its secret"))
}
