//! In-memory summaries of archived operations.
//!
//! The most recently finished operations stay in memory. Older ones are evicted in the order in which they
//! ended, and [`State::apply`] returns them for each node to archive on disk. A fixed-size summary remains,
//! with the idempotency key, fingerprint, business key and outcome. Later requests are checked against the
//! summary, so no decision depends on the on-disk archive.
use super::{OperationRefusal, OperationReply, OperationRequest, tables::OperationTables};
use crate::{
    ask::RequestContext,
    digest::{Digest, KeyId},
    limits,
    ordered::{OrdMap, OrdSet},
    outcome::{ObjectKind, Refusal, Reply, Success},
    shares::Tally,
    state::State,
};
use alloc::{boxed::Box, format, string::String, sync::Arc, vec::Vec};
use core::ops::Range;
use ringfence_protocol::{
    Action, ApprovalId, Fingerprint, OperationId, OperationState, Principal, ResourceId, Tenant, Timestamp,
    body::{ClaimOutcome, CreateOperation, Json, Operation, OperationResult},
    name::BusinessKey,
};
use serde::{Deserialize, Serialize};

/// A reference to an archived operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archived {
    /// The operation ID.
    pub operation: OperationId,
    /// The sequence number in the archive, starting at 1.
    pub number: u64,
    /// The final state.
    pub state: OperationState,
    /// The claim outcome, set only in the response to a claim.
    pub outcome: Option<ClaimOutcome>,
}

/// Hashes the reported outcome: the evidence if present, otherwise the creator and the result.
fn outcome_digest(
    by: Option<&Principal>,
    result: Option<&OperationResult>,
    evidence: Option<&Json>,
) -> Digest {
    match evidence {
        Some(evidence) => Digest::of(&evidence.as_str()),
        None => Digest::of(&(by, result)),
    }
}

/// Hashes a business key with the tenant, resource and action that it applies to.
fn business_digest(tenant: &Tenant, key: &BusinessKey, resource: &ResourceId, action: &Action) -> Digest {
    Digest::of(&(tenant, key, resource, action))
}

/// The in-memory summary of an archived operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OperationSummary {
    number: u64,
    tenant: Digest,
    key: KeyId,
    meaning: Digest,
    end: Digest,
    /// Set only if the operation succeeded. Otherwise its business key can be reused.
    business: Option<Digest>,
    state: OperationState,
}

/// Summaries of archived operations, and retired keys that must not be reused.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Archive {
    remains: OrdMap<OperationId, OperationSummary>,
    /// Number of summaries per tenant.
    of_tenants: Tally<Digest>,
    /// End time, sequence number and ID of each operation.
    order: OrdSet<(u64, u64, OperationId)>,
    /// Approvals by operation. Each is retained as long as its operation.
    approvals: OrdMap<OperationId, ApprovalId>,
    /// Operations by key. `None` marks the retired key of an evicted operation.
    keys: OrdMap<KeyId, Option<OperationId>>,
    business: OrdMap<Digest, OperationId>,
    /// Retired keys, ordered by retirement time.
    retired: OrdSet<(u64, KeyId)>,
    /// Sequence number of the last archived operation.
    last: u64,
    /// Operations up to this sequence number predate a restore and have only a summary.
    lost: u64,
    /// The latest wall time in any archived operation.
    latest: Timestamp,
}

impl Archive {
    pub(super) const fn latest(&self) -> Timestamp {
        self.latest
    }

    pub(super) fn len(&self) -> usize {
        self.order.len()
    }

    /// Returns the number of a tenant's archived operations.
    pub(super) fn len_of(&self, tenant: &Tenant) -> u64 {
        self.of_tenants.of(&Digest::of(tenant))
    }

    pub(super) fn contains(&self, id: OperationId) -> bool {
        self.remains.contains_key(&id)
    }

