//! The folder of a local cluster, restored: what its nodes had is set aside, never removed.
use super::{layout::Layout, locked, open_folder};
use crate::{
    cli::{
        cluster::restore::failed,
        failure::Failure,
        local::{CLUSTER_FILE, ClusterFile, LocalNode},
    },
    raft::{self, NewLife, Restored, RestoredNode, Source},
    storage::lock::FolderLock,
};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The folder of a local cluster that isn't running.
pub(in crate::cli) struct Folder {
    dir: PathBuf,
    nodes: Vec<LocalNode>,
    _lock: FolderLock,
}

impl Folder {
    /// Opens the folder, or makes a new one as `ringfence up` does.
    ///
    /// # Errors
    /// Where it is in use, or can't be used.
    pub(in crate::cli) fn open(dir: &Path, nodes: Option<u16>, port: Option<u16>) -> Result<Self, Failure> {
        super::check_count(nodes)?;
        let dir = open_folder(dir)?;
        let lock = FolderLock::acquire(&dir).map_err(|error| locked(&error))?;
        let layout = Layout::open(&dir, nodes, port)?;
        let nodes = layout.write_configs(&dir).map_err(unwritable)?;
        nodes.iter().try_for_each(expect_stopped)?;
        Ok(Self { dir, nodes, _lock: lock })
    }

    /// Where a copy of a node's folder may lie for a while.
    pub(in crate::cli) fn scratch(&self) -> PathBuf {
        self.dir.join("restore.source")
    }

    /// Writes new data folders for all nodes, sets the old ones aside, and puts the new ones in their places.
    ///
    /// # Errors
    /// Where a folder can't be written. Then it can be repeated.
    pub(in crate::cli) fn restore(&self, source: Source, life: NewLife) -> Result<Restored, Failure> {
        let added = super::members::added(&self.dir, &self.nodes)?;
        added.iter().try_for_each(expect_stopped)?;
        let prepared: Vec<RestoredNode> = self.nodes.iter().map(prepared).collect();
        for node in &prepared {
            remove(&node.folder).map_err(unwritable)?;
        }
        let restored = raft::restore(source, &prepared, life).map_err(failed)?;
        for (node, prepared) in self.nodes.iter().zip(&prepared) {
            set_aside(&node.data_dir).map_err(unwritable)?;
            fs::rename(&prepared.folder, &node.data_dir).map_err(unwritable)?;
        }
        // The restored cluster consists of the founding nodes.
        for node in added {
            fs::rename(&node.config, node.config.with_extension("toml.before-restore"))
                .map_err(unwritable)?;
        }
        self.forget_tokens(restored, life).map_err(unwritable)?;
        Ok(restored)
    }

    /// Tokens that are void must not be found by commands; `up` makes new ones.
    fn forget_tokens(&self, restored: Restored, life: NewLife) -> io::Result<()> {
        let known = ClusterFile::read(&self.dir).ok();
        let good = life.keep_tokens && known.is_some_and(|known| known.cluster == restored.cluster);
        if good { Ok(()) } else { remove(&self.dir.join(CLUSTER_FILE)) }
    }
}

fn unwritable(error: io::Error) -> Failure {
    Failure::local("the folder can't be written", error)
}

/// Nodes go on where `ringfence up` was killed.
fn expect_stopped(node: &LocalNode) -> Result<(), Failure> {
    if !node.data_dir.is_dir() {
        return Ok(());
    }
    let lock = FolderLock::acquire(&node.data_dir);
    lock.map(drop).map_err(|error| Failure::local(&format!("node {} runs; stop it first", node.id), error))
}

fn prepared(node: &LocalNode) -> RestoredNode {
    let LocalNode { id, api, peer, data_dir, .. } = node.clone();
    RestoredNode { id, api, peer, folder: data_dir.with_file_name("data.restored") }
}

fn remove(path: &Path) -> io::Result<()> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Renames a folder to the first free name.
fn set_aside(folder: &Path) -> io::Result<()> {
    if !folder.exists() {
        return Ok(());
    }
    let aside = (1..).map(|number| folder.with_file_name(format!("data.before-restore-{number}")));
    let free = aside.into_iter().find(|path| !path.exists()).expect("there is always another number");
    fs::rename(folder, free)
}
