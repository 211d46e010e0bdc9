//! The Unix sockets among the files of a confined command, which connect even on a read-only mount.
use super::layout::{Layout, Mount, entries};
use std::{
    collections::VecDeque,
    fs, io,
    os::unix::{fs::FileTypeExt, net::UnixDatagram},
    path::{Path, PathBuf},
};

/// Keeps the start fast in a large tree.
const MAX_SEARCHED_ENTRIES: usize = 10_000;

/// Returns the paths in proc_net(5). Each follows the inode, and only that column is padded.
fn listed() -> Vec<PathBuf> {
    let table = fs::read("/proc/net/unix").unwrap_or_default();
    let path =
        |line: &str| fs::canonicalize(line.splitn(7, ' ').last()?.trim_start().split_once(' ')?.1).ok();
    String::from_utf8_lossy(&table).lines().filter_map(path).collect()
}

/// Searches breadth first. The kernel's list lacks a socket that was renamed, or bound by a relative path or in a container.
fn search(roots: &[PathBuf]) -> Vec<PathBuf> {
    let (mut open, mut found, mut left) = (VecDeque::from(roots.to_vec()), Vec::new(), MAX_SEARCHED_ENTRIES);
    while let Some(directory) = open.pop_front().filter(|_| left > 0) {
        for entry in entries(&directory).take(left) {
            left -= 1;
            match entry.file_type() {
                Ok(kind) if kind.is_dir() => open.push_back(entry.path()),
                Ok(kind) if kind.is_socket() => found.push(entry.path()),
                _ => {}
            }
        }
    }
    found
}

/// A server does not notice this: it either has another type of socket, or gets no datagram.
fn has_server(path: &Path) -> bool {
    let connect = || UnixDatagram::unbound()?.connect(path);
    path.metadata().is_ok_and(|it| it.file_type().is_socket())
        && !connect().is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

impl Layout {
    /// Covers the sockets of running servers, unless the user has named them. The command may remove any other.
    pub(super) fn cover_sockets(&mut self) {
        for path in listed().into_iter().chain(search(&self.roots)) {
            if self.is_visible(&path) && !self.roots.contains(&path) && has_server(&path) {
                self.mounts.insert(path, Mount::From("/dev/null".into()));
            }
        }
    }
}
