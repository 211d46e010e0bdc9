//! State backups. A backup includes every write acknowledged before it was requested.
use crate::{
    clock,
    raft::{
        Unavailable,
        adapter::state_machine::{AppliedState, Position},
        consensus::Consensus,
    },
    storage::backup::BackupMetadata,
};
use bytes::Bytes;

/// A serialized state and its header.
#[derive(Debug)]
pub struct Backup {
    /// The backup metadata.
    pub head: BackupMetadata,
    /// The serialized state.
    pub state: Bytes,
    /// Sequence numbers of the archived operations to include.
    pub archived: std::ops::Range<u64>,
    /// Number of permanent keys to include.
    pub permanent_keys: u64,
}

/// The file in the data directory with the time of the last backup, in Unix milliseconds.
const LAST_BACKUP_FILE: &str = "last-backup";

impl Consensus {
    pub(crate) fn load_last_backup(&self) {
        let text = std::fs::read_to_string(self.data_dir().join(LAST_BACKUP_FILE)).unwrap_or_default();
        self.bulletin().set_last_backup(text.trim().parse().unwrap_or(0));
    }

    /// Records that a backup was sent to its end. It blocks.
    pub(crate) fn note_backup(&self, taken_unix_ms: u64) {
        self.bulletin().set_last_backup(taken_unix_ms);
        if let Err(error) = std::fs::write(self.data_dir().join(LAST_BACKUP_FILE), taken_unix_ms.to_string())
        {
            tracing::warn!(%error, "failed to store the time of the backup");
        }
    }

    /// Takes a backup on this node. Serialization runs on a separate thread and does not block writes.
    ///
    /// # Errors
    /// Returns [`Unavailable`] if the state cannot be confirmed as current. Never falls back to stale state.
    pub async fn backup(&self) -> Result<Backup, Unavailable> {
        let correction_ms = self.median_clock_offset_ms().await;
        self.read_point().await?;
        let content = self.shared().replica.snapshot();
        // One member's wrong clock must not date the backup.
        let taken_unix_ms = clock::wall().unix_ms().saturating_add_signed(correction_ms);
        let write = move || serialize_backup(&content, taken_unix_ms);
        tokio::task::spawn_blocking(write).await.map_err(|_| Unavailable::ShuttingDown)?
    }
}

fn serialize_backup(content: &AppliedState, taken_unix_ms: u64) -> Result<Backup, Unavailable> {
    // There is nothing to back up before the genesis command.
    let genesis = content.state().identity().ok_or(Unavailable::NoLeader)?;
    let Position { index, term } = content.position();
    let head = BackupMetadata {
        cluster: genesis.cluster.to_string(),
        incarnation: genesis.incarnation.to_string(),
        index,
        term,
        taken_unix_ms,
    };
    let state = content.state();
    let archived = if state.features().archives_to_disk() { state.archived_numbers() } else { 0..0 };
    Ok(Backup {
        head,
        state: Bytes::from(state.to_bytes()),
        archived,
        permanent_keys: state.permanent_keys(),
    })
}
