//! An in-process network with delay, loss, limited bandwidth and one-way partitions. As with TCP, data in flight
//! during a partition arrives after it heals.
use super::link::Link;
use crate::{
    simulated::{below, record_event},
    storage::log::simulated::SimulatedLog,
    tasks::{ExitPolicy, Tasks},
    tls::Stream,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split},
    sync::{Notify, mpsc},
    time::{Instant, sleep_until},
};

/// Bytes that a connection buffers before the writer blocks.
const BUFFER: usize = 256 << 10;
/// Number of packets that a connection can have unsent, and again in transit.
const PACKETS: usize = 4096;
const PAYLOAD_BYTES: usize = 1448;
const HEADER_BYTES: usize = 66;

/// A node's network endpoint, valid until its next power failure.
#[derive(Debug, Clone)]
pub struct Net {
    node: u64,
    log: Arc<SimulatedLog>,
    wires: Arc<SimulatedNetwork>,
}

/// The network shared by all nodes.
#[derive(Debug)]
pub(super) struct SimulatedNetwork {
    tasks: Tasks,
    listeners: Mutex<BTreeMap<String, (Net, mpsc::UnboundedSender<DuplexStream>)>>,
    cut: Mutex<BTreeSet<(u64, u64)>>,
    healed: Notify,
    /// Each direction's link, and the time until which it is busy. The other directions have short random delays.
    links: Mutex<BTreeMap<(u64, u64), (Link, Instant)>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns each sender with each of its receivers.
pub(super) fn directions(nodes: u64) -> impl Iterator<Item = (u64, u64)> {
    (1..=nodes).flat_map(move |from| (1..=nodes).map(move |to| (from, to))).filter(|(from, to)| from != to)
}

impl SimulatedNetwork {
    pub(super) fn new(tasks: Tasks) -> Arc<Self> {
        Arc::new(Self {
            tasks,
            listeners: Mutex::default(),
            cut: Mutex::default(),
            healed: Notify::new(),
            links: Mutex::default(),
        })
    }

    /// Blocks traffic from `from` to `to`.
    pub(super) fn partition(&self, from: u64, to: u64) {
        lock(&self.cut).insert((from, to));
    }

    pub(super) fn heal(&self) {
        lock(&self.cut).clear();
        self.healed.notify_waiters();
    }

    /// Lets traffic pass from `from` to `to` again.
    pub(super) fn reconnect(&self, from: u64, to: u64) {
        lock(&self.cut).remove(&(from, to));
        self.healed.notify_waiters();
    }

    pub(super) fn set_link(&self, from: u64, to: u64, link: Link) {
        lock(&self.links).insert((from, to), (link, Instant::now()));
    }

    /// Gives all links between the first `nodes` nodes a fixed delay.
    pub(super) fn set_round_trip(&self, nodes: u64, round_trip_ms: u64) {
        for (from, to) in directions(nodes) {
            self.set_link(from, to, Link::with_delay(round_trip_ms / 2));
        }
    }

    fn link(&self, from: u64, to: u64) -> Option<Link> {
        lock(&self.links).get(&(from, to)).map(|(link, _)| *link)
    }

    /// Waits until the link has had the bandwidth for a packet, and returns when that packet can arrive.
    async fn transmit(&self, from: u64, to: u64, bytes: usize) -> Instant {
        let sent = lock(&self.links).get_mut(&(from, to)).map(|(link, busy_until)| {
            let micros = (bytes + HEADER_BYTES) as u64 * 1_000_000 / link.bytes_per_second;
            *busy_until = Instant::now().max(*busy_until) + Duration::from_micros(micros);
            *busy_until
        });
        // Timers round up to a millisecond, which would limit the rate of packets.
        if let Some(sent) = sent.filter(|sent| *sent > Instant::now() + Duration::from_millis(1)) {
            sleep_until(sent).await;
        }

        let delay_ms = match self.link(from, to) {
            Some(link) => link.draw_transit_ms(self.link(to, from).unwrap_or(link)),
            None if below(50) == 0 => 1 + below(120),
            None => 1 + below(4),
        };
        Instant::now() + Duration::from_millis(delay_ms)
    }

