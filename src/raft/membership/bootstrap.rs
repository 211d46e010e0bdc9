//! Cluster bootstrap. One node probes the initial members and creates the first membership, which identifies
//! each member by the random ID of its data directory.
use crate::{
    clock, ids,
    raft::{
        adapter::types::Member,
        consensus::Consensus,
        shared::Shared,
        transport::{
            connection::{CONNECT_TIMEOUT, Connection, PeerError},
            handshake::{ClusterIdentity, Hello, NodeInfo, Purpose, Welcome},
            service::save_identity,
            socket::PeerTransport,
        },
    },
};
use openraft::errors::{InitializeError, RaftError};
use ringfence_protocol::id::{ClusterId, Incarnation};
use std::{collections::BTreeMap, io, sync::PoisonError, time::Duration};

const PROBE_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Maximum time to wait for each initial member to start.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// An error from bootstrapping a cluster.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// A member of `cluster.initial` is unreachable or has an unexpected identity.
    #[error("failed to add node {node} from `cluster.initial`: {reason}; start the node or correct the list")]
    Member {
        /// The node ID.
        node: u64,
        /// The cause of the failure.
        reason: String,
    },
    /// An initial member already belongs to a cluster.
    #[error(
        "node {node} already belongs to a cluster, but bootstrap requires empty nodes; start \
         without `--bootstrap` if this node is part of that cluster, or give node {node} an empty \
         data directory"
    )]
    Taken {
        /// The node ID.
        node: u64,
    },
    /// This node is missing from `cluster.initial`.
    #[error("node {0} is not in its own `cluster.initial`; add it to the list")]
    NotListed(u64),
    /// The node has no audit key.
    #[error(
        "a new cluster needs `audit.key_file`, because its journal holds the agents' commands; run `ringfence audit \
         keygen audit.key`, and set that file on every node"
    )]
    NoAuditKey,
    /// The identity could not be written.
    #[error("failed to write the node identity file: {0}")]
    Io(#[from] io::Error),
    /// Raft rejected the initial membership.
    #[error("failed to initialize the cluster membership: {0}")]
    Raft(String),
}

impl Consensus {
    /// Returns the next step if this node does not belong to a cluster yet.
    pub(crate) fn bootstrap_hint(&self) -> Option<String> {
        const MANUAL: &str = "this node is not in a cluster yet; start one node of a new cluster with `--bootstrap`, \
                              or add this node to an existing one with `ringfence cluster add`";
        self.shared().local_identity.get().identity.is_none().then(|| {
            let status = self.shared().formation_status.lock().unwrap_or_else(PoisonError::into_inner);
            status.clone().unwrap_or_else(|| MANUAL.to_owned())
        })
    }

    /// Replaces the advice to bootstrap.
    pub(crate) fn set_bootstrap_hint(&self, hint: Option<String>) {
        *self.shared().formation_status.lock().unwrap_or_else(PoisonError::into_inner) = hint;
    }

    pub(crate) async fn is_initialized(&self) -> Result<bool, BootstrapError> {
        self.shared().raft.is_initialized().await.map_err(|error| BootstrapError::Raft(error.to_string()))
    }

    /// Bootstraps a cluster from `initial`, a map from node ID to peer address. Does nothing if this node is
    /// already initialized.
    ///
    /// Safe to retry: a crash during bootstrap leaves nodes that have the cluster ID but no log.
    ///
    /// # Errors
    /// Returns a [`BootstrapError`] that describes what to correct.
    pub async fn bootstrap(&self, initial: &BTreeMap<u64, String>) -> Result<(), BootstrapError> {
        let shared = self.shared();
        if self.is_initialized().await? {
            tracing::info!("this node already belongs to a cluster; skipping bootstrap");
            return Ok(());
        }
        let local = shared.local_identity.get();
        if !initial.contains_key(&local.node) {
            return Err(BootstrapError::NotListed(local.node));
        }
        let incarnation = local.identity.unwrap_or_else(new_cluster_identity);
        self.found(initial, probe_all(shared, initial, incarnation).await?, incarnation).await
    }

    /// Creates the first membership from the handshakes of all initial members.
    pub(super) async fn found(
        &self,
        initial: &BTreeMap<u64, String>,
        welcomes: BTreeMap<u64, Welcome>,
        incarnation: ClusterIdentity,
    ) -> Result<(), BootstrapError> {
        let (shared, local) = (self.shared(), self.shared().local_identity.get());
        let level = welcomes.values().map(|welcome| welcome.level).fold(local.max_level, u32::min);
        shared.peer_status.founding_level.get_or_init(|| level);
        let member = |(node, Welcome { api, storage, .. })| {
            (node, Member { peer: initial[&node].clone(), api, storage })
        };
        let members: BTreeMap<u64, Member> = welcomes.into_iter().map(member).collect();
        if local.identity != Some(incarnation) {
            let joined = NodeInfo { identity: Some(incarnation), ..local };
            save_identity(self.data_dir(), &joined).await?;
            shared.local_identity.set(joined);
        }
        match shared.raft.initialize(members).await {
            // `NotAllowed` means that an earlier start of this node, or a peer it reached, initialized Raft
            // first.
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(BootstrapError::Raft(error.to_string())),
        }
    }
}

pub(super) fn new_cluster_identity() -> ClusterIdentity {
    ClusterIdentity {
        cluster: ClusterId::from_bits(ids::ulid_bits()),
        incarnation: Incarnation::from_bits(ids::ulid_bits()),
    }
}

async fn probe_all(
    shared: &Shared,
    initial: &BTreeMap<u64, String>,
    incarnation: ClusterIdentity,
) -> Result<BTreeMap<u64, Welcome>, BootstrapError> {
    let local = shared.local_identity.get();
    let mut welcomes = BTreeMap::new();
    for (&node, address) in initial {
        let welcome = if node == local.node {
            Welcome::of(&local)
        } else {
            probe(&shared.local_identity.transport, &local, node, address).await?
        };
        if welcome.identity.is_some_and(|theirs| theirs != incarnation) {
            return Err(BootstrapError::Taken { node });
        }
        welcomes.insert(node, welcome);
    }
    Ok(welcomes)
}

/// Probes a peer, retrying until it responds or the startup timeout expires.
async fn probe(
    transport: &PeerTransport,
    local: &NodeInfo,
    node: u64,
    address: &str,
) -> Result<Welcome, BootstrapError> {
    let started = clock::monotonic();
    loop {
        match probe_once(transport, local, node, address).await {
            Ok(welcome) => return Ok(welcome),
            Err(PeerError::Unreachable { .. } | PeerError::Broken { .. })
                if clock::since(started) < STARTUP_TIMEOUT =>
            {
                tokio::time::sleep(PROBE_RETRY_DELAY).await;
            }
            Err(error) => {
                return Err(BootstrapError::Member { node, reason: error.to_string() });
            }
        }
    }
}

/// Requests the identity of the node at `address`.
///
/// # Errors
/// Fails if the peer is unreachable or cannot join this cluster as `node`.
pub(crate) async fn probe_once(
    transport: &PeerTransport,
    local: &NodeInfo,
    node: u64,
    address: &str,
) -> Result<Welcome, PeerError> {
    let hello = Hello { identity: None, ..local.hello(node, None, Purpose::Probe) };
    Connection::open(transport, address, &hello, CONNECT_TIMEOUT).await.map(|(_, welcome)| welcome)
}
