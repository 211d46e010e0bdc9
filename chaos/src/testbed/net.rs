//! The network between nodes and its fault injection.
use super::{
    loopback::Loopback,
    namespaces::Namespaces,
    relay::{PeerResolver, Relays},
};
use anyhow::{Result, bail};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    process::Command,
    sync::Arc,
};

/// Network conditions for peer traffic. Client traffic is never affected.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NetworkConditions {
    /// Blocked directions, as `(sender, receiver)` pairs.
    pub(crate) cut: BTreeSet<(u64, u64)>,
    /// Packet loss rate, per thousand.
    pub(crate) loss_per_mille: u16,
    /// The quality of relayed directions, by `(sender, receiver)`. The others are perfect.
    pub(crate) links: BTreeMap<(u64, u64), LinkQuality>,
}

impl NetworkConditions {
    /// Gives all directions between `nodes` the same quality.
    pub(crate) fn uniform(nodes: &[u64], quality: LinkQuality) -> Self {
        let pairs = nodes.iter().flat_map(|from| nodes.iter().map(move |to| (*from, *to)));
        let links = pairs.filter(|(from, to)| from != to).map(|direction| (direction, quality)).collect();
        Self { links, ..Self::default() }
    }
}

/// The quality of one direction between two nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LinkQuality {
    pub(crate) delay_ms: u64,
    /// Loss as an application sees it through TCP: the data arrives after a retransmission timeout.
    pub(crate) loss_per_mille: u32,
    /// Shared by all connections. Default: unlimited.
    pub(crate) bytes_per_second: Option<u32>,
}

/// The addresses of a node.
#[derive(Debug, Clone)]
pub(crate) struct Addresses {
    /// API listen address.
    pub(crate) api: String,
    /// Peer listen address.
    pub(crate) peer: String,
    /// Advertised peer address. Points to the node's relay, if it has one.
    pub(crate) found_at: String,
}

#[derive(Debug)]
enum Isolation {
    Namespaces(Namespaces),
    Loopback(Loopback),
}

#[derive(Debug)]
pub(super) struct Net {
    place: Isolation,
    relays: Option<Relays>,
    addresses: BTreeMap<u64, Addresses>,
}

impl Net {
    /// Creates one namespace per node. Without root, falls back to loopback ports with relays.
    pub(super) fn create(ids: &[u64], relayed: bool) -> Result<Self> {
        if rustix::process::geteuid().is_root() {
            let place = Namespaces::create(ids)?;
            let (host, who) = (place.host(), place.peer_resolver());
            return Self::new(Isolation::Namespaces(place), ids, relayed.then_some((host, who)));
        }
        let place = Loopback::new(ids)?;
        let who = place.peer_resolver();
        Self::new(Isolation::Loopback(place), ids, Some(("127.0.0.1".to_owned(), who)))
    }

    fn new(place: Isolation, ids: &[u64], relayed_at: Option<(String, Arc<PeerResolver>)>) -> Result<Self> {
        let mut relays = relayed_at.map(|(host, who)| Relays::new(host, who));
        let mut addresses = BTreeMap::new();
        for id in ids {
            let (api, peer) = match &place {
                Isolation::Namespaces(place) => place.addresses(*id),
                Isolation::Loopback(place) => place.addresses(*id),
            };
            let found_at = match &mut relays {
                Some(relays) => relays.add(*id, &peer)?,
                None => peer.clone(),
            };
            addresses.insert(*id, Addresses { api, peer, found_at });
        }
        Ok(Self { place, relays, addresses })
    }

    pub(super) const fn kind(&self) -> &'static str {
        match (&self.place, &self.relays) {
            (Isolation::Namespaces(_), None) => "a network namespace for each node",
            (Isolation::Namespaces(_), Some(_)) => {
                "a network namespace for each node, with a relay between them"
            }
            (Isolation::Loopback(_), _) => "loopback with relays (namespaces require root)",
        }
    }

    pub(super) fn addresses(&self, id: u64) -> &Addresses {
        self.addresses.get(&id).expect("every node was assigned addresses")
    }

    /// Returns a command that runs in the node's network and is killed when the harness exits.
    pub(super) fn enter(&self, id: u64, program: &Path) -> Command {
        let mut command = match &self.place {
            Isolation::Namespaces(place) => place.enter(id),
            Isolation::Loopback(_) => Command::new("setpriv"),
        };
        command.args(["--pdeathsig", "KILL", "--"]).arg(program);
        command
    }

    pub(super) fn started(&self, id: u64, pid: Option<u32>) {
        if let (Isolation::Loopback(place), Some(pid)) = (&self.place, pid) {
            place.started(id, pid);
        }
    }

    pub(super) const fn can_lose_packets(&self) -> bool {
        matches!((&self.place, &self.relays), (Isolation::Namespaces(_), None))
    }

    /// Discards the unsent socket data of a killed node.
    pub(super) fn destroy_sockets(&self, id: u64) -> Result<()> {
        match &self.place {
            Isolation::Namespaces(place) => place.destroy_sockets(id),
            Isolation::Loopback(_) => {
                bail!("cannot discard socket data on loopback; run as root to use namespaces")
            }
        }
    }

    pub(super) fn apply(&mut self, conditions: &NetworkConditions) -> Result<()> {
        match (&mut self.place, &self.relays) {
            (_, Some(_)) if conditions.loss_per_mille > 0 => {
                bail!("packet loss requires a testbed without relays")
            }
            (_, Some(relays)) => {
                relays.set(conditions);
                Ok(())
            }
            (Isolation::Namespaces(_), None) if !conditions.links.is_empty() => {
                bail!("network delay requires a testbed with relays")
            }
            (Isolation::Namespaces(place), None) => place.apply(conditions),
            (Isolation::Loopback(_), None) => bail!("network faults on loopback require relays"),
        }
    }
}
