//! The files between this process and the command: one in which it finds the newest grant, and one in which it says how
//! far it is.
use crate::{cli::local::write_passing, ids};
use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

/// A file for its owner's eyes only, in a folder of its own, in which the command may write another. All are removed when
/// dropped.
pub(super) struct GrantFile {
    folder: PathBuf,
    file: PathBuf,
    progress: PathBuf,
}

impl GrantFile {
    /// Makes folder and file.
    ///
    /// # Errors
    /// Where the folder for temporary files can't be written.
    pub(super) fn create(grant: &str) -> io::Result<Self> {
        let folder = std::env::temp_dir().join(format!("ringfence-{:032x}", ids::ulid_bits()));
        DirBuilder::new().mode(0o700).create(&folder)?;
        let made = Self { file: folder.join("grant"), progress: folder.join("progress"), folder };
        made.write(grant)?;
        Ok(made)
    }

    pub(super) fn directory(&self) -> &Path {
        &self.folder
    }

    pub(super) fn path(&self) -> &Path {
        &self.file
    }

    /// Where the command writes how far it is.
    pub(super) fn progress_path(&self) -> &Path {
        &self.progress
    }

    /// What the command has written there: a number that grows. `None`: nothing yet, or nothing that can be read.
    pub(super) fn progress(&self) -> Option<u64> {
        ringfence_input::file::read_config(&self.progress).ok()?.trim().parse().ok()
    }

    /// Replaces the grant: a reader sees the old one or the new one, whole.
    ///
    /// # Errors
    /// Where the file can't be written.
    pub(super) fn write(&self, grant: &str) -> io::Result<()> {
        write_passing(&self.file, grant.as_bytes())
    }
}

impl Drop for GrantFile {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.folder) {
            tracing::warn!(folder = %self.folder.display(), %error, "a temporary folder can't be removed");
        }
    }
}
