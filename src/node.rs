//! One node, assembled: listeners, consensus, API; and the order in which it stops.
//!
//! A stop is: accept nothing new and finish what is under way, hand leadership over, stop Raft, write what was submitted
//! to the log. A node whose consensus has failed stops too, with an error: it is better gone than half there.
use crate::{
    audit::{self, JournalConfig},
    config::{Config, ConfigError},
    http::{self, App, Limits, SecretHash, Settings, SettingsError},
    raft::{BootstrapError, Consensus, ConsensusConfig, PeerTransport, StartError},
    tasks::{AtEnd, Tasks, Threads},
    tls::{ApiSource, Live, PeerName, PeerSource},
};
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};
use ringfence_audit::AuditKey;
use ringfence_protocol::jws::Signer25519;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::{
    io,
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::Duration,
};
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
};
use tokio_util::sync::CancellationToken;

/// The most that one change of leader adds to a lease, in milliseconds: more than the longest election takes, so
/// that whoever could not renew during it can do so after it.
pub const GRACE_MS: u64 = 1000;
/// The shortest operator's token that is taken, in bytes.
const MIN_TOKEN_BYTES: usize = 16;

/// Why a node can't run, or has stopped.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The configuration, or a file that it names.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// An address can't be listened on.
    #[error(
        "can't listen on {address} ({key}): {source}. Is another node, or another program, running there?"
    )]
    Listen {
        /// The configuration's key.
        key: &'static str,
        /// The address.
        address: SocketAddr,
        /// Why not.
        source: io::Error,
    },
    /// The data folder, or Raft.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The cluster can't begin.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// The API can't be served.
    #[error(transparent)]
    Api(#[from] SettingsError),
    /// The metrics can't be collected.
    #[error("metrics can't be collected: {0}")]
    Metrics(#[from] BuildError),
    /// The consensus has stopped by itself.
    #[error(
        "the node's consensus has stopped: see the log above; a disk that fails an fsync is never trusted again"
    )]
    Stopped,
    /// The runtime or a signal handler can't be had.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Where a node listens.
#[derive(Debug)]
pub struct Listeners {
    /// For clients.
    pub api: TcpListener,
    /// For the other nodes.
    pub peers: TcpListener,
}

impl Listeners {
    /// Binds both addresses of a configuration.
    ///
    /// # Errors
    /// [`NodeError::Listen`], naming the address.
    pub async fn bind(config: &Config) -> Result<Self, NodeError> {
        Ok(Self {
            api: bind("api.listen", config.api.listen).await?,
            peers: bind("peer.listen", config.peer.listen).await?,
        })
    }
}

async fn bind(key: &'static str, address: SocketAddr) -> Result<TcpListener, NodeError> {
    TcpListener::bind(address).await.map_err(|source| NodeError::Listen { key, address, source })
}

/// Runs one node as this process: until SIGTERM or SIGINT, or until it can't go on.
///
/// Raft, peers and the API share one thread, unless the API has `api.threads`; the log has its own, and snapshots are written on another.
///
/// # Errors
/// [`NodeError`], in words for whoever started it.
pub fn serve(config: Config, bootstrap: bool) -> Result<(), NodeError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(async {
        let stop = CancellationToken::new();
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let listeners = Listeners::bind(&config).await?;
        let asked = async {
            tokio::select! {
                // Both are cancel safe.
                _ = terminate.recv() => (),
                _ = interrupt.recv() => (),
            }
            tracing::info!("asked to stop");
            stop.cancel();
            std::future::pending::<()>().await;
        };
        tokio::select! {
            // Never ends by itself; it only passes the signal on.
            () = asked => Ok(()),
            result = run(config, bootstrap, listeners, stop.clone()) => result,
        }
    });
    runtime.shutdown_timeout(Duration::from_secs(5));
    result
}

