//! Claims of gateway operations, and the lease that covers them.
use super::{keys::has_same_details, results::reply, state::calls::CallRecord};
use crate::{
    access::{RequestContext, Subject, owner_of},
    command::RequestKey,
    operation::{claim::Claim, policy::requirements::Requirements, state::Operations},
    outcome::{Refusal, Reply, Success, operation::OperationReply},
    state::{ApplyContext, State, digest::KeyId},
    upgrade::features::Features,
};
use ringfence_protocol::{
    ApprovalId, Fingerprint, OperationId, OperationState, RunId, Tenant,
    api::{CancelReason, ClaimOutcome, CreateOperation, Json, Operation, RunState},
    gateway::{DETAILS, GatewayClaim},
};

/// Returns the operation that a claim creates.
#[must_use]
pub fn operation_request(claim: GatewayClaim) -> CreateOperation {
    let GatewayClaim {
        resource,
        action,
        command,
        expected_version,
        business_key,
        other_resources,
        sources,
        aliases,
        undo,
        read_positions,
        ..
    } = claim;
    let mut request = CreateOperation::new(resource, action, Some(command));
    (request.expected_version, request.business_key) = (expected_version, business_key);
    (request.other_resources, request.sources, request.aliases) = (other_resources, sources, aliases);
    request.undoes = undo.map(|undo| undo.undoes);
    request.read_positions = read_positions;
    request
}

impl State {
    /// Whether a new operation for this claim would need approval under the current policy.
    #[must_use]
    pub fn needs_approval(&self, owner: (&Tenant, RunId), claim: &GatewayClaim) -> bool {
        if claim.undo.is_some_and(|undo| self.undo_decision(owner, undo.plan).is_some()) {
            return false;
        }
        claim.needs_approval
            || self
                .claim_requirements(owner, claim)
                .is_ok_and(|requirements| !requirements.needs_no_approval())
    }

    pub(crate) fn claim_requirements(
        &self,
        (tenant, run): (&Tenant, RunId),
        claim: &GatewayClaim,
    ) -> Result<Requirements, Refusal> {
        let requirements = self.operations.requirements_for(
            tenant,
            &operation_request(claim.clone()),
            Some(&claim.reach),
            self.features(),
        )?;
        let call = CallRecord { needs_approval: claim.needs_approval, ..CallRecord::default() };
        Ok(self.with_gateway_rules((tenant, Some(run)), Some(&call), requirements))
    }

