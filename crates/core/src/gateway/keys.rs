//! Further idempotency keys of a gateway operation.
//!
//! A business key can lead a request with a new key to an identical operation, which the gateway then executes. From
//! then on the key stands for that operation, or it could be used for a second effect.
use crate::{
    access::{
        RequestContext,
        state::records::{RecordedResult, RequestRecord},
    },
    limits,
    operation::claim::Claim,
    outcome::Refusal,
    state::{
        State,
        digest::{Digest, KeyId},
    },
    time::Timer,
};
use ringfence_protocol::{
    OperationId, OperationState,
    api::{Json, Operation},
    gateway::request_digest,
};

fn request_of(claim: &Claim) -> Digest {
    Digest::of(&(claim.fingerprint, &claim.spec.business_key))
}

/// Whether the parts of the request that are outside the fingerprint agree, as far as both sides record them.
pub(super) fn has_same_details(operation: &Operation, command: Option<&Json>) -> bool {
    let [stored, claimed] = [operation.command.as_ref(), command].map(|command| request_digest(command?));
    stored.zip(claimed).is_none_or(|(stored, claimed)| stored == claimed)
}

impl State {
    /// Returns the operation that a key was bound to for this same request.
    pub(super) fn bound_operation(&self, key: KeyId, claim: &Claim) -> Option<OperationId> {
        let (request, RecordedResult::Operation(operation)) = self.recorded_request(key)? else {
            return None;
        };
        (self.features().binds_further_keys() && request == request_of(claim)).then_some(operation)
    }

    /// Binds a key to the operation that its business key found, if the gateway may now send it.
    pub(super) fn bind_key(
        &mut self,
        context: &RequestContext,
        key: KeyId,
        claim: &Claim,
        operation: &Operation,
    ) -> Result<(), Refusal> {
        if !self.features().binds_further_keys()
            || !matches!(operation.state, OperationState::Queued | OperationState::Unknown)
            || operation.fingerprint != claim.fingerprint
            || context.subject.principal.as_ref() != Some(&operation.created_by)
            || !has_same_details(operation, claim.spec.command.as_ref())
        {
            return Ok(());
        }
        self.check_key_capacity(context)?;
        let (tenant, made) = (Some(operation.tenant.clone()), RecordedResult::Operation(operation.id));
        self.put_key(key, RequestRecord { tenant, meaning: request_of(claim), made });
        // A queued operation ends within a day, and its retention starts then.
        let ends_by_ms = self.log_ms.saturating_add(limits::RECORD_RETENTION_MS);
        let until_ms = self.retention_of(&operation.tenant).until_ms(ends_by_ms);
        self.deadlines.insert((until_ms, Timer::ForgetKey(key)));
        self.operations.track_keyed_request(operation.id, key, until_ms, self.features());
        Ok(())
    }
}
