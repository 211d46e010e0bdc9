//! `cluster.json`, which has the connection details of a local cluster, and atomic writes of private files.
use super::failure::Failure;
use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

pub use ringfence_client::settings::{CLUSTER_FILE, ClusterFile, LocalNode};

/// The file with the gateway's token. It is separate from `cluster.json`, in which 0.1.0 rejects unknown roles.
pub const TOKEN_FILE: &str = "gateway.token";

/// The file in a cluster directory or profile from which `exec` reads the URL of the gateway.
pub const URL_FILE: &str = "gateway.url";

/// Writes `cluster.json` atomically with mode 0600.
///
/// # Errors
/// Fails if the directory is not writable.
pub fn write_cluster_file(dir: &Path, cluster: &ClusterFile) -> io::Result<()> {
    let mut text = serde_json::to_vec_pretty(cluster)?;
    text.push(b'\n');
    write_private(&dir.join(CLUSTER_FILE), &text)
}

/// Replaces a file atomically with mode 0600, syncing its content to disk first.
///
/// # Errors
/// Fails if the directory is not writable.
pub fn write_private(file: &Path, content: &[u8]) -> io::Result<()> {
    let mut new = AtomicFile::begin(file)?;
    new.file.write_all(content)?;
    ringfence_platform::sync_all(&new.file)?;
    new.commit()
}

/// Checks that an output path is a regular file or does not exist. Otherwise `-` would create a file of that
/// name, and a device would be replaced by a file.
///
/// # Errors
/// Returns [`Failure::Usage`] for any other path.
pub fn expect_file(file: &Path) -> Result<(), Failure> {
    let is_other = fs::symlink_metadata(file).is_ok_and(|there| !there.is_file());
    if is_other || file == Path::new("-") {
        let text = format!(
            "{} is not a regular file; specify a file path, because the output is renamed into \
             place when complete",
            file.display()
        );
        return Err(Failure::Usage(text));
    }
    Ok(())
}

/// Returns the temporary path used while writing `file`.
pub fn temporary_path(file: &Path) -> PathBuf {
    let mut name = file.file_name().unwrap_or_default().to_owned();
    name.push(".tmp");
    file.with_file_name(name)
}

/// A private temporary file that is renamed into place when complete, or removed if dropped earlier.
pub struct AtomicFile<'a> {
    /// The temporary file.
    pub file: File,
    name: &'a Path,
}

impl<'a> AtomicFile<'a> {
    /// Creates the temporary file for `name`.
    pub fn begin(name: &'a Path) -> io::Result<Self> {
        let unfinished = temporary_path(name);
        // A leftover file may have different permissions.
        match fs::remove_file(&unfinished) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&unfinished)?;
        Ok(Self { file, name })
    }

    /// Renames the file into place.
    pub fn commit(self) -> io::Result<()> {
        fs::rename(temporary_path(self.name), self.name)
    }
}

impl Drop for AtomicFile<'_> {
    fn drop(&mut self) {
        // The temporary file no longer exists if it was renamed into place.
        fs::remove_file(temporary_path(self.name)).ok();
    }
}
