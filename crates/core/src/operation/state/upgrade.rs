//! The uses of the tables of operations that only the logs and snapshots of earlier releases need.
use super::{
    Operations,
    permanent_keys::EarlierKeys,
    tables::{OperationIndex, key_of},
};
use crate::{limits, stored::digest::KeyId};
use alloc::vec::Vec;
use core::ops::Bound;
use ringfence_protocol::{
    OperationId, OperationState, Tenant,
    api::{ApprovalState, CancelReason, Operation},
};

impl Operations {
    /// Notes the keys that have already left memory.
    pub(crate) fn note_earlier_keys(&mut self) {
        let archive = &self.records.archive;
        self.earlier_keys =
            archive.has_keys().then(|| EarlierKeys::ArchivedBelow(archive.retained(None).end));
    }

    /// Evicts a limited number of retired keys, and returns the [earlier ones](EarlierKeys).
    pub(super) fn evict_earlier_keys(&mut self, now_ms: u64) -> Vec<KeyId> {
        if let Some(EarlierKeys::ArchivedBelow(end)) = self.earlier_keys
            && self.records.archive.retained(self.archive_cache.first_number()).start >= end
        {
            self.earlier_keys = Some(EarlierKeys::RetiredBy(now_ms));
        }

        let mut keys = Vec::new();
        while keys.len() < limits::MAX_EXPIRATIONS_PER_ENTRY
            && let Some((retired_ms, key)) = self.records.archive.pop_retired(now_ms)
        {
            self.unapproved.remove(&key);
            if matches!(self.earlier_keys, Some(EarlierKeys::RetiredBy(last_ms)) if retired_ms > last_ms) {
                self.earlier_keys = None;
                break;
            }
            keys.push(key);
        }
        keys
    }

    /// Returns every operation in memory.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Operation> {
        self.records.operations.values().map(|operation| &**operation)
    }

    /// Returns the unfinished operations that have steps, without visiting any finished one.
    pub(crate) fn open_sagas(&self) -> Vec<(Tenant, OperationId)> {
        let mut sagas = Vec::new();
        // The lists of the tenants sort before all others.
        let mut next = self.records.lists.first();
        while let Some((OperationIndex::Tenant(tenant), _)) = next {
            for state in OperationState::ALL.into_iter().filter(|state| !state.is_terminal()) {
                let open = self.listed(OperationIndex::State(tenant.clone(), state), None);
                sagas.extend(open.filter(|it| !it.steps.is_empty()).map(|it| (tenant.clone(), it.id)));
            }

            let last = (OperationIndex::Tenant(tenant.clone()), OperationId::from_bits(u128::MAX));
            let later = (Bound::Excluded(last), Bound::Unbounded);
            next = self.records.lists.range::<(OperationIndex, OperationId), _>(later).next();
        }
        sagas
    }

    /// Below feature level [`ARCHIVE`](crate::level::ARCHIVE), keeps the summary of an archived operation in memory.
    pub(crate) fn keep_summary(&mut self, operation: &Operation, key: KeyId, ended_ms: u64) {
        self.records.archive.add(operation, key, ended_ms);
    }

    /// Notes the operations whose approval expired below level 14, if they are still in memory or in the archive's cache.
    pub(crate) fn index_unapproved(&mut self) {
        for operation in self.records.operations.values() {
            if operation.cancel_reason == Some(CancelReason::ApprovalExpired) {
                self.unapproved.insert(key_of(operation), operation.id);
            }
        }
        for entry in self.archive_cache.with_approvals() {
            let has_expired = entry.approval.iter().any(|(_, record)| record.state == ApprovalState::Expired);
            if has_expired && entry.summary.state == OperationState::Canceled {
                self.unapproved.insert(entry.summary.key, entry.id);
            }
        }
    }
}
