//! Allowances: advance approval of a limited number of versioned or gateway writes by one run, under a per-run
//! approval rule.
use super::{GrantedApproval, check_approver};
use crate::{
    access::RequestContext,
    fields::check_min_segments,
    limits,
    operation::{
        policy::requirements::Requirements,
        state::tables::{ApprovalIndex, ApprovalRecord, ApprovalSubject, Decision},
    },
    outcome::{ObjectKind, Refusal},
    state::{ApplyContext, State},
};
use alloc::{collections::BTreeSet, vec::Vec};
use ringfence_protocol::{
    ApprovalId, OperationState, RunId, Scope, Tenant,
    api::{Actions, ApprovalRule, ApprovalState, Operation, RunAllowance, RunState},
    gateway::{AllowanceOffer, GatewayClaim},
};

/// A request to create an allowance.
pub(crate) struct AllowanceRequest {
    pub(crate) id: ApprovalId,
    pub(crate) run: RunId,
    pub(crate) scopes: Vec<Scope>,
    pub(crate) actions: Actions,
    pub(crate) count: u32,
    pub(crate) valid_for_ms: u64,
}

impl State {
    /// Creates an allowance and applies it to the run's pending operations that it covers.
    pub(crate) fn allow(
        &mut self,
        context: &RequestContext,
        request: AllowanceRequest,
        apply: &mut ApplyContext,
    ) -> Result<ApprovalId, Refusal> {
        let tenant = context.subject.tenant()?;
        // The objects of an upstream can lie directly below its name.
        let rules = || {
            self.policies(tenant)
                .filter(|_| self.features().reviews_reach())
                .into_iter()
                .flat_map(|policies| &policies.rules)
        };
        let is_of_rule = |scope: &&Scope| {
            rules().any(|rule| {
                rule.required_approval() == Some(ApprovalRule::PerRun) && rule.scope.hull() == **scope
            })
        };
        request.scopes.iter().filter(|scope| !is_of_rule(scope)).try_for_each(check_min_segments)?;
        let run = self.lessor.run(request.run).filter(|run| run.tenant == *tenant);
        let run = run.ok_or(Refusal::NotFound(ObjectKind::Run))?;
        let by = check_approver(context, &run.created_by)?;
        if run.state != RunState::Active {
            return Err(Refusal::RunEnded(request.run));
        }
        self.operations.check_new_approval(tenant, request.id)?;
        let record = ApprovalRecord {
            tenant: tenant.clone(),
            about: ApprovalSubject::Run(RunAllowance {
                run: request.run,
                scopes: request.scopes,
                actions: request.actions,
                left: request.count,
            }),
            state: ApprovalState::Approved,
            requested_at: apply.wall,
            expires_at: apply.wall.plus_ms(request.valid_for_ms),
            until_ms: self.log_ms.saturating_add(request.valid_for_ms),
            effect: None,
            reversible: None,
            expected_version: None,
            decision: Some(Decision { by, reason: None, beforehand: true }),
            moved: None,
            freeze: None,
        };
        self.operations.store_approval(request.id, record, apply, self.features(), self.log_ms);
        self.apply_allowances(request.run, apply);
        Ok(request.id)
    }

    /// Returns an allowance that would cover a write: its rules, within its own bucket, namespace or owner.
    #[must_use]
    pub fn allowance_offer(&self, owner: (&Tenant, RunId), claim: &GatewayClaim) -> Option<AllowanceOffer> {
        let requirements = self
            .claim_requirements(owner, claim)
            .ok()
            .filter(|it| it.approval == ApprovalRule::PerRun && self.features().reviews_reach())?;
        let (rules, mut scopes, mut actions) =
            (&self.policies(owner.0)?.rules, BTreeSet::new(), Some(BTreeSet::from([claim.action.clone()])));
        for hold in &requirements.holds {
            let rule = &rules[hold.rule];
            for region in &hold.regions {
                let depth = if region.segments() > limits::MIN_SEGMENTS { limits::MIN_SEGMENTS } else { 1 };
                let top: Vec<_> = region.resource().split('/').take(depth).chain(["**"]).collect();
                let wide = rule.scope.intersection(&top.join("/").parse().ok()?)?.hull();
                scopes.insert(if wide.segments() >= limits::MIN_SEGMENTS || wide == rule.scope.hull() {
                    wide
                } else {
                    region.hull()
                });
            }
            match rule.actions.list() {
                Some(listed) => actions.iter_mut().for_each(|all| all.extend(listed.iter().cloned())),
                None => actions = actions.filter(|_| rule.when.is_some()),
            }
        }
        let (actions, objects) = (
            actions.map_or(Some(Actions::ANY), |all| Actions::new(Vec::from_iter(all)))?,
            requirements.held_objects(),
        );
        (scopes.len() <= limits::MAX_ALLOW && u64::from(objects) <= limits::MAX_OPERATIONS_PER_ALLOWANCE)
            .then(|| AllowanceOffer { scopes: Vec::from_iter(scopes), actions, objects })
    }

