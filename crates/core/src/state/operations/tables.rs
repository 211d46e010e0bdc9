//! Operation and approval tables and their secondary indexes.
use super::archive::Archive;
pub(crate) use crate::stored::approval::{ApprovalRecord, ApprovalSubject, Decision, StaleResource};
use crate::{
    collections::{OrdMap, OrdSet, tally::Tally},
    command::retention::Retention,
    state::access::records::Owner,
    stored::digest::KeyId,
};
use alloc::{string::String, sync::Arc, vec::Vec};
use core::ops::Bound;
use ringfence_protocol::{
    ApprovalId, LeaseId, OperationId, OperationState, Principal, ResourceId, RunId, Tenant,
    api::{ApprovalState, Operation, Policies},
    name::BusinessKey,
};
use serde::{Deserialize, Serialize};

/// The operation, approval and policy tables. Indexes are derived from the records; see [`OperationTables::put`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OperationTables {
    pub(crate) policies: OrdMap<Tenant, PolicyRecord>,
    pub(crate) operations: OrdMap<OperationId, Arc<Operation>>,
    pub(crate) keys: OrdMap<KeyId, OperationId>,
    pub(crate) lists: OrdSet<(OperationIndex, OperationId)>,
    pub(crate) approvals: OrdMap<ApprovalId, Arc<ApprovalRecord>>,
    pub(crate) approval_lists: OrdSet<(ApprovalIndex, ApprovalId)>,
    pub(crate) due: OrdSet<(u64, ApprovalTimer)>,
    /// Finished operations, ordered by end time.
    pub(crate) ended: OrdSet<(u64, OperationId)>,
    pub(crate) archive: Archive,
    pub(crate) retention: Retention,
    /// Estimated size of all operations and approvals, in bytes.
    pub(crate) bytes: u64,
    /// Estimated size per tenant, in bytes.
    pub(crate) bytes_of: Tally<Tenant>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PolicyRecord {
    pub(crate) version: u64,
    pub(crate) policies: Arc<Policies>,
    pub(crate) put_by: Principal,
}

/// A secondary index key for operations.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum OperationIndex {
    Tenant(Tenant),
    State(Tenant, OperationState),
    Run(RunId),
    Resource(Tenant, ResourceId),
    Business(Tenant, BusinessKey),
    /// Unfinished operations that have not settled, by resource.
    Open(Tenant, ResourceId),
    /// Unstarted operations with an approval in any state, by resource.
    Judged(Tenant, ResourceId),
    /// Running and unknown operations that have not settled, by their executor's lease.
    Under(LeaseId),
}

/// A secondary index key for approvals.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum ApprovalIndex {
    Tenant(Tenant),
    State(Tenant, ApprovalState),
    /// A run's pending and unused approvals.
    Run(RunId),
    /// A run's open allowances.
    Allowances(RunId),
}

/// An approval task scheduled for a log time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum ApprovalTimer {
    EndApproval(ApprovalId),
    /// Cancels the operation if it still has this superseded approval.
    CallOff(OperationId, ApprovalId),
    ForgetApproval(ApprovalId),
}

impl ApprovalRecord {
    pub(crate) const fn is_open(&self) -> bool {
        matches!(self.state, ApprovalState::Pending | ApprovalState::Approved)
    }

    /// Returns the estimated size in bytes.
    pub(crate) fn weight(&self) -> u64 {
        (APPROVAL_BYTES + self.effect.as_ref().map_or(0, String::len)) as u64
    }

    pub(crate) fn lists(&self) -> Vec<ApprovalIndex> {
        let mut lists = Vec::from([
            ApprovalIndex::Tenant(self.tenant.clone()),
            ApprovalIndex::State(self.tenant.clone(), self.state),
        ]);
        let of_run = match &self.about {
            ApprovalSubject::Operation(_, run) => run.map(ApprovalIndex::Run),
            ApprovalSubject::Run(allowance) => Some(ApprovalIndex::Allowances(allowance.run)),
        };
        lists.extend(of_run.filter(|_| self.is_open()));
        lists
    }
}

