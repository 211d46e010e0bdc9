//! Allowances: a yes beforehand to bounded, versioned writes of one run, where policy asks once for a run.
use super::{
    approvals::{Yes, deciding},
    tables::{About, ApprovalList, ApprovalRecord, Decision},
};
use crate::{
    ask::Ask,
    outcome::{Refusal, Thing},
    state::{State, Turn},
};
use alloc::vec::Vec;
use ringfence_protocol::{
    ApprovalId, OperationState, RunId, Scope,
    body::{Actions, ApprovalRule, ApprovalState, Operation, RunAllowance, RunState},
};

/// An allowance on its way.
pub(super) struct Allowance {
    pub(super) id: ApprovalId,
    pub(super) run: RunId,
    pub(super) scopes: Vec<Scope>,
    pub(super) actions: Actions,
    pub(super) count: u32,
    pub(super) valid_for_ms: u64,
}

impl State {
    /// Allows a run what it has not asked for yet, and what it waits for as far as that is within it.
    pub(super) fn allow(
        &mut self,
        ask: &Ask,
        wish: Allowance,
        turn: &mut Turn,
    ) -> Result<ApprovalId, Refusal> {
        let tenant = ask.subject.tenant()?;
        let run = self.runs.get(&wish.run).filter(|run| run.tenant == *tenant);
        let run = run.ok_or(Refusal::NotFound(Thing::Run))?;
        let by = deciding(ask, &run.created_by)?;
        if run.state != RunState::Active {
            return Err(Refusal::RunEnded(wish.run));
        }
        self.refuse_approval(tenant, wish.id)?;
        let record = ApprovalRecord {
            tenant: tenant.clone(),
            about: About::Run(RunAllowance {
                run: wish.run,
                scopes: wish.scopes,
                actions: wish.actions,
                left: wish.count,
            }),
            state: ApprovalState::Approved,
            requested_at: turn.wall,
            expires_at: turn.wall.plus_ms(wish.valid_for_ms),
            until_ms: self.log_ms.saturating_add(wish.valid_for_ms),
            effect: None,
            reversible: None,
            expected_version: None,
            decision: Some(Decision { by, reason: None, beforehand: true }),
            moved: None,
        };
        self.settle_approval(wish.id, record, turn);
        self.serve_waiting(wish.run, turn);
        Ok(wish.id)
    }

    /// What the run waits for already, in the order in which it asked.
    fn serve_waiting(&mut self, run: RunId, turn: &mut Turn) {
        let waiting = self.intents.approvals_listed(ApprovalList::Run(run), None);
        let waiting: Vec<_> = waiting
            .filter(|(_, record)| record.state == ApprovalState::Pending)
            .filter_map(|(id, record)| match record.about {
                About::Operation(operation, _) => Some((id, self.intents.operation(operation)?.clone())),
                About::Run(_) => None,
            })
            .collect();
        for (id, operation) in waiting {
            if self.intents.approvals_listed(ApprovalList::Allowances(run), None).next().is_none() {
                return;
            }
            let rule = self.demand_of(&operation).map(|demand| demand.approval);
            if !matches!(rule, Ok(ApprovalRule::PerRun)) {
                continue;
            }
            let Some(yes) = self.spend_allowance(&operation, turn) else { continue };
            if let Some(record) = self.intents.approvals.get(&id) {
                let record = record.as_ref().clone();
                self.settle_approval(id, record.approved(yes), turn);
            }
            let queued = Operation { state: OperationState::Queued, ..operation.as_ref().clone() };
            self.settle_operation(queued, turn);
        }
    }

    /// Takes one operation off what its run was allowed, if that covers it; gives back who allowed it, and until when.
    /// Only writes that name the version that was seen are covered.
    pub(super) fn spend_allowance(&mut self, operation: &Operation, turn: &mut Turn) -> Option<Yes> {
        let parts = super::policies::parts_of_operation(operation);
        let is_gated = self.is_strict()
            && self.requires_approval(&operation.tenant, &operation.resource, &operation.action);
        let covers = |allowance: &RunAllowance| {
            let covers_top_level = allowance.actions.allows(&operation.action)
                && allowance.scopes.iter().any(|scope| scope.covers(&operation.resource));
            (covers_top_level || !is_gated)
                && parts.iter().all(|part| {
                    part.is_versioned
                        && allowance.actions.allows(part.action)
                        && allowance.scopes.iter().any(|scope| scope.covers(part.resource))
                })
        };
        let mut open = self.intents.approvals_listed(ApprovalList::Allowances(operation.run?), None);
        let (id, record) = open.find(|(_, record)| match &record.about {
            About::Run(allowance) => {
                record.state == ApprovalState::Approved
                    && covers(allowance)
                    && self.still_approves(record, ApprovalRule::PerRun)
            }
            About::Operation(..) => false,
        })?;
        let mut record = record.as_ref().clone();
        drop(open);
        let (until_ms, expires_at) = (record.until_ms, record.expires_at);
        let yes = Yes { decision: record.decision.clone()?, until_ms, expires_at };
        if let About::Run(allowance) = &mut record.about {
            allowance.left -= 1;
            if allowance.left == 0 {
                record.state = ApprovalState::Consumed;
            }
        }
        self.settle_approval(id, record, turn);
        Some(yes)
    }
}
