//! Operation and approval tables and their secondary indexes.
use super::archive::Archive;
pub(crate) use crate::stored::approval::{ApprovalRecord, ApprovalSubject, Decision, StaleResource};
use crate::{
    access::state::records::Owner,
    collections::{OrdMap, OrdSet, tally::Tally},
    operation::command::retention::Retention,
    stored::digest::KeyId,
};
use alloc::{string::String, sync::Arc, vec::Vec};
use ringfence_protocol::{
    ApprovalId, LeaseId, OperationId, OperationState, Principal, ResourceId, RunId, Tenant,
    api::{ApprovalState, Operation, Policies},
    name::BusinessKey,
};
use serde::{Deserialize, Serialize};

/// The operation, approval and policy tables. Indexes are derived from the records; see [`put`](super::Operations::put).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OperationTables {
    /// `format/` completes these from its side tables.
    pub(crate) policies: OrdMap<Tenant, PolicyRecord>,
    pub(super) operations: OrdMap<OperationId, Arc<Operation>>,
    pub(super) keys: OrdMap<KeyId, OperationId>,
    pub(super) lists: OrdSet<(OperationIndex, OperationId)>,
    pub(super) approvals: OrdMap<ApprovalId, Arc<ApprovalRecord>>,
    pub(super) approval_lists: OrdSet<(ApprovalIndex, ApprovalId)>,
    pub(super) due: OrdSet<(u64, ApprovalTimer)>,
    /// Finished operations, ordered by end time.
    pub(super) ended: OrdSet<(u64, OperationId)>,
    pub(super) archive: Archive,
    pub(super) retention: Retention,
    /// Estimated size of all operations and approvals, in bytes.
    pub(super) bytes: u64,
    /// Estimated size per tenant, in bytes.
    pub(super) bytes_of: Tally<Tenant>,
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
    pub(super) fn weight(&self) -> u64 {
        (APPROVAL_BYTES + self.effect.as_ref().map_or(0, String::len)) as u64
    }

    pub(super) fn lists(&self) -> Vec<ApprovalIndex> {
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
pub(super) fn index_keys_of(operation: &Operation) -> Vec<OperationIndex> {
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
