//! What a node keeps on its disk.
//!
//! In reading order:
//!
//! - [`lock`]: one process per folder.
//! - [`identity`]: who this node is, and whether it ever started a log.
//! - [`log`]: the write-ahead log with vote, entries, committed position and purge point.
//! - [`snapshot`]: whole states as plain files.
//! - [`journal`]: what is only ever added to, the same bytes on every node.
//! - [`diverged`]: the mark on a folder whose state is not the cluster's.
//! - [`backup`]: a whole state in one file that leaves the node.
//! - `durable` and `fields`: the few file operations that survive a power cut, and numbers in stored bytes; shared by
//!   the others.
//!
//! **Owns** every byte below the data folder that it was given, and the threads that write them.
//!
//! **Guarantees.** What was acknowledged is on the disk. Every stored format carries a number; an unknown one is
//! refused. Damage is found by checksum and refused with an error that names the file and the way out; it is never
//! taken for an empty folder and never causes a panic.
//!
//! A full disk loses nothing: the log waits for space, a snapshot fails and can be tried again.
//!
//! **Must not** know Raft, HTTP or the lease state: payloads are opaque bytes. No async types, no clock but
//! durations, no randomness.
//!
//! # The order in which a node opens its folder
//!
//! 1. [`lock::FolderLock::acquire`] on the data folder.
//! 2. [`identity::Identity::load`]. `None`: a new node; save an identity, [`log::Wal::create`] the log, then save the
//!    identity again with `log_started` set.
//! 3. [`log::Wal::open`] when `log_started` is set, so that a log that has vanished is an error; otherwise
//!    [`log::Wal::create`], which may be repeated until the first record was written.
//! 4. [`snapshot::SnapshotStore::open`].

pub mod backup;
pub mod diverged;
pub(crate) mod durable;
pub(crate) mod fields;
pub mod identity;
pub mod journal;
pub mod lock;
pub mod log;
pub mod snapshot;

/// The next step after corruption. A node that fails to start cannot know whether its peers still have the data.
pub(crate) const RECOVERY_ADVICE: &str = "keep this data directory, as it may be the only copy. If the other nodes \
    have a quorum, move it aside and rejoin the cluster under a new node id; otherwise run `ringfence cluster \
    restore` with a backup, or with `--from-data-dir` and the directory of another node";
