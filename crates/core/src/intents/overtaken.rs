//! What becomes of an approval when a version that was seen is there no more.
//!
//! The cluster hears of it in three ways: the caller comes back with another version, another operation takes effect on the
//! resource, or a target tells of a write that replaced just this version.
use super::tables::{ApprovalRecord, Due, List};
use crate::state::{State, Turn};
use alloc::{collections::BTreeMap, sync::Arc, vec::Vec};
use core::{iter::once, mem::replace};
use ringfence_protocol::{
    ApprovalId, OperationId, OperationState, ResourceId, Tenant,
    body::{ApprovalState, AuditReceipt, CreateOperation, Operation, Stage},
    name::Version,
};

/// What has moved, and the version of it that was seen; `None` where none was named.
pub(super) type Moved = (ResourceId, Option<Version>);

impl State {
    /// An operation took effect: whoever said yes to something else there had seen it as it was before.
    pub(super) fn overtake_by_operation(&mut self, changed: &Operation, turn: &mut Turn) {
        // One that is about several of them is overtaken once, by the first.
        let mut others = BTreeMap::new();
        for resource in changed.resources() {
            for (other, version) in self.waiting_on(&changed.tenant, resource) {
                if self.has_seen_before(&other, &version, changed, resource) {
                    others.entry(other.id).or_insert((other, (resource.clone(), Some(version))));
                }
            }
        }
        for (other, moved) in others.into_values() {
            self.overtake(&other, Some(moved), turn);
        }
    }

    /// Whether an approver has seen what was there before an operation changed it. Who asked after it had begun may have seen what
    /// came of it, unless that is the version which it began with.
    fn has_seen_before(
        &self,
        other: &Operation,
        version: &Version,
        changed: &Operation,
        resource: &ResourceId,
    ) -> bool {
        let approval = other.approval.and_then(|id| self.intents.approvals.get(&id));
        let asked_at = approval.map(|record| record.requested_at);
        asked_at <= changed.started_at || changed.versions_seen().any(|seen| seen == (resource, version))
    }

    /// A target tells of a write. It comes late and in any order, but once a version was replaced it stays so.
    pub(crate) fn overtake_by_write(&mut self, tenant: &Tenant, receipt: &AuditReceipt, turn: &mut Turn) {
        let Some(replaced) = replaced_version(receipt) else { return };
        let others = self.waiting_on(tenant, &receipt.resource);
        // What carries an operation out is no reason to ask for it again.
        let others = others.into_iter().filter(|(other, seen)| {
            without_quotes(seen.as_str()) == replaced && receipt.operation != Some(other.id)
        });
        for (other, seen) in others {
            self.overtake(&other, Some((receipt.resource.clone(), Some(seen))), turn);
        }
    }

    /// The operations that have or await an approval for what was seen of a resource, in the order of their ids.
    fn waiting_on(&self, tenant: &Tenant, resource: &ResourceId) -> Vec<(Arc<Operation>, Version)> {
        let judged = self.intents.listed(List::Judged(tenant.clone(), resource.clone()), None);
        let waiting = judged.filter(|operation| {
            let approval = operation.approval.and_then(|id| self.intents.approvals.get(&id));
            approval.is_some_and(|record| record.is_open())
        });
        let seen = |operation: &Arc<Operation>| {
            let (_, version) = operation.versions_seen().find(|(of, _)| *of == resource)?;
            Some((Arc::clone(operation), version.clone()))
        };
        waiting.filter_map(seen).collect()
    }

    /// Its caller has as long to ask anew as there is to decide.
    pub(super) fn overtake(&mut self, operation: &Arc<Operation>, moved: Option<Moved>, turn: &mut Turn) {
        self.supersede_approval_of(operation, moved, turn);
        let waits = Operation { state: OperationState::AwaitingApproval, ..operation.as_ref().clone() };
        let within_ms = self.demand_of(&waits).map_or(0, |demand| demand.approve_within_ms);
        if let Some(approval) = waits.approval {
            let at = self.log_ms.saturating_add(within_ms);
            self.intents.due.insert((at, Due::CallOff(waits.id, approval)));
        }
        self.settle_operation(waits, turn);
    }

    /// An approval of what is not so any more is worth nothing.
    pub(super) fn supersede_approval_of(
        &mut self,
        operation: &Operation,
        moved: Option<Moved>,
        turn: &mut Turn,
    ) {
        let superseded = |record| ApprovalRecord { state: ApprovalState::Superseded, moved, ..record };
        self.change_approval_of(operation, superseded, turn);
    }

    /// Nobody has asked anew for what was overtaken.
    pub(super) fn call_off_unasked(&mut self, id: OperationId, approval: ApprovalId, turn: &mut Turn) {
        let waits = self
            .intents
            .operation(id)
            .filter(|operation| operation.approval == Some(approval) && operation.has_not_begun());
        if let Some(operation) = waits.cloned() {
            self.call_off(
                operation.as_ref().clone(),
                "what was seen has changed, and nobody asked anew",
                turn,
            );
        }
    }
}

/// Takes over the versions that the caller has seen by now. Gives back the first that is another one.
pub(super) fn see_anew(operation: &mut Operation, wish: &CreateOperation) -> Option<Moved> {
    let whole = (&operation.resource, &mut operation.expected_version, &wish.expected_version);
    let steps = operation.steps.iter_mut().zip(&wish.steps);
    let steps =
        steps.map(|(known, now)| (&known.resource, &mut known.expected_version, &now.expected_version));
    let mut moved = None;
    for (resource, known, now) in once(whole).chain(steps) {
        if now.is_some() && known != now {
            let before = replace(known, now.clone());
            moved.get_or_insert_with(|| (resource.clone(), before));
        }
    }
    moved
}

/// The one version that a write had asked for, if the target says that it made another one of it.
fn replaced_version(receipt: &AuditReceipt) -> Option<&str> {
    let (before, after) = (receipt.precondition.as_ref()?, receipt.resulting_etag.as_ref()?);
    let (before, after) = (without_quotes(before.as_str()), without_quotes(after.as_str()));
    let is_written = receipt.stage == Stage::Completed && receipt.error.is_none();
    (is_written && before != after).then_some(before)
}

/// Callers name versions with or without the quotes of an `ETag`.
fn without_quotes(version: &str) -> &str {
    version.trim_matches('"')
}
