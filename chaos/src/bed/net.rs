//! The network between nodes, and what is done to it.
use super::{
    loopback::Loopback,
    namespaces::Namespaces,
    relay::{Relays, Who},
};
use anyhow::{Result, bail};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    process::Command,
    sync::Arc,
};

/// What happens to what nodes say to each other. Their clients are never cut off.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Weather {
    /// Nothing of the first reaches the second.
    pub(crate) cut: BTreeSet<(u64, u64)>,
    /// How many packets of a thousand are lost.
    pub(crate) loss_per_mille: u16,
    /// By how much everything is late, in milliseconds.
    pub(crate) delay_ms: u64,
    /// Bandwidth of each direction of a relayed connection, in bytes per second. Default: unlimited.
    pub(crate) bytes_per_second: Option<u32>,
}

/// Where a node is.
#[derive(Debug, Clone)]
pub(crate) struct Addresses {
    /// Its API listens here.
    pub(crate) api: String,
    /// Its peer listener listens here.
    pub(crate) peer: String,
    /// Its peers find it here: a relay's, where there is one.
    pub(crate) found_at: String,
}

#[derive(Debug)]
enum Place {
    Namespaces(Namespaces),
    Loopback(Loopback),
}

#[derive(Debug)]
pub(super) struct Net {
    place: Place,
    relays: Option<Relays>,
    addresses: BTreeMap<u64, Addresses>,
}

impl Net {
    /// A namespace with an address of its own for each node; where that can't be had, ports on loopback with relays.
    pub(super) fn create(ids: &[u64], relayed: bool) -> Result<Self> {
        if rustix::process::geteuid().is_root() {
            let place = Namespaces::create(ids)?;
            let (host, who) = (place.host(), place.who());
            return Self::new(Place::Namespaces(place), ids, relayed.then_some((host, who)));
        }
        let place = Loopback::new(ids);
        let who = place.who();
        Self::new(Place::Loopback(place), ids, Some(("127.0.0.1".to_owned(), who)))
    }

    fn new(place: Place, ids: &[u64], relayed_at: Option<(String, Arc<Who>)>) -> Result<Self> {
        let mut relays = relayed_at.map(|(host, who)| Relays::new(host, who));
        let mut addresses = BTreeMap::new();
        for id in ids {
            let (api, peer) = match &place {
                Place::Namespaces(place) => place.addresses(*id),
                Place::Loopback(place) => place.addresses(*id),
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
            (Place::Namespaces(_), None) => "a network namespace for each node",
            (Place::Namespaces(_), Some(_)) => "a network namespace for each node, with a relay between them",
            (Place::Loopback(_), _) => "loopback with a relay: namespaces take root",
        }
    }

    pub(super) fn addresses(&self, id: u64) -> &Addresses {
        self.addresses.get(&id).expect("every node has got its addresses")
    }

    /// A command that will run where the node is, and end when the judge does.
    pub(super) fn enter(&self, id: u64, program: &Path) -> Command {
        let mut command = match &self.place {
            Place::Namespaces(place) => place.enter(id),
            Place::Loopback(_) => Command::new("setpriv"),
        };
        command.args(["--pdeathsig", "KILL", "--"]).arg(program);
        command
    }

    pub(super) fn started(&self, id: u64, pid: Option<u32>) {
        if let (Place::Loopback(place), Some(pid)) = (&self.place, pid) {
            place.started(id, pid);
        }
    }

    pub(super) const fn can_lose_packets(&self) -> bool {
        matches!((&self.place, &self.relays), (Place::Namespaces(_), None))
    }

    /// Takes away what was still to be sent for a node whose process is gone.
    pub(super) fn forget_connections(&self, id: u64) -> Result<()> {
        match &self.place {
            Place::Namespaces(place) => place.forget_connections(id),
            Place::Loopback(_) => bail!("on loopback, what a node has sent can't be taken back"),
        }
    }

    pub(super) fn apply(&mut self, weather: &Weather) -> Result<()> {
        match (&mut self.place, &self.relays) {
            (_, Some(_)) if weather.loss_per_mille > 0 => bail!("a relay loses no packets"),
            (_, Some(relays)) => {
                relays.set(weather);
                Ok(())
            }
            (Place::Namespaces(_), None) if weather.delay_ms > 0 => {
                bail!("only a relay holds up what is said")
            }
            (Place::Namespaces(place), None) => place.apply(weather),
            (Place::Loopback(_), None) => bail!("loopback without a relay"),
        }
    }
}
