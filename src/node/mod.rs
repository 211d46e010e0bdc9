//! Node startup and shutdown: listeners, consensus and the API.
//!
//! On shutdown, a node stops accepting requests, finishes those in progress, transfers leadership, stops Raft
//! and flushes pending log writes. If consensus fails, the node exits with an error instead of running
//! partially.
mod check;
mod console;
mod huge_pages;
mod membership_record;
mod secrets;

pub(crate) use check::{check, check_restart};
pub(crate) use huge_pages::defer_huge_pages;
pub(crate) use membership_record::MembershipRecord;
pub(crate) use secrets::{read_audit_key, read_key, read_token};

use crate::{
    audit::JournalConfig,
    config::{Config, ConfigError, limits::Limits},
    http::{self, App, SecretHash, Settings, SettingsError},
    raft::{BootstrapError, Consensus, ConsensusConfig, PeerTransport, StartError},
    tasks::{DedicatedRuntime, ExitPolicy, Tasks},
    tls::{ApiSource, PeerName, PeerSource, Reloader},
    webhooks::Destination,
};
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};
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

/// Maximum time that one leader change adds to a lease, in milliseconds. Exceeds the longest election, so
/// that a holder that could not renew during the election can renew afterwards.
pub const GRACE_MS: u64 = 1000;

/// An error that prevents a node from starting or forces it to stop.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The configuration, or a file that it references, is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A listen address could not be bound.
    #[error(
        "failed to listen on {address} ({key}): {source}; check that the address is local and not \
         in use by another process"
    )]
    Listen {
        /// Configuration key of the address.
        key: &'static str,
        /// Address that could not be bound.
        address: SocketAddr,
        /// Underlying I/O error.
        source: io::Error,
    },
    /// The data directory could not be opened, or Raft failed to start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// Cluster bootstrap failed.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// The API could not be initialized.
    #[error(transparent)]
    Api(#[from] SettingsError),
    /// The metrics recorder could not be installed.
    #[error("failed to install the metrics recorder: {0}")]
    Metrics(#[from] BuildError),
    /// Consensus stopped unexpectedly.
    #[error(
        "consensus stopped unexpectedly; see the preceding log messages, and check the disk before \
         restarting if an fsync failed"
    )]
    Stopped,
    /// The runtime or a signal handler could not be set up.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A node's listening sockets.
#[derive(Debug)]
pub struct Listeners {
    /// Listener for clients.
    pub api: TcpListener,
    /// Listener for other nodes.
    pub peers: TcpListener,
}