    /// Returns the end time of the oldest operation, which is evicted next.
    pub(super) fn first_ended_ms(&self) -> Option<u64> {
        self.order.first().map(|(ended, ..)| *ended)
    }

    pub(super) fn has_no_keys(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns whether a key belongs to an archived or evicted operation.
    pub(super) fn has_key(&self, key: KeyId) -> bool {
        !self.has_no_keys() && self.keys.contains_key(&key)
    }

    /// Looks up an operation by key.
    ///
    /// # Errors
    /// [`OperationRefusal::KeyRetired`] if the operation was evicted.
    fn by_key(&self, key: KeyId) -> Result<Option<OperationId>, Refusal> {
        let known = if self.has_no_keys() { None } else { self.keys.get(&key) };
        known.map_or(Ok(None), |known| known.map(Some).ok_or_else(|| OperationRefusal::KeyRetired.into()))
    }

    fn of_tenant(&self, tenant: &Tenant, id: OperationId) -> Option<&OperationSummary> {
        self.remains.get(&id).filter(|remains| remains.tenant == Digest::of(tenant))
    }

    /// Locates an operation in the archive. Returns `None` if its details were lost in a restore.
    fn locate(&self, id: OperationId, outcome: Option<ClaimOutcome>) -> Option<Archived> {
        let remains = self.remains.get(&id)?;
        let number = remains.number.checked_sub(self.lost).filter(|number| *number > 0)?;
        Some(Archived { operation: id, number, state: remains.state, outcome })
    }

    /// Returns the sequence numbers of retained operations whose details are available.
    fn numbers(&self) -> Range<u64> {
        let first = self.order.first().map_or(self.last + 1, |(_, number, _)| *number);
        first.saturating_sub(self.lost).max(1)..self.last + 1 - self.lost
    }

    fn add(&mut self, operation: &Operation, key: KeyId, ended_ms: u64) {
        self.last += 1;
        let business =
            operation.business_key.as_ref().filter(|_| operation.state == OperationState::Succeeded);
        let business = business
            .map(|key| business_digest(&operation.tenant, key, &operation.resource, &operation.action));
        let (by, result) = (Some(&operation.created_by), operation.result.as_ref());
        let remains = OperationSummary {
            number: self.last,
            tenant: Digest::of(&operation.tenant),
            key,
            meaning: Digest::of(&operation.fingerprint),
            end: outcome_digest(by, result, operation.evidence.as_ref()),
            business,
            state: operation.state,
        };
        let times = [Some(operation.created_at), operation.started_at, operation.ended_at];
        self.latest = times.into_iter().flatten().fold(self.latest, Timestamp::max);
        self.keys.insert(remains.key, Some(operation.id));
        if let Some(business) = business {
            self.business.insert(business, operation.id);
        }
        if let Some(approval) = operation.approval {
            self.approvals.insert(operation.id, approval);
        }
        self.of_tenants.change(&remains.tenant, 1, 0);
        self.order.insert((ended_ms, remains.number, operation.id));
        self.remains.insert(operation.id, remains);
    }

    /// Evicts the oldest operation, retires its keys and returns its approval.
    fn evict_oldest(&mut self, now_ms: u64) -> Option<ApprovalId> {
        let (_, _, id) = self.order.pop_first()?;
        let remains = self.remains.remove(&id)?;
        self.of_tenants.change(&remains.tenant, 0, 1);
        if let Some(business) = remains.business {
            self.business.remove(&business);
            self.retire(KeyId::of_digest(business), now_ms);
        }
        self.retire(remains.key, now_ms);
        self.approvals.remove(&id)
    }

    /// Retires the business key of a successful operation, to prevent duplicates.
    pub(super) fn retire_business(&mut self, operation: &Operation, now_ms: u64) {
        let succeeded = operation.state == OperationState::Succeeded;
        if let Some(key) = operation.business_key.as_ref().filter(|_| succeeded) {
            let business = business_digest(&operation.tenant, key, &operation.resource, &operation.action);
            self.retire(KeyId::of_digest(business), now_ms);
        }
    }

    /// Retires the key of an evicted operation, to prevent its reuse.
    pub(super) fn retire(&mut self, key: KeyId, now_ms: u64) {
        self.keys.insert(key, None);
        self.retired.insert((now_ms, key));
    }

    /// Evicts the oldest retired keys when they expire or exceed the limit.
    fn evict_retired(&mut self, now_ms: u64) {
        let old = now_ms.saturating_sub(limits::RETIRED_KEY_RETENTION_MS);
        while (self.retired.len() > limits::MAX_RETIRED_KEYS
            || self.retired.first().is_some_and(|(since, _)| *since < old))
            && let Some((_, key)) = self.retired.pop_first()
        {
            self.keys.remove(&key);
        }
    }

    /// Marks all details as lost, because a new incarnation starts with an empty on-disk archive.
    pub(super) const fn lose_details(&mut self) {
        self.lost = self.last;
    }

    /// Checks the archive's invariants.
    pub(super) fn check(&self) -> Result<(), String> {
        let business = self.remains.values().filter(|remains| remains.business.is_some()).count();
        let counts = (self.remains.len(), self.keys.len(), self.business.len());
        if counts != (self.order.len(), self.order.len() + self.retired.len(), business) {
            return Err(format!(
                "inconsistent counts of archive summaries, keys and business keys: {counts:?}"
            ));
        }
        if let Some(id) = self.approvals.iter().map(|(id, _)| *id).find(|id| !self.contains(*id)) {
            return Err(format!("{id} has an archived approval but is not archived"));
        }
        let mut of_tenants = Tally::default();
        self.remains.values().for_each(|remains| of_tenants.change(&remains.tenant, 1, 0));
        if of_tenants != self.of_tenants {
            return Err("per-tenant archive counts do not match the summaries".into());
        }
        let numbers = self.order.iter().map(|(_, number, _)| *number);
        if numbers.is_sorted_by(|one, next| one < next) {
            Ok(())
        } else {
            Err("eviction order does not match archive order".into())
        }
    }
}

impl OperationTables {
    /// Removes finished operations that exceed the memory limits or their retention. Returns those to
    /// archive.
    pub(super) fn archive_finished(&mut self, now_ms: u64) -> Vec<Arc<Operation>> {
        let mut gone = Vec::new();
        while let Some((ended_ms, id)) = self.ended.first().copied() {
            let is_crowded = self.ended.len() > limits::MAX_RECENT_OPERATIONS
                || self.bytes > limits::MAX_OPERATION_BYTES / 2;
            let is_past = self.retention.until_ms(ended_ms) <= now_ms;
            if !is_past && !is_crowded {
                break;
            }
            self.ended.pop_first();
            if is_past {
                self.evict(id, now_ms);
            } else if let Some((operation, key)) = self.take(id) {
                self.archive.add(&operation, key, ended_ms);
                gone.push(operation);
            }
        }
        gone
    }

