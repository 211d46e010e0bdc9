//! Requests that refer to archived operations.
//!
//! They are checked against a fixed-size summary with the idempotency key, fingerprint, business key and outcome. The
//! summary is in memory, or comes with the request: see [`super::lookup`].
use super::{
    command::OperationRequest,
    state::{
        Operations,
        archive::{business_digest, outcome_digest},
    },
};
use crate::{
    access::{
        RequestContext,
        state::records::{Owner, RecordedResult},
    },
    outcome::{
        ObjectKind, Refusal, Reply, Success,
        operation::{Archived, OperationRefusal, OperationReply},
    },
    state::{
        State,
        digest::{Digest, KeyId},
    },
    stored::archive_entry::OperationSummary,
};
use alloc::{boxed::Box, format};
use core::ops::Range;
use ringfence_protocol::{
    Fingerprint, OperationId, OperationState, Tenant,
    api::{ClaimOutcome, CreateOperation, OperationResult},
};

impl State {
    /// Returns the fingerprint and result of a keyed request, which may have been archived with its operation.
    pub(crate) fn recorded_request(&self, key: KeyId) -> Option<(Digest, RecordedResult)> {
        self.access.request(key).map(|record| (record.meaning, record.made)).or_else(|| {
            let entry = self.operations.archive_entry(key)?;
            let (_, fingerprint, _) =
                entry.requests.iter().find(|(own, _, until_ms)| *own == key && *until_ms > self.log_ms)?;
            Some((*fingerprint, RecordedResult::Operation(entry.id)))
        })
    }

    /// Returns the retained range of archive sequence numbers.
    #[must_use]
    pub fn archived_numbers(&self) -> Range<u64> {
        self.operations.archived_numbers()
    }

    /// Returns the number of operations evicted from the start of the archive.
    #[must_use]
    pub fn evicted_operations(&self) -> u64 {
        self.archived_numbers().start - 1
    }
}

impl Operations {
    pub(crate) fn summary(&self, id: OperationId, log_ms: u64) -> Option<&OperationSummary> {
        let entry = self
            .archive_entry(id)
            .filter(|entry| entry.id == id && entry.job.is_none() && self.expiry_ms(entry) > log_ms);
        entry.map(|entry| &entry.summary).or_else(|| self.archive().summary(id))
    }

    fn summary_of(&self, tenant: &Tenant, id: OperationId, log_ms: u64) -> Option<&OperationSummary> {
        self.summary(id, log_ms).filter(|summary| summary.tenant == Digest::of(tenant))
    }

    /// Locates an operation in the archive. Returns `None` if its details were lost in a restore.
    fn locate(&self, id: OperationId, outcome: Option<ClaimOutcome>, log_ms: u64) -> Option<Archived> {
        let summary = self.summary(id, log_ms)?;
        let number = self.archive().on_disk(summary.number);
        (number > 0).then_some(Archived { operation: id, number, state: summary.state, outcome })
    }

    /// Finds an archived operation by idempotency key or business key. Fails if it has expired.
    pub(super) fn archived_id(&self, key: KeyId, log_ms: u64) -> Result<Option<OperationId>, Refusal> {
        match self.archive_entry(key).filter(|entry| entry.own_keys().any(|own| own == key)) {
            Some(entry) if self.expiry_ms(entry) > log_ms => Ok(Some(entry.id)),
            Some(_) => Err(OperationRefusal::KeyRetired.into()),
            None => self.archive().by_key(key),
        }
    }

    /// Returns whether a key was used for an operation, including an archived or evicted one.
    pub(crate) fn is_operation_key(&self, owner: &Owner, key: KeyId, log_ms: u64) -> bool {
        // Keys owned by runs are never used for operations.
        !matches!(owner, Owner::Run(_))
            && (self.by_key(key).is_some() || self.archived_id(key, log_ms) != Ok(None))
    }

    /// Builds the response for an archived operation.
    pub(crate) fn archived_reply(
        &self,
        id: OperationId,
        outcome: Option<ClaimOutcome>,
        log_ms: u64,
    ) -> Result<Reply, Refusal> {
        let place = self.locate(id, outcome, log_ms).ok_or(Refusal::NotFound(ObjectKind::Operation))?;
        Ok(Reply::Operation(Box::new(OperationReply::Archived(place))))
    }

