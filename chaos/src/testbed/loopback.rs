//! Loopback networking for unprivileged users. Network faults are injected only by relays.
use super::relay::PeerResolver;
use rand::RngExt;
use std::{
    collections::BTreeMap,
    fs,
    net::{SocketAddr, TcpListener},
    sync::{Arc, Mutex, PoisonError},
};

#[derive(Debug)]
pub(super) struct Loopback {
    ports: BTreeMap<u64, (u16, u16)>,
    pids: Arc<Mutex<BTreeMap<u64, u32>>>,
}

/// Returns a free port below the ephemeral range, so that a stopped node can bind it again on restart.
fn free_port() -> u16 {
    let free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
    let ports = std::iter::repeat_with(|| rand::rng().random_range(10_240..32_000));
    ports.take(10_000).find(free).unwrap_or(0)
}

impl Loopback {
    pub(super) fn new(ids: &[u64]) -> Self {
        Self { ports: ids.iter().map(|id| (*id, (free_port(), free_port()))).collect(), pids: Arc::default() }
    }

    pub(super) fn addresses(&self, id: u64) -> (String, String) {
        let (api, peer) = self.ports.get(&id).copied().unwrap_or_default();
        (format!("127.0.0.1:{api}"), format!("127.0.0.1:{peer}"))
    }

    pub(super) fn started(&self, id: u64, pid: u32) {
        self.pids.lock().unwrap_or_else(PoisonError::into_inner).insert(id, pid);
    }

    /// Identifies a connecting node by the process that owns the socket, because all nodes share one address.
    pub(super) fn peer_resolver(&self) -> Arc<PeerResolver> {
        let pids = Arc::clone(&self.pids);
        Arc::new(move |from, to| {
            let socket = format!("socket:[{}]", inode(from, to)?);
            let pids = pids.lock().unwrap_or_else(PoisonError::into_inner);
            pids.iter().find(|(_, pid)| has_open(**pid, &socket)).map(|(id, _)| *id)
        })
    }
}

/// Looks up a socket's inode by its local and remote ports in `/proc/net/tcp` (`proc(5)`).
fn inode(own: SocketAddr, other: SocketAddr) -> Option<String> {
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    // Filter by port first to avoid parsing every line.
    let wanted = format!(":{:04X} ", own.port());
    let is_end = |text: &str, port: u16| text.ends_with(&format!(":{port:04X}"));
    table.lines().filter(|line| line.contains(&wanted)).find_map(|line| {
        let columns: Vec<_> = line.split_whitespace().collect();
        let found = is_end(columns.get(1)?, own.port()) && is_end(columns.get(2)?, other.port());
        found.then(|| columns.get(9).map(|inode| (*inode).to_owned()))?
    })
}

fn has_open(pid: u32, socket: &str) -> bool {
    let Ok(files) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    files.flatten().any(|file| fs::read_link(file.path()).is_ok_and(|to| to.as_os_str() == socket))
}