impl Listeners {
    /// Binds the configured API and peer addresses.
    ///
    /// # Errors
    /// Returns [`NodeError::Listen`] if an address cannot be bound.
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

/// Runs a node in this process until SIGTERM, SIGINT or a fatal error.
///
/// Raft, the peer transport and the API share one thread, unless `api.threads` is set. The log and snapshots
/// are each written on a separate thread.
///
/// # Errors
/// Returns [`NodeError`] if the node cannot start or stops unexpectedly.
pub fn serve(config: Config, bootstrap: bool) -> Result<(), NodeError> {
    serve_from(None, config, bootstrap)
}

/// [`serve`], for a configuration from `file`.
pub(crate) fn serve_from(file: Option<&Path>, config: Config, bootstrap: bool) -> Result<(), NodeError> {
    let record = file.map(|file| MembershipRecord::of(file, &config)).unwrap_or_default();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(async {
        let stop = CancellationToken::new();
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let listeners = Listeners::bind(&config).await?;
        let reloads = report_reloads(file, config.clone(), signal(SignalKind::hangup())?);
        let asked = async {
            tokio::select! {
                // Both are cancel safe.
                _ = terminate.recv() => (),
                _ = interrupt.recv() => (),
            }
            tracing::info!("received a shutdown signal");
            stop.cancel();
            std::future::pending::<()>().await;
        };
        tokio::select! {
            // These two only act on signals, and never complete.
            () = asked => Ok(()),
            () = reloads => Ok(()),
            result = run_with(record, config, bootstrap, listeners, stop.clone()) => result,
        }
    });
    runtime.shutdown_timeout(Duration::from_secs(5));
    result
}

/// Responds to SIGHUP. Certificates are reloaded without it, and every other change needs a restart.
async fn report_reloads(file: Option<&Path>, config: Config, mut hangups: tokio::signal::unix::Signal) {
    let content = || {
        (
            file.filter(|file| file.is_file()).and_then(|file| std::fs::read(file).ok()),
            config.compared_hashes(),
        )
    };
    let loaded = content();
    // With options on the command line, the file can be incomplete by itself.
    let whole_file = file.filter(|file| file.is_file() && Config::load(file).is_ok());
    while hangups.recv().await.is_some() {
        if content() == loaded {
            tracing::info!("received SIGHUP; certificates are reloaded when they change");
        } else if let Some(Err(error)) = whole_file.map(Config::load) {
            tracing::warn!(%error, "the configuration has become invalid; correct it, or the next start will fail");
        } else {
            tracing::warn!(
                "the configuration or one of its keys has changed; restart the node to apply that"
            );
        }
    }
}

/// Runs a node until `stop` is cancelled or a fatal error occurs.
///
/// If `bootstrap` is set, creates a cluster from `cluster.initial`, unless the node already belongs to one.
///
/// # Errors
/// Returns [`NodeError`] if the node cannot start or stops unexpectedly.
pub async fn run(
    config: Config,
    bootstrap: bool,
    listeners: Listeners,
    stop: CancellationToken,
) -> Result<(), NodeError> {
    run_with(MembershipRecord::default(), config, bootstrap, listeners, stop).await
}

async fn run_with(
    record: MembershipRecord,
    config: Config,
    bootstrap: bool,
    listeners: Listeners,
    stop: CancellationToken,
) -> Result<(), NodeError> {
    config.validate()?;
    let api = api_url(&config, listeners.api.local_addr()?);
    let settings = settings(&config, &api)?;
    let webhooks = webhooks(&config)?;
    let metrics = recorder()?;
    let tasks = Tasks::new(CancellationToken::new());
    // If the start fails, the tasks that end with it are not the cause.
    let _stops_tasks = tasks.stop().clone().drop_guard();
    let tls = config.tls.api().map(|files| Reloader::start(ApiSource::new(files), &tasks)).transpose()?;
    let consensus_config =
        consensus_config(&config, &settings, api.clone(), peer_transport(&config, &tasks)?)?;
    let consensus = tokio::select! {
        // Startup must be interruptible: replaying a long log is slow, and a full disk blocks it.
        () = stop.cancelled() => {
            tracing::info!(node = config.node.id, "stopped during startup");
            return Ok(());
        }
        started = Consensus::start(consensus_config, listeners.peers, &tasks) => started?,
    };
    publish_settings(&config, &consensus);
    consensus.set_bootstrap_hint(record.loss(&config.node.data_dir));
    tasks.spawn("membership record", ExitPolicy::Fine, record.follow(consensus.clone()));
    let draining = CancellationToken::new();
    tasks.spawn("metrics", ExitPolicy::StopsNode, run_metrics_upkeep(metrics.clone()));
    tasks.spawn("huge pages", ExitPolicy::Fine, huge_pages::enable_under_load(consensus.clone()));
    let app = App::new(consensus.clone(), metrics, draining.clone(), settings)?;
    let (signer, heads) = (Arc::clone(&app), consensus.clone());
    let heads =
        crate::raft::pipeline::tree_heads::sign_heads(heads, move |claims| signer.sign_audit_head(claims));
    tasks.spawn("audit heads", ExitPolicy::StopsNode, heads);
    tasks.spawn("quorum check", ExitPolicy::StopsNode, Arc::clone(&app).check_quorum());
    for webhook in webhooks {
        let origin = config.console.base_url().unwrap_or(&api).to_owned();
        tasks.spawn(
            "webhook",
            ExitPolicy::StopsNode,
            crate::webhooks::deliver(webhook, origin, consensus.clone()),
        );
    }
    let served = CancellationToken::new();
    let threads = DedicatedRuntime::start("api", config.api.threads.into())?;
    threads.enter(|| {
        // Recreate the listener to register it with the API runtime.
        let listener = TcpListener::from_std(listeners.api.into_std()?)?;
        let (own_tasks, served) = (tasks.clone(), served.clone().drop_guard());
        tasks.spawn_draining(async move {
            http::serve(listener, tls, app, &own_tasks).await;
            drop(served);
        });
        io::Result::Ok(())
    })?;
    tracing::info!(node = config.node.id, %api, peer = config.advertised_peer(), "the node is up");
    ringfence_process::service::ready();
    let result = until_stopped(&config, bootstrap, &consensus, &stop, &tasks).await;
    tasks.expect_exits();
    draining.cancel();
    served.cancelled().await;
    consensus.stop().await;
    tasks.stop().cancel();
    tasks.join().await;
    tracing::info!(node = config.node.id, "the node has stopped");
    result
}

/// Lets `doctor` and the alerts find settings that differ between nodes.
fn publish_settings(config: &Config, consensus: &Consensus) {
    for (section, hash) in &config.shared_hashes() {
        metrics::gauge!("ringfence_shared_settings_hash", "section" => section.clone()).set(*hash);
    }
    consensus.bulletin().set_settings(config.compared_hashes());
    consensus.load_last_backup();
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
            if config.audit.key_file.is_none() && !consensus.is_initialized().await? {
                return Err(BootstrapError::NoAuditKey.into());
            }
            consensus.bootstrap(&config.initial_members()?).await?;
        } else if config.cluster.auto_bootstrap && config.initial_members()?.contains_key(&config.node.id) {
            consensus.form_or_wait(&config.initial_members()?).await?;
        } else if let Some(hint) = consensus.bootstrap_hint() {
            tracing::info!("{hint}");
        }
        report_changed_address(config, consensus).await;
        Ok(())
    };
    tokio::select! {
        // Cancel safe: an interrupted bootstrap can be retried.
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

/// Returns the API URL advertised to clients.
pub(crate) fn api_url(config: &Config, listens: SocketAddr) -> String {
    let scheme = if config.tls.api().is_some() { "https" } else { "http" };
    let address = config.api.advertise.clone().unwrap_or_else(|| listens.to_string());
    format!("{scheme}://{address}")
}

fn webhooks(config: &Config) -> Result<Vec<Destination>, ConfigError> {
    let proxy = config.load_proxy()?;
    config.webhooks.iter().map(|it| Destination::load(it, proxy.as_ref())).collect()
}

pub(crate) fn peer_source(config: &Config) -> Result<Option<PeerSource>, ConfigError> {
    let Some(files) = config.tls.peers() else { return Ok(None) };
    let name = PeerName::new(&config.cluster.name, config.node.id)
        .map_err(|error| ConfigError::Invalid(format!("cluster.name: {error}")))?;
    Ok(Some(PeerSource::new(files, name)))
}

fn peer_transport(config: &Config, tasks: &Tasks) -> Result<PeerTransport, ConfigError> {
    peer_source(config)?
        .map_or(Ok(PeerTransport::Plain), |source| Reloader::start(source, tasks).map(PeerTransport::Tls))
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

fn settings(config: &Config, api: &str) -> Result<Settings, NodeError> {
    let signers = config.signing.key_files.iter().map(|file| read_key(file)).collect::<Result<_, _>>()?;
    let operator_token = read_token(&config.auth.operator_token_file)?;
    Ok(Settings {
        signers,
        operator_token: SecretHash::of(&operator_token),
        console: console::build(config, api, &operator_token)?,
        metrics_need_token: config.metrics.require_token,
        unreachable_after: Duration::from_millis(config.raft.election_ms * 2),
        limits: Limits {
            connections: fit_connection_limit(config.limits.connections),
            ..config.limits.limits()
        },
    })
}

/// File descriptors reserved for the log, journals, snapshots and peers. Failing to open a log file stops the
/// node.
const RESERVED_FILE_DESCRIPTORS: usize = 256;

/// Raises the open file limit to its maximum and returns the connection limit, reduced to fit if necessary.
fn fit_connection_limit(connections: usize) -> usize {
    let max = ringfence_platform::raise_open_file_limit();
    let files = max.and_then(|max| usize::try_from(max).ok()).unwrap_or(usize::MAX);
    let room = files.saturating_sub(RESERVED_FILE_DESCRIPTORS).max(1);
    if room < connections {
        tracing::warn!(
            files,
            connections = room,
            "limits.connections was reduced to fit the open file limit; raise `nofile`"
        );
    }
    connections.min(room)
}

/// Aggregates histogram samples periodically. Otherwise they would accumulate without limit if the metrics
/// are never scraped.
async fn run_metrics_upkeep(metrics: PrometheusHandle) {
    loop {
        tokio::time::sleep(Duration::from_secs(5)).await;
        metrics.run_upkeep();
    }
}

/// Histogram buckets in seconds, from the latency of an idle disk or local request to that of a failing one.
const BUCKETS: [f64; 14] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0];

/// Returns the process-wide metrics recorder, shared by all nodes in the process.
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

    /// Returns the resident set size in bytes, assuming 4 KiB pages. See `proc(5)`.
    fn resident() -> usize {
        let pages = std::fs::read_to_string("/proc/self/statm").unwrap();
        pages.split(' ').nth(1).unwrap().parse::<usize>().unwrap() << 12
    }

    #[tokio::test(start_paused = true)]
    async fn unscraped_histogram_samples_do_not_accumulate() {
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
            () = run_metrics_upkeep(recorder.handle()) => unreachable!("it goes on for ever"),
            () = measure => (),
        }
        // Eight million retained samples would use 64 MB.
        let grown = resident().saturating_sub(before);
        assert!(grown < 24 << 20, "{grown} bytes more");
    }
}
