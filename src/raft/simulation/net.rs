//! An in-process network with delays and one-way partitions. As with TCP, data in flight during a partition
//! arrives after it heals.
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
        atomic::{AtomicU64, Ordering},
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
/// Number of writes that can be in transit on a connection.
const SEGMENTS: usize = 64;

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
    /// The one-way delay of every link. 0 selects random delays.
    pub(super) latency_ms: AtomicU64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SimulatedNetwork {
    pub(super) fn new(tasks: Tasks) -> Arc<Self> {
        Arc::new(Self {
            tasks,
            listeners: Mutex::default(),
            cut: Mutex::default(),
            healed: Notify::new(),
            latency_ms: 0.into(),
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

    /// Returns when data that is sent now can arrive.
    fn arrival(&self) -> Instant {
        let delay_ms = match self.latency_ms.load(Ordering::Relaxed) {
            0 if below(50) == 0 => 1 + below(120),
            0 => 1 + below(4),
            fixed => fixed,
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
        self.wires.wait_for_delivery(self.node, to, self.wires.arrival()).await;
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
    let (sender, mut in_transit) = mpsc::channel(SEGMENTS);
    let send = async {
        let mut buffer = vec![0; BUFFER];
        while let Ok(count @ 1..) = out.read(&mut buffer).await {
            sender.send((from.wires.arrival(), buffer[..count].to_vec())).await.ok();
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
        () = send => {}
        () = deliver => {}
    }
    // The other side may be gone already.
    into.shutdown().await.ok();
}