    /// Builds the response to a duplicate claim. If the details are lost, rejects the claim so that it is not
    /// executed again.
    pub(crate) fn claimed_archived(
        &self,
        operation: OperationId,
        outcome: ClaimOutcome,
        log_ms: u64,
    ) -> Result<Success, Refusal> {
        let reply = self
            .archived_reply(operation, Some(outcome), log_ms)
            .map_err(|_| OperationRefusal::KeyRetired)?;
        Ok(Success { reply, replayed: outcome == ClaimOutcome::Replayed })
    }

    /// Handles a claim whose idempotency key belongs to an archived operation.
    pub(crate) fn claim_archived(
        &self,
        key: KeyId,
        meaning: Fingerprint,
        log_ms: u64,
    ) -> Result<Option<Success>, Refusal> {
        let Some(operation) = self.archived_id(key, log_ms)? else { return Ok(None) };
        let summary = self.summary(operation, log_ms).ok_or(OperationRefusal::KeyRetired)?;
        if summary.meaning != Digest::of(&meaning) {
            return Err(OperationRefusal::OtherMeaning { operation, state: summary.state }.into());
        }
        self.claimed_archived(operation, ClaimOutcome::Replayed, log_ms).map(Some)
    }

    /// Handles a claim whose business key belongs to a successful archived operation.
    pub(crate) fn same_business_archived(
        &self,
        tenant: &Tenant,
        request: &CreateOperation,
        log_ms: u64,
    ) -> Result<Option<Success>, Refusal> {
        let Some(key) = &request.business_key else { return Ok(None) };
        let business = business_digest(tenant, key, &request.resource, &request.action);
        let found = match self.archive().by_business_key(business) {
            Some(operation) => Some(operation),
            None => self.archived_id(KeyId::of_digest(business), log_ms)?,
        };
        found.map(|operation| self.claimed_archived(operation, ClaimOutcome::Reused, log_ms)).transpose()
    }

    /// Returns whether an operation, in memory or archived, has this fingerprint.
    pub(crate) fn has_fingerprint(&self, id: OperationId, meaning: Fingerprint, log_ms: u64) -> bool {
        let summary = self.summary(id, log_ms);
        let here = self.get(id).is_some_and(|operation| operation.fingerprint == meaning);
        here || summary.is_some_and(|summary| summary.meaning == Digest::of(&meaning))
    }

    /// Returns the final state of a tenant's archived operation.
    pub(crate) fn archived_state(
        &self,
        tenant: &Tenant,
        id: OperationId,
        log_ms: u64,
    ) -> Option<OperationState> {
        self.summary_of(tenant, id, log_ms).map(|summary| summary.state)
    }

    /// Accepts a request that repeats an archived operation's outcome, and rejects any other change to it.
    /// Returns `None` if the request does not name an archived operation.
    pub(crate) fn replay_archived_outcome(
        &self,
        context: &RequestContext,
        request: &OperationRequest,
        log_ms: u64,
    ) -> Result<Option<OperationId>, Refusal> {
        let by = context.subject.principal.as_ref();
        let end = |result: Option<&OperationResult>| outcome_digest(by, result, None);
        let (id, said) = match request {
            OperationRequest::Start { operation, .. }
            | OperationRequest::Doubt { operation, .. }
            | OperationRequest::Recover { operation, .. } => (*operation, None),
            OperationRequest::Cancel { operation } | OperationRequest::Replace { operation } => {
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
            | OperationRequest::Approve { .. }
            | OperationRequest::Deny { .. }
            | OperationRequest::Allow { .. } => return Ok(None),
        };
        let Some(summary) = self.summary_of(context.subject.tenant()?, id, log_ms) else {
            return Ok(None);
        };
        if said == Some((summary.state, summary.end)) {
            return Ok(Some(id));
        }
        Err(Refusal::InvalidTransition(
            format!("{id} has already ended in state {} and cannot be changed", summary.state).into(),
        ))
    }

    /// Locates a tenant's operation in the archive.
    pub(crate) fn archive_location(&self, tenant: &Tenant, id: OperationId, log_ms: u64) -> Option<Archived> {
        self.summary_of(tenant, id, log_ms)?;
        self.locate(id, None, log_ms)
    }

    /// Returns whether the archive contains an operation.
    pub(crate) fn is_archived(&self, id: OperationId, log_ms: u64) -> bool {
        self.locate(id, None, log_ms).is_some()
    }

    /// Locates an operation in the archive by idempotency key.
    pub(crate) fn archived_by_key(&self, key: KeyId, log_ms: u64) -> Option<Archived> {
        let id = self.archived_id(key, log_ms).ok().flatten()?;
        self.locate(id, None, log_ms)
    }
}
