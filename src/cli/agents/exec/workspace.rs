//! The files that are shared with the command: its grant, its progress, and the settings of its tools.
use crate::{
    cli::shared::{failure::Failure, local::write_unsynced},
    ids,
};
use std::{
    fs::{self, DirBuilder},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

/// The start of the directory's name.
pub(super) const PREFIX: &str = "ringfence-";
pub(super) const GRANT: &str = "grant";
pub(super) const PROGRESS: &str = "progress";

/// A private temporary directory. Removed on drop.
pub(super) struct Workspace(PathBuf);

impl Workspace {
    pub(super) fn create() -> Result<Self, Failure> {
        let directory = std::env::temp_dir().join(format!("{PREFIX}{:032x}", ids::ulid_bits()));
        let created = std::path::absolute(&directory)
            .and_then(|directory| DirBuilder::new().mode(0o700).create(&directory).map(|()| Self(directory)));
        created.map_err(|error| {
            Failure::local(
                &format!("failed to create {} for the grant file and others", directory.display()),
                error,
            )
        })
    }

    pub(super) fn directory(&self) -> &Path {
        &self.0
    }

    /// Reads the command's progress counter. Returns `None` if it is missing or invalid.
    pub(super) fn progress(&self) -> Option<u64> {
        ringfence_input::file::read_config(self.0.join(PROGRESS)).ok()?.trim().parse().ok()
    }

    /// Replaces a file atomically, and returns its path.
    pub(super) fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result<PathBuf, Failure> {
        let file = self.0.join(name);
        write_unsynced(&file, content.as_ref())
            .map_err(|error| Failure::local(&format!("failed to write the {name} file"), error))?;
        Ok(file)
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            tracing::warn!(directory = %self.0.display(), %error, "failed to remove a temporary directory");
        }
    }
}
