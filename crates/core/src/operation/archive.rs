//! In-memory summaries of archived operations.
//!
//! The most recently finished operations stay in memory. Older ones are evicted in the order in which they
//! ended, and [`State::apply`] returns them for each node to archive on disk. A fixed-size summary remains,
//! with the idempotency key, fingerprint, business key and outcome. Later requests are checked against the
//! summary, so no decision depends on the on-disk archive.
use crate::{
    auth::RequestContext,
    command::{operation::OperationRequest, retention::Retention},
    outcome::{
        ObjectKind, Refusal, Reply, Success,
        operation::{Archived, OperationRefusal, OperationReply},
    },
    state::{
        State,
        archive::{business_digest, outcome_digest},
        digest::{Digest, KeyId},
        empty_reply,
    },
};
use alloc::{boxed::Box, format};
use core::ops::Range;
use ringfence_protocol::{
    Fingerprint, OperationId, OperationState, Tenant,
    body::{ClaimOutcome, CreateOperation, OperationResult},
};

impl State {
    /// Builds the response for an archived operation.
    pub(crate) fn archived_reply(
        &self,
        id: OperationId,
        outcome: Option<ClaimOutcome>,
    ) -> Result<Reply, Refusal> {
        let place =
            self.tables.archive.locate(id, outcome).ok_or(Refusal::NotFound(ObjectKind::Operation))?;
        Ok(Reply::Intent(Box::new(OperationReply::Archived(place))))
    }

    /// Handles a claim whose idempotency key belongs to an archived operation.
    pub(crate) fn claim_archived(
        &self,
        key: KeyId,
        meaning: Fingerprint,
    ) -> Result<Option<Success>, Refusal> {
        let archive = &self.tables.archive;
        let Some(operation) = archive.by_key(key)? else { return Ok(None) };
        let summary = archive.remains.get(&operation).expect("every archived key has a summary");
        if summary.meaning != Digest::of(&meaning) {
            return Err(OperationRefusal::OtherMeaning { operation, state: summary.state }.into());
        }
        self.claimed_archived(operation, ClaimOutcome::Replayed).map(Some)
    }

    /// Handles a claim whose business key belongs to a successful archived operation.
    pub(crate) fn same_business_archived(
        &self,
        tenant: &Tenant,
        request: &CreateOperation,
    ) -> Result<Option<Success>, Refusal> {
        let archive = &self.tables.archive;
        let Some(key) = request.business_key.as_ref().filter(|_| !archive.has_no_keys()) else {
            return Ok(None);
        };
        let business = business_digest(tenant, key, &request.resource, &request.action);
        if let Some(operation) = archive.business.get(&business) {
            return self.claimed_archived(*operation, ClaimOutcome::Reused).map(Some);
        }
        if archive.keys.contains_key(&KeyId::of_digest(business)) {
            return Err(OperationRefusal::KeyRetired.into());
        }
        Ok(None)
    }

    /// Builds the response to a duplicate claim. If the details are lost, rejects the claim so that it is not
    /// executed again.
    fn claimed_archived(&self, operation: OperationId, outcome: ClaimOutcome) -> Result<Success, Refusal> {
        let reply =
            self.archived_reply(operation, Some(outcome)).map_err(|_| OperationRefusal::KeyRetired)?;
        Ok(Success { reply, replayed: outcome == ClaimOutcome::Replayed })
    }

    /// Returns whether an operation, in memory or archived, has this fingerprint.
    pub(crate) fn has_fingerprint(&self, id: OperationId, meaning: Fingerprint) -> bool {
        let summary = self.tables.archive.remains.get(&id);
        let here = self.tables.operation(id).is_some_and(|operation| operation.fingerprint == meaning);
        here || summary.is_some_and(|summary| summary.meaning == Digest::of(&meaning))
    }

    /// Returns the final state of a tenant's archived operation.
    pub(crate) fn archived_state(&self, tenant: &Tenant, id: OperationId) -> Option<OperationState> {
        self.tables.archive.of_tenant(tenant, id).map(|summary| summary.state)
    }

    /// Accepts a request that repeats an archived operation's outcome, and rejects any other change to it.
    /// Returns `None` if the request does not name an archived operation.
    pub(crate) fn replay_archived_outcome(
        &self,
        context: &RequestContext,
        intent: &OperationRequest,
    ) -> Result<Option<OperationId>, Refusal> {
        let by = context.subject.principal.as_ref();
        let end = |result: Option<&OperationResult>| outcome_digest(by, result, None);
        let (id, said) = match intent {
            OperationRequest::Start { operation, .. } | OperationRequest::Doubt { operation, .. } => {
                (*operation, None)
            }
            OperationRequest::Cancel { operation } => {
                (*operation, Some((OperationState::Canceled, end(None))))
            }
            OperationRequest::Complete { operation, ending } => {
                (*operation, Some((ending.state.state(), end(ending.result.as_ref()))))
            }
            OperationRequest::Resolve { operation, resolution } => {
                let evidence = outcome_digest(None, None, Some(&resolution.evidence));
                (*operation, Some((resolution.state.state(), evidence)))
            }
            OperationRequest::Claim { .. }
            | OperationRequest::PutPolicies { .. }
            | OperationRequest::PutPoliciesV2 { .. }
            | OperationRequest::Approve { .. }
            | OperationRequest::Deny { .. }
            | OperationRequest::Allow { .. } => return Ok(None),
        };
        let Some(summary) = self.tables.archive.of_tenant(context.subject.tenant()?, id) else {
            return Ok(None);
        };
        if said == Some((summary.state, summary.end)) {
            return Ok(Some(id));
        }
        Err(Refusal::InvalidTransition(format!(
            "{id} has already ended in state {} and cannot be changed",
            summary.state
        )))
    }

    /// Returns the retained range of archive sequence numbers.
    pub(crate) fn archived_numbers(&self) -> Range<u64> {
        self.tables.archive.numbers()
    }

    /// Locates a tenant's operation in the archive.
    pub(crate) fn archive_location(&self, tenant: &Tenant, id: OperationId) -> Option<Archived> {
        self.tables.archive.of_tenant(tenant, id)?;
        self.tables.archive.locate(id, None)
    }

    /// Returns whether the archive contains an operation.
    pub(crate) fn is_archived(&self, id: OperationId) -> bool {
        self.tables.archive.locate(id, None).is_some()
    }

    /// Locates an operation in the archive by idempotency key.
    pub(crate) fn archived_by_key(&self, key: KeyId) -> Option<Archived> {
        let id = self.tables.archive.by_key(key).ok().flatten()?;
        self.tables.archive.locate(id, None)
    }

    /// Returns the number of operations evicted from the start of the archive.
    #[must_use]
    pub fn evicted_operations(&self) -> u64 {
        self.archived_numbers().start - 1
    }
}

impl State {
    /// Returns the retention period for finished operations.
    #[must_use]
    pub const fn retention(&self) -> Retention {
        self.tables.retention
    }

    /// Sets the retention period. Subsequent log entries evict operations that are now past it.
    pub(crate) const fn set_retention(&mut self, retention: Retention) -> Success {
        self.tables.retention = retention;
        empty_reply()
    }
}
