//! The process at the other end of a loopback connection.
use crate::process::{is_portable, processes};
use std::fs;

/// The client's end of a TCP connection to a local server.
#[derive(Debug, Clone, Copy)]
pub struct Peer {
    /// The client's port.
    pub port: u16,
    /// The server's port.
    pub server_port: u16,
}

impl Peer {
    /// Returns the process that has this end open. Only Linux can tell, and only for this user's processes.
    #[must_use]
    pub fn process_id(self) -> Option<i32> {
        if is_portable() {
            return None;
        }
        // See proc_net(5): the second and third columns are the addresses, and the tenth is the inode.
        let table = fs::read_to_string("/proc/net/tcp").ok()?;
        let ends = [self.port, self.server_port].map(|port| format!(":{port:04X}"));
        let socket = table.lines().find_map(|line| {
            let columns: Vec<_> = line.split_whitespace().collect();
            let inode = columns.get(9).filter(|inode| **inode != "0")?;
            (columns[1].ends_with(&ends[0]) && columns[2].ends_with(&ends[1]))
                .then(|| format!("socket:[{inode}]"))
        })?;
        // The client is usually among the newest processes.
        processes()?.into_iter().rev().map(|process| process.pid).find(|pid| {
            let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
            files.any(|file| {
                fs::read_link(file.path()).is_ok_and(|target| target.as_os_str() == socket.as_str())
            })
        })
    }
}
