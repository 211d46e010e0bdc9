//! Restores a local cluster directory. Existing node data is renamed, never deleted.
use super::{
    directory::{check_count, locked, open_directory},
    layout::Layout,
};
use crate::{
    cli::operate::cluster::restore::failed,
    raft::{self, RestoreOptions, RestoreOutcome, RestoredNode, Source},
    storage::lock::DirectoryLock,
};
use ringfence_cli::shared::{
    failure::Failure,
    local::{CLUSTER_FILE, ClusterFile, LocalNode},
};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The locked directory of a stopped local cluster.
pub(in crate::cli) struct ClusterDirectory {
    dir: PathBuf,
    nodes: Vec<LocalNode>,
    _lock: DirectoryLock,
}

impl ClusterDirectory {
    /// Opens the directory, or creates it as `ringfence up` does.
    ///
    /// # Errors
    /// Fails if the directory is in use or inaccessible.
    pub(in crate::cli) fn open(dir: &Path, nodes: Option<u16>, port: Option<u16>) -> Result<Self, Failure> {
        check_count(nodes)?;
        let dir = open_directory(dir)?;
        let lock = DirectoryLock::acquire(&dir).map_err(|error| locked(&error))?;
        let layout = Layout::open(&dir, nodes, port, false)?;
        let nodes = layout.write_configs(&dir).map_err(unwritable)?;
        nodes.iter().try_for_each(expect_stopped)?;
        Ok(Self { dir, nodes, _lock: lock })
    }

    /// Returns the path for a temporary copy of a node's data directory.
    pub(in crate::cli) fn scratch(&self) -> PathBuf {
        self.dir.join("restore.source")
    }

    /// Returns the configuration file of the first node.
    pub(in crate::cli) fn config(&self) -> &Path {
        &self.nodes[0].config
    }

    /// Writes a new data directory for each node, renames the old ones, and moves the new ones into place.
    ///
    /// # Errors
    /// Fails if a directory is not writable. The restore can then be retried.
    pub(in crate::cli) fn restore(
        &self,
        source: Source,
        options: RestoreOptions,
        key: &ringfence_audit::AuditKey,
    ) -> Result<RestoreOutcome, Failure> {
        let added = super::members::added(&self.dir, &self.nodes)?;
        added.iter().try_for_each(expect_stopped)?;
        let prepared: Vec<RestoredNode> = self.nodes.iter().map(prepared).collect();
        for node in &prepared {
            remove(&node.directory).map_err(unwritable)?;
        }
        let restored = raft::restore(source, &prepared, options, key).map_err(failed)?;
        for (node, prepared) in self.nodes.iter().zip(&prepared) {
            set_aside(&node.data_dir).map_err(unwritable)?;
            fs::rename(&prepared.directory, &node.data_dir).map_err(unwritable)?;
        }
        // The restored cluster consists of the founding nodes.
        for node in added {
            fs::rename(&node.config, node.config.with_extension("toml.before-restore"))
                .map_err(unwritable)?;
        }
        self.discard_tokens(restored, options).map_err(unwritable)?;
        Ok(restored)
    }

    /// Removes invalidated tokens, so that commands do not use them. `up` creates new ones.
    fn discard_tokens(&self, restored: RestoreOutcome, options: RestoreOptions) -> io::Result<()> {
        let known = ClusterFile::read(&self.dir).ok();
        let good = options.keep_tokens && known.is_some_and(|known| known.cluster == restored.cluster);
        if good { Ok(()) } else { remove(&self.dir.join(CLUSTER_FILE)) }
    }
}

fn unwritable(error: io::Error) -> Failure {
    Failure::local("failed to write to the cluster directory", error)
}

/// Checks that a node is stopped. Nodes keep running if `ringfence up` was killed.
fn expect_stopped(node: &LocalNode) -> Result<(), Failure> {
    if !node.data_dir.is_dir() {
        return Ok(());
    }
    let lock = DirectoryLock::acquire(&node.data_dir);
    lock.map(drop)
        .map_err(|error| Failure::local(&format!("node {} is running; stop it first", node.id), error))
}

fn prepared(node: &LocalNode) -> RestoredNode {
    let LocalNode { id, api, peer, data_dir, .. } = node.clone();
    RestoredNode { id, api, peer, directory: data_dir.with_file_name("data.restored") }
}

fn remove(path: &Path) -> io::Result<()> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Renames a directory to the first unused `data.before-restore-N`.
fn set_aside(directory: &Path) -> io::Result<()> {
    if !directory.exists() {
        return Ok(());
    }
    let aside = (1..).map(|number| directory.with_file_name(format!("data.before-restore-{number}")));
    let free = aside.into_iter().find(|path| !path.exists()).expect("the range is unbounded");
    fs::rename(directory, free)
}
