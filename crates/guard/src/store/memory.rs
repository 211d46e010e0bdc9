//! An in-memory store for tests. It provides no protection across restarts.
use super::history;
use crate::{
    admission::{
        Admission, Verdict, check_admission,
        records::{MAX_CHANGES, Records},
    },
    effects::outbox::{MessageClaim, OutboxMessage, PendingMessage},
    error::GuardError,
    fence::{
        bindings,
        events::learn,
        high_water_marks::{HighWaterMarks, KnownIncarnation, LeaseTombstone, ModeFences, observe_grant},
    },
    history::{ClusterDecision, History, Reseeded, UndecidedCluster},
    idempotency::{Record, RecordId, StoredResponse, command::Request},
    precondition::etag::Version,
    realm::Realm,
    transaction::{InProcess, Transaction},
};
use ringfence_protocol::{
    ApprovalId, Fence, LeaseId, OperationId, OperationState, ResourceId, Scope,
    api::{FenceEvent, Withdrawal},
    claims::GrantClaims,
    id::ClusterId,
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Included, Unbounded},
};

/// An in-memory store for tests.
#[derive(Debug, Clone, Default)]
pub struct MemoryStore<D = ()> {
    rows: Rows,
    data: D,
}

/// A transaction that modifies a copy of the store and swaps it in on commit.
#[derive(Debug)]
pub struct MemoryTransaction<'s, D> {
    store: &'s mut MemoryStore<D>,
    working: MemoryStore<D>,
}

#[derive(Debug, Clone, Default)]
struct Rows {
    history: History,
    realms: BTreeMap<Realm, BTreeMap<Box<str>, ModeFences>>,
    incarnations: BTreeMap<ClusterId, KnownIncarnation>,
    withdrawals: BTreeMap<(ClusterId, ApprovalId), u64>,
    fence_holders: BTreeMap<Realm, BTreeMap<Fence, LeaseId>>,
    ends: BTreeMap<(ClusterId, LeaseId), LeaseTombstone>,
    records: BTreeMap<RecordId, Record>,
    outbox: BTreeMap<u64, (Realm, OutboxMessage)>,
}

impl<D: Clone> MemoryStore<D> {
    /// Creates a store that contains `data` and no guard state.
    #[must_use]
    pub fn new(data: D) -> Self {
        Self { rows: Rows::default(), data }
    }

    /// Returns the data. Modify it only through [`Guard::write`](crate::Guard::write).
    #[must_use]
    pub const fn data(&self) -> &D {
        &self.data
    }

    /// Begins a transaction.
    pub fn begin(&mut self) -> MemoryTransaction<'_, D> {
        let working = self.clone();
        MemoryTransaction { store: self, working }
    }
}

impl<D: Clone + Send> InProcess for MemoryTransaction<'_, D> {}