    /// Applies allowances to the run's pending approvals, in request order.
    fn apply_allowances(&mut self, run: RunId, apply: &mut ApplyContext) {
        let waiting = self.operations.approvals_listed(ApprovalIndex::Run(run), None);
        let waiting: Vec<_> = waiting
            .filter(|(_, record)| record.state == ApprovalState::Pending)
            .filter_map(|(id, record)| match record.about {
                ApprovalSubject::Operation(operation, _) => {
                    Some((id, self.operations.get(operation)?.clone()))
                }
                ApprovalSubject::Run(_) => None,
            })
            .collect();
        for (id, operation) in waiting {
            if self.operations.approvals_listed(ApprovalIndex::Allowances(run), None).next().is_none() {
                return;
            }
            let rule = self.requirements_of(&operation).map(|requirements| requirements.approval);
            if !matches!(rule, Ok(ApprovalRule::PerRun)) {
                continue;
            }
            let Some(yes) = self.spend_allowance(&operation, apply) else { continue };
            if let Some(record) = self.operations.approval(id) {
                let record = record.as_ref().clone();
                self.operations.store_approval(id, record.approved(yes), apply, self.features(), self.log_ms);
            }
            let mut queued = operation.as_ref().clone();
            queued.state = OperationState::Queued;
            self.store_operation(queued, apply);
        }
    }

    /// Charges an operation to an allowance that covers it, and returns that allowance's decision and expiry.
    /// Only writes with an expected version, and those of a gateway, are covered.
    pub(crate) fn spend_allowance(
        &mut self,
        operation: &Operation,
        apply: &mut ApplyContext,
    ) -> Option<GrantedApproval> {
        let parts = crate::operation::policy::input::parts_of_operation(operation);
        let is_gated = self.features().checks_policies_fully()
            && self.requires_approval(&operation.tenant, &operation.resource, &operation.action);
        let of_gateway = (self.features().reviews_reach() && self.is_gateway_call(operation.id))
            .then(|| self.requirements_of(operation).ok())
            .flatten();
        let cost = of_gateway.as_ref().map_or(1, Requirements::held_objects);
        let covers = |allowance: &RunAllowance| {
            if let Some(requirements) = &of_gateway {
                let mut regions = requirements.holds.iter().flat_map(|hold| &hold.regions);
                return cost <= allowance.left
                    && allowance.actions.allows(&operation.action)
                    && regions.all(|region| allowance.scopes.iter().any(|scope| scope.includes(region)));
            }
            let covers_top_level = allowance.actions.allows(&operation.action)
                && allowance.scopes.iter().any(|scope| scope.covers(&operation.resource));
            (covers_top_level || !is_gated)
                && parts.iter().all(|part| {
                    part.is_versioned
                        && allowance.actions.allows(part.action)
                        && allowance.scopes.iter().any(|scope| scope.covers(part.resource))
                })
        };
        let mut open = self.operations.approvals_listed(ApprovalIndex::Allowances(operation.run?), None);
        let (id, record) = open.find(|(_, record)| match &record.about {
            ApprovalSubject::Run(allowance) => {
                record.state == ApprovalState::Approved
                    && covers(allowance)
                    && self.still_approves(record, ApprovalRule::PerRun)
            }
            ApprovalSubject::Operation(..) => false,
        })?;
        let mut record = record.as_ref().clone();
        drop(open);
        let (until_ms, expires_at) = (record.until_ms, record.expires_at);
        let yes = GrantedApproval { decision: record.decision.clone()?, until_ms, expires_at };
        if let ApprovalSubject::Run(allowance) = &mut record.about {
            allowance.left -= cost;
            if allowance.left == 0 {
                record.state = ApprovalState::Consumed;
            }
        }
        self.operations.store_approval(id, record, apply, self.features(), self.log_ms);
        Some(yes)
    }
}

impl Requirements {
    /// Returns the amount that a gateway write takes from an allowance.
    fn held_objects(&self) -> u32 {
        self.holds.iter().map(|hold| hold.objects).max().unwrap_or(1)
    }
}
