//! The life of a finished operation: in memory, archived with a cached entry, only on disk, and expired.
use crate::{
    command::retention::{DAY_MS, Retention},
    level, limits,
    outcome::{ArchiveRecord, ArchivedOperation, Success},
    state::{ApplyContext, State, access::records::RecordedResult, digest::KeyId, empty_reply},
    stored::archive_entry::{ArchiveEntry, ExpiredEntries},
    time::Timer,
};
use alloc::{sync::Arc, vec::Vec};
use ringfence_protocol::{OperationId, Tenant, api::Operation};

/// Maximum number of request keys archived with an operation. Further ones stay in memory until they expire.
const MAX_ARCHIVED_REQUESTS: usize = 8;

fn retention_in(policies: &ringfence_protocol::api::Policies) -> Option<Retention> {
    policies.operation_retention_days.and_then(Retention::from_days)
}

impl State {
    /// Returns the retention period for tenants whose policy sets none.
    #[must_use]
    pub const fn retention(&self) -> Retention {
        self.operations.tables.retention
    }

    /// Returns the retention period of a tenant.
    #[must_use]
    pub fn retention_of(&self, tenant: &Tenant) -> Retention {
        self.policies(tenant).and_then(retention_in).unwrap_or(self.operations.tables.retention)
    }

    /// Returns the shortest and the longest retention of any tenant.
    fn retention_bounds(&self) -> (Retention, Retention) {
        let default = self.operations.tables.retention;
        let (shortest, longest) = self.operations.retention_bounds.unwrap_or((default, default));
        (shortest.min(default), longest.max(default))
    }

    /// Returns the log time before which an operation must have ended to be expired for every tenant.
    ///
    /// The archive expires in order, so this never passes a paused or stuck job.
    #[must_use]
    pub fn archive_cutoff_ms(&self) -> u64 {
        self.retention_cutoff_ms()
            .min(self.oldest_kept_job().map_or(u64::MAX, |(archived_ms, _)| archived_ms))
    }

    pub(crate) fn retention_cutoff_ms(&self) -> u64 {
        self.retention_bounds().1.cutoff_ms(self.log_ms)
    }

    /// Sets the default retention. Subsequent log entries evict operations that are now past it.
    pub(crate) fn set_retention(&mut self, retention: Retention) -> Success {
        self.operations.tables.retention = retention;
        self.reschedule_expiry();
        empty_reply()
    }

    /// Applies a change to the retention in a tenant's policies.
    pub(crate) fn update_tenant_retentions(&mut self) {
        let all =
            || self.operations.tables.policies.values().filter_map(|record| retention_in(&record.policies));
        self.operations.retention_bounds = all().min().zip(all().max());
        self.reschedule_expiry();
    }

    fn reschedule_expiry(&mut self) {
        self.operations.archive_cache =
            self.operations.archive_cache.rescheduled(|entry| self.expiry_ms(entry));
    }

    pub(crate) fn expiry_ms(&self, entry: &ArchiveEntry) -> u64 {
        self.retention_of(&entry.tenant).until_ms(entry.ended_ms)
    }

    /// Returns the log time at which [`Self::apply_retention`] next has work.
    pub(crate) fn next_retention_ms(&self) -> Option<u64> {
        let (shortest, longest) = self.retention_bounds();
        let cache = &self.operations.archive_cache;
        let deadlines = [
            self.operations.tables.ended.first().map(|(at, _)| shortest.until_ms(*at)),
            self.operations.tables.archive.first_ended_ms().map(|at| longest.until_ms(at)),
            cache.next_deadline_ms(),
            // The deadlines of these entries are on disk, and log time advances only while one is pending.
            (!cache.uncached.is_empty()).then(|| self.log_ms.saturating_add(DAY_MS)),
        ];
        deadlines.into_iter().flatten().min()
    }

    pub(crate) fn apply_retention(&mut self, apply: &mut ApplyContext) {
        let (shortest, longest) = self.retention_bounds();
        while let Some((ended_ms, id)) = self.operations.tables.ended.first().copied()
            && (shortest.until_ms(ended_ms) <= self.log_ms
                || self.operations.tables.ended.len() > limits::MAX_RECENT_OPERATIONS
                || self.operations.tables.bytes > limits::MAX_OPERATION_BYTES / 2)
        {
            self.operations.tables.ended.pop_first();
            apply.archived.extend(self.archive_or_evict(id, ended_ms));
        }
        self.trim_cache();
        self.operations.tables.evict_archived(longest, self.log_ms);
        while let Some(key) = self.operations.tables.archive.pop_retired(self.log_ms) {
            self.operations.unapproved.remove(&key);
        }
    }

