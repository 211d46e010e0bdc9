//! How a cluster begins: one node, told to once, asks the others who they are and puts them into the first
//! membership by the random ids of their data folders.
use super::{
    consensus::Consensus,
    peer::{
        connection::{Connection, PeerError},
        hello::{Hello, Life, Local, Purpose, Welcome},
        transport::PeerTransport,
    },
    service::save_identity,
    shared::Shared,
    types::Member,
};
use crate::{clock, ids};
use openraft::errors::{InitializeError, RaftError};
use ringfence_protocol::id::{ClusterId, Incarnation};
use std::{collections::BTreeMap, io, time::Duration};

const PROBE_LIMIT: Duration = Duration::from_secs(1);
const PROBE_PAUSE: Duration = Duration::from_millis(50);
/// How long the first members may take to come up.
const PATIENCE: Duration = Duration::from_secs(60);

/// Why a cluster can't begin.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// A member of `cluster.initial` does not answer, or isn't who it should be.
    #[error(
        "node {node} of `cluster.initial` can't be made a member: {reason}. Start it, or correct the list"
    )]
    Member {
        /// Its number.
        node: u64,
        /// What is wrong.
        reason: String,
    },
    /// A member has a cluster already.
    #[error(
        "node {node} belongs to a cluster already: a cluster begins with empty nodes only. Start without `--bootstrap` \
         if this node is part of it, or give node {node} an empty data folder"
    )]
    Taken {
        /// Its number.
        node: u64,
    },
    /// This node is not in its own list.
    #[error("node {0} is not in its own `cluster.initial`")]
    NotListed(u64),
    /// The identity could not be written.
    #[error("who this node is can't be written: {0}")]
    Io(#[from] io::Error),
    /// Raft refused.
    #[error("the first membership was refused: {0}")]
    Raft(String),
}

impl Consensus {
    /// Returns the next step if this node does not belong to a cluster yet.
    pub(crate) fn bootstrap_hint(&self) -> Option<&'static str> {
        self.shared().myself.get().life.is_none().then_some(
            "this node is not in a cluster yet; start one node of a new cluster with `--bootstrap`, or add \
             this node to an existing one with `ringfence cluster add`",
        )
    }

    /// Begins a cluster with `initial` (node id and peer address each), or does nothing where this node has one.
    ///
    /// It may be repeated until it succeeds: a crash in between leaves nodes that know the cluster's id and no log.
    ///
    /// # Errors
    /// [`BootstrapError`], with what to correct.
    pub async fn bootstrap(&self, initial: &BTreeMap<u64, String>) -> Result<(), BootstrapError> {
        let shared = self.shared();
        let initialized =
            shared.raft.is_initialized().await.map_err(|error| BootstrapError::Raft(error.to_string()))?;
        if initialized {
            tracing::info!("this node is part of a cluster already: nothing to begin");
            return Ok(());
        }
        let local = shared.myself.get();
        if !initial.contains_key(&local.node) {
            return Err(BootstrapError::NotListed(local.node));
        }
        let life = local.life.unwrap_or_else(new_life);
        let members = probe_all(shared, initial, life).await?;
        if local.life.is_none() {
            let joined = Local { life: Some(life), ..local };
            save_identity(self.data_dir(), &joined).await?;
            shared.myself.set(joined);
        }
        match shared.raft.initialize(members).await {
            // Another start of this node, or a peer that it reached, was quicker.
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(BootstrapError::Raft(error.to_string())),
        }
    }
}

fn new_life() -> Life {
    Life {
        cluster: ClusterId::from_bits(ids::ulid_bits()),
        incarnation: Incarnation::from_bits(ids::ulid_bits()),
    }
}

async fn probe_all(
    shared: &Shared,
    initial: &BTreeMap<u64, String>,
    life: Life,
) -> Result<BTreeMap<u64, Member>, BootstrapError> {
    let local = shared.myself.get();
    let mut members = BTreeMap::new();
    let mut level = local.max_level;
    for (&node, address) in initial {
        let welcome = if node == local.node {
            Welcome::of(&local)
        } else {
            probe(&shared.myself.transport, &local, node, address).await?
        };
        if welcome.life.is_some_and(|theirs| theirs != life) {
            return Err(BootstrapError::Taken { node });
        }
        level = level.min(welcome.level);
        members.insert(node, Member { peer: address.clone(), api: welcome.api, storage: welcome.storage });
    }
    shared.survey.founding_level.get_or_init(|| level);
    Ok(members)
}

/// Asks until the peer is there.
async fn probe(
    transport: &PeerTransport,
    local: &Local,
    node: u64,
    address: &str,
) -> Result<Welcome, BootstrapError> {
    let started = clock::monotonic();
    loop {
        match probe_once(transport, local, node, address).await {
            Ok(welcome) => return Ok(welcome),
            Err(PeerError::Unreachable { .. } | PeerError::Broken { .. })
                if clock::since(started) < PATIENCE =>
            {
                tokio::time::sleep(PROBE_PAUSE).await;
            }
            Err(error) => {
                return Err(BootstrapError::Member { node, reason: error.to_string() });
            }
        }
    }
}

/// Asks who is there.
///
/// # Errors
/// Where nobody is, or nobody that could belong to this cluster as that node.
pub(super) async fn probe_once(
    transport: &PeerTransport,
    local: &Local,
    node: u64,
    address: &str,
) -> Result<Welcome, PeerError> {
    let hello = Hello { life: None, ..local.hello(node, None, Purpose::Probe) };
    Connection::open(transport, address, &hello, PROBE_LIMIT).await.map(|(_, welcome)| welcome)
}
