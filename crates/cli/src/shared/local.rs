//! `cluster.json`, which has the connection details of a local cluster, and atomic writes of private files.
use super::failure::Failure;
use ringfence_exec::git::{linked_worktree, working_tree};
use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
};
use tempfile::NamedTempFile;

pub use ringfence_client::settings::{CLUSTER_FILE, ClusterFile, LocalNode};

/// The file with the gateway's token.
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
    let mut new = temporary_file(file)?;
    new.write_all(content)?;
    ringfence_platform::sync_all(new.as_file())?;
    new.persist(file)?;
    Ok(())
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

/// Creates a file with mode 0600 beside `file`, to `persist` when it is complete. Dropping it earlier removes it.
///
/// # Errors
/// Fails if the directory is not writable.
pub fn temporary_file(file: &Path) -> io::Result<NamedTempFile> {
    // A killed process leaves the file behind, so its name says what it was for.
    let mut prefix = file.file_name().unwrap_or_default().to_owned();
    prefix.push(".");
    tempfile::Builder::new().prefix(&prefix).suffix(".tmp").tempfile_in(file.parent().unwrap_or(file))
}

/// Returns the path of `name` in the working directory and in each directory above it. If a linked worktree has none,
/// that in its main checkout follows.
pub(crate) fn upwards(name: &str) -> Vec<PathBuf> {
    let working = std::env::current_dir().unwrap_or_default();
    let mut paths: Vec<_> = working.ancestors().map(|directory| directory.join(name)).collect();
    if !paths.iter().any(|path| path.exists()) {
        paths.extend(
            working_tree(&working).and_then(linked_worktree).map(|(_, shared)| shared.with_file_name(name)),
        );
    }
    paths
}

/// The name of a project's gateway configuration.
pub const DEFAULT_CONFIG: &str = "gateway.toml";
