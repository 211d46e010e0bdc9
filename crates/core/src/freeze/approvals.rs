//! The approvals that a freeze voids. Their operations stay, so that each can ask again under the same key.
use crate::{
    operation::state::tables::{ApprovalIndex, ApprovalRecord, ApprovalSubject, OperationIndex},
    state::{ApplyContext, State},
};
use alloc::vec::Vec;
use ringfence_protocol::{ApprovalId, OperationId, OperationState, RunId, Tenant, api::ApprovalState};

impl State {
    /// Voids the open approvals of frozen writes, because they were requested or given before the incident was known.
    pub(super) fn void_frozen_approvals(&mut self, tenant: &Tenant, apply: &mut ApplyContext) {
        self.void_undo_approvals(tenant);
        for state in [ApprovalState::Pending, ApprovalState::Approved] {
            let open = self.operations.approvals_listed(ApprovalIndex::State(tenant.clone(), state), None);
            for id in open.map(|(id, _)| id).collect::<Vec<_>>() {
                self.void_if_frozen(id, apply);
            }
        }
    }

    pub(crate) fn void_if_frozen(&mut self, id: ApprovalId, apply: &mut ApplyContext) {
        let Some(record) = self.operations.approval(id).filter(|record| record.is_open()).cloned() else {
            return;
        };
        match &record.about {
            ApprovalSubject::Operation(operation, _) => self.supersede_if_frozen(*operation, apply),
            ApprovalSubject::Run(allowance) => {
                if self.freezes(&record.tenant).iter().any(|freeze| freeze.stops(allowance.scopes.iter())) {
                    self.expire_approval(id, apply);
                }
            }
        }
    }

    fn supersede_if_frozen(&mut self, id: OperationId, apply: &mut ApplyContext) {
        // An admission permits no write by itself, and a run cannot ask for it again.
        if self.lessor.run(RunId::from_bits(id.bits())).is_some_and(|run| run.awaits_admission) {
            return;
        }
        let Some(operation) = self.operations.get(id).filter(|it| it.has_not_begun()) else { return };
        let Some(freeze) = self.freezes.of_operation(operation).map(|it| it.reason.clone()) else { return };

        let mut operation = operation.as_ref().clone();
        let superseded =
            |record| ApprovalRecord { state: ApprovalState::Superseded, freeze: Some(freeze), ..record };
        self.operations.change_approval_of(&operation, superseded, apply, self.features(), self.log_ms);
        operation.state = OperationState::AwaitingApproval;
        self.store_operation(operation, apply);
    }

    /// Starts the time within which the operations that are no longer frozen must request their approvals again.
    pub(super) fn await_new_requests(&mut self, tenant: &Tenant) {
        let index = OperationIndex::State(tenant.clone(), OperationState::AwaitingApproval);
        for operation in self.operations.listed(index, None).cloned().collect::<Vec<_>>() {
            if let Some(approval) = operation.approval
                && self.operations.approval(approval).is_some_and(|it| it.state == ApprovalState::Superseded)
                && self.freezes.of_operation(&operation).is_none()
            {
                let within_ms = self.requirements_of(&operation).map_or(0, |it| it.approve_within_ms);
                self.operations.schedule_cancellation(
                    operation.id,
                    approval,
                    self.log_ms.saturating_add(within_ms),
                );
            }
        }
    }
}
