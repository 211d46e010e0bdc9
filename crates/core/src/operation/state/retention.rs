//! The tables through which a finished operation passes: the queue in memory, the archive's cache, and the retired keys.
use super::{Operations, archive::Archive, permanent_keys::PermanentKeys, tables::key_of};
use crate::{
    collections::OrdMap,
    limits,
    operation::command::retention::DAY_MS,
    stored::{
        archive_entry::{ArchiveEntry, ExpiredEntries, OperationSummary},
        digest::KeyId,
        lookup_key::LookupKey,
        permanent_key::PermanentKey,
    },
};
use alloc::{sync::Arc, vec::Vec};
use core::ops::Range;
use ringfence_protocol::{ApprovalId, OperationId, Tenant, api::Operation};

/// Maximum number of request keys archived with an operation. Further ones stay in memory until they expire.
const MAX_ARCHIVED_REQUESTS: usize = 8;

// Finished operations in memory.
impl Operations {
    /// Queues an operation that has just finished for the archive.
    pub(crate) fn queue_finished(&mut self, id: OperationId, now_ms: u64) {
        self.records.ended.insert((now_ms, id));
    }

    /// Returns the end time of the oldest finished operation in memory.
    pub(crate) fn first_finished_ms(&self) -> Option<u64> {
        self.records.ended.first().map(|(at, _)| *at)
    }

    /// Dequeues the oldest finished operation with its end time, if it may have expired or its memory is needed.
    pub(crate) fn pop_finished(&mut self, now_ms: u64) -> Option<(u64, OperationId)> {
        let ended_ms = self.first_finished_ms()?;
        let (shortest, _) = self.retention_bounds();
        let must_leave = shortest.until_ms(ended_ms) <= now_ms
            || self.records.ended.len() > limits::MAX_RECENT_OPERATIONS
            || self.records.bytes > limits::MAX_OPERATION_BYTES / 2;
        if must_leave { self.records.ended.pop_first() } else { None }
    }

    /// Evicts an operation without archiving it, and retires its keys.
    pub(crate) fn evict(&mut self, id: OperationId, now_ms: u64) {
        let Some((operation, key)) = self.take(id) else { return };
        self.records.archive.retire(key, now_ms);
        self.records.archive.retire_business(&operation, now_ms);
        if let Some(approval) = operation.approval {
            self.evict_approval(approval);
        }
    }

    /// Notes a keyed request for an operation in memory, so that its record is archived with the operation.
    pub(crate) fn track_request(&mut self, id: OperationId, key: KeyId, until_ms: u64) {
        if self.contains(id) {
            let requests = self.requests.get_or_default(&id);
            if requests.len() < MAX_ARCHIVED_REQUESTS {
                requests.push((key, until_ms));
            }
        }
    }

    /// Removes the key and expiry of each [tracked request](Self::track_request) for an operation.
    pub(crate) fn take_requests(&mut self, id: OperationId) -> Vec<(KeyId, u64)> {
        self.requests.remove(&id).unwrap_or_default()
    }

    /// Returns the log time at which a finished or archived operation next needs work.
    pub(crate) fn next_retention_ms(&self, now_ms: u64) -> Option<u64> {
        let (shortest, longest) = self.retention_bounds();
        let deadlines = [
            self.first_finished_ms().map(|at| shortest.until_ms(at)),
            self.records.archive.first_ended_ms().map(|at| longest.until_ms(at)),
            self.archive_cache.next_deadline_ms(),
            // The deadlines of these entries are on disk, and log time advances only while one is pending.
            self.has_uncached().then(|| now_ms.saturating_add(DAY_MS)),
        ];
        deadlines.into_iter().flatten().min()
    }
}

// The archive.
impl Operations {
    pub(crate) const fn archive(&self) -> &Archive {
        &self.records.archive
    }

    /// Returns the retained range of sequence numbers on disk.
    pub(crate) fn archived_numbers(&self) -> Range<u64> {
        self.records.archive.numbers(self.archive_cache.first_number())
    }

    /// Whether any retained entry is only on disk.
    pub(crate) fn has_uncached(&self) -> bool {
        !self.archive_cache.uncached.is_empty()
    }

    /// Returns the sequence numbers on disk that include every such entry.
    pub(crate) const fn uncached_numbers(&self) -> Range<u64> {
        let Range { start, end } = self.archive_cache.uncached;
        self.records.archive.on_disk(start)..self.records.archive.on_disk(end)
    }

    /// Whether the newest entry for a key can be only on disk.
    pub(crate) fn needs_lookup(&self, key: LookupKey) -> bool {
        self.has_uncached() && self.archive_cache.get(key).is_none()
    }

    /// Returns the newest entry for a key, from the cache or the current lookup. Its retention may have expired.
    pub(crate) fn archive_entry(&self, key: impl Into<LookupKey>) -> Option<&ArchiveEntry> {
        let key = key.into();
        let found = self.looked_up.iter().filter(|entry| entry.lookup_keys().any(|own| own == key));
        self.archive_cache.get(key).or_else(|| found.max_by_key(|entry| entry.summary.number))
    }

    /// Makes entries from disk visible, with their approvals. Returns the approvals for [`Self::end_lookup`].
    pub(crate) fn begin_lookup(&mut self, mut found: Vec<ArchiveEntry>) -> Vec<ApprovalId> {
        found.retain(|entry| self.archive_cache.uncached.contains(&entry.summary.number));
        let mut loaded = Vec::new();
        for (id, record) in found.iter().filter_map(|entry| entry.approval.as_ref()) {
            if self.approval(*id).is_none() {
                self.put_approval(*id, record.as_ref().clone());
                loaded.push(*id);
            }
        }
        self.looked_up = found;
        loaded
    }

