//! TCP relays that delay, throttle or block peer traffic.
//!
//! A relay never drops data. Bytes held during a partition are delivered when it heals.
use super::net::NetworkConditions;
use anyhow::Result;
use bytes::BytesMut;
use std::{collections::BTreeMap, fmt, net::SocketAddr, sync::Arc, time::Duration};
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

/// One relay in front of each node.
pub(super) struct Relays {
    host: String,
    who: Arc<PeerResolver>,
    conditions: watch::Sender<NetworkConditions>,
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
    from: Option<u64>,
    to: Option<u64>,
    conditions: watch::Receiver<NetworkConditions>,
}

impl Link {
    fn delay(&self) -> Duration {
        Duration::from_millis(self.conditions.borrow().delay_ms)
    }

    async fn open(&mut self) {
        let (from, to) = (self.from, self.to);
        let is_open = |conditions: &NetworkConditions| {
            !from.zip(to).is_some_and(|direction| conditions.cut.contains(&direction))
        };
        // Fails only when the testbed is dropped, which also aborts this task.
        drop(self.conditions.wait_for(is_open).await);
    }
}

impl Relays {
    pub(super) fn new(host: String, who: Arc<PeerResolver>) -> Self {
        let conditions = watch::Sender::new(NetworkConditions::default());
        Self { host, who, conditions, listening: JoinSet::new(), found_at: BTreeMap::new() }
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
            self.conditions.subscribe(),
        );
        self.listening.spawn(relay);
        self.found_at.insert(id, found_at.to_string());
        Ok(found_at.to_string())
    }

    pub(super) fn set(&self, conditions: &NetworkConditions) {
        self.conditions.send_replace(conditions.clone());
    }
}

async fn relay(
    listener: TcpListener,
    (to, peer): (u64, String),
    who: Arc<PeerResolver>,
    conditions: watch::Receiver<NetworkConditions>,
) {
    let mut connections = JoinSet::new();
    while let Ok((stream, from)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let (who, conditions, peer) = (Arc::clone(&who), conditions.clone(), peer.clone());
        connections.spawn(async move {
            let Ok(own) = stream.local_addr() else { return };
            // The lookup blocks, because it may scan every socket on the machine.
            let from = tokio::task::spawn_blocking(move || who(from, own)).await.ok().flatten();
            let there = Link { from, to: Some(to), conditions: conditions.clone() };
            let back = Link { from: Some(to), to: from, conditions };
            connect(stream, peer, there, back).await;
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

async fn connect(stream: TcpStream, peer: String, mut there: Link, mut back: Link) {
    tokio::select! {
        () = async { there.open().await; back.open().await } => {}
        () = wait_for_close(&stream) => return,
    }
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
    let delays = link.clone();
    let read = async move {
        loop {
            let mut piece = BytesMut::with_capacity(CHUNK_BYTES);
            let Ok(1..) = from.read_buf(&mut piece).await else { return };
            if sender.send((Instant::now() + delays.delay(), piece)).await.is_err() {
                return;
            }
        }
    };
    let write = async move {
        while let Some((due, piece)) = pieces.recv().await {
            sleep_until(due).await;
            let rate = link.conditions.borrow().bytes_per_second;
            if let Some(rate) = rate {
                tokio::time::sleep(Duration::from_secs(piece.len() as u64) / rate).await;
            }
            link.open().await;
            if to.write_all(&piece).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(read, write);
}
