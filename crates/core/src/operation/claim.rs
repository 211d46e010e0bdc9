//! Claims: binding an idempotency key to one operation before any side effect occurs.
use super::{
    approval::supersede::update_expected_versions,
    lifecycle::set_cause,
    names::Name,
    policy::requirements::Requirements,
    state::{
        Operations,
        tables::{OperationIndex, weight},
    },
};
use crate::{
    access::{RequestContext, owner_of},
    capacity::SharedCapacity,
    freeze::check_unfrozen,
    limits,
    outcome::{
        Refusal, Reply, Success,
        operation::{OperationRefusal, OperationReply},
    },
    state::{ApplyContext, State, digest::KeyId},
    upgrade::features::Features,
};
use alloc::{boxed::Box, string::String, sync::Arc};
use ringfence_protocol::{
    ApprovalId, Fingerprint, OperationId, OperationState, ResourceId, RunId, Tenant,
    api::{ApprovalRule, CancelReason, ClaimOutcome, CreateOperation, Operation},
    gateway::OperationKind,
    refusal::Cause,
};

/// A request to create an operation.
pub(crate) struct Claim {
    pub(crate) id: OperationId,
    pub(crate) approval: ApprovalId,
    pub(crate) fingerprint: Fingerprint,
    pub(crate) spec: CreateOperation,
}

impl State {
    pub(crate) fn claim(
        &mut self,
        context: &RequestContext,
        claim: &Claim,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let tenant = context.subject.tenant()?.clone();
        let key = context.key.as_ref().ok_or(OperationRefusal::KeyMissing)?.key.clone();
        if self.features().limits_operations_to_allow_list() {
            self.check_allowed(&context.subject, &claim.spec.resource, &claim.spec.steps)?;
        }
        let id = KeyId::new(&owner_of(&context.subject), &key);
        if let Some(known) = self.operations.by_key(id) {
            return self.claim_again(context, known, claim, apply);
        }
        let name =
            Name::of_claim(&context.subject, &key, &claim.spec).filter(|_| self.features().keeps_names());
        if let Some(name) = &name {
            self.operations.check_not_retired(name, claim.fingerprint, self.log_ms)?;
        }
        if let Some(done) = self.operations.claim_archived(id, claim.fingerprint, self.log_ms)? {
            return Ok(done);
        }
        if self.recorded_request(id).is_some() || self.access.finished_lease(id, self.log_ms).is_some() {
            return Err(Refusal::FingerprintConflict);
        }
        if let Some(first) = self.operations.find_by_business_key(&tenant, &claim.spec) {
            return Ok(claimed(first, ClaimOutcome::Reused));
        }
        if let Some(done) = self.operations.same_business_archived(&tenant, &claim.spec, self.log_ms)? {
            return Ok(done);
        }
        if let Some(name) = &name {
            self.operations.check_name_is_free(name)?;
        }

        let call = self.gateway.call(claim.id);
        let requirements = self.operations.requirements_for(
            &tenant,
            &claim.spec,
            call.map(|call| &call.reach),
            self.features(),
        )?;
        let requirements = self.with_gateway_rules((&tenant, context.subject.run), call, requirements);
        self.check_one_at_a_time(&tenant, &requirements.alone, claim.spec.undoes)?;
        let operation = self.new_operation(context, key, claim, apply)?;
        check_unfrozen(self.freezes.of_operation(&operation))?;
        self.operations.check_capacity(&operation, self.features())?;
        self.operations.bind_key(id, claim.id);
        if let Some(name) = name {
            self.operations.begin_name(name);
        }
        let known = claim.id;
        self.request_approval(operation, claim.approval, &requirements, apply);
        let operation = self.operations.get(known).expect("the operation was just inserted");
        Ok(claimed(operation, ClaimOutcome::Created))
    }

    /// Records a rejected claim as a canceled operation, if its key is new and there is room.
    pub(crate) fn claim_as_rejected(
        &mut self,
        context: &RequestContext,
        key: String,
        claim: &Claim,
        refusal: &Refusal,
        apply: &mut ApplyContext,
    ) {
        let owner = owner_of(&context.subject);
        let id = KeyId::new(&owner, &key);
        let Ok(mut operation) = self.new_operation(context, key, claim, apply) else { return };
        if self.operations.is_operation_key(&owner, id, self.log_ms)
            || self.operations.check_capacity(&operation, self.features()).is_err()
        {
            return;
        }

        operation.state = OperationState::Canceled;
        (operation.cancel_reason, operation.ended_at) = (Some(CancelReason::NotSent), Some(apply.wall));
        set_cause(&mut operation, Cause::of(refusal.clone()), self.features());
        self.operations.bind_key(id, claim.id);
        self.store_operation(operation, apply);
    }

