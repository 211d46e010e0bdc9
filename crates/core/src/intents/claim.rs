//! A claim: a key becomes one operation, before anything has an effect.
use super::{
    IntentRefusal, IntentReply,
    overtaken::see_anew,
    policies::Demand,
    tables::{List, weight},
};
use crate::{
    ask::{Ask, owner_of},
    digest::KeyId,
    limits,
    outcome::{Done, Refusal, Reply},
    shares::Shared,
    state::{State, Turn},
};
use alloc::{boxed::Box, string::String, sync::Arc};
use ringfence_protocol::{
    ApprovalId, Fingerprint, OperationId, OperationState, ResourceId, RunId, Tenant,
    body::{ClaimOutcome, CreateOperation, Operation, StepKeys},
};

/// A claim on its way.
pub(super) struct Claim {
    pub(super) id: OperationId,
    pub(super) approval: ApprovalId,
    pub(super) fingerprint: Fingerprint,
    pub(super) wish: CreateOperation,
}

impl State {
    pub(super) fn claim(&mut self, ask: &Ask, claim: &Claim, turn: &mut Turn) -> Result<Done, Refusal> {
        let tenant = ask.subject.tenant()?.clone();
        let key = ask.key.as_ref().ok_or(IntentRefusal::KeyMissing)?.key.clone();
        if self.is_strict() {
            self.check_allowed(&ask.subject, &claim.wish.resource, &claim.wish.steps)?;
        }
        let id = KeyId::new(&owner_of(&ask.subject), &key);
        if let Some(known) = self.intents.keys.get(&id).copied() {
            return self.claim_again(ask, known, claim, turn);
        }
        if let Some(done) = self.claim_archived(id, claim.fingerprint)? {
            return Ok(done);
        }
        if self.keys.contains_key(&id) {
            return Err(Refusal::FingerprintConflict);
        }
        if let Some(first) = self.same_business(&tenant, &claim.wish) {
            return Ok(claimed(first, ClaimOutcome::Reused));
        }
        if let Some(done) = self.same_business_archived(&tenant, &claim.wish)? {
            return Ok(done);
        }
        let demand = self.demand(&tenant, &claim.wish)?;
        self.refuse_second(&tenant, &demand.alone, claim.wish.undoes)?;
        let operation = self.new_operation(ask, key, claim, turn)?;
        self.refuse_beyond_room(&operation)?;
        self.intents.keys.insert(id, claim.id);
        let known = claim.id;
        self.seek_approval(operation, claim.approval, &demand, turn);
        let operation = self.intents.operation(known).expect("it was just put there");
        Ok(claimed(operation, ClaimOutcome::Created))
    }

    /// The same key again. A retry that has seen another version than the approver needs another approval.
    fn claim_again(
        &mut self,
        ask: &Ask,
        known: OperationId,
        claim: &Claim,
        turn: &mut Turn,
    ) -> Result<Done, Refusal> {
        let operation = self.intents.operation(known).expect("keys lead to operations").as_ref();
        let is_other =
            operation.business_key != claim.wish.business_key || operation.undoes != claim.wish.undoes;
        if operation.fingerprint != claim.fingerprint || (self.is_strict() && is_other) {
            return Err(IntentRefusal::OtherMeaning { operation: known, state: operation.state }.into());
        }
        if operation.has_not_begun() && self.check_may_change(ask, operation).is_ok() {
            let mut operation = operation.clone();
            let moved = see_anew(&mut operation, &claim.wish);
            let run = self.run_that_asks(ask, &claim.wish);
            let anothers = run.filter(|run| self.was_allowed_to_another(&operation, *run));
            operation.run = anothers.or(operation.run);
            if moved.is_some() || anothers.is_some() || !self.approval_is_good(&operation) {
                let demand = self.demand_of(&operation)?;
                self.refuse_approval(&operation.tenant, claim.approval)?;
                self.supersede_approval_of(&operation, moved, turn);
                self.seek_approval(operation, claim.approval, &demand, turn);
            }
        }
        let operation = self.intents.operation(known).expect("it was just looked at");
        Ok(claimed(operation, ClaimOutcome::Replayed))
    }

    /// The run that a claim is for: that of the credential, or else that of the lease, if the caller may hold leases for it.
    fn run_that_asks(&self, ask: &Ask, wish: &CreateOperation) -> Option<RunId> {
        let of_lease = || self.run_of_lease(ask, wish.lease?).ok();
        ask.subject.run.or_else(|| of_lease().filter(|run| self.run_held_by(&ask.subject, *run).is_ok()))
    }

    /// The operation that has this business key, unless it came to nothing.
    fn same_business(&self, tenant: &Tenant, wish: &CreateOperation) -> Option<&Arc<Operation>> {
        let list = List::Business(tenant.clone(), wish.business_key.clone()?);
        self.intents.listed(list, None).find(|operation| {
            (&operation.resource, &operation.action) == (&wish.resource, &wish.action)
                && !matches!(operation.state, OperationState::Failed | OperationState::Canceled)
        })
    }

