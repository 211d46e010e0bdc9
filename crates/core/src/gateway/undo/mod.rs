//! The cluster's part of an undo: one approval for a whole plan, and the rules for a write before its claim.
pub(crate) mod history;

use crate::{
    limits,
    operation::{approval::GrantedApproval, state::tables::Decision},
    outcome::Refusal,
    state::{ApplyContext, State},
};

use ringfence_protocol::{
    RunId, Tenant,
    api::{CreateOperation, Operation, RunState},
    gateway::WriteReach,
};

impl State {
    /// Whether a gateway write needs approval, at least once its run's budgets are spent.
    ///
    /// # Errors
    /// The policy error with which the write would be rejected.
    pub fn may_need_approval(
        &self,
        tenant: &Tenant,
        request: &CreateOperation,
        reach: &WriteReach,
    ) -> Result<bool, Refusal> {
        Ok(!self
            .operations
            .requirements_for(tenant, request, Some(reach), self.features())?
            .needs_no_approval())
    }

    /// Extends the approval of a write to its plan. The gateway has shown the whole plan as that write's view.
    pub(crate) fn approve_undo(&mut self, operation: &Operation, decision: &Decision) {
        if let Some(plan) = self.gateway.call(operation.id).and_then(|call| call.undo_plan)
            && let Some(run) = operation.run.filter(|run| self.lessor.is_active_in(&operation.tenant, *run))
        {
            self.gateway.approve_undo(run, plan, decision.clone());
        }
    }

    pub(super) fn undo_decision(&self, (tenant, run): (&Tenant, RunId), plan: u64) -> Option<&Decision> {
        self.gateway.undo_approval(run, plan).filter(|decision| self.has_valid_token(tenant, &decision.by))
    }

    /// Returns the approval that a write has through its plan.
    pub(crate) fn undo_approval(
        &self,
        operation: &Operation,
        apply: &ApplyContext,
    ) -> Option<GrantedApproval> {
        let plan = self.gateway.call(operation.id)?.undo_plan?;
        Some(GrantedApproval {
            decision: self.undo_decision((&operation.tenant, operation.run?), plan)?.clone(),
            until_ms: self.log_ms.saturating_add(limits::PENDING_APPROVAL_MS),
            expires_at: apply.wall.plus_ms(limits::PENDING_APPROVAL_MS),
        })
    }

    pub(crate) fn void_undo_approvals(&mut self, tenant: &Tenant) {
        let is_active = |run| {
            self.lessor.run(run).is_some_and(|run| run.tenant == *tenant && run.state == RunState::Active)
        };
        self.gateway.void_undo_approvals(is_active);
    }
}