/// Returns all index keys of an operation.
pub(crate) fn index_keys_of(operation: &Operation) -> Vec<OperationIndex> {
    let tenant = || operation.tenant.clone();
    let mut lists =
        Vec::from([OperationIndex::Tenant(tenant()), OperationIndex::State(tenant(), operation.state)]);
    lists.extend(operation.run.map(OperationIndex::Run));
    lists.extend(operation.business_key.clone().map(|key| OperationIndex::Business(tenant(), key)));
    for resource in operation.resources().chain(operation.generated_resource()) {
        lists.push(OperationIndex::Resource(tenant(), resource.clone()));
        if operation.approval.is_some() && operation.has_not_begun() {
            lists.push(OperationIndex::Judged(tenant(), resource.clone()));
        }
    }
    if !operation.state.is_terminal() && !operation.is_settled {
        lists.extend(operation.ordered_resources().map(|it| OperationIndex::Open(tenant(), it.clone())));
        let running = operation.executor.filter(|_| !operation.has_not_begun());
        lists.extend(running.map(|executor| OperationIndex::Under(executor.lease)));
    }
    lists
}

/// Returns the hash of an operation's idempotency key and its owner.
pub(crate) fn key_of(operation: &Operation) -> KeyId {
    let owner = Owner::Principal(operation.tenant.clone(), operation.created_by.clone());
    KeyId::new(&owner, &operation.key)
}

/// Estimated record sizes, excluding strings. They affect replicated state, so they must not depend on the
/// compiler's layout.
const OPERATION_BYTES: usize = 1000;
const STEP_BYTES: usize = 200;
const APPROVAL_BYTES: usize = 500;

/// Returns the estimated size of an operation in bytes.
pub(crate) fn weight(operation: &Operation) -> u64 {
    let text =
        |json: &Option<ringfence_protocol::api::Json>| json.as_ref().map_or(0, |json| json.as_str().len());
    let steps = operation
        .steps
        .iter()
        .map(|step| STEP_BYTES + step.command.as_str().len() + step.compensation.command.as_str().len());
    let result = operation.result.as_ref().map_or(0, |result| text(&result.body));
    let texts = text(&operation.command) + text(&operation.evidence) + result + operation.recorded_bytes();
    let others = (operation.other_resources.len()
        + operation.sources.len()
        + operation.further_actions.len()
        + operation.covers.len())
        * STEP_BYTES;
    let positions = operation.read_positions.as_ref().map_or(0, |positions| positions.as_str().len());
    let summary = operation.summary.as_ref().map_or(0, ringfence_protocol::api::ChangeSummary::bytes);
    (OPERATION_BYTES + texts + positions + summary + others + steps.sum::<usize>()) as u64
}

impl OperationTables {
    pub(crate) fn operation(&self, id: OperationId) -> Option<&Arc<Operation>> {
        self.operations.get(&id)
    }

    /// Updates the byte counts for a record whose size changed from `before` to `now`.
    fn account_bytes(&mut self, tenant: &Tenant, now: u64, before: u64) {
        self.bytes = self.bytes + now - before;
        self.bytes_of.change(tenant, now, before);
    }

    /// Stores an operation and updates the indexes.
    pub(crate) fn put(&mut self, operation: Operation) {
        let (id, after) = (operation.id, index_keys_of(&operation));
        self.account_bytes(
            &operation.tenant,
            weight(&operation),
            self.operation(id).map_or(0, |before| weight(before)),
        );
        let before = self.operations.insert(id, Arc::new(operation));
        let lists = before.as_deref().map(index_keys_of).unwrap_or_default();
        for list in lists.into_iter().filter(|list| !after.contains(list)) {
            self.lists.remove(&(list, id));
        }
        self.lists.extend(after.into_iter().map(|list| (list, id)));
    }