    /// Evicts archived operations past their retention, up to the [per-entry limit](limits::MAX_EXPIRATIONS_PER_ENTRY).
    /// Shortening the retention can make all of them due at once.
    pub(super) fn evict_archived(&mut self, now_ms: u64) {
        for _ in 0..limits::MAX_EXPIRATIONS_PER_ENTRY {
            let ended_ms = self.archive.first_ended_ms();
            if ended_ms.is_none_or(|ended_ms| self.retention.until_ms(ended_ms) > now_ms) {
                break;
            }
            if let Some(approval) = self.archive.evict_oldest(now_ms) {
                self.evict_approval(approval);
            }
        }
        self.archive.evict_retired(now_ms);
    }
}

impl State {
    /// Builds the response for an archived operation.
    pub(super) fn archived_reply(
        &self,
        id: OperationId,
        outcome: Option<ClaimOutcome>,
    ) -> Result<Reply, Refusal> {
        let place =
            self.intents.archive.locate(id, outcome).ok_or(Refusal::NotFound(ObjectKind::Operation))?;
        Ok(Reply::Intent(Box::new(OperationReply::Archived(place))))
    }

    /// Handles a claim whose idempotency key belongs to an archived operation.
    pub(super) fn claim_archived(
        &self,
        key: KeyId,
        meaning: Fingerprint,
    ) -> Result<Option<Success>, Refusal> {
        let archive = &self.intents.archive;
        let Some(operation) = archive.by_key(key)? else { return Ok(None) };
        let remains = archive.remains.get(&operation).expect("every archived key has a summary");
        if remains.meaning != Digest::of(&meaning) {
            return Err(OperationRefusal::OtherMeaning { operation, state: remains.state }.into());
        }
        self.claimed_archived(operation, ClaimOutcome::Replayed).map(Some)
    }