impl<D: Clone + Send> Transaction for MemoryTransaction<'_, D> {
    type Error = !;
    type Target = D;

    async fn judge(&mut self, admission: &Admission<'_>) -> Result<Verdict, GuardError<!>> {
        check_admission(&mut self.working.rows, admission).map_err(GuardError::Store)
    }

    async fn command_key(&mut self) -> Result<Vec<u8>, GuardError<!>> {
        Ok(b"the key of a store for tests".to_vec())
    }

    async fn undo(&mut self) -> Result<(), GuardError<!>> {
        self.working.data = self.store.data.clone();
        Ok(())
    }

    async fn settle(&mut self, record: &Record) -> Result<bool, GuardError<!>> {
        self.working.rows.settle(record).map_err(GuardError::Store)
    }

    async fn free(&mut self, record: &Record) -> Result<bool, GuardError<!>> {
        self.working.rows.release_key(record).map_err(GuardError::Store)
    }

    async fn commit(self) -> Result<(), GuardError<!>> {
        *self.store = self.working;
        Ok(())
    }

    fn target(&self) -> &D {
        &self.working.data
    }

    fn target_mut(&mut self) -> &mut D {
        &mut self.working.data
    }

    async fn observe(&mut self, grant: &GrantClaims) -> Result<(), GuardError<!>> {
        let Ok(_) = self.working.rows.bind_fence(grant);
        observe_grant(&mut self.working.rows, grant).map(drop).map_err(GuardError::Store)
    }

    async fn learn(
        &mut self,
        realm: &Realm,
        events: &[FenceEvent],
        now_unix_ms: u64,
    ) -> Result<(), GuardError<!>> {
        learn(&mut self.working.rows, realm, events, now_unix_ms).map_err(GuardError::Store)
    }

    async fn withdraw(
        &mut self,
        realm: &Realm,
        withdrawals: &[Withdrawal],
        now_unix_ms: u64,
    ) -> Result<(), GuardError<!>> {
        let known = &mut self.working.rows.withdrawals;
        known.retain(|_, until| *until > now_unix_ms);
        known.extend(withdrawals.iter().map(|item| ((realm.cluster, item.withdrawn), item.until_unix_ms)));
        Ok(())
    }

    async fn reseed(&mut self, grant: &GrantClaims, scopes: &[Scope]) -> Result<Reseeded, GuardError<!>> {
        history::reseed(&mut self.working.rows, grant, scopes).map_err(GuardError::Store)
    }

    async fn undecided_clusters(&mut self, realm: &Realm) -> Result<Vec<UndecidedCluster>, GuardError<!>> {
        history::undecided_clusters(&mut self.working.rows, realm).map_err(GuardError::Store)
    }

    async fn decide_cluster(
        &mut self,
        realm: &Realm,
        other: ClusterId,
        decision: ClusterDecision,
    ) -> Result<(), GuardError<!>> {
        history::decide_cluster(&mut self.working.rows, realm, other, decision)
    }

    async fn fences_at(&mut self, realm: &Realm, scope: &str) -> Result<ModeFences, GuardError<!>> {
        self.working.rows.at(realm, scope).map_err(GuardError::Store)
    }

    async fn record(&mut self, id: &RecordId) -> Result<Option<Record>, GuardError<!>> {
        self.working.rows.find(id).map_err(GuardError::Store)
    }

    async fn refer(&mut self, id: &RecordId, reference: &str) -> Result<(), GuardError<!>> {
        self.working.rows.refer(id, reference).map_err(GuardError::Store)
    }

    async fn unknown_at(
        &mut self,
        realm: &Realm,
        now_unix_ms: u64,
        limit: u32,
    ) -> Result<Vec<Record>, GuardError<!>> {
        history::unknown_at(&mut self.working.rows, realm, now_unix_ms, limit).map_err(GuardError::Store)
    }

    async fn changed_since(
        &mut self,
        realm: &Realm,
        resource: &ResourceId,
        version: Version,
    ) -> Result<Vec<String>, GuardError<!>> {
        self.working.rows.changed_since(realm, resource, version).map_err(GuardError::Store)
    }

    async fn post(&mut self, realm: &Realm, message: &OutboxMessage) -> Result<(), GuardError<!>> {
        let outbox = &mut self.working.rows.outbox;
        let number = outbox.last_key_value().map_or(1, |(last, _)| last + 1);
        outbox.insert(number, (realm.clone(), message.clone()));
        Ok(())
    }

    async fn waiting(
        &mut self,
        realm: &Realm,
        topic: &str,
        limit: u32,
    ) -> Result<Vec<PendingMessage>, GuardError<!>> {
        let all = self.working.rows.outbox.iter();
        let waiting = all.filter(|(_, (of, message))| of == realm && message.topic == topic);
        let waiting =
            waiting.map(|(number, (_, message))| PendingMessage { number: *number, letter: message.clone() });
        Ok(waiting.take(usize::try_from(limit).unwrap_or(usize::MAX)).collect())
    }

    /// Only one process can open this store.
    async fn claim_message(&mut self, _: u64, _: &MessageClaim) -> Result<bool, GuardError<!>> {
        Ok(true)
    }

    async fn forget_letter(&mut self, number: u64) -> Result<(), GuardError<!>> {
        self.working.rows.outbox.remove(&number);
        Ok(())
    }

    async fn retire_before(&mut self, realm: &Realm, ended_unix_ms: u64) -> Result<u64, GuardError<!>> {
        history::retire_before(&mut self.working.rows, realm, ended_unix_ms).map_err(GuardError::Store)
    }
}

impl Rows {
    fn of(&self, realm: &Realm) -> Option<&BTreeMap<Box<str>, ModeFences>> {
        self.realms.get(realm)
    }
}

impl HighWaterMarks for Rows {
    type Error = !;

    fn raise(&mut self, realm: &Realm, scope: &Scope, fences: &ModeFences) -> Result<(), !> {
        let scopes = self.realms.entry(realm.clone()).or_default();
        scopes.entry(scope.as_str().into()).or_default().raise(fences);
        Ok(())
    }

    fn at(&mut self, realm: &Realm, scope: &str) -> Result<ModeFences, !> {
        let fences = self.of(realm).and_then(|scopes| scopes.get(scope));
        Ok(fences.copied().unwrap_or_default())
    }

    fn under(&mut self, realm: &Realm, prefix: &str) -> Result<ModeFences, !> {
        let mut greatest = ModeFences::default();
        if let Some(scopes) = self.of(realm) {
            let from_prefix = scopes.range::<str, _>((Included(prefix), Unbounded));
            for (_, fences) in from_prefix.take_while(|(scope, _)| scope.starts_with(prefix)) {
                greatest.raise(fences);
            }
        }
        Ok(greatest)
    }

    fn latest_incarnation(&mut self, cluster: ClusterId) -> Result<Option<KnownIncarnation>, !> {
        Ok(self.incarnations.get(&cluster).copied())
    }

    fn set_incarnation(&mut self, cluster: ClusterId, known: &KnownIncarnation) -> Result<(), !> {
        self.incarnations.insert(cluster, *known);
        Ok(())
    }

    fn is_withdrawn(&mut self, cluster: ClusterId, approval: ApprovalId) -> Result<bool, !> {
        Ok(self.withdrawals.contains_key(&(cluster, approval)))
    }

