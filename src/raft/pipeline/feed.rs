//! Delivers the effects of applied entries to local waiters, the event history and the journals.
use super::{grant_reports::GrantReports, history::History, waiters::WaiterRegistry};
use crate::{
    audit::{AppliedEntry, ArchiveBatch, AuditOutcome, QueuedCommand},
    raft::recovery::journal_transfer::Journals,
};
use ringfence_audit::Origin;
use ringfence_core::{Event, Identity, RetentionClasses};
use ringfence_protocol::Timestamp;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

/// The consumers of applied entries.
///
/// Entries are published in order, after the state changes and before the applied index advances. A task that
/// has waited for an index therefore sees that entry's effects.
#[derive(Debug, Default)]
pub(crate) struct Feed {
    pub(crate) waits: Arc<WaiterRegistry>,
    pub(crate) grant_reports: GrantReports,
    pub(crate) history: Arc<History>,
    /// The last entry's empty archive batch. It only advances the archive's position, so a later one replaces it.
    archive_position: Mutex<Option<ArchiveBatch>>,
    pub(crate) revocations: super::revocations::Revocations,
    /// Unset while the state is loaded only for a restore.
    pub(crate) journals: OnceLock<Journals>,
}

/// The effects of one log entry. There are no events if the entry only advanced time.
#[derive(Debug, Default)]
pub(crate) struct EntryEffects {
    /// The leader's wall-clock timestamp.
    pub(crate) at: Timestamp,
    pub(crate) events: Arc<[Event]>,
    /// The command, or `None` for Raft-internal entries.
    pub(crate) command: Option<QueuedCommand>,
    /// The feature level at which the entry was applied.
    pub(crate) level: u32,
    /// The identity of the caller.
    pub(crate) who: Option<Identity>,
    /// The outcome of the command.
    pub(crate) came: AuditOutcome,
    /// The retention classes that policy assigns to the entry's records.
    pub(crate) classes: RetentionClasses,
    /// Operations moved from memory to the archive.
    pub(crate) archived: Vec<ringfence_core::ArchiveRecord>,
    /// The number of archived operations evicted so far.
    pub(crate) forgotten: u64,
    /// The cluster's origin, if this is the genesis entry.
    pub(crate) began: Option<Origin>,
}

impl Feed {
    /// Publishes the effects of the entry at `index`. `log_ms` is the log time after applying it.
    pub(crate) fn publish(&self, index: u64, log_ms: u64, caused: EntryEffects) {
        let EntryEffects { at, events, command, level, who, came, classes, archived, forgotten, began } =
            caused;
        self.waits.notify_events(log_ms, &events);
        self.revocations.publish(&events);
        if let Some(Journals { audit, archive }) = self.journals.get() {
            let events = Arc::clone(&events);
            audit.record(AppliedEntry { log_index: index, command, level, who, came, events, classes });
            if let Some(origin) = began {
                // The archive starts empty, so there is no need to wait for durability.
                drop(archive.journal().prepare_snapshot_install(origin, 0));
            }
            let batch = ArchiveBatch { log_index: index, operations: archived, forgotten };
            *self.archive_position() = if batch.operations.is_empty() {
                Some(batch)
            } else {
                archive.journal().archive(batch);
                None
            };
        }
        self.history.record(index, at, events);
    }

    /// Delivers what [`Self::publish`] has deferred to the end of a run of entries.
    pub(crate) fn flush(&self) {
        if let (Some(journals), Some(batch)) = (self.journals.get(), self.archive_position().take()) {
            journals.archive.journal().archive(batch);
        }
    }

    fn archive_position(&self) -> MutexGuard<'_, Option<ArchiveBatch>> {
        self.archive_position.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Resets consumers after installing a snapshot at `index`. The skipped entries were never published.
    pub(crate) fn reset(&self, index: u64) {
        self.waits.request_recheck();
        self.grant_reports.reset();
        self.history.reset(index);
    }
}
