//! Loopback networking for unprivileged users. Network faults are injected only by relays.
use super::relay::PeerResolver;
use std::{
    collections::BTreeMap,
    fs, io,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
};
use tokio::net::TcpSocket;

#[derive(Debug)]
pub(super) struct Loopback {
    ports: BTreeMap<u64, [TcpSocket; 2]>,
    pids: Arc<Mutex<BTreeMap<u64, u32>>>,
}

/// Binds a socket that never listens. Its node can still listen on the port, and no other process gets it while the node is down.
fn reserve_port() -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(([127, 0, 0, 1], 0).into())?;
    socket.set_reuseaddr(true)?;
    Ok(socket)
}

impl Loopback {
    pub(super) fn new(ids: &[u64]) -> io::Result<Self> {
        let ports = ids.iter().map(|id| Ok((*id, [reserve_port()?, reserve_port()?])));
        Ok(Self { ports: ports.collect::<io::Result<_>>()?, pids: Arc::default() })
    }

    pub(super) fn addresses(&self, id: u64) -> (String, String) {
        let address = |at: usize| {
            let reserved = self.ports.get(&id).and_then(|ports| ports[at].local_addr().ok());
            format!("127.0.0.1:{}", reserved.map_or(0, |address| address.port()))
        };
        (address(0), address(1))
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