    fn bind_fence(&mut self, grant: &GrantClaims) -> Result<bool, !> {
        let realm = Realm { cluster: grant.iss, tenant: grant.tenant.clone() };
        let bound = self.fence_holders.entry(realm).or_default();
        if bindings::is_pruning_due(grant.lease) && !bound.contains_key(&grant.fence) {
            while bound.len() >= bindings::RETAINED {
                bound.pop_first();
            }
        }
        Ok(*bound.entry(grant.fence).or_insert(grant.lease) == grant.lease)
    }

    fn record_lease_end(
        &mut self,
        cluster: ClusterId,
        lease: LeaseId,
        end: &LeaseTombstone,
    ) -> Result<(), !> {
        self.ends.insert((cluster, lease), *end);
        Ok(())
    }

    fn end_of(&mut self, cluster: ClusterId, lease: LeaseId) -> Result<Option<Fence>, !> {
        Ok(self.ends.get(&(cluster, lease)).map(|end| end.fence))
    }

    fn evict_lease_ends(&mut self, now_unix_ms: u64) -> Result<(), !> {
        self.ends.retain(|_, end| end.until_unix_ms > now_unix_ms);
        Ok(())
    }
}

impl Records for Rows {
    type Error = !;

    fn history(&mut self) -> Result<History, !> {
        let mut history = self.history.clone();
        history.clusters = self.incarnations.keys().copied().collect();
        Ok(history)
    }

    fn set_history(&mut self, history: &History) -> Result<(), !> {
        self.history = history.clone();
        Ok(())
    }

    fn visit(&mut self, cluster: ClusterId, visitor: &mut dyn FnMut(Record)) -> Result<(), !> {
        self.records.values().filter(|record| record.id.realm.cluster == cluster).cloned().for_each(visitor);
        Ok(())
    }

    fn find(&mut self, id: &RecordId) -> Result<Option<Record>, !> {
        Ok(self.records.get(id).cloned())
    }

    fn find_by_business_key(
        &mut self,
        realm: &Realm,
        request: &Request,
        business_key: &str,
    ) -> Result<Option<Record>, !> {
        let holds = |record: &&Record| {
            record.concerns(realm, &request.resource)
                && record.request.action == request.action
                && record.business_key.as_deref() == Some(business_key)
                && record.holds_business_key()
        };
        Ok(self.records.values().find(holds).cloned())
    }

    fn unresolved_on(
        &mut self,
        realm: &Realm,
        resource: &ResourceId,
        except: &RecordId,
    ) -> Result<Option<Record>, !> {
        let other = self.records.values().find(|record| {
            record.id != *except && record.is_unresolved() && record.concerns(realm, resource)
        });
        Ok(other.cloned())
    }

    fn unknown_at(&mut self, realm: &Realm, now_unix_ms: u64, limit: u32) -> Result<Vec<Record>, !> {
        let of_realm = self.records.values().filter(|record| record.id.realm == *realm);
        let mut unknown: Vec<_> = of_realm
            .filter(|record| record.state_at(now_unix_ms) == OperationState::Unknown)
            .cloned()
            .collect();
        unknown.sort_by_key(|record| record.deadline_unix_ms);
        unknown.truncate(limit as usize);
        Ok(unknown)
    }

    fn approval_consumer(
        &mut self,
        realm: &Realm,
        approval: OperationId,
        key: &str,
    ) -> Result<Option<RecordId>, !> {
        let used = |record: &&Record| {
            record.id.realm == *realm && record.approval == Some(approval) && *record.id.key == *key
        };
        Ok(self.records.values().find(used).map(|record| record.id.clone()))
    }

    fn changed_since(
        &mut self,
        realm: &Realm,
        resource: &ResourceId,
        version: Version,
    ) -> Result<Vec<String>, !> {
        let on_it = self.records.values().filter(|record| record.concerns(realm, resource));
        let mut changes: Vec<_> =
            on_it.filter(|record| record.made > Some(version) && !record.changed_fields.is_empty()).collect();
        changes.sort_by_key(|record| Reverse(record.made));
        let fields: BTreeSet<_> = changes
            .into_iter()
            .take(MAX_CHANGES.into())
            .flat_map(|record| record.changed_fields.iter().cloned())
            .collect();
        Ok(fields.into_iter().collect())
    }

    fn save(&mut self, record: &Record) -> Result<(), !> {
        self.records.insert(record.id.clone(), record.clone());
        Ok(())
    }

    fn delete(&mut self, id: &RecordId) -> Result<(), !> {
        self.records.remove(id);
        Ok(())
    }

    fn retire_before(&mut self, realm: &Realm, ended_unix_ms: u64) -> Result<u64, !> {
        let mut retired = 0;
        for record in self.records.values_mut().filter(|record| record.id.realm == *realm) {
            let old = record.ended_unix_ms.is_some_and(|ended| ended < ended_unix_ms);
            if old && matches!(record.response, StoredResponse::Kept(_)) {
                record.response = StoredResponse::Retired;
                retired += 1;
            }
        }
        Ok(retired)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn bindings_are_limited() {
        crate::fence::bindings::tests::only_the_highest_tokens_stay_bound(&mut super::Rows::default());
    }
}
