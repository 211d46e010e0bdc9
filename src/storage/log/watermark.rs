//! Records about the end of the log, kept outside it.
//!
//! A log whose end was zeroed looks like one that was torn by a power loss. The watermark distinguishes them: it
//! holds the number of the last group known to be durable. It is written after each fsync of the log and is not
//! itself synced, so after a power loss it may be too low or unreadable, but never too high.
//!
//! ```text
//! magic and version 8 · log id u64 · group u64 · CRC u32        (little-endian)
//! ```
use crate::storage::{durable, fields::u64_at};
use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

const WATERMARK_FILE: &str = "log-watermark";
const TRUNCATED_FILE: &str = "log-truncated";
const MAGIC: [u8; 8] = *b"RINGFHW1";
const LENGTH: usize = 28;

/// The high-water mark of a log.
#[derive(Debug)]
pub struct Watermark {
    directory: PathBuf,
    file: File,
    log_id: u64,
}

impl Watermark {
    /// Opens or creates the watermark in a data directory.
    pub fn open(directory: &Path, log_id: u64) -> io::Result<Self> {
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(directory.join(WATERMARK_FILE))?;
        Ok(Self { directory: directory.to_owned(), file, log_id })
    }

    fn encode(&self, group: u64) -> [u8; LENGTH] {
        let mut bytes = [0; LENGTH];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..16].copy_from_slice(&self.log_id.to_le_bytes());
        bytes[16..24].copy_from_slice(&group.to_le_bytes());
        let crc = crc32c::crc32c(&bytes[..24]);
        bytes[24..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    pub(super) fn get(&self) -> Option<u64> {
        let mut bytes = [0; LENGTH];
        self.file.read_exact_at(&mut bytes, 0).ok()?;
        Some(u64_at(&bytes, 16)).filter(|group| self.encode(*group) == bytes)
    }

    pub(super) fn set(&self, group: u64) {
        // A watermark that stays too low only detects less, which is no reason to stop the log.
        self.file.write_all_at(&self.encode(group), 0).ok();
    }

    /// Records that a tail is about to be truncated, since truncation destroys the evidence.
    pub(super) fn record_truncation(&self) -> io::Result<()> {
        File::create(self.directory.join(TRUNCATED_FILE))?;
        durable::sync_directory(&self.directory)
    }
}

/// The marker of a truncated log tail that the log's owner has not yet handled.
#[derive(Debug, Clone)]
pub struct TruncationMarker(PathBuf);

impl TruncationMarker {
    /// Returns the marker if the data directory has one.
    pub fn find(directory: &Path) -> io::Result<Option<Self>> {
        let path = directory.join(TRUNCATED_FILE);
        Ok(path.try_exists()?.then_some(Self(path)))
    }

    /// Removes the marker.
    pub fn clear(self) -> io::Result<()> {
        match fs::remove_file(self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}
