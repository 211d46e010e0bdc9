//! TCP relays that delay, throttle or block peer traffic.
//!
//! A relay never drops data. Bytes held during a partition are delivered when it heals.
use super::net::{LinkQuality, NetworkConditions};
use anyhow::Result;
use bytes::{BufMut, BytesMut};
use std::{
    collections::BTreeMap,
    fmt,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::{mpsc, watch},
    task::JoinSet,
    time::{Instant, sleep_until},
};

/// A function that identifies the connecting node from a connection's source and destination addresses.
pub(super) type PeerResolver = dyn Fn(SocketAddr, SocketAddr) -> Option<u64> + Send + Sync;

/// Maximum number of buffered chunks per direction of a connection.
const MAX_BUFFERED_CHUNKS: usize = 256;
/// Interval for checking whether a blocked connection has been closed.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const CHUNK_BYTES: usize = 64 << 10;
const PACKET_BYTES: usize = 1448;
/// Linux adds this to the round trip before it resends a packet.
const RETRANSMISSION_MS: u64 = 200;
const MAX_TRANSIT_MS: u64 = 5000;

/// The time at which each direction will have sent what it has accepted.
type Backlogs = Arc<Mutex<BTreeMap<(u64, u64), Instant>>>;

/// One relay in front of each node.
pub(super) struct Relays {
    host: String,
    who: Arc<PeerResolver>,
    conditions: watch::Sender<NetworkConditions>,
    backlogs: Backlogs,
    listening: JoinSet<()>,
    found_at: BTreeMap<u64, String>,
}

impl fmt::Debug for Relays {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Relays").field("found_at", &self.found_at).finish_non_exhaustive()
    }
}

/// One direction of a connection.
#[derive(Clone)]
struct Link {
    /// The sender and the receiver, if both are known.
    direction: Option<(u64, u64)>,
    conditions: watch::Receiver<NetworkConditions>,
    backlogs: Backlogs,
}

impl Link {
    fn reversed(&self) -> Self {
        Self { direction: self.direction.map(|(from, to)| (to, from)), ..self.clone() }
    }

    fn quality(&self) -> LinkQuality {
        let quality = |direction| self.conditions.borrow().links.get(&direction).copied();
        self.direction.and_then(quality).unwrap_or_default()
    }

    /// Returns the time until a packet arrives. The timeout for a lost one doubles each time.
    fn draw_transit(&self) -> Duration {
        let LinkQuality { delay_ms, loss_per_mille, .. } = self.quality();
        let mut timeout_ms = RETRANSMISSION_MS + delay_ms + self.reversed().quality().delay_ms;
        let mut transit_ms = delay_ms;
        while rand::random_ratio(loss_per_mille, 1000) && transit_ms < MAX_TRANSIT_MS {
            transit_ms += timeout_ms;
            timeout_ms *= 2;
        }
        Duration::from_millis(transit_ms)
    }

    /// Connections take turns on a narrow link, each for about 10 ms or one packet.
    fn chunk_bytes(&self) -> usize {
        let turn = |rate: u32| (rate as usize / 100).clamp(PACKET_BYTES, CHUNK_BYTES);
        self.quality().bytes_per_second.map_or(CHUNK_BYTES, turn)
    }

    /// Reserves bandwidth, and returns the time at which the bytes have left the sender.
    fn reserve(&self, bytes: usize) -> Option<Instant> {
        let (rate, now) = (self.quality().bytes_per_second?, Instant::now());
        let mut backlogs = self.backlogs.lock().unwrap_or_else(PoisonError::into_inner);
        let sent_at = backlogs.entry(self.direction?).or_insert(now);
        *sent_at = now.max(*sent_at) + Duration::from_secs(bytes as u64) / rate;
        Some(*sent_at)
    }

    async fn open(&mut self) {
        let direction = self.direction;
        let is_open = |conditions: &NetworkConditions| {
            !direction.is_some_and(|direction| conditions.cut.contains(&direction))
        };
        // Fails only when the testbed is dropped, which also aborts this task.
        drop(self.conditions.wait_for(is_open).await);
    }
}