    pub(crate) fn end_lookup(&mut self, loaded: Vec<ApprovalId>) {
        self.looked_up = Vec::new();
        for id in loaded {
            self.evict_approval(id);
        }
    }

    /// Assigns the next sequence number to an operation.
    pub(crate) fn next_summary(&mut self, operation: &Operation, key: KeyId) -> OperationSummary {
        self.records.archive.next_summary(operation, key)
    }

    /// Assigns the next sequence number to a part of a job.
    pub(crate) fn next_job_summary(&mut self, tenant: &Tenant, key: KeyId) -> OperationSummary {
        self.records.archive.next_job_summary(tenant, key)
    }

    pub(crate) fn cache_entry(&mut self, entry: Arc<ArchiveEntry>, until_ms: u64) {
        self.archive_cache.insert(entry, until_ms);
    }

    /// Removes an entry that has expired or exceeds the cache's limit. Pass it to [`Self::uncache`].
    pub(crate) fn pop_cached(&mut self, now_ms: u64) -> Option<Arc<ArchiveEntry>> {
        self.archive_cache.pop_expired(now_ms).or_else(|| self.archive_cache.pop_excess())
    }

    /// Leaves an entry to lookups on disk. If none could find it, its keys are retired, so that they cannot look unused.
    pub(crate) fn uncache(&mut self, entry: &ArchiveEntry, is_retained: bool, now_ms: u64) {
        let number = entry.summary.number;
        if is_retained && self.records.archive.on_disk(number) > 0 {
            self.archive_cache.note_uncached(number);
        } else {
            entry.own_keys().for_each(|key| self.records.archive.retire(key, now_ms));
        }
        if let Some((approval, _)) = entry.approval {
            self.evict_approval(approval);
        }
    }

    /// Retires the keys of the oldest uncached entries. Does nothing if those have been expired before.
    pub(crate) fn expire_uncached(&mut self, expired: ExpiredEntries, now_ms: u64) {
        let uncached = &mut self.archive_cache.uncached;
        if expired.numbers.start == uncached.start {
            uncached.start = expired.numbers.end.min(uncached.end);
            expired.keys.into_iter().for_each(|key| self.records.archive.retire(key, now_ms));
        }
    }

    /// Evicts the summaries past their retention, and then the retired keys past theirs.
    ///
    /// Shortening the retention can make all summaries due at once, so one call evicts a
    /// [limited number](limits::MAX_EXPIRATIONS_PER_ENTRY). Returns the keys that must become permanent.
    pub(crate) fn evict_expired(&mut self, now_ms: u64) -> Vec<KeyId> {
        for _ in 0..limits::MAX_EXPIRATIONS_PER_ENTRY {
            let ended_ms = self.records.archive.first_ended_ms();
            if ended_ms.is_none_or(|ended_ms| self.retention_bounds().1.until_ms(ended_ms) > now_ms) {
                break;
            }
            if let Some(approval) = self.records.archive.evict_oldest(now_ms) {
                self.evict_approval(approval);
            }
        }

        if self.earlier_keys.is_some() {
            return self.evict_earlier_keys(now_ms);
        }
        while let Some((_, key)) = self.records.archive.pop_retired(now_ms) {
            self.unapproved.remove(&key);
        }
        Vec::new()
    }

    /// Numbers the retained entries from 1, for the archive of a new incarnation.
    pub(crate) fn renumber_archive(&mut self) {
        self.records.archive.restart_at(self.archived_numbers().start);
    }

    /// Gives up every entry on disk.
    pub(crate) fn discard_archive(&mut self) {
        self.records.archive.restart_at(self.archived_numbers().end);
        self.archive_cache.uncached = 0..0;
        self.permanent.discard();
        // A key that is used again must not lead to its former operation.
        self.unapproved = OrdMap::default();
    }
}

// Permanent keys.
impl Operations {
    pub(crate) const fn permanent(&self) -> &PermanentKeys {
        &self.permanent
    }

    pub(crate) const fn permanent_mut(&mut self) -> &mut PermanentKeys {
        &mut self.permanent
    }

    /// Returns the known records for a key, from the cache and the current lookup.
    pub(crate) fn permanent_records(&self, key: LookupKey) -> impl Iterator<Item = &PermanentKey> {
        let has_key = move |record: &&PermanentKey| record.lookup_keys().any(|own| own == key);
        self.permanent.get(key).into_iter().chain(self.permanent_looked_up.iter().filter(has_key))
    }

    /// Makes records from disk visible, until [`Self::end_permanent_lookup`].
    pub(crate) fn begin_permanent_lookup(&mut self, found: Vec<PermanentKey>) {
        self.permanent_looked_up = found;
    }

    pub(crate) fn end_permanent_lookup(&mut self) {
        self.permanent_looked_up = Vec::new();
    }
}

// Operations that were canceled because their approval expired. `operation/unapproved.rs` explains their use.
impl Operations {
    pub(crate) fn unapproved(&self, key: KeyId) -> Option<OperationId> {
        self.unapproved.get(&key).copied()
    }

    pub(crate) fn note_unapproved(&mut self, operation: &Operation) {
        if self.unapproved.len() < limits::MAX_RETIRED_KEYS {
            self.unapproved.insert(key_of(operation), operation.id);
        }
    }

    /// Gives a retired key back to its operation, which the same command must then [store](Self::put).
    pub(crate) fn rebind_key(&mut self, key: KeyId, id: OperationId) {
        self.records.archive.unretire(key);
        self.bind_key(key, id);
    }
}