    /// Handles a claim whose business key belongs to a successful archived operation.
    pub(super) fn same_business_archived(
        &self,
        tenant: &Tenant,
        wish: &CreateOperation,
    ) -> Result<Option<Success>, Refusal> {
        let archive = &self.intents.archive;
        let Some(key) = wish.business_key.as_ref().filter(|_| !archive.has_no_keys()) else {
            return Ok(None);
        };
        let business = business_digest(tenant, key, &wish.resource, &wish.action);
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
    pub(super) fn has_fingerprint(&self, id: OperationId, meaning: Fingerprint) -> bool {
        let remains = self.intents.archive.remains.get(&id);
        let here = self.intents.operation(id).is_some_and(|operation| operation.fingerprint == meaning);
        here || remains.is_some_and(|remains| remains.meaning == Digest::of(&meaning))
    }

    /// Returns the final state of a tenant's archived operation.
    pub(super) fn archived_state(&self, tenant: &Tenant, id: OperationId) -> Option<OperationState> {
        self.intents.archive.of_tenant(tenant, id).map(|remains| remains.state)
    }

    /// Accepts a request that repeats an archived operation's outcome, and rejects any other change to it.
    /// Returns `None` if the request does not name an archived operation.
    pub(super) fn replay_archived_outcome(
        &self,
        ask: &RequestContext,
        intent: &OperationRequest,
    ) -> Result<Option<OperationId>, Refusal> {
        let by = ask.subject.principal.as_ref();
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
        let Some(remains) = self.intents.archive.of_tenant(ask.subject.tenant()?, id) else {
            return Ok(None);
        };
        if said == Some((remains.state, remains.end)) {
            return Ok(Some(id));
        }
        Err(Refusal::InvalidTransition(format!(
            "{id} has already ended in state {} and cannot be changed",
            remains.state
        )))
    }

    /// Returns the retained range of archive sequence numbers.
    pub(super) fn archived_numbers(&self) -> Range<u64> {
        self.intents.archive.numbers()
    }

    /// Locates a tenant's operation in the archive.
    pub(super) fn archive_location(&self, tenant: &Tenant, id: OperationId) -> Option<Archived> {
        self.intents.archive.of_tenant(tenant, id)?;
        self.intents.archive.locate(id, None)
    }

    /// Returns whether the archive contains an operation.
    pub(super) fn is_archived(&self, id: OperationId) -> bool {
        self.intents.archive.locate(id, None).is_some()
    }

    /// Locates an operation in the archive by idempotency key.
    pub(super) fn archived_by_key(&self, key: KeyId) -> Option<Archived> {
        let id = self.intents.archive.by_key(key).ok().flatten()?;
        self.intents.archive.locate(id, None)
    }

    /// Returns the number of operations evicted from the start of the archive.
    #[must_use]
    pub fn evicted_operations(&self) -> u64 {
        self.archived_numbers().start - 1
    }
}
