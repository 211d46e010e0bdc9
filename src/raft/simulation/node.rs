//! A simulated node, from startup to power failure.
use super::net::{Net, SimulatedNetwork};
use crate::{
    audit::JournalConfig,
    raft::{
        Consensus, ConsensusConfig, PeerTransport,
        transport::{server, service::Service},
    },
    simulated::below,
    storage::log::simulated::{self, SimulatedLog},
    tasks::{ExitPolicy, Tasks},
    tls::Stream,
};
use std::{
    future::ready,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{io::DuplexStream, sync::mpsc, time::sleep};
use tokio_util::sync::CancellationToken;

pub(super) fn address(node: u64) -> String {
    format!("node-{node}")
}

/// A running node.
#[derive(Clone)]
pub(super) struct Node {
    pub(super) consensus: Consensus,
    pub(super) log: Arc<SimulatedLog>,
    tasks: Tasks,
    /// Maximum fsync latency, in milliseconds.
    sync_ms: Arc<AtomicU64>,
}

impl Node {
    /// Starts a node from `directory`. The data that survives a power failure is saved to `image`.
    pub(super) async fn start(
        node: u64,
        directory: &Path,
        image: &Path,
        wires: &Arc<SimulatedNetwork>,
        snapshot_every: u64,
        max_feature_level: Option<u32>,
    ) -> Self {
        let log = SimulatedLog::new(directory, image);
        let net = Net::new(node, Arc::clone(&log), Arc::clone(wires));
        let (tasks, sync_ms) = (Tasks::new(CancellationToken::new()), Arc::new(AtomicU64::new(3)));
        tasks.spawn("disk", ExitPolicy::Fine, write(Arc::clone(&log), Arc::clone(&sync_ms)));
        let config = ConsensusConfig {
            max_feature_level,
            node,
            data_dir: directory.to_owned(),
            name: "simulated".to_owned(),
            transport: PeerTransport::Simulated(net.clone()),
            api: String::new(),
            heartbeat_ms: 75,
            election_ms: 200,
            snapshot_every,
            compare_every_ms: 0,
            kids: Vec::new(),
            grace_ms: 1000,
            retention: ringfence_core::Retention::default(),
            audit: JournalConfig::default(),
        };
        let arriving = net.listen(&address(node));
        simulated::open_next(&log);
        let serve = |transport, service| accept(arriving, transport, service, tasks.clone());
        let consensus = Consensus::start_serving(config, &tasks, serve).await;
        let consensus = consensus.unwrap_or_else(|error| panic!("failed to start node {node}: {error}"));
        Self { consensus, log, tasks, sync_ms }
    }

    pub(super) fn set_sync_ms(&self, max: u64) {
        self.sync_ms.store(max, Ordering::Relaxed);
    }

    /// Stops all of the node's tasks. Call this after a power failure.
    pub(super) async fn end(self) {
        self.tasks.stop().cancel();
        self.log.discard();
        // The disk and network are disconnected, so the shutdown has no visible effects.
        let raft = self.consensus.shared().raft.clone();
        tokio::time::timeout(Duration::from_secs(1), raft.shutdown()).await.ok();
    }
}

/// Processes pending disk writes after random delays.
async fn write(log: Arc<SimulatedLog>, sync_ms: Arc<AtomicU64>) {
    loop {
        log.submitted().await;
        sleep(Duration::from_millis(below(1 + sync_ms.load(Ordering::Relaxed)))).await;
        log.write();
    }
}

async fn accept(
    mut arriving: mpsc::UnboundedReceiver<DuplexStream>,
    transport: PeerTransport,
    service: Arc<Service>,
    tasks: Tasks,
) {
    while let Some(stream) = arriving.recv().await {
        let (transport, service) = (transport.clone(), Arc::clone(&service));
        tasks.spawn("peer", ExitPolicy::Fine, async move {
            // Fails if the peer loses power.
            server::serve_connection(ready(Ok(Stream::Simulated(stream))), &transport, &service).await.ok();
        });
    }
    // The restarted node now listens on this address.
    std::future::pending::<()>().await;
}
