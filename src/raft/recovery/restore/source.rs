//! Restore sources: a backup file, or the data directory of a surviving node.
use super::{
    RestoreError,
    archive::{ArchiveSource, NodeRecords},
};
use crate::{
    raft::adapter::{
        format,
        state_machine::{Position, StateMachine, expect_known_level},
        types::Entry,
    },
    raft::recovery::journal_transfer::{ARCHIVE, PERMANENT_KEYS},
    storage::{
        backup,
        diverged::DivergenceMarker,
        identity::Identity,
        lock::DirectoryLock,
        log::{RecoveredLog, Wal, WalOptions},
        snapshot::SnapshotStore,
    },
};
use openraft::EntryPayload;
use ringfence_core::{Command, State};
use ringfence_protocol::Timestamp;
use std::{fs, io, path::Path, sync::Arc};

/// A state to restore and its log position.
#[derive(Debug)]
pub struct Source {
    pub(super) state: State,
    pub(super) term: u64,
    pub(super) index: u64,
    /// The time of the backup, or of the last log entry.
    pub(super) taken: Timestamp,
    pub(super) archive: ArchiveSource,
}

impl Source {
    /// Loads and fully verifies a backup.
    ///
    /// # Errors
    /// Returns [`RestoreError`] if the backup is unreadable or corrupt.
    pub fn backup(file: &Path) -> Result<Self, RestoreError> {
        let (head, data) = backup::read(file)?;
        let state = State::from_bytes(&data).map_err(|error| RestoreError::Unreadable(error.to_string()))?;
        Ok(Self::decoded(file, &head, state))
    }

    pub(crate) fn decoded(file: &Path, head: &backup::BackupMetadata, state: State) -> Self {
        let taken = Timestamp::from_unix_ms(head.taken_unix_ms);
        let archive = if state.features().archives_to_disk() {
            ArchiveSource::Backup(file.to_owned())
        } else {
            ArchiveSource::None
        };
        Self { state, term: head.term, index: head.index, taken, archive }
    }

    /// Loads the latest snapshot in a data directory and replays the entire log.
    ///
    /// Uncommitted entries are included, because one disk does not show which entries were acknowledged, and
    /// those must not be lost. An unacknowledged entry at worst adds a lease, and a restore ends all leases.
    ///
    /// `directory` is not modified. Its files are first copied to `scratch`, which must not exist and is removed
    /// afterwards.
    ///
    /// # Errors
    /// Returns [`RestoreError`] if the directory is in use or has no usable state, or if `scratch` cannot be
    /// created.
    pub fn data_dir(directory: &Path, scratch: &Path) -> Result<Self, RestoreError> {
        let no_source = |reason| RestoreError::NoSource { directory: directory.to_owned(), reason };
        if !directory.is_dir() {
            return Err(no_source("the directory does not exist"));
        }
        let _lock = DirectoryLock::acquire(directory)?;
        DivergenceMarker::expect_none(directory)?;
        let identity = Identity::load(directory)?
            .ok_or_else(|| no_source("the directory is empty or has no node identity file"))?;
        if !identity.log_started {
            return Err(no_source("the node never joined a cluster"));
        }
        if let Some(parent) = scratch.parent() {
            fs::create_dir_all(parent)?;
        }
        // Never reuse an existing directory: it could be the source itself.
        fs::create_dir(scratch).map_err(|error| {
            let is_there = error.kind() == io::ErrorKind::AlreadyExists;
            if is_there { RestoreError::InTheWay(scratch.to_owned()) } else { error.into() }
        })?;
        let copied = copy(directory, scratch).map_err(RestoreError::Io);
        let source = copied.and_then(|()| replay(scratch, &identity, directory));
        fs::remove_dir_all(scratch)?;
        source
    }

    /// Returns whether the state retains archived operations or permanent keys.
    #[must_use]
    pub fn has_archive(&self) -> bool {
        !self.state.archived_numbers().is_empty() || self.state.permanent_keys() > 0
    }

