//! The process at the other end of a loopback connection.
use crate::process::{is_portable, processes};
use std::{fs, net::SocketAddrV4};

/// The client's end of a TCP connection to a local server.
#[derive(Debug, Clone, Copy)]
pub struct Peer {
    /// The client's address.
    pub client: SocketAddrV4,
    /// The server's address.
    pub server: SocketAddrV4,
    /// The ID of a process in the network namespace of both ends, if this user has made one for them.
    pub network: Option<i32>,
}

/// Whether the system can tell who has a connection open. Only Linux can.
#[must_use]
pub fn knows_peers() -> bool {
    !is_portable() && fs::exists("/proc/net/tcp").unwrap_or(false)
}

/// Spells an address as `proc_net(5)` does: in words of the machine's byte order.
fn spelled(octets: &[u8], port: u16) -> String {
    let words: Vec<_> =
        octets.as_chunks().0.iter().map(|word| format!("{:08X}", u32::from_ne_bytes(*word))).collect();
    format!("{}:{port:04X}", words.concat())
}

impl Peer {
    /// Returns the user and the inode of the socket.
    fn socket(self) -> Option<(u32, String)> {
        let process = self.network.map_or_else(|| "self".to_owned(), |pid| pid.to_string());
        let ends = [self.client, self.server];
        // Java connects to IPv4 addresses from IPv6 sockets.
        let tables = [
            (format!("/proc/{process}/net/tcp"), ends.map(|end| spelled(&end.ip().octets(), end.port()))),
            (
                format!("/proc/{process}/net/tcp6"),
                ends.map(|end| spelled(&end.ip().to_ipv6_mapped().octets(), end.port())),
            ),
        ];
        // A table that changes while it is read can skip a row.
        tables.iter().cycle().take(if is_portable() { 0 } else { 3 * tables.len() }).find_map(
            |(file, ends)| {
                fs::read_to_string(file).ok()?.lines().filter(|line| line.contains(&ends[0])).find_map(
                    |line| {
                        let columns: Vec<_> = line.split_whitespace().collect();
                        // A closed socket has no inode, and shows root as its user.
                        let inode =
                            columns.get(9).filter(|inode| **inode != "0" && columns[1..3] == *ends)?;
                        Some((columns[7].parse().ok()?, (*inode).to_owned()))
                    },
                )
            },
        )
    }

    /// Whether this end is known to belong to the user of this process.
    #[must_use]
    pub fn is_same_user(self) -> bool {
        self.network.is_some()
            || self.socket().is_some_and(|(user, _)| user == rustix::process::geteuid().as_raw())
    }

    /// Returns the process that has this end open, if it is one of this user's.
    #[must_use]
    pub fn process_id(self) -> Option<i32> {
        let socket = format!("socket:[{}]", self.socket()?.1);
        // The client is usually among the newest processes.
        processes()?.into_iter().rev().map(|process| process.pid).find(|pid| {
            let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
            files.any(|file| {
                fs::read_link(file.path()).is_ok_and(|target| target.as_os_str() == socket.as_str())
            })
        })
    }
}
