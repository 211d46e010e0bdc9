//! The state that all outgoing peer connections share.
use crate::raft::{
    adapter::{types::Member, watch},
    recovery::rollback::Rollbacks,
    transport::{
        connection::{Connection, PeerError},
        handshake::{Hello, HelloRefusal, NodeInfo, Purpose},
        health::PeerHealth,
        links::Links,
        socket::PeerTransport,
    },
};
use std::{
    collections::BTreeMap,
    sync::{
        PoisonError, RwLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

/// This node's identity, transport credentials and removal status. The identity changes once, when the node
/// joins a cluster.
#[derive(Debug)]
pub(crate) struct LocalIdentity {
    local: RwLock<NodeInfo>,
    pub(crate) transport: PeerTransport,
    removed: watch::Sender<bool>,
    /// The index up to which entries are no longer replicated. 0 means that all entries are available.
    given_up: AtomicU64,
    /// The current peer address of each member. openraft keeps its clients when an address changes.
    addresses: RwLock<BTreeMap<u64, String>>,
    pub(super) health: PeerHealth,
    pub(crate) links: Links,
    /// The term in which this node sends no appends or heartbeats, so that another can be elected. 0 means none.
    pub(crate) yielded_term: AtomicU64,
    /// Set during a shutdown. The peers may be stopping too, so their failures are no cause for a warning.
    pub(crate) is_stopping: AtomicBool,
    pub(crate) rollbacks: Rollbacks,
}

impl LocalIdentity {
    pub(crate) fn new(local: NodeInfo, transport: PeerTransport) -> Self {
        Self {
            local: RwLock::new(local),
            transport,
            removed: watch::Sender::new(false),
            given_up: AtomicU64::new(0),
            health: PeerHealth::default(),
            links: Links::default(),
            yielded_term: AtomicU64::new(0),
            is_stopping: AtomicBool::default(),
            addresses: RwLock::default(),
            rollbacks: Rollbacks::default(),
        }
    }

    pub(crate) fn get(&self) -> NodeInfo {
        self.local.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn node(&self) -> u64 {
        self.local.read().unwrap_or_else(PoisonError::into_inner).node
    }

    pub(crate) fn set(&self, local: NodeInfo) {
        *self.local.write().unwrap_or_else(PoisonError::into_inner) = local;
    }

    /// Stops replicating entries up to `upto` so that they can be purged. Followers that need them get a
    /// snapshot.
    pub(crate) fn set_replication_floor(&self, upto: Option<u64>) {
        self.given_up.store(upto.unwrap_or(0), Ordering::Relaxed);
    }

    /// Whether the entries after `index` are still replicated.
    pub(super) fn replicates_after(&self, index: u64) -> bool {
        index >= self.given_up.load(Ordering::Relaxed)
    }

    /// Records this node as removed from the cluster.
    pub(crate) fn set_removed(&self) {
        self.removed.send_replace(true);
    }

    pub(crate) fn is_removed(&self) -> bool {
        *self.removed.borrow()
    }

    /// Waits until this node is recorded as removed.
    pub(crate) async fn removed(&self) {
        let mut removed = self.removed.subscribe();
        removed.wait_for(|removed| *removed).await.expect("the sender lives as long as `self`");
    }

    /// Builds the handshake request for a member.
    pub(crate) fn hello(&self, to: u64, member: &Member, purpose: Purpose) -> Hello {
        self.get().hello(to, Some(member.storage.clone()), purpose)
    }

    /// Returns a spare connection to a member, or opens one within `limit`.
    pub(crate) async fn connect(
        &self,
        to: u64,
        member: &Member,
        purpose: Purpose,
        limit: Duration,
    ) -> Result<Connection, PeerError> {
        let hello = self.hello(to, member, purpose);
        match self.links.take_spare(&member.peer, &hello) {
            Some(spare) => Ok(spare),
            // The future is large, and would be part of that of every append.
            None => Box::pin(self.open(member, &hello, limit)).await,
        }
    }

    /// Opens a connection to a member, which may report that this node was removed.
    pub(crate) async fn open(
        &self,
        member: &Member,
        hello: &Hello,
        limit: Duration,
    ) -> Result<Connection, PeerError> {
        let opened = Connection::open(&self.transport, &member.peer, hello, limit).await;
        if let Err(PeerError::Refused { refusal: HelloRefusal::Removed { node }, .. }) = &opened
            && *node == hello.from
        {
            self.set_removed();
        }
        opened.map(|(connection, _)| connection)
    }

    pub(super) fn address_of(&self, node: u64) -> Option<String> {
        self.addresses.read().unwrap_or_else(PoisonError::into_inner).get(&node).cloned()
    }

    pub(crate) fn set_addresses(&self, addresses: BTreeMap<u64, String>) {
        *self.addresses.write().unwrap_or_else(PoisonError::into_inner) = addresses;
    }
}
