//! The life of a finished operation: in memory, archived with a cached entry, only on disk, and expired.
use super::{command::retention::Retention, names::Name, state::Operations};
use crate::{
    access::state::records::RecordedResult,
    limits,
    outcome::{ArchiveRecord, ArchivedOperation, Success},
    state::{ApplyContext, State, digest::KeyId, empty_reply},
    stored::{
        archive_entry::{ArchiveEntry, ExpiredEntries},
        permanent_key::PermanentKey,
    },
    time::Timer,
    upgrade::features::Features,
};
use alloc::{sync::Arc, vec::Vec};
use ringfence_protocol::{OperationId, Tenant, api::Operation};

impl State {
    /// Returns the retention period for tenants whose policy sets none.
    #[must_use]
    pub const fn retention(&self) -> Retention {
        self.operations.default_retention()
    }

    /// Returns the retention period of a tenant.
    #[must_use]
    pub fn retention_of(&self, tenant: &Tenant) -> Retention {
        self.operations.retention_of(tenant)
    }

    /// Returns the log time before which an operation must have ended to be expired for every tenant.
    ///
    /// The archive expires in order, so this never passes a paused or stuck job.
    #[must_use]
    pub fn archive_cutoff_ms(&self) -> u64 {
        self.operations
            .retention_cutoff_ms(self.log_ms)
            .min(self.jobs.oldest_kept(self.features()).map_or(u64::MAX, |(archived_ms, _)| archived_ms))
    }

    pub(crate) fn apply_retention(&mut self, apply: &mut ApplyContext) {
        while let Some((ended_ms, id)) = self.operations.pop_finished(self.log_ms) {
            if let Some(operation) = self.operations.get(id).cloned()
                && let Some(name) = Name::of_operation(&operation)
            {
                self.operations.keep_name(name, Some(&operation), apply, self.features());
            }
            apply.archived.extend(self.archive_or_evict(id, ended_ms));
        }
        self.trim_cache();
        for key in self.operations.evict_expired(self.log_ms) {
            self.operations.keep_key(
                PermanentKey { key, name: None, operation: None },
                apply,
                self.features(),
            );
        }
    }

    pub(crate) fn archive_or_evict(&mut self, id: OperationId, ended_ms: u64) -> Option<ArchiveRecord> {
        self.jobs.remove_followers(id);
        let requests = self.operations.take_requests(id);
        let until_ms = self.retention_of(&self.operations.get(id)?.tenant).until_ms(ended_ms);
        if until_ms <= self.log_ms {
            self.operations.evict(id, self.log_ms);
            return None;
        }
        let (operation, key) = self.operations.take(id)?;
        if !self.features().archives_to_disk() {
            self.operations.keep_summary(&operation, key, ended_ms);
            return Some(ArchiveRecord::Operation(ArchivedOperation { operation, entry: None }));
        }
        let entry = Arc::new(self.new_entry(&operation, key, ended_ms, requests));
        self.operations.cache_entry(Arc::clone(&entry), until_ms);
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
            summary: self.operations.next_summary(operation, key),
            approval: operation.approval.and_then(|id| Some((id, Arc::clone(self.operations.approval(id)?)))),
        }
    }

    fn trim_cache(&mut self) {
        for _ in 0..limits::MAX_EXPIRATIONS_PER_ENTRY {
            let Some(entry) = self.operations.pop_cached(self.log_ms) else { return };
            self.operations.uncache(&entry, self.is_retained(&entry), self.log_ms);
        }
    }

    /// Retires the keys of the oldest uncached entries. Does nothing if the proposal is outdated.
    pub(crate) fn expire_uncached(&mut self, expired: ExpiredEntries) -> Success {
        if expired.last_ended_ms < self.archive_cutoff_ms() {
            self.operations.expire_uncached(expired, self.log_ms);
        }
        empty_reply()
    }
}

impl Operations {
    pub(crate) fn set_retention(&mut self, retention: Retention) -> Success {
        self.set_default_retention(retention);
        empty_reply()
    }

    /// Notes a keyed request, so that its record is archived with the operation.
    pub(crate) fn track_keyed_request(
        &mut self,
        operation: OperationId,
        key: KeyId,
        until_ms: u64,
        features: Features,
    ) {
        if features.archives_to_disk() {
            self.track_request(operation, key, until_ms);
        }
    }

    pub(crate) fn retention_cutoff_ms(&self, log_ms: u64) -> u64 {
        self.retention_bounds().1.cutoff_ms(log_ms)
    }
}
