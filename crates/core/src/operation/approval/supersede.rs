//! Superseding approvals when the expected resource version becomes stale.
//!
//! The cluster detects this in three ways: the client retries with another version, another operation
//! succeeds on the resource, or a target reports a write that replaced that version.
use super::outdated_reads;
use crate::{
    operation::state::{
        Operations,
        tables::{ApprovalRecord, OperationIndex, StaleResource},
    },
    state::{ApplyContext, State},
    upgrade::features::Features,
};
use alloc::{collections::BTreeMap, sync::Arc, vec::Vec};
use core::{iter::once, mem::replace};
use ringfence_protocol::{
    ApprovalId, OperationId, OperationState, ResourceId, Tenant,
    api::{ApprovalState, AuditReceipt, CancelReason, CreateOperation, Operation, Stage},
    name::Version,
};

impl State {
    /// Supersedes the approvals that are based on a version from before a successful operation.
    pub(crate) fn supersede_by_operation(&mut self, changed: &Operation, apply: &mut ApplyContext) {
        // An operation on several of these resources is superseded once, by the first.
        let mut others = BTreeMap::new();
        for resource in changed.resources() {
            for (other, version) in self.operations.waiting_on(&changed.tenant, resource) {
                if self.operations.predates_change(&other, &version, changed, resource) {
                    others.entry(other.id).or_insert((other, (resource.clone(), Some(version))));
                }
            }
        }
        for (other, moved) in others.into_values() {
            self.require_reapproval(&other, Some(moved), apply);
        }
    }

    /// Supersedes the approvals whose expected version a receipt reports as replaced. Late or reordered
    /// receipts are safe, because a replaced version stays replaced.
    pub(crate) fn supersede_by_write(
        &mut self,
        tenant: &Tenant,
        receipt: &AuditReceipt,
        apply: &mut ApplyContext,
    ) {
        if self.features().supersedes_by_changes() {
            self.supersede_by_changes(tenant, receipt, apply);
        }

        let Some(replaced) = replaced_version(receipt) else { return };
        let others = self.operations.waiting_on(tenant, &receipt.resource);
        // An operation's own write does not supersede its approval.
        let others = others.into_iter().filter(|(other, seen)| {
            without_quotes(seen.as_str()) == replaced && receipt.operation != Some(other.id)
        });
        for (other, seen) in others {
            self.require_reapproval(&other, Some((receipt.resource.clone(), Some(seen))), apply);
        }
    }

    /// Supersedes the approvals whose guard is going to reject their write, because of a change that a receipt lists.
    ///
    /// The receipt's stage does not matter: a handler can fail after it has committed the changes.
    fn supersede_by_changes(&mut self, tenant: &Tenant, receipt: &AuditReceipt, apply: &mut ApplyContext) {
        for change in &receipt.changes {
            let others = self.operations.with_open_approval(tenant, &change.resource);
            let outdated = others.filter(|other| {
                other.resource == change.resource
                    && receipt.operation != Some(other.id)
                    && outdated_reads::is_outdated(other, change, receipt)
            });
            for other in outdated.cloned().collect::<Vec<_>>() {
                let moved = (other.resource.clone(), other.expected_version.clone());
                self.require_reapproval(&other, Some(moved), apply);
            }
        }
    }

    /// Supersedes an operation's approval. The client must request a new one within the decision timeout.
    pub(crate) fn require_reapproval(
        &mut self,
        operation: &Arc<Operation>,
        moved: Option<StaleResource>,
        apply: &mut ApplyContext,
    ) {
        self.operations.supersede_approval_of(operation, moved, apply, self.features(), self.log_ms);
        let mut waits = operation.as_ref().clone();
        waits.state = OperationState::AwaitingApproval;
        let within_ms = self.requirements_of(&waits).map_or(0, |requirements| requirements.approve_within_ms);
        if let Some(approval) = waits.approval {
            let at = self.log_ms.saturating_add(within_ms);
            self.operations.schedule_cancellation(waits.id, approval, at);
        }
        self.store_operation(waits, apply);
    }