/// Runs one node until `stop` is cancelled, or until it can't go on.
///
/// With `bootstrap` it begins a cluster with `cluster.initial`, unless it is part of one already.
///
/// # Errors
/// [`NodeError`]
pub async fn run(
    config: Config,
    bootstrap: bool,
    listeners: Listeners,
    stop: CancellationToken,
) -> Result<(), NodeError> {
    config.validate()?;
    let settings = settings(&config)?;
    let metrics = recorder()?;
    let tasks = Tasks::new(CancellationToken::new());
    let tls = config.tls.api().map(|files| Live::start(ApiSource::new(files), &tasks)).transpose()?;
    let api = api_url(&config, listeners.api.local_addr()?);
    let consensus_config =
        consensus_config(&config, &settings, api.clone(), peer_transport(&config, &tasks)?)?;
    let consensus = tokio::select! {
        // A long log takes a while to be applied again, and a full disk keeps a node from its end.
        () = stop.cancelled() => {
            tracing::info!(node = config.node.id, "stopped before the node was up");
            return Ok(());
        }
        started = Consensus::start(consensus_config, listeners.peers, &tasks) => started?,
    };
    let draining = CancellationToken::new();
    tasks.spawn("metrics", AtEnd::StopsNode, sum_up(metrics.clone()));
    let app = App::new(consensus.clone(), metrics, draining.clone(), settings)?;
    let (signer, heads) = (Arc::clone(&app), consensus.clone());
    let heads = audit::sign_heads(heads, move |claims| signer.sign_audit_head(claims));
    tasks.spawn("audit heads", AtEnd::StopsNode, heads);
    tasks.spawn("quorum check", AtEnd::StopsNode, Arc::clone(&app).check_quorum());
    let served = CancellationToken::new();
    let threads = Threads::start("api", config.api.threads.into())?;
    threads.enter(|| {
        // A socket is watched by the runtime in which it is made.
        let listener = TcpListener::from_std(listeners.api.into_std()?)?;
        let (own_tasks, served) = (tasks.clone(), served.clone().drop_guard());
        tasks.spawn_draining(async move {
            http::serve(listener, tls, app, &own_tasks).await;
            drop(served);
        });
        io::Result::Ok(())
    })?;
    tracing::info!(node = config.node.id, %api, peer = config.advertised_peer(), "the node is up");
    let result = until_stopped(&config, bootstrap, &consensus, &stop, &tasks).await;
    tasks.expect_ends();
    draining.cancel();
    served.cancelled().await;
    consensus.stop().await;
    tasks.stop().cancel();
    tasks.join().await;
    tracing::info!(node = config.node.id, "the node has stopped");
    result
}

async fn until_stopped(
    config: &Config,
    bootstrap: bool,
    consensus: &Consensus,
    stop: &CancellationToken,
    tasks: &Tasks,
) -> Result<(), NodeError> {
    let begin = async {
        if bootstrap {
            consensus.bootstrap(&config.initial_members()?).await?;
        } else if let Some(hint) = consensus.bootstrap_hint() {
            tracing::info!("{hint}");
        }
        report_changed_address(config, consensus).await;
        Ok(())
    };
    tokio::select! {
        // A bootstrap that is interrupted can be repeated.
        () = stop.cancelled() => Ok(()),
        () = tasks.stop().cancelled() => Err(NodeError::Stopped),
        result = begin => result,
    }
}

/// Logs periodically while the membership has another address for this node than its configuration. Never returns.
async fn report_changed_address(config: &Config, consensus: &Consensus) {
    let (id, configured) = (config.node.id, config.advertised_peer());
    tokio::time::sleep(Duration::from_secs(1)).await;
    loop {
        let status = consensus.status();
        if let Some(member) =
            status.members.iter().find(|member| member.id == id && member.peer != configured)
        {
            tracing::warn!(
                "the cluster knows node {id} at {}, but it advertises {configured}; run `ringfence cluster add {id} {configured}` \
                 to change the address, or correct `peer.advertise`",
                member.peer
            );
        }
        tokio::time::sleep(Duration::from_secs(60)).await;
    }
}

/// Where clients find this node.
pub(crate) fn api_url(config: &Config, listens: SocketAddr) -> String {
    let scheme = if config.tls.api().is_some() { "https" } else { "http" };
    let address = config.api.advertise.clone().unwrap_or_else(|| listens.to_string());
    format!("{scheme}://{address}")
}

fn peer_transport(config: &Config, tasks: &Tasks) -> Result<PeerTransport, ConfigError> {
    let Some(files) = config.tls.peers() else { return Ok(PeerTransport::Plain) };
    let name = PeerName::new(&config.cluster.name, config.node.id)
        .map_err(|error| ConfigError::Invalid(format!("cluster.name: {error}")))?;
    Ok(PeerTransport::Tls(Live::start(PeerSource::new(files, name), tasks)?))
}

fn consensus_config(
    config: &Config,
    settings: &Settings,
    api: String,
    transport: PeerTransport,
) -> Result<ConsensusConfig, ConfigError> {
    Ok(ConsensusConfig {
        node: config.node.id,
        data_dir: config.node.data_dir.clone(),
        name: config.cluster.name.clone(),
        transport,
        api,
        heartbeat_ms: config.raft.heartbeat_ms,
        election_ms: config.raft.election_ms,
        snapshot_every: config.raft.snapshot_every,
        compare_every_ms: config.raft.compare_every_ms,
        kids: settings.signers.iter().map(|signer| signer.key_id().as_str().to_owned()).collect(),
        grace_ms: GRACE_MS,
        max_feature_level: config.cluster.max_feature_level,
        retention: config.operations.retention()?,
        audit: JournalConfig {
            key: read_audit_key(config.audit.key_file.as_deref())?,
            keep: config.audit.keep()?,
        },
    })
}