    /// Removes an operation from memory and returns it with its key.
    pub(crate) fn take(&mut self, id: OperationId) -> Option<(Arc<Operation>, KeyId)> {
        let operation = self.operations.remove(&id)?;
        self.account_bytes(&operation.tenant, 0, weight(&operation));
        for list in index_keys_of(&operation) {
            self.lists.remove(&(list, id));
        }
        let key = key_of(&operation);
        self.keys.remove(&key);
        Some((operation, key))
    }

    /// Evicts an operation and retires its keys.
    pub(crate) fn evict(&mut self, id: OperationId, now_ms: u64) {
        let Some((operation, key)) = self.take(id) else { return };
        self.archive.retire(key, now_ms);
        self.archive.retire_business(&operation, now_ms);
        if let Some(approval) = operation.approval {
            self.evict_approval(approval);
        }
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
        let members = self.lists.range::<(OperationIndex, OperationId), _>((from, Bound::Unbounded));
        members.take_while(move |(of, _)| *of == list).filter_map(|(_, id)| self.operations.get(id))
    }

    /// Returns the operations under an index key with IDs below `before`, newest first.
    pub(crate) fn listed_backwards(
        &self,
        list: OperationIndex,
        before: Option<OperationId>,
    ) -> impl Iterator<Item = &Arc<Operation>> {
        let members =
            self.lists.iter_below(&(list.clone(), before.unwrap_or(OperationId::from_bits(u128::MAX))));
        members.take_while(move |(of, _)| *of == list).filter_map(|(_, id)| self.operations.get(id))
    }

    /// Stores an approval and updates the indexes and deadlines.
    pub(crate) fn put_approval(&mut self, id: ApprovalId, record: ApprovalRecord) {
        let after = record.lists();
        let before = self.approvals.get(&id).map_or(0, |before| before.weight());
        self.account_bytes(&record.tenant, record.weight(), before);
        if record.is_open() {
            self.due.insert((record.until_ms, ApprovalTimer::EndApproval(id)));
        }
        let Some(before) = self.approvals.insert(id, Arc::new(record)) else {
            self.approval_lists.extend(after.into_iter().map(|list| (list, id)));
            return;
        };
        let now = self.approvals.get(&id).map(|record| (record.is_open(), record.until_ms));
        if before.is_open() && now != Some((true, before.until_ms)) {
            self.due.remove(&(before.until_ms, ApprovalTimer::EndApproval(id)));
        }
        for list in before.lists().into_iter().filter(|list| !after.contains(list)) {
            self.approval_lists.remove(&(list, id));
        }
        self.approval_lists.extend(after.into_iter().map(|list| (list, id)));
    }

    pub(crate) fn evict_approval(&mut self, id: ApprovalId) {
        let Some(record) = self.approvals.remove(&id) else { return };
        self.account_bytes(&record.tenant, 0, record.weight());
        self.due.remove(&(record.until_ms, ApprovalTimer::EndApproval(id)));
        for list in record.lists() {
            self.approval_lists.remove(&(list, id));
        }
    }

    /// Returns the approvals under an index key with IDs above `after`, in ID order.
    pub(crate) fn approvals_listed(
        &self,
        list: ApprovalIndex,
        after: Option<ApprovalId>,
    ) -> impl Iterator<Item = (ApprovalId, &Arc<ApprovalRecord>)> {
        let first = ApprovalId::from_bits(0);
        let from = after.map_or_else(
            || Bound::Included((list.clone(), first)),
            |after| Bound::Excluded((list.clone(), after)),
        );
        let members = self.approval_lists.range::<(ApprovalIndex, ApprovalId), _>((from, Bound::Unbounded));
        members
            .take_while(move |(of, _)| *of == list)
            .filter_map(|(_, id)| self.approvals.get(id).map(|record| (*id, record)))
    }
}
