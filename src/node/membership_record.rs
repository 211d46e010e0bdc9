//! A note outside the data directory of the cluster to which a node belongs.
//!
//! An empty directory looks like a first start, even if a volume is missing or a restore went elsewhere. The record tells
//! them apart. It is only a safeguard, so a node that has nowhere to write one runs without it.
use crate::{
    config::Config,
    raft::Consensus,
    storage::identity::{IDENTITY_FILE, Identity},
};
use ringfence_protocol::{format::V1, id::ClusterId};
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const POLLS_PER_LOG_LINE: u64 = 240;

#[derive(Debug, Serialize, Deserialize)]
struct Record {
    #[serde(default)]
    format: V1,
    node: u64,
    cluster: ClusterId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restored_to: Option<PathBuf>,
}

/// The places of a node's record.
#[derive(Debug, Clone, Default)]
pub(crate) struct MembershipRecord {
    node: u64,
    /// The file beside the configuration, and the one under systemd, which makes the configuration read-only.
    files: Vec<PathBuf>,
    /// Whether the node could found a cluster without an operator at hand.
    is_unattended: bool,
}

impl MembershipRecord {
    pub(crate) fn of(config_file: &Path, config: &Config) -> Self {
        let beside = config_file.with_added_extension("cluster");
        let state = std::env::var_os("STATE_DIRECTORY").and_then(|all| std::env::split_paths(&all).last());
        let state = state
            .filter(|state| *state != config.node.data_dir)
            .zip(beside.file_name())
            .map(|(state, name)| state.join(name));
        let is_unattended = config.cluster.auto_bootstrap || state.is_some();
        Self { node: config.node.id, files: [beside].into_iter().chain(state).collect(), is_unattended }
    }

    fn read(&self) -> impl Iterator<Item = (&PathBuf, Record)> {
        let all = self.files.iter().filter_map(|file| {
            Some((
                file,
                serde_json::from_str::<Record>(&ringfence_input::file::read_config(file).ok()?).ok()?,
            ))
        });
        all.filter(|(_, record)| record.node == self.node)
    }

    fn write(&self, file: &Path, cluster: ClusterId, restored_to: Option<PathBuf>) -> io::Result<()> {
        let text =
            serde_json::to_string(&Record { format: V1, node: self.node, cluster, restored_to })? + "\n";
        let mut new = tempfile::NamedTempFile::new_in(file.with_file_name("."))?;
        io::Write::write_all(&mut new, text.as_bytes())?;
        // The service must be able to read what root wrote.
        new.as_file().set_permissions(fs::Permissions::from_mode(0o644))?;
        ringfence_platform::sync_all(new.as_file())?;
        new.persist(file)?;
        Ok(())
    }

    pub(crate) fn note_restore(&self, cluster: ClusterId, directory: &Path) -> io::Result<()> {
        self.write(&self.files[0], cluster, Some(std::path::absolute(directory)?))
    }

    /// Fails if the node would start empty although its restored data lies elsewhere.
    pub(crate) fn expect_restore_in(&self, directory: &Path) -> Result<(), String> {
        let Some((file, restored)) = self.read().find_map(|(file, record)| Some((file, record.restored_to?)))
        else {
            return Ok(());
        };
        if matches!(restored.join(IDENTITY_FILE).try_exists(), Ok(false))
            || restored.canonicalize().is_ok_and(|it| directory.canonicalize().is_ok_and(|own| own == it))
        {
            return Ok(());
        }
        let message = format!(
            "node {} was restored to {}, but its data directory is {directory}; empty that directory and restore again with \
             RINGFENCE_NODE_DATA_DIR={directory}, or delete {} if the restore was a rehearsal",
            self.node,
            restored.display(),
            file.display(),
            directory = directory.display()
        );
        if Identity::load(directory).is_ok_and(|found| found.is_none_or(|it| it.cluster_id.is_none())) {
            return Err(message);
        }
        tracing::warn!("{message}");
        Ok(())
    }

    /// Returns the advice for an empty node that has been a member.
    pub(super) fn loss(&self, directory: &Path) -> Option<String> {
        let (file, Record { node, cluster, .. }) = self.read().next()?;
        Some(format!(
            "{} is empty, but node {node} belonged to cluster {cluster} (see {}); check node.data_dir, and that its volume is mounted. After a \
             restore, run `ringfence cluster add`. If the data is lost, replace the node under a new ID or restore a backup",
            directory.display(),
            file.display()
        ))
    }

    /// Writes the record once the node is in a cluster, or else reports for as long as that one replaces another.
    pub(super) async fn follow(self, consensus: Consensus) {
        let mut polls = 0_u64;
        let cluster = loop {
            if let Some(own) = consensus.read(|state, _| state.identity().cloned()) {
                let earlier =
                    self.read().find(|(_, record)| record.cluster != own.cluster && !own.is_restored());
                consensus.bulletin().set_replaced(earlier.as_ref().map(|(_, record)| record.cluster));
                let Some((file, record)) = earlier else { break own.cluster };
                if polls.is_multiple_of(POLLS_PER_LOG_LINE) {
                    tracing::error!(
                        "the new cluster {} has replaced {}, whose tokens, keys and fences it lacks; restore a backup, or delete \
                         {} to keep the new one",
                        own.cluster,
                        record.cluster,
                        file.display()
                    );
                }
                polls += 1;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        let is_current = |file| {
            self.read()
                .any(|(own, record)| own == file && record.cluster == cluster && record.restored_to.is_none())
        };
        if let Some(file) = self.files.last().filter(|file| self.is_unattended && !is_current(*file)).cloned()
            && let Ok(Err(error)) =
                tokio::task::spawn_blocking(move || self.write(&file, cluster, None)).await
        {
            tracing::debug!(%error, "failed to write the membership record");
        }
    }
}