    pub(crate) fn archive_or_evict(&mut self, id: OperationId, ended_ms: u64) -> Option<ArchiveRecord> {
        self.jobs.records.followers.remove(&id);
        let requests = self.operations.requests.remove(&id).unwrap_or_default();
        let until_ms = self.retention_of(&self.operations.tables.operation(id)?.tenant).until_ms(ended_ms);
        if until_ms <= self.log_ms {
            self.operations.tables.evict(id, self.log_ms);
            return None;
        }
        let (operation, key) = self.operations.tables.take(id)?;
        if self.level < level::ARCHIVE {
            self.operations.tables.archive.add(&operation, key, ended_ms);
            return Some(ArchiveRecord::Operation(ArchivedOperation { operation, entry: None }));
        }
        let entry = Arc::new(self.new_entry(&operation, key, ended_ms, requests));
        self.operations.archive_cache.insert(Arc::clone(&entry), until_ms);
        Some(ArchiveRecord::Operation(ArchivedOperation { operation, entry: Some(entry) }))
    }

    /// Builds an operation's entry, and moves the records of its keyed requests there.
    fn new_entry(
        &mut self,
        operation: &Operation,
        key: KeyId,
        ended_ms: u64,
        requests: Vec<(KeyId, u64)>,
    ) -> ArchiveEntry {
        let made = RecordedResult::Operation(operation.id);
        let requests = requests.into_iter().filter_map(|(key, until_ms)| {
            let record =
                self.access.request(key).filter(|record| record.made == made && until_ms > self.log_ms)?;
            let fingerprint = record.meaning;
            self.drop_key(key);
            self.deadlines.remove(&(until_ms, Timer::ForgetKey(key)));
            Some((key, fingerprint, until_ms))
        });
        ArchiveEntry {
            id: operation.id,
            tenant: operation.tenant.clone(),
            ended_ms,
            job: None,
            earlier_ids: Vec::new(),
            requests: requests.collect(),
            summary: self.operations.tables.archive.next_summary(operation, key),
            approval: operation
                .approval
                .and_then(|id| Some((id, Arc::clone(self.operations.tables.approvals.get(&id)?)))),
        }
    }

    /// Notes a keyed request, so that its record is archived with the operation.
    pub(crate) fn track_request(&mut self, operation: OperationId, key: KeyId, until_ms: u64) {
        if self.level >= level::ARCHIVE && self.operations.tables.operations.contains_key(&operation) {
            let requests = self.operations.requests.get_or_default(&operation);
            if requests.len() < MAX_ARCHIVED_REQUESTS {
                requests.push((key, until_ms));
            }
        }
    }

    fn trim_cache(&mut self) {
        for _ in 0..limits::MAX_EXPIRATIONS_PER_ENTRY {
            let cache = &mut self.operations.archive_cache;
            let Some(entry) = cache.pop_expired(self.log_ms).or_else(|| cache.pop_excess()) else { return };
            let number = entry.summary.number;
            if self.is_retained(&entry) && self.operations.tables.archive.on_disk(number) > 0 {
                self.operations.archive_cache.mark_uncached(number);
            } else {
                entry.own_keys().for_each(|key| self.operations.tables.archive.retire(key, self.log_ms));
            }
            if let Some((approval, _)) = entry.approval {
                self.operations.tables.evict_approval(approval);
            }
        }
    }

    /// Retires the keys of the oldest uncached entries. Does nothing if the proposal is outdated.
    pub(crate) fn expire_uncached(&mut self, expired: ExpiredEntries) -> Success {
        let is_due = expired.last_ended_ms < self.archive_cutoff_ms();
        let uncached = &mut self.operations.archive_cache.uncached;
        if is_due && expired.numbers.start == uncached.start {
            uncached.start = expired.numbers.end.min(uncached.end);
            expired.keys.into_iter().for_each(|key| self.operations.tables.archive.retire(key, self.log_ms));
        }
        empty_reply()
    }
}
