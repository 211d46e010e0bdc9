//! Offline restore: creates the data directories for a new incarnation of a cluster.
//!
//! Each directory gets a new random storage ID, a snapshot of the restored state with the restored nodes as
//! members, and a vote in the last term. The first election therefore uses a higher term, and terms keep
//! increasing across incarnations.
mod archive;
mod directory;
mod source;

pub use source::Source;

use crate::{
    clock, ids,
    storage::{
        backup::BackupError, diverged::DivergedError, identity::IdentityError, lock::LockError,
        log::WalError, snapshot::SnapshotError,
    },
};
use ringfence_core::{Restore, RestoreError as Refusal};
use ringfence_protocol::id::{ClusterId, Incarnation};
use std::{io, path::PathBuf};

/// An error from restoring a cluster.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup file cannot be read.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The source state is undecodable or incomplete.
    #[error("failed to read the state to restore: {0}")]
    Unreadable(String),
    /// The archive cannot be restored, and it holds the only copy of some idempotency keys.
    #[error(
        "cannot restore the archived operations: {cause}. Correct this or use another source; with --without-archive, \
         retries of up to {count} finished operations would run again"
    )]
    ArchiveUnavailable {
        /// The number of operations that are only in the archive.
        count: u64,
        /// The underlying error.
        cause: io::Error,
    },
    /// The state machine rejected the restore.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The source directory contains no cluster data.
    #[error("{} contains no cluster data to restore: {reason}", directory.display())]
    NoSource {
        /// The source directory.
        directory: PathBuf,
        /// The reason that the directory is unusable.
        reason: &'static str,
    },
    /// The state in the source directory has diverged.
    #[error(
        "{0}. If no other data directory or backup is available, remove diverged.json from this \
         directory to restore from it anyway"
    )]
    Diverged(#[from] DivergedError),
    /// The destination directory already belongs to a node.
    #[error("{} already belongs to a node; give the restored node an empty data directory", .0.display())]
    NotEmpty(PathBuf),
    /// The temporary directory already exists.
    #[error("the temporary directory {} already exists; rename it, or remove it if an earlier restore left \
         it behind", .0.display())]
    InTheWay(PathBuf),
    /// A data directory is in use.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// A node identity file cannot be read or written.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A log cannot be read or written.
    #[error(transparent)]
    Log(#[from] WalError),
    /// A snapshot cannot be read or written.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// Another I/O operation failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// An initial member of the restored cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoredNode {
    /// The node ID.
    pub id: u64,
    /// The API address.
    pub api: String,
    /// The peer address.
    pub peer: String,
    /// The data directory, which must be empty.
    pub directory: PathBuf,
}

/// The operator's options for a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RestoreOptions {
    /// The highest fencing token known to have been issued, or 0 if none is known.
    pub fence_above: u64,
    /// Whether role tokens remain valid.
    pub keep_tokens: bool,
    /// Whether all tenants start frozen.
    pub freeze: bool,
}

/// The result of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestoreOutcome {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The new incarnation.
    pub incarnation: Incarnation,
    /// An exclusive lower bound on all future fencing tokens.
    pub last_fence: u64,
}

impl Source {
    /// Returns the time after which changes are lost.
    #[must_use]
    pub const fn taken(&self) -> ringfence_protocol::Timestamp {
        self.taken
    }

    /// Whether the state's level allows a freeze of all agents.
    #[must_use]
    pub fn can_freeze_agents(&self) -> bool {
        self.state.features().freezes_agents()
    }

    /// Whether the state knows the gateway, and so can be frozen.
    #[must_use]
    pub fn can_freeze(&self) -> bool {
        self.state.features().has_gateway()
    }

    /// Makes the checks of a restore of this backup at its own time, and writes nothing.
    ///
    /// # Errors
    /// As [`restore`].
    pub fn rehearse(mut self) -> Result<(), RestoreError> {
        let key = ringfence_audit::AuditKey::OPEN;
        if self.has_archive() {
            self.check_archive(Some(&key), false)?;
        }
        let (incarnation, taken) = (Incarnation::from_bits(ids::ulid_bits()), self.taken);
        let state = self.state.restored(&Restore {
            incarnation,
            wall: taken,
            taken,
            fence_above: 0,
            keep_tokens: false,
        })?;
        for (mut records, expected) in [
            (self.archive.operations(&key)?, state.archived_numbers().end - 1),
            (self.archive.permanent_keys(&key)?, state.permanent_keys()),
        ] {
            directory::expect_archived(
                records.try_fold(0, |count, record| record.map(|_| count + 1))?,
                expected,
            )?;
        }
        Ok(())
    }

    /// Returns the valid tokens with the `target` role, which guarded services use, as `TENANT/NAME`.
    #[must_use]
    pub fn targets(&self) -> std::collections::BTreeSet<String> {
        let operator = self.state.subject(&ringfence_core::Actor::Operator);
        let tokens = operator
            .and_then(|operator| self.state.read_tokens(&operator, None, None, usize::MAX))
            .unwrap_or_default();
        let targets =
            tokens.iter().filter(|token| token.role == ringfence_protocol::Role::Target && !token.gateway);
        targets.map(|token| format!("{}/{}", token.tenant, token.name)).collect()
    }
}

/// Writes the data directories for a new incarnation of the cluster. The directories must not be in use.
///
/// # Errors
/// Returns [`RestoreError`] on failure. If only some directories were written, none of them may be used.
pub fn restore(
    source: Source,
    nodes: &[RestoredNode],
    options: RestoreOptions,
    key: &ringfence_audit::AuditKey,
) -> Result<RestoreOutcome, RestoreError> {
    let Source { state, term, index, taken, archive } = source;
    let incarnation = Incarnation::from_bits(ids::ulid_bits());
    let RestoreOptions { fence_above, keep_tokens, freeze } = options;
    let mut state =
        state.restored(&Restore { incarnation, wall: clock::wall(), taken, fence_above, keep_tokens })?;
    if freeze {
        state.freeze_all(
            &ringfence_protocol::Reason::shortened("the cluster was restored from a backup"),
            clock::wall(),
        );
    }
    let genesis = state.identity().ok_or(Refusal::NothingThere)?;
    let restored =
        RestoreOutcome { cluster: genesis.cluster, incarnation, last_fence: state.stats().last_fence };
    directory::write_all(nodes, &state, restored, term, index, (&archive, key))?;
    Ok(restored)
}