fn settings(config: &Config) -> Result<Settings, NodeError> {
    let signers = config.signing.key_files.iter().map(|file| read_key(file)).collect::<Result<_, _>>()?;
    Ok(Settings {
        signers,
        operator_token: read_token(&config.auth.operator_token_file)?,
        metrics_need_token: config.metrics.require_token,
        unreachable_after: Duration::from_millis(config.raft.election_ms * 2),
        limits: Limits { connections: room_for(config.limits.connections), ..config.limits.limits() },
    })
}

/// What is kept back of the open files, for the log, the journals, snapshots and the other nodes: a log that can't open a file ends the
/// node.
const FILES_KEPT_BACK: usize = 256;

/// Lets this process open as many files as it may, and gives back how many of the connections that are wanted it has room for.
fn room_for(connections: usize) -> usize {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    let most = if setrlimit(Resource::Nofile, raised).is_ok() { limit.maximum } else { limit.current };
    let files = most.and_then(|most| usize::try_from(most).ok()).unwrap_or(usize::MAX);
    let room = files.saturating_sub(FILES_KEPT_BACK).max(1);
    if room < connections {
        tracing::warn!(
            files,
            connections = room,
            "limits.connections is more than this process may open: raise `nofile`"
        );
    }
    connections.min(room)
}

fn unusable(key: &'static str, file: &Path, reason: &impl ToString) -> ConfigError {
    ConfigError::File { key, file: file.to_owned(), reason: reason.to_string() }
}

fn read_key(file: &Path) -> Result<Signer25519, ConfigError> {
    let key = "signing.key_files";
    let pem = ringfence_input::file::read_config(file).map_err(|error| unusable(key, file, &error))?;
    let hint = "expected an Ed25519 key in PKCS#8 PEM; copy the key from another node, or, for a new cluster, run `ringfence cluster keygen FILE`";
    Signer25519::from_pem(&pem).map_err(|_| unusable(key, file, &hint))
}

fn read_audit_key(file: Option<&Path>) -> Result<AuditKey, ConfigError> {
    let Some(file) = file else {
        tracing::warn!("audit.key_file is not set: who has the files of the audit journal can read them");
        return Ok(AuditKey::OPEN);
    };
    let text =
        ringfence_input::file::read_config(file).map_err(|error| unusable("audit.key_file", file, &error))?;
    AuditKey::from_text(&text).map_err(|error| unusable("audit.key_file", file, &error))
}

fn read_token(file: &Path) -> Result<SecretHash, ConfigError> {
    let key = "auth.operator_token_file";
    let text = ringfence_input::file::read_config(file).map_err(|error| unusable(key, file, &error))?;
    let token = text.trim();
    if token.len() < MIN_TOKEN_BYTES || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        let rule =
            format!("a token has at least {MIN_TOKEN_BYTES} visible ASCII characters and nothing else");
        return Err(unusable(key, file, &rule));
    }
    Ok(SecretHash::of(token))
}

/// What histograms are told is kept one by one until it is summed up. Whoever reads the metrics has it summed up, but there may be nobody who does.
async fn sum_up(metrics: PrometheusHandle) {
    loop {
        tokio::time::sleep(Duration::from_secs(5)).await;
        metrics.run_upkeep();
    }
}

/// Seconds; from what a quiet disk or a local request takes to what a broken one does.
const BUCKETS: [f64; 14] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0];

/// The process has one recorder, however many nodes run in it.
fn recorder() -> Result<PrometheusHandle, BuildError> {
    static HANDLE: OnceLock<PrometheusHandle> = OnceLock::new();
    static MAKING: Mutex<()> = Mutex::new(());
    let _making = MAKING.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(handle) = HANDLE.get() {
        return Ok(handle.clone());
    }
    let builder =
        PrometheusBuilder::new().set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &BUCKETS)?;
    let handle = builder.install_recorder()?;
    http::describe_metrics();
    Ok(HANDLE.get_or_init(|| handle).clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bytes of this process in memory: pages of 4 KiB, `proc(5)`.
    fn resident() -> usize {
        let pages = std::fs::read_to_string("/proc/self/statm").unwrap();
        pages.split(' ').nth(1).unwrap().parse::<usize>().unwrap() << 12
    }

    #[tokio::test(start_paused = true)]
    async fn times_that_nobody_reads_do_not_pile_up() {
        let builder = PrometheusBuilder::new().set_buckets(&BUCKETS).unwrap();
        let recorder = builder.build_recorder();
        let histogram = metrics::with_local_recorder(&recorder, || metrics::histogram!("request_seconds"));
        let before = resident();
        let measure = async {
            for _ in 0..40 {
                (0..200_000).for_each(|_| histogram.record(0.001));
                tokio::time::sleep(Duration::from_secs(6)).await;
            }
        };
        tokio::select! {
            () = sum_up(recorder.handle()) => unreachable!("it goes on for ever"),
            () = measure => (),
        }
        // Eight million times take 64 MB.
        let grown = resident().saturating_sub(before);
        assert!(grown < 24 << 20, "{grown} bytes more");
    }
}