    /// Refuses a second operation on resources of which policy says: one at a time. What takes back an operation in doubt need not wait
    /// until somebody knows what came of that.
    fn refuse_second(
        &self,
        tenant: &Tenant,
        alone: &[ResourceId],
        undone: Option<OperationId>,
    ) -> Result<(), Refusal> {
        for resource in alone {
            let mut open = self.intents.listed(List::Open(tenant.clone(), resource.clone()), None);
            let is_taken_back = |operation: &Operation| {
                Some(operation.id) == undone && operation.state == OperationState::Unknown
            };
            if let Some(first) = open.find(|operation| !is_taken_back(operation)) {
                let (operation, state) = (first.id, first.state);
                return Err(IntentRefusal::InProgress { operation, state, resource: resource.clone() }.into());
            }
        }
        Ok(())
    }

    fn refuse_beyond_room(&self, operation: &Operation) -> Result<(), Refusal> {
        let (intents, tenant) = (&self.intents, &operation.tenant);
        let archived =
            Shared { bound: limits::ARCHIVED_OPERATIONS as u64, used: intents.archive.len() as u64 };
        if intents.operations.len() >= limits::OPERATIONS
            || !archived.allows(intents.archive.len_of(tenant), 1)
        {
            return Err(IntentRefusal::Full.into());
        }
        self.refuse_bytes(tenant, weight(operation))
    }

    /// Refuses what has no room in memory, or is beyond the tenant's share.
    fn refuse_bytes(&self, tenant: &Tenant, more: u64) -> Result<(), Refusal> {
        let bytes = Shared { bound: limits::OPERATION_BYTES, used: self.intents.bytes };
        let own = self.intents.bytes_of.of(tenant);
        if bytes.allows(own, more) { Ok(()) } else { Err(IntentRefusal::Full.into()) }
    }

    /// Refuses an approval whose id is taken, or for which there is no room.
    pub(super) fn refuse_approval(&self, tenant: &Tenant, id: ApprovalId) -> Result<(), Refusal> {
        if self.intents.approvals.contains_key(&id) {
            return Err(Refusal::IdTaken);
        }
        if self.intents.approvals.len() >= limits::APPROVALS {
            return Err(IntentRefusal::Full.into());
        }
        self.refuse_bytes(tenant, 0)
    }

    fn new_operation(
        &self,
        ask: &Ask,
        key: String,
        claim: &Claim,
        turn: &Turn,
    ) -> Result<Operation, Refusal> {
        let Claim { id, approval, fingerprint, wish } = claim;
        if self.intents.operations.contains_key(id) || self.intents.archive.contains(*id) {
            return Err(Refusal::IdTaken);
        }
        self.refuse_approval(ask.subject.tenant()?, *approval)?;
        if let Some(undone) = wish.undoes {
            self.refuse_undoing(ask, undone)?;
        }
        let created_by = ask.subject.principal.clone().ok_or(Refusal::Unauthenticated)?;
        let mut operation = Operation {
            id: *id,
            outcome: None,
            state: OperationState::Queued,
            fingerprint: *fingerprint,
            approval: None,
            key,
            tenant: ask.subject.tenant()?.clone(),
            resource: wish.resource.clone(),
            action: wish.action.clone(),
            command: wish.command.clone(),
            expected_version: wish.expected_version.clone(),
            business_key: wish.business_key.clone(),
            steps: wish.steps.clone(),
            step_keys: (1..=wish.steps.len()).map(|place| StepKeys::of(*id, place)).collect(),
            undoes: wish.undoes,
            created_by,
            run: ask.subject.run,
            lease: wish.lease,
            executor: None,
            result: None,
            detail: None,
            evidence: None,
            resolved_by: None,
            created_at: turn.wall,
            started_at: None,
            ended_at: None,
        };
        if let Some(lease) = wish.lease {
            operation.run = Some(self.run_that_works(ask, lease, &operation)?);
        }
        Ok(operation)
    }

    /// Only what may have had an effect can be rolled back.
    fn refuse_undoing(&self, ask: &Ask, undone: OperationId) -> Result<(), Refusal> {
        let state = match self.archived_state(ask.subject.tenant()?, undone) {
            Some(state) => state,
            None => self.operation_of(&ask.subject, undone)?.state,
        };
        if matches!(state, OperationState::Running | OperationState::Succeeded | OperationState::Unknown) {
            return Ok(());
        }
        Err(Refusal::InvalidTransition(alloc::format!("{undone} is {state}: there is nothing to roll back")))
    }
}

/// The answer to a claim.
fn claimed(operation: &Arc<Operation>, outcome: ClaimOutcome) -> Done {
    let operation = Operation { outcome: Some(outcome), ..operation.as_ref().clone() };
    let replayed = outcome == ClaimOutcome::Replayed;
    Done { reply: Reply::Intent(Box::new(IntentReply::Operation(operation))), replayed }
}

impl Demand {
    /// Whether nothing has to be approved.
    pub(super) fn is_free(&self) -> bool {
        self.approval == ringfence_protocol::body::ApprovalRule::None
    }
}