    pub(super) fn claim_call(
        &mut self,
        mut context: RequestContext,
        mut claim: GatewayClaim,
        fingerprint: Fingerprint,
        (id, approval): (OperationId, ApprovalId),
        needs_lease: bool,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        // A transparent write has been attributed before its checks.
        if let Some(run) = context.subject.run.filter(|_| needs_lease) {
            self.attribute_job_write(run, &mut claim, apply)?;
        }
        let (key, needs_approval, needs_subtree) =
            (claim.key.clone(), claim.needs_approval, claim.needs_subtree);
        let undo_plan = claim.undo.map(|undo| undo.plan);
        let (reach, guarded_route) = (core::mem::take(&mut claim.reach), claim.guard.take());
        let claim = Claim { id, approval, fingerprint, spec: operation_request(claim) };
        let CreateOperation { resource, action, other_resources, sources, .. } = &claim.spec;
        for resource in other_resources.iter().chain(sources).chain([resource]) {
            self.check_allowed(&context.subject, resource, &[])?;
        }
        if self.operations.get(id).is_some() {
            return Err(Refusal::IdTaken);
        }
        let of_job = self.check_job_claim(&context, &key, &claim.spec)?;
        let owner = owner_of(&context.subject);
        let key_id = KeyId::new(&owner, &key);
        // A replay needs no lease.
        let bound = self.bound_operation(key_id, &claim);
        if bound.is_none() && !self.operations.is_operation_key(&owner, key_id, self.log_ms) {
            if let Some(run) = context.subject.run.filter(|_| needs_lease) {
                self.lessor.covering_lease(
                    context.subject.tenant()?,
                    run,
                    resource,
                    action,
                    needs_subtree,
                )?;
            }
            self.release_business_key(&context.subject, &claim, apply)?;
        }
        let known = self.operations.by_key(key_id).or(bound).and_then(|known| self.operations.get(known));
        let known = known.filter(|known| known.fingerprint == fingerprint && self.is_gateway_call(known.id));
        let known = known.map(|known| known.id);
        // `claim` reads this record to find the requirements.
        self.gateway.calls_mut().update(known.unwrap_or(id), |call| {
            call.needs_approval |= needs_approval;
            call.needs_subtree |= needs_subtree;
            if known.is_none() {
                call.reach = reach;
                call.undo_plan = undo_plan;
            }
        });
        self.gateway.note_guarded_route(known.unwrap_or(id), guarded_route, known.is_none());
        context.key = Some(RequestKey { key, fingerprint: [0; 32] });
        let claimed = match bound {
            None => self.claim(&context, &claim, apply),
            Some(bound) if self.operations.get(bound).is_some() => {
                self.claim_again(&context, bound, &claim, apply)
            }
            Some(bound) => self.operations.claimed_archived(bound, ClaimOutcome::Replayed, self.log_ms),
        };
        if self.operations.get(id).is_none() {
            self.gateway.calls_mut().remove(id);
        }
        let claimed = claimed?;
        self.record_job_claim(of_job, &claim.spec, &claimed.reply)?;
        if let Reply::Operation(found) = &claimed.reply
            && let OperationReply::Operation(operation) = &**found
        {
            if operation.outcome == Some(ClaimOutcome::Reused) {
                self.bind_key(&context, key_id, &claim, operation)?;
            } else if operation.outcome == Some(ClaimOutcome::Replayed) {
                self.operations.add_view(operation, &claim, self.features());
            }
            return Ok(Success {
                replayed: claimed.replayed,
                ..reply(self.call_status(operation, apply.wall))
            });
        }
        Ok(claimed)
    }

    /// Cancels an operation that holds the business key but has not started, unless its run is waiting for approval.
    fn release_business_key(
        &mut self,
        subject: &Subject,
        claim: &Claim,
        apply: &mut ApplyContext,
    ) -> Result<(), Refusal> {
        let Some(first) = self.operations.find_by_business_key(subject.tenant()?, &claim.spec).cloned()
        else {
            return Ok(());
        };
        let is_active =
            first.run.and_then(|run| self.lessor.run(run)).is_some_and(|run| run.state == RunState::Active);
        // The gateway executes an identical operation under either key.
        let is_identical = first.fingerprint == claim.fingerprint
            && first.expected_version == claim.spec.expected_version
            && subject.principal.as_ref() == Some(&first.created_by);
        // After a 412, the run sends its request again with the current version.
        let is_revised = self.features().replaces_revised_requests()
            && first.run == subject.run
            && first.expected_version != claim.spec.expected_version;
        if first.has_not_begun()
            && self.is_gateway_call(first.id)
            && !(is_active && (is_identical || (first.approval.is_some() && !is_revised)))
        {
            self.operations.supersede_approval_of(&first, None, apply, self.features(), self.log_ms);
            self.set_canceled(first.as_ref().clone(), CancelReason::Replaced, None, apply);
        }
        Ok(())
    }
}

impl Operations {
    /// Adds the view to an undecided operation that has none, for example because it needed no approval at its claim.
    fn add_view(&mut self, operation: &Operation, claim: &Claim, features: Features) {
        if !features.adds_missing_views() || operation.state != OperationState::AwaitingApproval {
            return;
        }
        let [Some(mut stored), Some(claimed)] =
            [&operation.command, &claim.spec.command].map(|command| command.as_ref().map(Json::value))
        else {
            return;
        };
        let has_view = |command: &serde_json::Value| !command[DETAILS]["view"].is_null();
        if has_view(&claimed)
            && !has_view(&stored)
            && has_same_details(operation, claim.spec.command.as_ref())
        {
            stored[DETAILS] = claimed[DETAILS].clone();
            let mut operation = operation.clone();
            (operation.command, operation.outcome) = (Some((&stored).into()), None);
            self.put(operation);
        }
    }
}