    /// Handles a retried claim. A changed expected version requires a new approval.
    pub(crate) fn claim_again(
        &mut self,
        context: &RequestContext,
        known: OperationId,
        claim: &Claim,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let operation = self.operations.get(known).expect("every key maps to an operation").as_ref();
        // A gateway's claim states neither list, because the guard names them later. With a summary, the covered
        // scopes depend on the rows of the moment.
        let is_guards_extent =
            self.features().takes_guard_demands() && operation.kind() == OperationKind::Gateway;
        let has_summary = operation.summary.is_some() || claim.spec.summary.is_some();
        let has_other_extent = self.declared_actions(&operation.further_actions, operation.summary.as_ref())
            != self.declared_actions(&claim.spec.further_actions, claim.spec.summary.as_ref())
            || (!has_summary && operation.covers != claim.spec.covers);
        let is_other = operation.business_key != claim.spec.business_key
            || operation.undoes != claim.spec.undoes
            || (has_other_extent && !is_guards_extent);
        if operation.fingerprint != claim.fingerprint || (self.features().compares_whole_claims() && is_other)
        {
            return Err(OperationRefusal::OtherMeaning { operation: known, state: operation.state }.into());
        }
        if operation.has_not_begun() && self.check_may_change(context, operation).is_ok() {
            check_unfrozen(self.freezes.of_operation(operation))?;
            let mut operation = operation.clone();

            // A write that is sent again without its statement makes its first request, which a later one includes.
            let round = self.round_of(claim.spec.summary.as_ref());
            let order = round.cmp(&self.round_of(operation.summary.as_ref()));
            let is_extended = order.is_gt() && !is_guards_extent;
            let has_grown =
                has_summary && !is_guards_extent && order.is_eq() && needs_more(&operation, &claim.spec);
            let moved = update_expected_versions(&mut operation, &claim.spec).or_else(|| {
                has_grown.then(|| (operation.resource.clone(), operation.expected_version.clone()))
            });
            let run = self.requesting_run(context, &claim.spec);
            let anothers = run.filter(|run| {
                self.operations.uses_other_runs_allowance(&operation, *run)
                    || self.uses_other_runs_budget(&operation, *run)
            });
            operation.run = anothers.or(operation.run);

            // Each attempt reads at a new position, so only a guard can tell whether an approval is outdated. But it
            // accepts none without positions.
            let lacks_positions = operation.read_positions.is_none() && claim.spec.read_positions.is_some();
            if moved.is_some()
                || is_extended
                || anothers.is_some()
                || (lacks_positions && !self.leaves_positions_to_guard(&operation))
                || !self.has_valid_or_pending_approval(&operation)
            {
                if has_summary && !is_guards_extent {
                    operation.summary.clone_from(&claim.spec.summary);
                    operation.covers.clone_from(&claim.spec.covers);
                    if self.features().finds_deletions() {
                        operation.further_actions.clone_from(&claim.spec.further_actions);
                    }
                }
                let mut requirements = self.requirements_of(&operation)?;
                self.operations.check_new_approval(&operation.tenant, claim.approval)?;

                // A request that follows a guard's rejection keeps the positions from the write's arrival.
                if lacks_positions || !self.gateway.follows_guard_rejection(&operation) {
                    operation.read_positions.clone_from(&claim.spec.read_positions);
                }
                if self.gateway.ask_guard_again(&mut operation) {
                    requirements.approval = ApprovalRule::None;
                }
                self.operations.supersede_approval_of(&operation, moved, apply, self.features(), self.log_ms);
                self.request_approval(operation, claim.approval, &requirements, apply);
            }
        }
        let operation = self.operations.get(known).expect("the operation was just looked up");
        Ok(claimed(operation, ClaimOutcome::Replayed))
    }

    /// Whether an operation keeps an approval that has no read positions, although its retry has some.
    ///
    /// A gateway's run gets a position from its first write, also at a service that checks none, so the cluster cannot
    /// tell whether the route needs them. If it does, its guard rejects the statement, and the next write asks again.
    /// A request that is still pending is replaced, which costs no decision.
    fn leaves_positions_to_guard(&self, operation: &Operation) -> bool {
        let is_granted = operation.approval.is_some() && operation.state == OperationState::Queued;
        self.features().leaves_positions_to_guard()
            && operation.kind() == OperationKind::Gateway
            && is_granted
    }

    /// Returns the run that a claim is for: the calling run, or the lease's run if the caller may hold leases
    /// for it.
    fn requesting_run(&self, context: &RequestContext, request: &CreateOperation) -> Option<RunId> {
        let of_lease = || self.run_of_lease(context, request.lease?).ok();
        context
            .subject
            .run
            .or_else(|| of_lease().filter(|run| self.owned_run(&context.subject, *run).is_ok()))
    }

    /// Enforces `one_at_a_time`. A rollback of an operation with an unknown outcome need not wait for it to
    /// be resolved.
    fn check_one_at_a_time(
        &self,
        tenant: &Tenant,
        alone: &[ResourceId],
        undone: Option<OperationId>,
    ) -> Result<(), Refusal> {
        for resource in alone {
            let mut open =
                self.operations.listed(OperationIndex::Open(tenant.clone(), resource.clone()), None);
            let is_taken_back = |operation: &Operation| {
                Some(operation.id) == undone && operation.state == OperationState::Unknown
            };
            if let Some(first) = open.find(|operation| {
                !(is_taken_back(operation)
                    || (operation.has_not_begun() && self.is_gateway_call(operation.id)))
            }) {
                let (operation, state) = (first.id, first.state);
                return Err(
                    OperationRefusal::InProgress { operation, state, resource: resource.clone() }.into()
                );
            }
        }
        Ok(())
    }

