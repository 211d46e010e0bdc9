//! `approval_after`: the objects that a run or a job may write through the gateway before it needs approval.
//!
//! A write is compared with the budget and charged to it in the log entry that starts it, so parallel writes cannot exceed it.
use super::requirements::{Hold, Requirements, stricter};
use crate::{
    gateway::state::calls::CallRecord,
    job::state::Jobs,
    state::{State, digest::Digest},
    upgrade::features::Features,
};
use alloc::{collections::BTreeSet, vec::Vec};
use ringfence_protocol::{
    OperationId, RunId, Tenant,
    api::{ApprovalRule, Operation, Policies, PolicyRule},
};

/// Identifies a rule's budget, whatever else changes in the policy.
fn key_of(rule: &PolicyRule) -> Digest {
    Digest::of(&(&rule.scope, &rule.actions, &rule.when))
}

impl State {
    /// An attempt that began before jobs had budgets has spent a part as a run.
    fn spent(&self, run: RunId, key: Digest) -> u64 {
        let of_job = self
            .jobs
            .job_with_budgets(run, self.features())
            .and_then(|id| self.jobs.history(id))
            .and_then(|history| history.budgets.get(&key));
        let owner = self.budget_owner(run);
        let of_agent = if owner == run { 0 } else { self.operations.spent(owner, key) };
        self.operations.spent(run, key) + of_agent + of_job.copied().unwrap_or(0)
    }

    /// Returns the run whose budgets a run spends. The overlapping commands of an agent all spend those of its first.
    fn budget_owner(&self, run: RunId) -> RunId {
        let first = self.gateway.commands().of(run).and_then(|command| self.access.joined_run(command.agent));
        first.filter(|first| self.lessor.is_active(*first)).unwrap_or(run)
    }

    /// Returns the number of objects that a write counts as. Deleting what the run itself has created is free.
    fn cost(&self, owner: (&Tenant, RunId), hold: &Hold) -> u32 {
        let own: BTreeSet<_> =
            hold.deleted.iter().filter(|it| self.is_own_creation(owner, it)).map(|it| it.as_str()).collect();
        if own.is_empty() || hold.objects == u32::MAX {
            return hold.objects;
        }

        let has_others = hold.regions.iter().any(|region| !own.contains(region.as_str()));
        hold.objects.saturating_sub(own.len().try_into().unwrap_or(0)).max(has_others.into())
    }

    /// Applies the run's budgets to a gateway write, and the upstream's approval rule. `start` orders such writes, so
    /// `one_at_a_time` is unused.
    pub(crate) fn with_gateway_rules(
        &self,
        (tenant, run): (&Tenant, Option<RunId>),
        call: Option<&CallRecord>,
        mut requirements: Requirements,
    ) -> Requirements {
        let Some(call) = call else { return requirements };
        requirements.alone.clear();
        if let Some((policies, run)) = self.policies(tenant).zip(run) {
            requirements.holds.retain(|hold| {
                let rule = &policies.rules[hold.rule];
                let Some((key, budget)) = rule.approval_after.map(|budget| (key_of(rule), budget)) else {
                    return true;
                };
                let spent = self.spent(run, key);
                let cost = self.cost((tenant, run), hold);
                // A resend has been counted.
                cost > 0
                    && spent + u64::from(cost) > u64::from(budget)
                    && call.charges.iter().all(|(own, _)| *own != key)
            });
            requirements.approval =
                requirements.holds.iter().map(|hold| hold.approval).fold(requirements.by_default, stricter);
        }
        if call.needs_approval {
            requirements.approval = ApprovalRule::PerOperation;
        }
        // The guard enforces the approval of this send, and names what it must include.
        if call.guard.as_ref().is_some_and(|guard| guard.asks_first) {
            requirements.approval = ApprovalRule::None;
        }
        requirements
    }

    fn charges_of(&self, operation: &Operation) -> Option<Vec<(Digest, u32)>> {
        let rules = &self
            .policies(&operation.tenant)
            .filter(|it| it.rules.iter().any(|rule| rule.approval_after.is_some()))?
            .rules;
        let holds = self
            .operations
            .demand(
                &operation.tenant,
                operation.into(),
                Some(&self.gateway.call(operation.id)?.reach),
                self.features(),
            )
            .ok()?
            .holds;
        let cost =
            |hold: &Hold| operation.run.map_or(hold.objects, |run| self.cost((&operation.tenant, run), hold));
        let budgeted = holds.into_iter().filter(|hold| rules[hold.rule].approval_after.is_some());
        Some(budgeted.map(|hold| (key_of(&rules[hold.rule]), cost(&hold))).collect())
            .filter(|all: &Vec<_>| !all.is_empty())
    }

    /// Whether a write that has not begun would start on the budget of a run other than `run`.
    pub(crate) fn uses_other_runs_budget(&self, operation: &Operation, run: RunId) -> bool {
        operation.run != Some(run)
            && operation.approval.is_none()
            && operation.has_not_begun()
            && self.charges_of(operation).is_some()
    }

    /// Counts a write that starts. One that was approved counts too, so that a large batch leaves no budget behind.
    pub(crate) fn charge_budgets(&mut self, operation: &Operation, run: RunId) {
        let Some(charges) = self.charges_of(operation) else { return };
        for (key, objects) in &charges {
            match self.jobs.job_with_budgets(run, self.features()) {
                Some(id) => {
                    self.jobs.update_history(id, |history| {
                        *history.budgets.get_or_default(key) += u64::from(*objects);
                    });
                }
                None => self.operations.charge(self.budget_owner(run), *key, *objects),
            }
        }
        self.gateway.calls_mut().update(operation.id, |call| call.charges = charges);
    }

    /// Whether the start of an unfinished write was counted against a budget.
    pub(crate) fn is_counted(&self, id: OperationId) -> bool {
        self.gateway.call(id).is_some_and(|call| !call.charges.is_empty())
    }

    /// Returns the tenant's policy without the approval of those rules on whose budget a write has started.
    pub(crate) fn policies_within_budget(&self, operation: &Operation) -> Option<Policies> {
        let charges = &self.gateway.call(operation.id)?.charges;
        let mut policies = self.policies(&operation.tenant)?.clone();
        let is_charged = |rule: &PolicyRule| {
            rule.approval_after.is_some() && charges.iter().any(|(key, _)| *key == key_of(rule))
        };
        for rule in policies.rules.iter_mut().filter(|rule| is_charged(rule)) {
            (rule.approval, rule.approval_after) = (Some(ApprovalRule::None), None);
        }
        Some(policies)
    }

    /// Uncounts a write that had no effect, because its retry starts again.
    pub(crate) fn refund_budgets(&mut self, id: OperationId, run: RunId) {
        let mut charges = Vec::new();
        self.gateway.calls_mut().update(id, |call| charges = core::mem::take(&mut call.charges));
        for (key, objects) in charges {
            match self.jobs.job_with_budgets(run, self.features()) {
                Some(id) => {
                    self.jobs.update_history(id, |history| {
                        if let Some(spent) = history.budgets.get_mut(&key) {
                            *spent = spent.saturating_sub(objects.into());
                        }
                    });
                }
                None => self.operations.refund(self.budget_owner(run), key, objects),
            }
        }
    }
}

impl Jobs {
    /// Returns the job whose history has a run's budgets, so that a further attempt does not start them again.
    fn job_with_budgets(&self, run: RunId, features: Features) -> Option<RunId> {
        let id = self.job_id_of(run)?;
        (features.links_job_ids() && self.history(id).is_some()).then_some(id)
    }
}
