//! Files shared with the command, which reads the latest grant from one and writes its progress to the other.
use crate::{cli::shared::local::write_unsynced, ids};
use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

/// A private temporary directory with the grant and progress files. Removed on drop.
pub(super) struct GrantFile {
    directory: PathBuf,
    file: PathBuf,
    progress: PathBuf,
}

impl GrantFile {
    /// Creates the directory and the grant file.
    ///
    /// # Errors
    /// Fails if the temporary directory is not writable.
    pub(super) fn create(grant: &str) -> io::Result<Self> {
        let directory = std::env::temp_dir().join(format!("ringfence-{:032x}", ids::ulid_bits()));
        DirBuilder::new().mode(0o700).create(&directory)?;
        let made = Self { file: directory.join("grant"), progress: directory.join("progress"), directory };
        made.write(grant)?;
        Ok(made)
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(super) fn path(&self) -> &Path {
        &self.file
    }

    /// Returns the path of the progress file.
    pub(super) fn progress_path(&self) -> &Path {
        &self.progress
    }

    /// Reads the command's progress counter. Returns `None` if it is missing or invalid.
    pub(super) fn progress(&self) -> Option<u64> {
        ringfence_input::file::read_config(&self.progress).ok()?.trim().parse().ok()
    }

    /// Replaces the grant atomically.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub(super) fn write(&self, grant: &str) -> io::Result<()> {
        write_unsynced(&self.file, grant.as_bytes())
    }
}

impl Drop for GrantFile {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.directory) {
            tracing::warn!(directory = %self.directory.display(), %error, "failed to remove a temporary directory");
        }
    }
}
