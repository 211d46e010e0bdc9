//! Approval statements: when one may be signed, and the withdrawal of those already signed.
use crate::{
    operation::state::{
        Operations,
        tables::{ApprovalIndex, ApprovalRecord, ApprovalSubject},
    },
    outcome::Event,
    state::{ApplyContext, State},
    upgrade::features::Features,
};
use alloc::{sync::Arc, vec::Vec};

use ringfence_protocol::{
    ApprovalId, OperationState, RunId, Tenant,
    api::{ApprovalState, Operation, RunState, Withdrawal},
};

/// Extra retention of a withdrawal, for clock skew between nodes and targets.
const SKEW_MS: u64 = 300_000;

/// Permission to sign the statements of an approval.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signable {
    /// The run to bind them to, which has started the operation.
    pub run: RunId,
    /// The operation, whose further actions, covered scopes, read positions and summary they name.
    pub operation: Arc<Operation>,
    /// Whether a run's allowance has given the approval.
    pub is_by_allowance: bool,
}

impl State {
    /// Decides whether an approval can be used now, by the run `reader` if one is given.
    ///
    /// Its operation must have started. Until then it can be canceled, and a statement would outlast that.
    #[must_use]
    pub fn signable(&self, id: ApprovalId, reader: Option<RunId>) -> Option<Signable> {
        let record = self.operations.approval(id).filter(|record| record.state == ApprovalState::Consumed)?;
        let ApprovalSubject::Operation(operation, _) = record.about else { return None };
        let operation = self.operations.get(operation).filter(|operation| operation.approval == Some(id))?;
        let is_in_progress = matches!(operation.state, OperationState::Running | OperationState::Unknown);
        if !is_in_progress || matches!(self.requirements_of(operation), Err(crate::Refusal::Forbidden(_))) {
            return None;
        }

        let run = operation.executor?.run;
        let is_active = self.lessor.run(run).is_some_and(|run| run.state == RunState::Active);
        let is_by_allowance = record.decision.as_ref().is_some_and(|decision| decision.beforehand);
        (is_active && reader.is_none_or(|reader| reader == run)).then(|| Signable {
            run,
            operation: Arc::clone(operation),
            is_by_allowance,
        })
    }

    /// Supersedes the unused approvals whose approver has no token left, or that policy no longer accepts.
    pub(crate) fn supersede_unbacked_approvals(&mut self, tenant: &Tenant, apply: &mut ApplyContext) {
        if !self.features().withdraws_approvals() {
            return;
        }
        let unbacked = |record: &ApprovalRecord| {
            let ApprovalSubject::Operation(operation, _) = record.about else { return None };
            let operation = self.operations.get(operation)?;
            let is_backed = self
                .requirements_of(operation)
                .is_ok_and(|requirements| self.still_approves(record, requirements.approval));
            (!is_backed).then(|| operation.clone())
        };
        let approved = self
            .operations
            .approvals_listed(ApprovalIndex::State(tenant.clone(), ApprovalState::Approved), None);
        for operation in approved.filter_map(|(_, record)| unbacked(record)).collect::<Vec<_>>() {
            self.require_reapproval(&operation, None, apply);
        }
    }

    /// Returns one page of a tenant's withdrawals, in order of approval ID.
    #[must_use]
    pub fn withdrawals(&self, tenant: &Tenant, after: Option<ApprovalId>, limit: usize) -> Vec<Withdrawal> {
        self.operations.withdrawals(tenant, after).take(limit).collect()
    }
}

impl Operations {
    /// Publishes the withdrawal of an approval, if a statement can have been signed for it.
    pub(crate) fn withdraw(
        &mut self,
        id: ApprovalId,
        apply: &mut ApplyContext,
        features: Features,
        log_ms: u64,
    ) {
        let Some(record) = self.approval(id).filter(|_| features.withdraws_approvals()) else {
            return;
        };
        let was_given = matches!(record.state, ApprovalState::Approved | ApprovalState::Consumed);
        let tenant = record.tenant.clone();
        if !was_given || matches!(record.about, ApprovalSubject::Run(_)) || self.is_withdrawn(&tenant, id) {
            return;
        }
        let retention_ms = record.until_ms.saturating_sub(log_ms).max(IN_PROGRESS_VALIDITY_MS) + SKEW_MS;
        let withdrawal =
            Withdrawal::new(id, apply.wall.plus_ms(retention_ms).max(record.expires_at).unix_ms());
        let evict_at_ms = log_ms.saturating_add(retention_ms);
        self.insert_withdrawal(&tenant, id, withdrawal.until_unix_ms, evict_at_ms);
        apply.events.push(Event::Withdrawn { tenant, withdrawal });
    }
}

/// Minimum validity of an approval that is read while its operation is in progress. A retry may run long
/// after the start.
pub(crate) const IN_PROGRESS_VALIDITY_MS: u64 = 600_000;