    /// Cancels an operation whose superseded approval was not requested again.
    pub(crate) fn cancel_superseded(
        &mut self,
        id: OperationId,
        approval: ApprovalId,
        apply: &mut ApplyContext,
    ) {
        let waits = self
            .operations
            .get(id)
            .filter(|operation| operation.approval == Some(approval) && operation.has_not_begun());
        // A frozen operation cannot ask again. The end of the freeze starts its time again.
        if let Some(operation) = waits.filter(|it| self.freezes.of_operation(it).is_none()).cloned() {
            self.set_canceled(operation.as_ref().clone(), CancelReason::ApprovalSuperseded, None, apply);
        }
    }
}

impl Operations {
    /// Returns whether the approval of `other` is based on the resource as it was before `changed`.
    ///
    /// An approval requested after `changed` started may reflect its result, unless both expect the same
    /// version.
    fn predates_change(
        &self,
        other: &Operation,
        version: &Version,
        changed: &Operation,
        resource: &ResourceId,
    ) -> bool {
        let approval = other.approval.and_then(|id| self.approval(id));
        let asked_at = approval.map(|record| record.requested_at);
        asked_at <= changed.started_at || changed.versions_seen().any(|seen| seen == (resource, version))
    }

    /// Returns the unstarted operations on `resource` that have an open approval, in ID order.
    fn with_open_approval(
        &self,
        tenant: &Tenant,
        resource: &ResourceId,
    ) -> impl Iterator<Item = &Arc<Operation>> {
        let judged = self.listed(OperationIndex::Judged(tenant.clone(), resource.clone()), None);
        judged.filter(|operation| {
            let approval = operation.approval.and_then(|id| self.approval(id));
            approval.is_some_and(|record| record.is_open())
        })
    }

    /// Returns the operations with an open approval and an expected version of `resource`, in ID order.
    fn waiting_on(&self, tenant: &Tenant, resource: &ResourceId) -> Vec<(Arc<Operation>, Version)> {
        let waiting = self.with_open_approval(tenant, resource);
        let seen = |operation: &Arc<Operation>| {
            let (_, version) = operation.versions_seen().find(|(of, _)| *of == resource)?;
            Some((Arc::clone(operation), version.clone()))
        };
        waiting.filter_map(seen).collect()
    }

    /// Records an operation's open approval as superseded.
    pub(crate) fn supersede_approval_of(
        &mut self,
        operation: &Operation,
        moved: Option<StaleResource>,
        apply: &mut ApplyContext,
        features: Features,
        log_ms: u64,
    ) {
        let superseded = |record| ApprovalRecord { state: ApprovalState::Superseded, moved, ..record };
        self.change_approval_of(operation, superseded, apply, features, log_ms);
    }
}

/// Updates the expected versions from a retried claim, and returns the first that changed.
pub(crate) fn update_expected_versions(
    operation: &mut Operation,
    request: &CreateOperation,
) -> Option<StaleResource> {
    let whole = (&operation.resource, &mut operation.expected_version, &request.expected_version);
    let steps = operation.steps.iter_mut().zip(&request.steps);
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

/// Returns a write's precondition version if the receipt shows that it was replaced.
fn replaced_version(receipt: &AuditReceipt) -> Option<&str> {
    let (before, after) = (receipt.precondition.as_ref()?, receipt.resulting_etag.as_ref()?);
    let (before, after) = (without_quotes(before.as_str()), without_quotes(after.as_str()));
    let is_written = receipt.stage == Stage::Completed && receipt.error.is_none();
    (is_written && before != after).then_some(before)
}

/// Strips `ETag` quotes, which clients may include or omit.
fn without_quotes(version: &str) -> &str {
    version.trim_matches('"')
}