    async fn wait_for_delivery(&self, from: u64, to: u64, arrival: Instant) {
        sleep_until(arrival).await;
        loop {
            let healed = self.healed.notified();
            if !lock(&self.cut).contains(&(from, to)) {
                return;
            }
            healed.await;
        }
    }
}

impl Net {
    pub(super) fn new(node: u64, log: Arc<SimulatedLog>, wires: Arc<SimulatedNetwork>) -> Self {
        Self { node, log, wires }
    }

    /// Listens on `address`, replacing any listener from before a restart.
    pub(super) fn listen(&self, address: &str) -> mpsc::UnboundedReceiver<DuplexStream> {
        let (arrive, arriving) = mpsc::unbounded_channel();
        lock(&self.wires.listeners).insert(address.to_owned(), (self.clone(), arrive));
        arriving
    }

    pub(crate) async fn connect(&self, address: &str) -> io::Result<Stream> {
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let to = lock(&self.wires.listeners).get(address).map(|(to, _)| to.node).ok_or_else(refused)?;
        // TCP and TLS each take a round trip.
        for (from, to) in [(self.node, to), (to, self.node)].repeat(2) {
            self.wires.wait_for_delivery(from, to, self.wires.transmit(from, to, 0).await).await;
        }
        let listener = lock(&self.wires.listeners).get(address).cloned();
        let (to, arrive) =
            listener.filter(|(to, _)| !to.log.is_off() && !self.log.is_off()).ok_or_else(refused)?;
        let ((near, from_near), (far, from_far)) = (duplex(BUFFER), duplex(BUFFER));
        let ((near_out, near_in), (far_out, far_in)) = (split(from_near), split(from_far));
        self.wires.tasks.spawn("wire", ExitPolicy::Fine, relay(self.clone(), to.clone(), near_out, far_in));
        self.wires.tasks.spawn("wire", ExitPolicy::Fine, relay(to, self.clone(), far_out, near_in));
        arrive.send(far).map_err(|_| refused())?;
        Ok(Stream::Simulated(near))
    }
}

async fn relay(from: Net, to: Net, mut out: ReadHalf<DuplexStream>, mut into: WriteHalf<DuplexStream>) {
    let ((queue, mut unsent), (sender, mut in_transit)) = (mpsc::channel(PACKETS), mpsc::channel(PACKETS));
    let is_closed = AtomicBool::new(false);
    let read = async {
        let mut buffer = vec![0; PAYLOAD_BYTES];
        while let Ok(count @ 1..) = out.read(&mut buffer).await {
            queue.send(buffer[..count].to_vec()).await.ok();
        }
        is_closed.store(true, Ordering::Relaxed);
        drop(queue);
        std::future::pending::<()>().await;
    };
    let send = async {
        while let Some(packet) = unsent.recv().await {
            sender.send((from.wires.transmit(from.node, to.node, packet.len()).await, packet)).await.ok();
            // Closing a peer connection discards what has not been sent.
            if is_closed.load(Ordering::Relaxed) {
                break;
            }
        }
        drop(sender);
        std::future::pending::<()>().await;
    };
    let deliver = async {
        while let Some((arrival, segment)) = in_transit.recv().await {
            from.wires.wait_for_delivery(from.node, to.node, arrival).await;
            if from.log.is_off() || to.log.is_off() {
                break;
            }
            record_event((from.node, to.node, &segment));
            if into.write_all(&segment).await.is_err() {
                break;
            }
        }
    };
    tokio::select! {
        biased;
        () = read => {}
        () = send => {}
        () = deliver => {}
    }
    // The other side may be gone already.
    into.shutdown().await.ok();
}
