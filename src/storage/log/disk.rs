//! The write and sync operations, abstracted for fault injection.
//!
//! [`Disk`] has one production implementation. Tests add others that fail, stall or lose writes.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// Writes and syncs segment files.
pub(in crate::storage) trait Disk: Send + Sync {
    /// Writes all of `bytes` at `offset`. Durable only after [`Disk::sync`].
    fn write(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes all writes to `file` durable. After an error, the on-disk contents are unknown.
    fn sync(&self, file: &File) -> io::Result<()>;
}

/// The real file system.
pub(in crate::storage) struct SystemDisk;

impl Disk for SystemDisk {
    fn write(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        file.write_all_at(bytes, offset)
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        ringfence_platform::sync_data(file)
    }
}
