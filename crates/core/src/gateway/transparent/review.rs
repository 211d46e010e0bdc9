//! The facts that policy needs before it decides on a write, and the binding of an approval to the state that it showed.
//!
//! A first claim states the widest effect that its request could have. If no rule holds even that, the write costs no lookup.
//! Otherwise the cluster asks the gateway to narrow it, and then, if a person is needed, to show the change.
use super::Step;
use crate::{
    Refusal,
    access::owner_of,
    gateway::{keys::has_same_details, operation_request},
    state::{ApplyContext, State, digest::KeyId},
};
use alloc::sync::Arc;
use core::{iter::once, mem};
use ringfence_protocol::{
    Fingerprint, OperationState,
    api::{Json, Operation},
    gateway::{DETAILS, GatewayClaim, ReviewDepth, WriteReach},
    refusal::{WriteCause, WriteRefusal},
};

impl State {
    /// Returns what the gateway must find out first. Otherwise the claim's reach is now that of its operation.
    pub(super) fn review_write(
        &mut self,
        step: &Step<'_>,
        claim: &mut GatewayClaim,
        fingerprint: Fingerprint,
    ) -> Result<Option<ReviewDepth>, Refusal> {
        let (subject, write) = (&step.context.subject, step.write);
        let (tenant, owner) = (subject.tenant()?, owner_of(subject));
        if !self.features().reviews_reach() {
            return Ok(None);
        }
        let has_rules = self.policies(tenant).is_some() || claim.needs_approval;
        if has_rules {
            claim.reach.follows_conflict = self.follows_conflict((tenant, step.run), write);
        }
        claim.reach =
            self.operations.reach_with_discards(tenant, step, mem::take(&mut claim.reach), self.features());
        let needs_examination =
            self.operations.needs_examination(tenant, step, &claim.reach, self.features());
        // A push that has been examined can still need the default approval of a discard.
        if !(has_rules || needs_examination || (self.features().holds_discards() && step.is_push())) {
            return Ok(None);
        }
        let (key, Some(depth)) = (KeyId::new(&owner, &claim.key), write.review) else { return Ok(None) };
        let known = self.operations.by_key(key).and_then(|id| self.operations.get(id)).cloned();
        let is_undecided = |known: &Arc<Operation>| {
            let is_same = known.fingerprint == fingerprint
                && has_same_details(known, Some(&claim.command))
                && self.is_gateway_call(known.id);
            let is_pending =
                known.state == OperationState::AwaitingApproval && self.has_valid_or_pending_approval(known);
            is_same && known.has_not_begun() && !is_pending && write.withdrawal.is_none()
        };
        if !known
            .as_ref()
            .map_or_else(|| !self.operations.is_operation_key(&owner, key, self.log_ms), is_undecided)
        {
            return Ok(None);
        }
        once(&claim.resource)
            .chain(&claim.other_resources)
            .chain(&claim.sources)
            .try_for_each(|resource| self.check_allowed(subject, resource, &[]))?;
        let is_free = || {
            self.operations
                .requirements_for(
                    tenant,
                    &operation_request(claim.clone()),
                    Some(&claim.reach),
                    self.features(),
                )
                .is_ok_and(|it| it.holds.is_empty())
        };
        if depth == ReviewDepth::Request && (needs_examination || !is_free()) {
            return Ok(Some(ReviewDepth::Targets));
        }
        let is_approved = known
            .as_ref()
            .is_some_and(|known| known.approval.is_some() && self.has_valid_or_pending_approval(known));
        let needs_preview = match &known {
            Some(known) if is_approved => self.shown_state(known).is_some(),
            // Only the operation has what its guard has named.
            Some(known) if self.guarded_attempt(known.id).is_some() => {
                self.requirements_of(known).is_ok_and(|requirements| !requirements.needs_no_approval())
            }
            Some(_) | None => self.needs_approval((tenant, step.run), claim),
        };
        // A write whose preview has failed is withdrawn, and must not reach an approver without it.
        if depth < ReviewDepth::Preview && needs_preview {
            return Ok(Some(ReviewDepth::Preview));
        }
        if let Some(known) = known {
            self.update_review(&known, claim, is_approved);
        }
        Ok(None)
    }

    /// Keeps what an approver has seen, and replaces the rest.
    fn update_review(&mut self, known: &Operation, claim: &GatewayClaim, is_approved: bool) {
        self.gateway.calls_mut().update(known.id, |call| {
            let shown_state = if is_approved { call.reach.shown_state } else { claim.reach.shown_state };
            call.reach = WriteReach { shown_state, ..claim.reach.clone() };
        });
        if !is_approved
            && let Some(view) = claim.command.value()[DETAILS].get("view")
            && let Some(mut stored) = known.command.as_ref().map(Json::value)
            && let Some(details) = stored.get_mut(DETAILS).and_then(|details| details.as_object_mut())
        {
            details.insert("view".into(), view.clone());
            let mut operation = known.clone();
            operation.command = Some((&stored).into());
            self.operations.put(operation);
        }
    }

    /// Returns the state that a person has approved. No one has looked at a write under an allowance.
    fn shown_state(&self, operation: &Operation) -> Option<u64> {
        let decision = self.operations.approval(operation.approval?)?.decision.as_ref()?;
        self.gateway.call(operation.id)?.reach.shown_state.filter(|_| !decision.beforehand)
    }

    /// Rejects the first send of an approved write if the fields that it alters have changed since they were shown.
    pub(super) fn check_as_approved(
        &mut self,
        step: &Step<'_>,
        operation: &Operation,
        apply: &mut ApplyContext,
    ) -> Result<(), Refusal> {
        let states = self.shown_state(operation).zip(step.write.claim.reach.shown_state);
        if !operation.has_not_begun()
            || states.is_none_or(|(shown, current)| [shown, WriteReach::UNCHANGED].contains(&current))
        {
            return Ok(());
        }
        let moved = self.outdated_resource(operation);
        self.require_reapproval(&Arc::new(operation.clone()), moved, apply);
        Err(WriteRefusal {
            operation: Some(operation.id),
            resource: operation.resource.clone(),
            cause: WriteCause::NotAsApproved,
        }
        .into())
    }
}
