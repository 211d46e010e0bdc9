//! One life of a node: from its start to the failure of its power.
use super::net::{Net, Wires};
use crate::{
    audit::JournalConfig,
    raft::{Consensus, ConsensusConfig, PeerTransport, peer::server, service::Service},
    simulated::below,
    storage::log::by_hand::{self, ByHand},
    tasks::{AtEnd, Tasks},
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
    pub(super) log: Arc<ByHand>,
    tasks: Tasks,
    /// The longest that an fsync takes, in milliseconds.
    sync_ms: Arc<AtomicU64>,
}

impl Node {
    /// Starts on what is in `folder`; `image` is where the next life finds what is left of it.
    pub(super) async fn start(node: u64, folder: &Path, image: &Path, wires: &Arc<Wires>) -> Self {
        let log = ByHand::new(folder, image);
        let net = Net::new(node, Arc::clone(&log), Arc::clone(wires));
        let (tasks, sync_ms) = (Tasks::new(CancellationToken::new()), Arc::new(AtomicU64::new(3)));
        tasks.spawn("disk", AtEnd::Fine, write(Arc::clone(&log), Arc::clone(&sync_ms)));
        let config = ConsensusConfig {
            max_feature_level: None,
            node,
            data_dir: folder.to_owned(),
            name: "simulated".to_owned(),
            transport: PeerTransport::Simulated(net.clone()),
            api: String::new(),
            heartbeat_ms: 75,
            election_ms: 250,
            snapshot_every: 60,
            compare_every_ms: 0,
            kids: Vec::new(),
            grace_ms: 1000,
            retention: ringfence_core::Retention::default(),
            audit: JournalConfig::default(),
        };
        let arriving = net.listen(&address(node));
        by_hand::open_next(&log);
        let serve = |transport, service| accept(arriving, transport, service, tasks.clone());
        let consensus = Consensus::start_serving(config, &tasks, serve).await;
        let consensus = consensus.unwrap_or_else(|error| panic!("node {node} does not start: {error}"));
        Self { consensus, log, tasks, sync_ms }
    }

    pub(super) fn set_sync_ms(&self, most: u64) {
        self.sync_ms.store(most, Ordering::Relaxed);
    }

    /// Ends all that the node does; call it when its power has failed.
    pub(super) async fn end(self) {
        self.tasks.stop().cancel();
        self.log.discard();
        // Its disk and its network are gone: whatever it still does, nobody sees.
        let raft = self.consensus.shared().raft.clone();
        tokio::time::timeout(Duration::from_secs(1), raft.shutdown()).await.ok();
    }
}

/// The disk gets to what waits, now and then.
async fn write(log: Arc<ByHand>, sync_ms: Arc<AtomicU64>) {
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
        tasks.spawn("peer", AtEnd::Fine, async move {
            // Ends with an error wherever the other side has lost its power.
            server::converse(ready(Ok(Stream::Simulated(stream))), &transport, &service).await.ok();
        });
    }
    // Another life listens at this address.
    std::future::pending::<()>().await;
}