    /// Discards the archived operations if they cannot be restored with `key`, and returns a warning in that case.
    ///
    /// # Errors
    /// [`RestoreError::ArchiveUnavailable`] if idempotency keys would be lost with them, unless `may_lose_keys`.
    pub fn check_archive(
        &mut self,
        key: Option<&ringfence_audit::AuditKey>,
        may_lose_keys: bool,
    ) -> Result<Option<String>, RestoreError> {
        let Err(cause) = self.archive.check(key) else { return Ok(None) };
        let consequence = match self.state.uncached_numbers().count() as u64 + self.state.permanent_keys() {
            0 => "their keys are still rejected as duplicates".to_owned(),
            count if may_lose_keys => format!("retries of up to {count} of them would run again"),
            count => return Err(RestoreError::ArchiveUnavailable { count, cause }),
        };
        self.state.discard_archive();
        self.archive = ArchiveSource::None;
        Ok(Some(format!("the results of archived operations are not restored ({cause}); {consequence}")))
    }
}

const LOG: &str = "log";
const SNAPSHOTS: &str = "snapshots";

fn copy(directory: &Path, scratch: &Path) -> io::Result<()> {
    for part in [LOG, SNAPSHOTS] {
        let (from, to) = (directory.join(part), scratch.join(part));
        fs::create_dir_all(&to)?;
        if !from.is_dir() {
            continue;
        }
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            fs::copy(entry.path(), to.join(entry.file_name()))?;
        }
    }
    Ok(())
}

/// Applies the whole log to the newest snapshot. `directory` has a copy of both, and `original` the journals.
fn replay(directory: &Path, identity: &Identity, original: &Path) -> Result<Source, RestoreError> {
    let (wal, recovered) = Wal::open(&directory.join(LOG), WalOptions::new(identity.log_id()))?;
    wal.close()?;
    let snapshots = Arc::new(SnapshotStore::open(&directory.join(SNAPSHOTS))?);
    let snapshot = StateMachine::open(snapshots)?.replica().snapshot();
    let (mut state, Position { mut index, .. }) = (snapshot.state().clone(), snapshot.position());
    check_contiguous(&recovered, index)?;
    let (mut taken, mut replayed, mut replayed_keys) = (Timestamp::from_unix_ms(0), Vec::new(), Vec::new());
    for (next, bytes) in recovered.entries {
        let entry: Entry = format::decode("a log entry", &bytes)?;
        let command = command_of(&entry)?;
        taken = command.as_ref().map_or(taken, |command| command.wall);
        if next > index {
            index = next;
            state.begin_term(entry.log_id.committed_leader_id().term);
            if let Some(outcome) = command.map(|command| state.apply(command)) {
                replayed.extend(outcome.archived);
                replayed_keys.extend(outcome.permanent_keys);
            }
            expect_known_level(&state)?;
        }
    }
    let numbers = state.archived_numbers().start..snapshot.state().archived_numbers().end;
    let replayed = (numbers.end..)
        .zip(replayed)
        .filter(|(number, _)| *number >= numbers.start)
        .map(|(_, operation)| operation)
        .collect();
    let archive = ArchiveSource::Node {
        archive: NodeRecords { directory: original.join(ARCHIVE), numbers, replayed },
        permanent_keys: NodeRecords {
            directory: original.join(PERMANENT_KEYS),
            numbers: 1..snapshot.state().permanent_keys() + 1,
            replayed: replayed_keys,
        },
    };
    let taken = state.identity().filter(|_| taken.unix_ms() == 0).map_or(taken, |genesis| genesis.began_at());
    Ok(Source { term: state.term(), state, index, taken, archive })
}

fn check_contiguous(recovered: &RecoveredLog, snapshot: u64) -> Result<(), RestoreError> {
    let purged = recovered.purged.as_ref().map_or(0, |(index, _)| *index);
    let first = recovered.entries.first().map(|(index, _)| *index);
    if purged > snapshot || first.is_some_and(|first| first > snapshot + 1) {
        let gap = "entries are missing between the newest snapshot and the start of the log";
        return Err(RestoreError::Unreadable(gap.to_owned()));
    }
    Ok(())
}

fn command_of(entry: &Entry) -> Result<Option<Command>, RestoreError> {
    match &entry.payload {
        EntryPayload::Normal(payload) => {
            let command = Command::from_bytes(&payload.0)
                .map_err(|error| RestoreError::Unreadable(error.to_string()))?;
            Ok(Some(command))
        }
        EntryPayload::Blank | EntryPayload::Membership(_) => Ok(None),
    }
}