impl Relays {
    pub(super) fn new(host: String, who: Arc<PeerResolver>) -> Self {
        let conditions = watch::Sender::new(NetworkConditions::default());
        Self {
            host,
            who,
            conditions,
            backlogs: Arc::default(),
            listening: JoinSet::new(),
            found_at: BTreeMap::new(),
        }
    }

    /// Starts a relay in front of a node and returns the address to advertise.
    pub(super) fn add(&mut self, id: u64, peer: &str) -> Result<String> {
        let listener = std::net::TcpListener::bind((self.host.as_str(), 0))?;
        listener.set_nonblocking(true)?;
        let found_at = listener.local_addr()?;
        let relay = relay(
            TcpListener::from_std(listener)?,
            (id, peer.to_owned()),
            Arc::clone(&self.who),
            Link {
                direction: None,
                conditions: self.conditions.subscribe(),
                backlogs: Arc::clone(&self.backlogs),
            },
        );
        self.listening.spawn(relay);
        self.found_at.insert(id, found_at.to_string());
        Ok(found_at.to_string())
    }

    pub(super) fn set(&self, conditions: &NetworkConditions) {
        self.conditions.send_replace(conditions.clone());
        self.backlogs.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

async fn relay(listener: TcpListener, (to, peer): (u64, String), who: Arc<PeerResolver>, link: Link) {
    let mut connections = JoinSet::new();
    while let Ok((stream, from)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let (who, link, peer) = (Arc::clone(&who), link.clone(), peer.clone());
        connections.spawn(async move {
            let Ok(own) = stream.local_addr() else { return };
            // The lookup blocks, because it may scan every socket on the machine.
            let from = tokio::task::spawn_blocking(move || who(from, own)).await.ok().flatten();
            connect(stream, peer, Link { direction: from.zip(Some(to)), ..link }).await;
        });
    }
}

/// Waits until the remote end closes the connection.
async fn wait_for_close(stream: &TcpStream) {
    while matches!(stream.peek(&mut [0]).await, Ok(1..)) {
        // Data is pending, so `peek` returns immediately. Sleep to avoid spinning.
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn connect(stream: TcpStream, peer: String, mut there: Link) {
    let mut back = there.reversed();
    tokio::select! {
        () = async { there.open().await; back.open().await } => {}
        () = wait_for_close(&stream) => return,
    }
    // The kernel has completed the handshake without a delay.
    tokio::time::sleep(there.draw_transit() + back.draw_transit()).await;
    let Ok(other) = TcpStream::connect(peer).await else { return };
    if stream.set_nodelay(true).and_then(|()| other.set_nodelay(true)).is_err() {
        return;
    }
    let (stream, other) = (stream.into_split(), other.into_split());
    // When either side closes, close both connections.
    tokio::select! {
        () = forward(stream.0, other.1, there) => {}
        () = forward(other.0, stream.1, back) => {}
    }
}

/// Forwards bytes in order. Each chunk gets the delay that was in effect when it arrived.
async fn forward(
    mut from: tokio::net::tcp::OwnedReadHalf,
    mut to: tokio::net::tcp::OwnedWriteHalf,
    mut link: Link,
) {
    let (sender, mut pieces) = mpsc::channel::<(Instant, BytesMut)>(MAX_BUFFERED_CHUNKS);
    let mut sending = link.clone();
    let read = async move {
        // A reset discards what has not left the sender.
        while from.readable().await.is_ok() && matches!(from.as_ref().take_error(), Ok(None)) {
            let mut piece = BytesMut::with_capacity(sending.chunk_bytes());
            let Ok(1..) = from.read_buf(&mut (&mut piece).limit(sending.chunk_bytes())).await else { return };
            sending.conditions.mark_unchanged();
            if let Some(sent_at) = sending.reserve(piece.len()) {
                tokio::select! {
                    () = sleep_until(sent_at) => {}
                    _ = sending.conditions.changed() => {}
                }
            }
            if sender.send((Instant::now() + sending.draw_transit(), piece)).await.is_err() {
                return;
            }
        }
    };
    let write = async move {
        while let Some((due, piece)) = pieces.recv().await {
            sleep_until(due).await;
            link.open().await;
            if to.write_all(&piece).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(read, write);
}
