//! Operations that were canceled because their approval expired.
//!
//! A job's run-once function then continues under a key that it derives from the canceled operation's ID. A paused job
//! can outlast that operation, so the ID is retained for as long as the retired key. Freeing the key instead could repeat
//! the effect, because another job may have executed the function under the derived key.
use super::claim::Claim;
use crate::{
    access::{RequestContext, owner_of},
    outcome::Refusal,
    state::{ApplyContext, State, digest::KeyId},
};
use ringfence_protocol::api::{CancelReason, Operation};

impl State {
    pub(crate) fn note_unapproved(&mut self, operation: &Operation) {
        if self.features().continues_unapproved_operations() && !self.is_gateway_call(operation.id) {
            self.operations.note_unapproved(operation);
        }
    }

    /// Recreates the canceled operation of a claim's key if it has been evicted, so that the claim replays it.
    pub(super) fn recreate_unapproved(
        &mut self,
        context: &RequestContext,
        key: &str,
        claim: &Claim,
        apply: &mut ApplyContext,
    ) -> Result<(), Refusal> {
        let key_id = KeyId::new(&owner_of(&context.subject), key);
        let Some(id) = self.operations.unapproved(key_id) else { return Ok(()) };
        let is_retired = self.operations.by_key(key_id).is_none()
            && self.operations.archived_id(key_id, self.log_ms).is_err();
        if !is_retired {
            return Ok(());
        }

        self.check_allowed(&context.subject, &claim.spec.resource, &claim.spec.steps)?;
        let claim = Claim { id, spec: claim.spec.clone(), ..*claim };
        let operation = self.new_operation(context, key.into(), &claim, apply)?;
        self.operations.check_capacity(&operation, self.features())?;

        self.operations.rebind_key(key_id, id);
        self.set_canceled(operation, CancelReason::ApprovalExpired, None, apply);
        Ok(())
    }
}
