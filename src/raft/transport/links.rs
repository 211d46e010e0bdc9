//! The round-trip time to each peer, and spare connections to it.
//!
//! A new connection takes three round trips, and a failover uses several connections one after another. Each node
//! therefore opens them in advance, and pings them in turn.
use super::{
    connection::{Connection, PeerError},
    handshake::{Hello, Purpose},
    message::{RaftRequest, RaftResponse},
};
use crate::{
    clock,
    raft::{adapter::types::Member, election::abandon::watch_ping, peer_status::others, shared::Shared},
};
use futures_util::{FutureExt, StreamExt, future::join_all, stream::FuturesUnordered};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    iter::repeat_n,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use tokio::{io::AsyncBufReadExt, time::sleep};

/// The longest round trip that the timers adapt to. The cluster prefers to do without a slower link.
pub(crate) const MAX_ROUND_TRIP: Duration = Duration::from_millis(300);
/// The round trips of TCP, TLS and the peer handshake.
pub(crate) const CONNECT_ROUND_TRIPS: u32 = 3;

const PING_INTERVAL: Duration = Duration::from_secs(1);
/// Long enough to tell a very slow link from a dead one.
const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// A link is slow if this many pings in a row took at least [`SLOW_ROUND_TRIP`]. Fewer could be a busy process.
const SAMPLES: usize = 5;
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(50);

/// A new leader needs a connection each for heartbeats, appends and reads, while a ping or a vote may hold another.
const SPARES: [(Purpose, usize); 2] = [(Purpose::Raft, 4), (Purpose::Forward, 1)];
const MAX_SPARES: usize = 8;

#[derive(Default)]
struct Link {
    spares: VecDeque<(Purpose, Connection)>,
    /// The durations of the pings since the last failure, oldest first.
    round_trips: VecDeque<Duration>,
    /// The start of the ping that is in flight.
    pinged_at: Option<Instant>,
}

impl Link {
    /// Drops the connections that the peer has closed, or whose address is outdated.
    fn prune(&mut self, address: &str) {
        self.spares.retain_mut(|(_, spare)| {
            let is_open = spare.reader.fill_buf().now_or_never().is_none();
            is_open && spare.address == address
        });
    }
}

#[derive(Default)]
pub(crate) struct Links(Mutex<BTreeMap<u64, Link>>);

impl std::fmt::Debug for Links {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Links").finish_non_exhaustive()
    }
}

impl Links {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Link>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the latest round trip to a peer, up to [`MAX_ROUND_TRIP`]. It is zero if the peer does not respond.
    pub(crate) fn round_trip(&self, node: u64) -> Duration {
        let latest = self.lock().get(&node).and_then(|link| link.round_trips.back().copied());
        latest.unwrap_or_default().min(MAX_ROUND_TRIP)
    }

    /// Like [`Self::round_trip`], for the farthest peer.
    pub(crate) fn longest_round_trip(&self) -> Duration {
        let longest = self.lock().values().filter_map(|link| link.round_trips.back().copied()).max();
        longest.unwrap_or_default().min(MAX_ROUND_TRIP)
    }

    /// Returns by how much the recent pings to the best `count` of `peers` have exceeded [`MAX_ROUND_TRIP`].
    pub(crate) fn excess_delay(&self, peers: impl Iterator<Item = u64>, count: usize) -> Duration {
        let links = self.lock();
        let worst_of = |link: &Link| {
            link.round_trips.iter().rev().take(3).copied().chain(link.pinged_at.map(clock::since)).max()
        };
        let mut worst: Vec<_> = peers.filter_map(|peer| worst_of(links.get(&peer)?)).collect();
        worst.sort_unstable();
        worst.into_iter().take(count).max().unwrap_or_default().saturating_sub(MAX_ROUND_TRIP)
    }

    /// Returns the peers whose link is slow, each with its shortest recent round trip.
    pub(crate) fn slow(&self) -> BTreeMap<u64, Duration> {
        let links = self.lock();
        let measured = links.iter().filter(|(_, link)| link.round_trips.len() == SAMPLES);
        measured
            .filter_map(|(node, link)| Some((*node, *link.round_trips.iter().min()?)))
            .filter(|(_, round_trip)| *round_trip >= SLOW_ROUND_TRIP)
            .collect()
    }

    /// Takes a connection that has made the handshake `hello`.
    pub(crate) fn take_spare(&self, address: &str, hello: &Hello) -> Option<Connection> {
        let mut links = self.lock();
        let link = links.get_mut(&hello.to)?;
        link.prune(address);
        let oldest = link.spares.iter().position(|(purpose, _)| *purpose == hello.purpose)?;
        link.spares.remove(oldest).map(|(_, connection)| connection)
    }

