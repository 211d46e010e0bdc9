//! The state of operations, approvals and policies. The other files of `operation/` have its transitions.
mod approvals;
pub(crate) mod archive;
mod archive_cache;
mod invariants;
mod permanent_keys;
mod policies;
mod retention;
pub(crate) mod tables;
mod upgrade;

use super::command::retention::Retention;
use crate::{
    collections::{OrdMap, OrdSet},
    stored::{
        archive_entry::ArchiveEntry,
        digest::{Digest, KeyId},
        permanent_key::PermanentKey,
        tables::stored_tables,
    },
};
use alloc::{sync::Arc, vec::Vec};
use archive_cache::ArchiveCache;
use core::ops::Bound;
use permanent_keys::{EarlierKeys, PermanentKeys};
use ringfence_protocol::{ApprovalId, OperationId, RunId, Tenant, api::Operation};
use tables::{OperationIndex, OperationTables, index_keys_of, key_of, weight};

/// Operations, from their claim to the expiry of their key, with their approvals and the policies that require those.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Operations {
    /// Operations, approvals and policies.
    records: OperationTables,
    /// Key and expiry of the keyed requests for each operation in memory.
    requests: OrdMap<OperationId, Vec<(KeyId, u64)>>,
    /// The operations that were canceled because their approval expired, for as long as their keys are known.
    unapproved: OrdMap<KeyId, OperationId>,
    /// The objects that each active run has written under each rule with `approval_after`.
    budgets: OrdMap<RunId, OrdMap<Digest, u64>>,

    /// Withdrawn approvals, with the Unix time in milliseconds by which their statements have expired.
    withdrawals: OrdMap<(Tenant, ApprovalId), u64>,
    /// The keys of `withdrawals`, by the log time at which they are evicted.
    withdrawal_deadlines: OrdSet<(u64, (Tenant, ApprovalId))>,

    /// Entries of the most recently archived operations.
    archive_cache: ArchiveCache,
    /// The shortest and longest retention that any policy sets.
    retention_bounds: Option<(Retention, Retention)>,
    /// The archive entries read from disk for the current request. Empty between requests.
    looked_up: Vec<ArchiveEntry>,

    /// The names that are never forgotten.
    permanent: PermanentKeys,
    /// The permanent keys read from disk for the current request. Empty between requests.
    permanent_looked_up: Vec<PermanentKey>,
    /// Set while retired keys can be from before there were permanent ones.
    earlier_keys: Option<EarlierKeys>,
}

stored_tables! {
    Operations {
        records: OperationTables,
        requests: OrdMap<OperationId, Vec<(KeyId, u64)>>,
        unapproved: OrdMap<KeyId, OperationId>,
        budgets: OrdMap<RunId, OrdMap<Digest, u64>>,
        withdrawals: OrdMap<(Tenant, ApprovalId), u64>,
        withdrawal_deadlines: OrdSet<(u64, (Tenant, ApprovalId))>,
        archive_cache: ArchiveCache,
        retention_bounds: Option<(Retention, Retention)>,
        permanent: PermanentKeys,
        earlier_keys: Option<EarlierKeys>,
    }
    derived { looked_up, permanent_looked_up }
}

impl Operations {
    /// Returns an operation that has not been archived.
    pub(crate) fn get(&self, id: OperationId) -> Option<&Arc<Operation>> {
        self.records.operations.get(&id)
    }

    pub(crate) fn contains(&self, id: OperationId) -> bool {
        self.records.operations.contains_key(&id)
    }

    /// Returns the operation in memory that has an idempotency key.
    pub(crate) fn by_key(&self, key: KeyId) -> Option<OperationId> {
        self.records.keys.get(&key).copied()
    }

    /// Returns the number of operations in memory.
    pub(crate) const fn count(&self) -> usize {
        self.records.operations.len()
    }

    /// Returns the estimated size of all operations and approvals in memory.
    pub(crate) const fn bytes(&self) -> u64 {
        self.records.bytes
    }

    pub(crate) fn bytes_of(&self, tenant: &Tenant) -> u64 {
        self.records.bytes_of.of(tenant)
    }

    /// Returns the tenants that have operations or approvals in memory.
    pub(crate) fn tenants(&self) -> impl Iterator<Item = &Tenant> {
        self.records.bytes_of.keys()
    }

    /// Returns the secondary indexes, for a search over a range of index keys.
    pub(crate) const fn indexes(&self) -> &OrdSet<(OperationIndex, OperationId)> {
        &self.records.lists
    }

    /// Returns the operations under an index key with IDs above `after`, in ID order.
    pub(crate) fn listed(
        &self,
        list: OperationIndex,
        after: Option<OperationId>,
    ) -> impl Iterator<Item = &Arc<Operation>> {
        let first = OperationId::from_bits(0);
        let from = after.map_or_else(
            || Bound::Included((list.clone(), first)),
            |after| Bound::Excluded((list.clone(), after)),
        );
        let members = self.records.lists.range::<(OperationIndex, OperationId), _>((from, Bound::Unbounded));
        members.take_while(move |(of, _)| *of == list).filter_map(|(_, id)| self.get(*id))
    }

    /// Returns the operations under an index key with IDs below `before`, newest first.
    pub(crate) fn listed_backwards(
        &self,
        list: OperationIndex,
        before: Option<OperationId>,
    ) -> impl Iterator<Item = &Arc<Operation>> {
        let members = self
            .records
            .lists
            .iter_below(&(list.clone(), before.unwrap_or(OperationId::from_bits(u128::MAX))));
        members.take_while(move |(of, _)| *of == list).filter_map(|(_, id)| self.get(*id))
    }

    /// Gives an unused idempotency key to a new operation, which the same command must then [store](Self::put).
    pub(crate) fn bind_key(&mut self, key: KeyId, id: OperationId) {
        self.records.keys.insert(key, id);
    }

    /// Stores an operation and updates the indexes.
    pub(crate) fn put(&mut self, operation: Operation) {
        let (id, after) = (operation.id, index_keys_of(&operation));
        self.account_bytes(
            &operation.tenant,
            weight(&operation),
            self.get(id).map_or(0, |before| weight(before)),
        );
        let before = self.records.operations.insert(id, Arc::new(operation));
        let lists = before.as_deref().map(index_keys_of).unwrap_or_default();
        for list in lists.into_iter().filter(|list| !after.contains(list)) {
            self.records.lists.remove(&(list, id));
        }
        self.records.lists.extend(after.into_iter().map(|list| (list, id)));
    }

    /// Removes an operation from memory and returns it with its key.
    pub(crate) fn take(&mut self, id: OperationId) -> Option<(Arc<Operation>, KeyId)> {
        let operation = self.records.operations.remove(&id)?;
        self.account_bytes(&operation.tenant, 0, weight(&operation));
        for list in index_keys_of(&operation) {
            self.records.lists.remove(&(list, id));
        }
        let key = key_of(&operation);
        self.records.keys.remove(&key);
        Some((operation, key))
    }

    /// Updates the byte counts for a record whose size changed from `before` to `now`.
    fn account_bytes(&mut self, tenant: &Tenant, now: u64, before: u64) {
        self.records.bytes = self.records.bytes + now - before;
        self.records.bytes_of.change(tenant, now, before);
    }
}
