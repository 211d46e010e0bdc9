//! `ringfence up`: runs a local cluster with one process per node.
mod background;
pub(crate) mod down;
pub(crate) mod gateway;
mod layout;
mod members;
mod nodes;
mod restore;
mod sample;

pub(in crate::cli) use restore::ClusterDirectory;

use crate::{
    clock,
    storage::lock::{DirectoryLock, LockError},
};
use clap::Args;
use layout::Layout;
use nodes::Nodes;
use ringfence_cli::{
    services::gateway::store,
    shared::{
        discovery::{DEFAULT_DIR, local_clusters},
        failure::Failure,
        global::Global,
        local::{ClusterFile, URL_FILE, write_cluster_file},
        output, pid_file,
    },
};
use ringfence_client::Client;
use ringfence_protocol::{
    ErrorCode, Name, Role,
    api::{ClusterStatus, CreateToken},
};
use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

/// Maximum time to wait for a leader, and then for a node to be ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the remaining nodes may take to elect a leader before an exited node is reported.
const EXIT_GRACE: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(20);

/// Run a local cluster, with one process per node, until interrupted.
///
/// Prints `ready` and the node URLs once a leader is elected. DIR/cluster.json then contains a token for each
/// role and the node PIDs. Reusing DIR restarts the same cluster, even after a crash.
///
/// A node that exits is reported but not restarted. If this process is killed with SIGKILL, the nodes keep
/// running; stop them using the PIDs in cluster.json.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence up
  ringfence up --port 0 --dir /tmp/try
  RINGFENCE_DIR=/tmp/try ringfence cluster status  # in another terminal, after `ready`")]
pub(crate) struct UpArgs {
    /// Number of nodes, 1 to 9; use an odd number. Default: 3, or the size of the existing cluster.
    #[arg(long)]
    nodes: Option<u16>,
    /// Directory for the cluster's data, keys and logs. Reuse it to restart the same cluster.
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
    /// API port of the first node, or 0 to pick free ports. Further nodes use consecutive ports, and peer
    /// ports are 100 higher. An existing cluster keeps its ports. Default: 7101.
    #[arg(long)]
    port: Option<u16>,
    /// Keep the cluster's data at this level during an upgrade, so that the upgrade can be rolled back.
    /// Default: the newest level.
    #[arg(long, env = "RINGFENCE_CLUSTER_MAX_FEATURE_LEVEL", value_name = "LEVEL", value_parser = parse_level)]
    max_feature_level: Option<u32>,
    /// Also run a gateway with this configuration file. `ringfence exec` then finds it in DIR. Default: without --dir,
    /// the nearest gateway.toml on which you have run `ringfence gateway add`.
    #[arg(long, value_name = "FILE")]
    gateway: Option<PathBuf>,
    /// Also run a gateway in front of a sample store, which commands under `ringfence exec` reach at `notes.test`.
    #[arg(long, conflicts_with = "gateway")]
    sample: bool,
    /// Run the cluster of `gateway add --global`.
    #[arg(long, hide = true)]
    background: bool,
}

fn parse_level(text: &str) -> Result<u32, String> {
    let level = text.parse().map_err(|_| "expected a whole number")?;
    crate::config::check_max_feature_level(level).map(|()| level)
}

impl UpArgs {
    /// Selects the configuration of `gateway add`, and the cluster beside it. A cluster in another directory, such
    /// as that of a test, gets no real upstreams.
    fn discover(&mut self) {
        if self.dir != Path::new(DEFAULT_DIR) {
            return;
        }
        if self.gateway.is_none() && !self.sample {
            let is_here = |file: &PathBuf| file.parent() == std::env::current_dir().ok().as_deref();
            self.gateway = store::nearest_config().filter(|file| !self.dir.exists() || is_here(file));
            if let Some(file) = &self.gateway {
                self.dir = file.with_file_name(DEFAULT_DIR);
                return output::note(&format!("The gateway uses {}.", file.display()));
            }
            if Path::new(store::DEFAULT_CONFIG).exists() {
                output::note(
                    "note: gateway.toml is not used, because `gateway add` did not write it at this path; if you trust it, add --gateway gateway.toml",
                );
            }
        }
        if let Some(other) = local_clusters().next().filter(|_| !self.dir.exists()) {
            output::note(&format!(
                "note: this is a new cluster; to start the one above, add --dir {}",
                other.display()
            ));
        }
    }
}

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

fn check_count(nodes: Option<u16>) -> Result<(), Failure> {
    if nodes.is_some_and(|nodes| !(1..=9).contains(&nodes)) {
        return Err(Failure::Usage("--nodes must be from 1 to 9".to_owned()));
    }
    Ok(())
}

fn locked(error: &LockError) -> Failure {
    Failure::Local(match error {
        LockError::InUse { directory } => format!(
            "another `ringfence up` is running in {0}; use its cluster (RINGFENCE_DIR={0}), stop \
             it, or choose another --dir",
            directory.display()
        ),
        LockError::Io { .. } => error.to_string(),
    })
}

fn open_directory(dir: &Path) -> Result<PathBuf, Failure> {
    let failed = |error| Failure::local(&format!("failed to open directory {}", dir.display()), error);
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
    fs::canonicalize(dir).map_err(failed)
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
        store::install_policies(&store::secrets_of(config), dir).await?;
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

/// Waits until the cluster reports a leader. Fails on timeout or if a node exits.
async fn wait_for_leader(client: &Client, nodes: &mut Nodes) -> Result<ClusterStatus, Failure> {
    let started = clock::monotonic();
    loop {
        // A node that exited may have been removed, which only a leader can confirm.
        if started.elapsed() > EXIT_GRACE {
            nodes.all_running()?;
        }
        match client.cluster().await {
            Ok(response) if response.body.leader.is_some() => return Ok(response.body),
            Err(error) if started.elapsed() > READY_TIMEOUT => return Err(error.into()),
            Ok(_) if started.elapsed() > READY_TIMEOUT => {
                return Err(Failure::Local(
                    "the nodes are running but have not elected a leader; see their logs".to_owned(),
                ));
            }
            Ok(_) | Err(_) => tokio::time::sleep(POLL).await,
        }
    }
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
