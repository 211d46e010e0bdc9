//! Delivers the effects of applied entries to local waiters, the event history and the journals.
use super::{grant_reports::GrantReports, history::History, waiters::WaiterRegistry};
use crate::{
    audit::{AppliedEntry, ArchiveBatch, AuditOutcome, JobNames, QueuedCommand},
    raft::recovery::journal_transfer::{JournalKind, Journals},
};
use ringfence_audit::Origin;
use ringfence_core::{Event, Identity, RetentionClasses};
use ringfence_protocol::Timestamp;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

const ARCHIVES: [JournalKind; 2] = [JournalKind::Archive, JournalKind::PermanentKeys];

/// The consumers of applied entries.
///
/// Entries are published in order, after the state changes and before the applied index advances. A task that
/// has waited for an index therefore sees that entry's effects.
#[derive(Debug, Default)]
pub(crate) struct Feed {
    pub(crate) waits: Arc<WaiterRegistry>,
    pub(crate) grant_reports: GrantReports,
    pub(crate) history: Arc<History>,
    /// The last entry's empty batch for each of [`ARCHIVES`]. It only advances a position, so a later one replaces it.
    positions: Mutex<[Option<ArchiveBatch>; 2]>,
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
    /// The names of the jobs whose runs the entry concerns.
    pub(crate) job_names: JobNames,
    /// Operations moved from memory to the archive.
    pub(crate) archived: Vec<ringfence_core::ArchiveRecord>,
    pub(crate) permanent_keys: Vec<ringfence_core::ArchiveRecord>,
    /// The number of archived operations evicted so far.
    pub(crate) forgotten: u64,
    /// The cluster's origin, if this is the genesis entry.
    pub(crate) began: Option<Origin>,
}

impl Feed {
    /// Publishes the effects of the entry at `index`. `log_ms` is the log time after applying it.
    pub(crate) fn publish(&self, index: u64, log_ms: u64, caused: EntryEffects) {
        let EntryEffects {
            at,
            events,
            command,
            level,
            who,
            came,
            classes,
            job_names,
            archived,
            permanent_keys,
            forgotten,
            began,
        } = caused;
        self.waits.notify_events(log_ms, &events);
        self.revocations.publish(&events);
        if let Some(journals) = self.journals.get() {
            let events = Arc::clone(&events);
            journals.audit.record(AppliedEntry {
                log_index: index,
                command,
                level,
                who,
                came,
                events,
                classes,
                job_names,
            });

            let batches = [
                ArchiveBatch { log_index: index, operations: archived, forgotten },
                ArchiveBatch { log_index: index, operations: permanent_keys, forgotten: 0 },
            ];
            for ((which, batch), position) in ARCHIVES.into_iter().zip(batches).zip(&mut *self.positions()) {
                let journal = journals.get(which);
                if let Some(origin) = began {
                    // The journal starts empty, so there is no need to wait for durability.
                    drop(journal.prepare_snapshot_install(origin, 0));
                }
                *position = if batch.operations.is_empty() {
                    Some(batch)
                } else {
                    journal.archive(batch);
                    None
                };
            }
        }
        self.history.record(index, at, events);
    }

    /// Delivers what [`Self::publish`] has deferred to the end of a run of entries.
    pub(crate) fn flush(&self) {
        let positions = std::mem::take(&mut *self.positions());
        for (which, batch) in ARCHIVES.into_iter().zip(positions) {
            if let (Some(journals), Some(batch)) = (self.journals.get(), batch) {
                journals.get(which).archive(batch);
            }
        }
    }

    fn positions(&self) -> MutexGuard<'_, [Option<ArchiveBatch>; 2]> {
        self.positions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Resets consumers after installing a snapshot at `index`. The skipped entries were never published.
    pub(crate) fn reset(&self, index: u64) {
        self.waits.request_recheck();
        self.grant_reports.reset();
        self.history.reset(index);
    }
}