    pub(super) fn new_operation(
        &self,
        context: &RequestContext,
        key: String,
        claim: &Claim,
        apply: &ApplyContext,
    ) -> Result<Operation, Refusal> {
        let Claim { id, approval, fingerprint, spec } = claim;
        if self.operations.contains(*id) || self.operations.summary(*id, self.log_ms).is_some() {
            return Err(Refusal::IdTaken);
        }
        self.operations.check_new_approval(context.subject.tenant()?, *approval)?;
        if let Some(undone) = spec.undoes {
            self.check_rollback(context, undone)?;
        }
        let created_by = context.subject.principal.clone().ok_or(Refusal::Unauthenticated)?;
        let owner = (context.subject.tenant()?.clone(), created_by);
        let mut operation = Operation::new(*id, owner, (key, *fingerprint), spec.clone(), apply.wall);
        operation.run = context.subject.run;
        if let Some(lease) = spec.lease {
            operation.run = Some(self.check_lease_covers(context, lease, &operation)?);
        }
        Ok(operation)
    }

    /// Checks that the operation to roll back may have taken effect.
    fn check_rollback(&self, context: &RequestContext, undone: OperationId) -> Result<(), Refusal> {
        let state = match self.operations.archived_state(context.subject.tenant()?, undone, self.log_ms) {
            Some(state) => state,
            None => self.operation_of(&context.subject, undone)?.state,
        };
        if matches!(state, OperationState::Running | OperationState::Succeeded | OperationState::Unknown) {
            return Ok(());
        }
        Err(Refusal::InvalidTransition(
            alloc::format!("cannot roll back {undone} in state {state}: the operation has not taken effect")
                .into(),
        ))
    }
}

impl Operations {
    /// Finds an operation with the same business key that has not failed or been canceled.
    pub(crate) fn find_by_business_key(
        &self,
        tenant: &Tenant,
        request: &CreateOperation,
    ) -> Option<&Arc<Operation>> {
        let list = OperationIndex::Business(tenant.clone(), request.business_key.clone()?);
        self.listed(list, None).find(|operation| {
            (&operation.resource, &operation.action) == (&request.resource, &request.action)
                && !matches!(operation.state, OperationState::Failed | OperationState::Canceled)
        })
    }

    /// Checks the memory limit and the tenant's share of it.
    fn check_memory_quota(&self, tenant: &Tenant, more: u64) -> Result<(), Refusal> {
        let bytes = SharedCapacity { bound: limits::MAX_OPERATION_BYTES, used: self.bytes() };
        let own = self.bytes_of(tenant);
        if bytes.allows(own, more) { Ok(()) } else { Err(OperationRefusal::Full.into()) }
    }

    /// Checks that an approval ID is unused and that there is capacity for the approval.
    pub(crate) fn check_new_approval(&self, tenant: &Tenant, id: ApprovalId) -> Result<(), Refusal> {
        if self.approval(id).is_some() {
            return Err(Refusal::IdTaken);
        }
        if self.approval_count() >= limits::MAX_APPROVALS {
            return Err(OperationRefusal::Full.into());
        }
        self.check_memory_quota(tenant, 0)
    }

    pub(super) fn check_capacity(&self, operation: &Operation, features: Features) -> Result<(), Refusal> {
        let tenant = &operation.tenant;
        if self.count() >= limits::MAX_OPERATIONS || self.has_too_many_summaries(tenant, features) {
            return Err(OperationRefusal::Full.into());
        }
        self.check_memory_quota(tenant, weight(operation))
    }
}

/// Whether a retried claim asks for more than the summary and the scopes that its approver has seen.
fn needs_more(operation: &Operation, request: &CreateOperation) -> bool {
    let is_covered = |scope| operation.covers.iter().any(|known| known.contains(scope));
    let summaries = request.summary.as_ref().zip(operation.summary.as_ref());
    !request.covers.iter().all(is_covered) || summaries.is_some_and(|(now, earlier)| now.exceeds(earlier))
}

/// Builds the response to a claim.
fn claimed(operation: &Arc<Operation>, outcome: ClaimOutcome) -> Success {
    let mut operation = operation.as_ref().clone();
    operation.outcome = Some(outcome);
    let replayed = outcome == ClaimOutcome::Replayed;
    Success { reply: Reply::Operation(Box::new(OperationReply::Operation(operation))), replayed }
}

impl Requirements {
    /// Returns `true` if no approval is required.
    pub(crate) fn needs_no_approval(&self) -> bool {
        self.approval == ApprovalRule::None
    }
}
