//! Decisions about operations that are only on disk, without I/O in `apply`.
//!
//! The node that receives a request asks [`State::lookups_for`] which keys to search for in its archive, and proposes
//! the result with the request. `apply` computes the keys again. It rejects the request unless the search covered all
//! of them, and every entry that has left the cache since. A missing entry therefore never looks like an unused key.
use super::{
    command::OperationRequest,
    state::{archive::business_digest, tables::ApprovalSubject},
};
use crate::{
    access::{Subject, owner_of},
    command::{Actor, ClientRequest, RequestKind},
    gateway::command::GatewayRequest,
    outcome::{Refusal, operation::OperationRefusal},
    state::{State, digest::KeyId},
    stored::{archive_entry::ArchiveLookup, lookup_key::LookupKey},
};
use alloc::vec::Vec;
use core::ops::Range;
use ringfence_protocol::{
    Action, ApprovalId, OperationId, ResourceId, gateway::GatewayClaim, name::BusinessKey,
};

/// A way in which a request can refer to an archived operation.
#[derive(Debug, Clone, Copy)]
pub enum OperationRef<'a> {
    /// The operation's ID.
    Id(OperationId),
    /// The ID of one of its approvals.
    Approval(ApprovalId),
    /// An idempotency key of the caller's principal.
    Key(&'a str),
    /// A business key, with the resource and action that it applies to.
    BusinessKey(&'a BusinessKey, &'a ResourceId, &'a Action),
}

/// Returns the references in a request, and the actor whose keys they are.
fn references<'a>(
    state: &'a State,
    request: &'a ClientRequest,
) -> Option<(Actor, [Option<OperationRef<'a>>; 3])> {
    use OperationRef::{Approval, BusinessKey, Id, Key};
    if let RequestKind::Gateway(call) = &request.operation {
        let of_claim = |run, claim: &'a GatewayClaim, key| {
            let business =
                claim.business_key.as_ref().map(|key| BusinessKey(key, &claim.resource, &claim.action));
            let further = claim.undo.map(|undo| Id(undo.undoes)).or_else(|| state.adopted_key(run).map(Key));
            Some((Actor::Run(run), [Some(Key(key)), business, further]))
        };
        return match &**call {
            GatewayRequest::Claim(run, claim, ..) => of_claim(*run, claim, &claim.key),
            GatewayRequest::Begin(run, begin, ..) => of_claim(*run, &begin.claim, &begin.claim.key),
            GatewayRequest::Write(run, write, _) => {
                of_claim(*run, &write.claim, state.key_of_write(*run, write))
            }
            GatewayRequest::Report(report) => Some((request.actor, [Some(Id(report.operation)), None, None])),
            GatewayRequest::Start(..)
            | GatewayRequest::Read(..)
            | GatewayRequest::Freeze(_)
            | GatewayRequest::Observe(_)
            | GatewayRequest::Accept(..)
            | GatewayRequest::Join(..)
            | GatewayRequest::Lock(..)
            | GatewayRequest::Session(..)
            | GatewayRequest::Deliver(_) => None,
        };
    }
    let RequestKind::Operation(inner) = &request.operation else { return None };
    let (named, business) = match &**inner {
        OperationRequest::Claim { spec, .. } => (
            spec.undoes.map(Id),
            spec.business_key.as_ref().map(|key| BusinessKey(key, &spec.resource, &spec.action)),
        ),
        OperationRequest::Start { operation, .. }
        | OperationRequest::Complete { operation, .. }
        | OperationRequest::Cancel { operation }
        | OperationRequest::Replace { operation }
        | OperationRequest::Doubt { operation, .. }
        | OperationRequest::Recover { operation, .. }
        | OperationRequest::Resolve { operation, .. } => (Some(Id(*operation)), None),
        OperationRequest::Approve { approval, .. } | OperationRequest::Deny { approval, .. } => {
            (Some(Approval(*approval)), None)
        }
        OperationRequest::Allow { .. } | OperationRequest::PutPolicies { .. } => return None,
    };
    Some((request.actor, [request.key.as_ref().map(|key| Key(&key.key)), named, business]))
}

impl State {
    /// Returns the archive sequence numbers that a lookup must cover. Empty if every retained entry is cached.
    #[must_use]
    pub const fn uncached_numbers(&self) -> Range<u64> {
        self.operations.uncached_numbers()
    }

    /// Returns the keys to search for on disk before `request` can be applied.
    #[must_use]
    pub fn lookups_for(&self, request: &ClientRequest) -> Vec<LookupKey> {
        if self.operations.has_uncached()
            && let Some((actor, references)) = references(self, request)
            && let Ok(subject) = self.subject(&actor)
        {
            return references
                .into_iter()
                .filter_map(|reference| self.lookup_for(&subject, reference?))
                .collect();
        }
        self.job_reference(request).filter(|key| self.needs_lookup(*key)).into_iter().collect()
    }

    /// Whether the newest entry for a key can be only on disk.
    #[must_use]
    pub fn needs_lookup(&self, key: LookupKey) -> bool {
        self.operations.needs_lookup(key)
    }

    /// Returns the key to search for on disk, or `None` if the state alone resolves the reference.
    #[must_use]
    pub fn lookup_for(&self, subject: &Subject, reference: OperationRef<'_>) -> Option<LookupKey> {
        let key = match reference {
            OperationRef::Id(id) => (!self.operations.contains(id)).then_some(id)?.into(),
            OperationRef::Approval(id) => match self.operations.approval(id).map(|record| &record.about) {
                Some(ApprovalSubject::Operation(id, _)) => self.lookup_for(subject, OperationRef::Id(*id))?,
                Some(ApprovalSubject::Run(_)) => return None,
                None => id.into(),
            },
            OperationRef::Key(key) => {
                let key = KeyId::new(&owner_of(subject), key);
                (self.operations.by_key(key).is_none()).then_some(key)?.into()
            }
            OperationRef::BusinessKey(key, resource, action) => {
                KeyId::of_digest(business_digest(subject.tenant.as_ref()?, key, resource, action)).into()
            }
        };
        self.needs_lookup(key).then_some(key)
    }

    /// Runs `work` with the entries of `lookup` visible.
    ///
    /// # Errors
    /// [`OperationRefusal::LookupOutdated`] if the lookup does not cover `needed`; otherwise the error of `work`.
    pub fn with_lookup<T>(
        &mut self,
        needed: &[LookupKey],
        lookup: ArchiveLookup,
        work: impl FnOnce(&mut Self) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        if needed.is_empty() {
            return work(self);
        }
        let ArchiveLookup { keys, through, found, .. } = lookup;
        if through.saturating_add(1) < self.uncached_numbers().end
            || needed.iter().any(|key| !keys.contains(key))
        {
            return Err(OperationRefusal::LookupOutdated.into());
        }
        let loaded = self.operations.begin_lookup(found);
        let result = work(self);
        self.operations.end_lookup(loaded);
        result
    }
}
