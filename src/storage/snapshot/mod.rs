//! Snapshots of the complete state, stored as the `*.snap` files of one directory.
//!
//! A snapshot with its final name is complete and durable. A reader detects corruption in any byte before it
//! reports the end of the data. Snapshots received from peers are written in the same way as local ones.
//!
//! The caller decides how to handle corruption, and must finish a snapshot *before* purging the log it
//! covers. The caller must also hold the data directory lock, because opening the store removes unfinished
//! files.

mod error;
mod format;
mod reader;
mod stream;
mod writer;

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

pub use error::{SnapshotCorruption, SnapshotError};
pub use format::BLOCK_BYTES;
pub use reader::SnapshotReader;
pub use stream::SnapshotParts;
pub use writer::SnapshotWriter;

use super::durable;

/// Number of snapshots retained: the newest, and the previous one, which a peer may still be reading.
const RETAINED_SNAPSHOTS: usize = 2;

/// The snapshots in one directory. Clones share state.
#[derive(Debug, Clone)]
pub struct SnapshotStore {
    directory: PathBuf,
    /// A counter that gives concurrent writers distinct temporary file names.
    writers: Arc<AtomicU64>,
    waits_for_space: Arc<AtomicBool>,
    installs: Arc<AtomicBool>,
}

/// A finished but unverified snapshot. Use [`SnapshotFile::open`] to read and verify it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotFile {
    /// The file's path.
    pub path: PathBuf,
    /// The last log index that it covers, from its name; verified when it is opened.
    pub index: u64,
}

/// A snapshot that was fully read and verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedSnapshot {
    /// The file.
    pub file: SnapshotFile,
    /// The caller's metadata.
    pub meta: Vec<u8>,
    /// Size of the data, in bytes.
    pub data_len: u64,
}

impl SnapshotStore {
    /// Opens the store in `directory`, creating the directory if needed, and removes unfinished snapshots.
    pub fn open(directory: &Path) -> Result<Self, SnapshotError> {
        let failed = |error| SnapshotError::io("open", directory, error);
        durable::create_directory(directory).map_err(failed)?;
        durable::remove_unfinished(directory).map_err(failed)?;
        Ok(Self {
            directory: directory.to_owned(),
            writers: Arc::default(),
            waits_for_space: Arc::default(),
            installs: Arc::default(),
        })
    }

    /// Returns whether a snapshot write is waiting for disk space.
    pub fn waits_for_space(&self) -> bool {
        self.waits_for_space.load(Ordering::Relaxed)
    }

    /// Sets whether a write is waiting for disk space, and returns the previous value.
    pub fn set_waiting_for_space(&self, waits: bool) -> bool {
        self.waits_for_space.swap(waits, Ordering::Relaxed)
    }

    /// Returns whether a received snapshot is being installed. Log writes and responses are blocked until it
    /// is.
    pub fn is_installing(&self) -> bool {
        self.installs.load(Ordering::Relaxed)
    }

    /// Sets whether a received snapshot is being installed.
    pub fn set_installing(&self, installs: bool) {
        self.installs.store(installs, Ordering::Relaxed);
    }

    /// Starts a snapshot that covers the log up to `index`. It replaces any finished snapshot with the same
    /// index and ID.
    ///
    /// The first 64 characters of `id` become part of the file name. Characters other than ASCII letters,
    /// digits, `.`, `-` and `_` are replaced with `_`.
    pub fn writer(&self, index: u64, id: &str, meta: &[u8]) -> Result<SnapshotWriter, SnapshotError> {
        let number = self.writers.fetch_add(1, Ordering::Relaxed);
        SnapshotWriter::begin(self.clone(), index, &format::file_name(index, id), number, meta)
    }

    /// Writes a snapshot whose data is in memory.
    pub fn write(
        &self,
        index: u64,
        id: &str,
        meta: &[u8],
        data: &[u8],
    ) -> Result<SnapshotFile, SnapshotError> {
        self.write_with(index, id, meta, |writer| writer.write_all(data))
    }

    /// Writes a snapshot whose data comes from `fill`.
    pub(crate) fn write_with(
        &self,
        index: u64,
        id: &str,
        meta: &[u8],
        fill: impl FnOnce(&mut SnapshotWriter) -> io::Result<()>,
    ) -> Result<SnapshotFile, SnapshotError> {
        let mut writer = self.writer(index, id, meta)?;
        fill(&mut writer).map_err(|error| SnapshotError::io("write", writer.path(), error))?;
        writer.finish()
    }

    /// Lists the finished snapshots, newest first, without verifying them.
    pub fn list(&self) -> Result<Vec<SnapshotFile>, SnapshotError> {
        let names = durable::file_names(&self.directory)
            .map_err(|error| SnapshotError::io("list", &self.directory, error))?;
        let mut files: Vec<_> = names
            .iter()
            .filter_map(|name| {
                let index = format::index_in_name(name)?;
                Some(SnapshotFile { path: self.directory.join(name), index })
            })
            .collect();
        // Names sort by their fixed-width index. Snapshots with the same index hold the same state.
        files.sort_by(|one, other| other.path.cmp(&one.path));
        Ok(files)
    }

    /// Verifies and returns the newest snapshot. Returns `None` if there is none, which indicates data loss
    /// if the log has a purge point.
    ///
    /// A corrupt snapshot is an error. Older snapshots are not a fallback, because the log entries after them
    /// have been purged.
    pub fn latest(&self) -> Result<Option<VerifiedSnapshot>, SnapshotError> {
        match self.list()?.into_iter().next() {
            Some(file) => file.verify().map(Some),
            None => Ok(None),
        }
    }

    /// Removes all snapshots except the newest ones and `finished`, which was just written.
    fn remove_older(&self, finished: &Path) -> Result<(), SnapshotError> {
        let older = self.list()?.into_iter().skip(RETAINED_SNAPSHOTS).filter(|file| file.path != finished);
        for file in older {
            match fs::remove_file(&file.path) {
                Ok(()) => {}
                // Concurrent writers may remove the same files.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(SnapshotError::io("remove", &file.path, error)),
            }
        }
        durable::sync_directory(&self.directory)
            .map_err(|error| SnapshotError::io("sync", &self.directory, error))
    }
}

impl SnapshotFile {
    /// Opens the snapshot for reading.
    pub fn open(&self) -> Result<SnapshotReader, SnapshotError> {
        SnapshotReader::open(&self.path, self.index)
    }

    /// Reads and verifies the whole snapshot.
    pub fn verify(&self) -> Result<VerifiedSnapshot, SnapshotError> {
        let mut reader = self.open()?;
        while reader.next_block()?.is_some() {}
        let meta = reader.meta().to_vec();
        Ok(VerifiedSnapshot { file: self.clone(), meta, data_len: reader.position() })
    }

    /// Reads, verifies and returns the data.
    pub fn read(&self) -> Result<Vec<u8>, SnapshotError> {
        let mut reader = self.open()?;
        let mut data = Vec::new();
        while let Some(block) = reader.next_block()? {
            data.extend_from_slice(block);
        }
        Ok(data)
    }
}