    /// Keeps a connection, which must have no request in flight.
    pub(crate) fn add_spare(&self, node: u64, purpose: Purpose, connection: Connection) {
        let mut links = self.lock();
        let spares = &mut links.entry(node).or_default().spares;
        if spares.len() < MAX_SPARES {
            spares.push_back((purpose, connection));
        }
    }

    /// Records a ping, and returns the purposes of the spare connections that are missing.
    fn record_ping(&self, node: u64, round_trip: Duration) -> Vec<Purpose> {
        publish(node, round_trip.as_secs_f64());
        let mut links = self.lock();
        let link = links.entry(node).or_default();
        if link.round_trips.len() == SAMPLES {
            link.round_trips.pop_front();
        }
        link.round_trips.push_back(round_trip);
        link.pinged_at = None;

        let count = |purpose| link.spares.iter().filter(|(spare, _)| *spare == purpose).count();
        SPARES
            .iter()
            .flat_map(|(purpose, wanted)| repeat_n(*purpose, wanted.saturating_sub(count(*purpose))))
            .collect()
    }

    fn remove(&self, node: u64) {
        publish(node, f64::NAN);
        self.lock().remove(&node);
    }
}

fn publish(node: u64, seconds: f64) {
    metrics::gauge!("ringfence_peer_round_trip_seconds", "peer" => node.to_string()).set(seconds);
}

/// Monitors each member's link on its own, so that a dead one does not delay the others.
pub(crate) async fn run(shared: Arc<Shared>) {
    let (mut monitors, mut monitored) = (FuturesUnordered::new(), BTreeSet::new());
    loop {
        for node in others(&shared).into_keys().filter(|node| monitored.insert(*node)) {
            monitors.push(monitor(&shared, node));
        }
        tokio::select! {
            biased;
            Some(removed) = monitors.next() => drop(monitored.remove(&removed)),
            () = sleep(PING_INTERVAL) => {}
        }
    }
}

/// Returns the node's ID once it is no longer a member.
async fn monitor(shared: &Shared, node: u64) -> u64 {
    let links = &shared.local_identity.links;
    while let Some(member) = shared.member(node) {
        let next = sleep(PING_INTERVAL);
        if let Err(error) = ping_and_refill(shared, node, &member).await {
            tracing::debug!(node, %error, "failed to ping a member");
            links.remove(node);
        }
        next.await;
    }
    links.remove(node);
    node
}

async fn ping_and_refill(shared: &Shared, node: u64, member: &Member) -> Result<(), PeerError> {
    let identity = &shared.local_identity;
    let mut connection = identity.connect(node, member, Purpose::Raft, PING_TIMEOUT).await?;
    let sent = clock::monotonic();
    identity.links.lock().entry(node).or_default().pinged_at = Some(sent);
    // Every release responds to this request without waiting for Raft or the disk.
    let ping = connection.send_request(&RaftRequest::MayLead, PING_TIMEOUT);
    let _: RaftResponse = watch_ping(shared, node, ping).await?;
    identity.links.add_spare(node, Purpose::Raft, connection);

    let missing = identity.links.record_ping(node, clock::since(sent));
    let refills = missing.into_iter().map(|purpose| async move {
        if let Ok(connection) =
            identity.open(member, &identity.hello(node, member, purpose), PING_TIMEOUT).await
        {
            identity.links.add_spare(node, purpose, connection);
        }
    });
    join_all(refills).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_pings(pings_ms: &[u64]) -> Links {
        let links = Links::default();
        for ms in pings_ms {
            links.record_ping(2, Duration::from_millis(*ms));
        }
        links
    }

    #[test]
    fn link_is_slow_only_after_five_slow_pings_in_a_row() {
        assert!(after_pings(&[900; 4]).slow().is_empty());
        assert!(after_pings(&[900, 900, 49, 900, 900]).slow().is_empty());
        assert_eq!(after_pings(&[1, 90, 80, 90, 90, 90]).slow(), [(2, Duration::from_millis(80))].into());
    }

    #[test]
    fn excess_delay_counts_only_the_links_that_are_needed() {
        let links = after_pings(&[2000, 1, 800, 1]);
        links.record_ping(3, MAX_ROUND_TRIP);
        assert_eq!([1, 2].map(|count| links.excess_delay(2..=4, count).as_millis()), [0, 500]);
    }

    #[test]
    fn timers_adapt_up_to_a_limit() {
        assert_eq!(after_pings(&[1, 80]).round_trip(2), Duration::from_millis(80));
        assert_eq!(after_pings(&[2000]).longest_round_trip(), MAX_ROUND_TRIP);
    }
}
