//! What stays in memory of an operation that is over.
//!
//! The last few that ended stay whole. Those before them leave, in the order in which they ended: [`State::apply`] gives each back,
//! to be kept in an archive on the disk of every node. What stays here is what later requests are judged by, in hashes of one
//! size: whose key it has and what that means, its business key, and how it ended. So nothing is decided by what an archive says.
use super::{Intent, IntentRefusal, IntentReply, tables::Intents};
use crate::{
    ask::Ask,
    digest::{Digest, KeyId},
    limits,
    ordered::{OrdMap, OrdSet},
    outcome::{Done, Refusal, Reply, Thing},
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

/// An operation that the archive has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archived {
    /// Which.
    pub operation: OperationId,
    /// Its number in the archive, from 1.
    pub number: u64,
    /// How it ended.
    pub state: OperationState,
    /// What the claim came to, in the answer to it.
    pub outcome: Option<ClaimOutcome>,
}

/// What was said when it ended: by evidence, or else by who had created it.
fn end_of(by: Option<&Principal>, result: Option<&OperationResult>, evidence: Option<&Json>) -> Digest {
    match evidence {
        Some(evidence) => Digest::of(&evidence.as_str()),
        None => Digest::of(&(by, result)),
    }
}

/// What a business key stands for: one thing done to one resource.
fn business_of(tenant: &Tenant, key: &BusinessKey, resource: &ResourceId, action: &Action) -> Digest {
    Digest::of(&(tenant, key, resource, action))
}

/// What stays of one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Remains {
    number: u64,
    tenant: Digest,
    key: KeyId,
    meaning: Digest,
    end: Digest,
    /// Only of one that succeeded: otherwise its business key is free again.
    business: Option<Digest>,
    state: OperationState,
}

/// The remains of all that have left, and the keys that nothing runs again under.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Archive {
    remains: OrdMap<OperationId, Remains>,
    /// How many of them are whose.
    of_tenants: Tally<Digest>,
    /// When each ended, its number, and which it is.
    order: OrdSet<(u64, u64, OperationId)>,
    /// The approvals of those that have one: each is found for as long as its operation.
    approvals: OrdMap<OperationId, ApprovalId>,
    /// `None`: of an operation that is forgotten.
    keys: OrdMap<KeyId, Option<OperationId>>,
    business: OrdMap<Digest, OperationId>,
    /// Since when the keys of forgotten operations are that.
    retired: OrdSet<(u64, KeyId)>,
    /// The number of the last that left.
    last: u64,
    /// Up to this number only the remains are left: the cluster was restored since.
    lost: u64,
    /// The latest wall time that any of them had.
    latest: Timestamp,
}

impl Archive {
    pub(super) const fn latest(&self) -> Timestamp {
        self.latest
    }

    pub(super) fn len(&self) -> usize {
        self.order.len()
    }

    /// How many are a tenant's.
    pub(super) fn len_of(&self, tenant: &Tenant) -> u64 {
        self.of_tenants.of(&Digest::of(tenant))
    }

    pub(super) fn contains(&self, id: OperationId) -> bool {
        self.remains.contains_key(&id)
    }

    /// When the first of them ended, which is forgotten first.
    pub(super) fn first_ended_ms(&self) -> Option<u64> {
        self.order.first().map(|(ended, ..)| *ended)
    }

    pub(super) fn has_no_keys(&self) -> bool {
        self.keys.is_empty()
    }

    /// Whether a key was used for an operation that is not in memory any more.
    pub(super) fn has_key(&self, key: KeyId) -> bool {
        !self.has_no_keys() && self.keys.contains_key(&key)
    }

    /// The operation of a key.
    ///
    /// # Errors
    /// [`IntentRefusal::KeyRetired`] where that is forgotten.
    fn by_key(&self, key: KeyId) -> Result<Option<OperationId>, Refusal> {
        let known = if self.has_no_keys() { None } else { self.keys.get(&key) };
        known.map_or(Ok(None), |known| known.map(Some).ok_or_else(|| IntentRefusal::KeyRetired.into()))
    }

    fn of_tenant(&self, tenant: &Tenant, id: OperationId) -> Option<&Remains> {
        self.remains.get(&id).filter(|remains| remains.tenant == Digest::of(tenant))
    }

    /// Where its details are; `None` where they are lost.
    fn place(&self, id: OperationId, outcome: Option<ClaimOutcome>) -> Option<Archived> {
        let remains = self.remains.get(&id)?;
        let number = remains.number.checked_sub(self.lost).filter(|number| *number > 0)?;
        Some(Archived { operation: id, number, state: remains.state, outcome })
    }

    /// The numbers of those that are remembered and have their details.
    fn numbers(&self) -> Range<u64> {
        let first = self.order.first().map_or(self.last + 1, |(_, number, _)| *number);
        first.saturating_sub(self.lost).max(1)..self.last + 1 - self.lost
    }

    fn add(&mut self, operation: &Operation, key: KeyId, ended_ms: u64) {
        self.last += 1;
        let business =
            operation.business_key.as_ref().filter(|_| operation.state == OperationState::Succeeded);
        let business =
            business.map(|key| business_of(&operation.tenant, key, &operation.resource, &operation.action));
        let (by, result) = (Some(&operation.created_by), operation.result.as_ref());
        let remains = Remains {
            number: self.last,
            tenant: Digest::of(&operation.tenant),
            key,
            meaning: Digest::of(&operation.fingerprint),
            end: end_of(by, result, operation.evidence.as_ref()),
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

    /// Forgets the one that ended first, and gives back its approval; nothing runs again under its key.
    fn forget_first(&mut self, now_ms: u64) -> Option<ApprovalId> {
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

    /// From here on nothing is made again that is one with an operation which succeeded.
    pub(super) fn retire_business(&mut self, operation: &Operation, now_ms: u64) {
        let succeeded = operation.state == OperationState::Succeeded;
        if let Some(key) = operation.business_key.as_ref().filter(|_| succeeded) {
            let business = business_of(&operation.tenant, key, &operation.resource, &operation.action);
            self.retire(KeyId::of_digest(business), now_ms);
        }
    }

    /// From here on nothing runs again under a key whose operation is forgotten.
    pub(super) fn retire(&mut self, key: KeyId, now_ms: u64) {
        self.keys.insert(key, None);
        self.retired.insert((now_ms, key));
    }

    /// Forgets the oldest of those keys, after their time or where there are too many.
    fn forget_retired(&mut self, now_ms: u64) {
        let old = now_ms.saturating_sub(limits::REMEMBER_RETIRED_MS);
        while (self.retired.len() > limits::RETIRED_KEYS
            || self.retired.first().is_some_and(|(since, _)| *since < old))
            && let Some((_, key)) = self.retired.pop_first()
        {
            self.keys.remove(&key);
        }
    }

    /// A cluster's next life begins with an empty archive.
    pub(super) const fn lose_details(&mut self) {
        self.lost = self.last;
    }

    /// What must hold after every command.
    pub(super) fn check(&self) -> Result<(), String> {
        let business = self.remains.values().filter(|remains| remains.business.is_some()).count();
        let counts = (self.remains.len(), self.keys.len(), self.business.len());
        if counts != (self.order.len(), self.order.len() + self.retired.len(), business) {
            return Err(format!("remains, their keys and business keys are {counts:?}"));
        }
        if let Some(id) = self.approvals.iter().map(|(id, _)| *id).find(|id| !self.contains(*id)) {
            return Err(format!("{id} has an approval in the archive, and is not there"));
        }
        let mut of_tenants = Tally::default();
        self.remains.values().for_each(|remains| of_tenants.change(&remains.tenant, 1, 0));
        if of_tenants != self.of_tenants {
            return Err("the remains of tenants are counted wrongly".into());
        }
        let numbers = self.order.iter().map(|(_, number, _)| *number);
        if numbers.is_sorted_by(|one, next| one < next) {
            Ok(())
        } else {
            Err("what left first is not forgotten first".into())
        }
    }
}

impl Intents {
    /// Takes out of memory what has to make room, or has had its time.
    pub(super) fn let_go(&mut self, now_ms: u64) -> Vec<Arc<Operation>> {
        let mut gone = Vec::new();
        while let Some((ended_ms, id)) = self.ended.first().copied() {
            let is_crowded =
                self.ended.len() > limits::RECENT_OPERATIONS || self.bytes > limits::OPERATION_BYTES / 2;
            let is_past = self.retention.until_ms(ended_ms) <= now_ms;
            if !is_past && !is_crowded {
                break;
            }
            self.ended.pop_first();
            if is_past {
                self.forget(id, now_ms);
            } else if let Some((operation, key)) = self.take(id) {
                self.archive.add(&operation, key, ended_ms);
                gone.push(operation);
            }
        }
        gone
    }

    /// Forgets those in the archive that are past their retention, as many as [one entry](limits::DUE_IN_ENTRY) may: where the retention
    /// was shortened, all of them may be.
    pub(super) fn forget_archived(&mut self, now_ms: u64) {
        for _ in 0..limits::DUE_IN_ENTRY {
            let ended_ms = self.archive.first_ended_ms();
            if ended_ms.is_none_or(|ended_ms| self.retention.until_ms(ended_ms) > now_ms) {
                break;
            }
            if let Some(approval) = self.archive.forget_first(now_ms) {
                self.forget_approval(approval);
            }
        }
        self.archive.forget_retired(now_ms);
    }
}

impl State {
    /// The answer about an operation that is in the archive.
    pub(super) fn archived_reply(
        &self,
        id: OperationId,
        outcome: Option<ClaimOutcome>,
    ) -> Result<Reply, Refusal> {
        let place = self.intents.archive.place(id, outcome).ok_or(Refusal::NotFound(Thing::Operation))?;
        Ok(Reply::Intent(Box::new(IntentReply::Archived(place))))
    }

    /// A claim whose key has an operation that has left memory.
    pub(super) fn claim_archived(&self, key: KeyId, meaning: Fingerprint) -> Result<Option<Done>, Refusal> {
        let archive = &self.intents.archive;
        let Some(operation) = archive.by_key(key)? else { return Ok(None) };
        let remains = archive.remains.get(&operation).expect("keys lead to what remains");
        if remains.meaning != Digest::of(&meaning) {
            return Err(IntentRefusal::OtherMeaning { operation, state: remains.state }.into());
        }
        self.claimed_archived(operation, ClaimOutcome::Replayed).map(Some)
    }

    /// A claim whose business key has an operation that succeeded and has left memory.
    pub(super) fn same_business_archived(
        &self,
        tenant: &Tenant,
        wish: &CreateOperation,
    ) -> Result<Option<Done>, Refusal> {
        let archive = &self.intents.archive;
        let Some(key) = wish.business_key.as_ref().filter(|_| !archive.has_no_keys()) else {
            return Ok(None);
        };
        let business = business_of(tenant, key, &wish.resource, &wish.action);
        if let Some(operation) = archive.business.get(&business) {
            return self.claimed_archived(*operation, ClaimOutcome::Reused).map(Some);
        }
        if archive.keys.contains_key(&KeyId::of_digest(business)) {
            return Err(IntentRefusal::KeyRetired.into());
        }
        Ok(None)
    }

    /// Where nobody can tell any more what came of it, still nothing runs again.
    fn claimed_archived(&self, operation: OperationId, outcome: ClaimOutcome) -> Result<Done, Refusal> {
        let reply = self.archived_reply(operation, Some(outcome)).map_err(|_| IntentRefusal::KeyRetired)?;
        Ok(Done { reply, replayed: outcome == ClaimOutcome::Replayed })
    }

    /// Whether an operation means this, in memory or not.
    pub(super) fn means(&self, id: OperationId, meaning: Fingerprint) -> bool {
        let remains = self.intents.archive.remains.get(&id);
        let here = self.intents.operation(id).is_some_and(|operation| operation.fingerprint == meaning);
        here || remains.is_some_and(|remains| remains.meaning == Digest::of(&meaning))
    }

    /// How an operation of the tenant ended that has left memory.
    pub(super) fn archived_state(&self, tenant: &Tenant, id: OperationId) -> Option<OperationState> {
        self.intents.archive.of_tenant(tenant, id).map(|remains| remains.state)
    }

    /// Whether somebody says of an operation that has left memory what was said at its end. Nothing else can be said of it.
    /// `None`: it has not left, or nobody knows it.
    pub(super) fn says_again(&self, ask: &Ask, intent: &Intent) -> Result<Option<OperationId>, Refusal> {
        let by = ask.subject.principal.as_ref();
        let end = |result: Option<&OperationResult>| end_of(by, result, None);
        let (id, said) = match intent {
            Intent::Start { operation, .. } | Intent::Doubt { operation, .. } => (*operation, None),
            Intent::Cancel { operation } => (*operation, Some((OperationState::Canceled, end(None)))),
            Intent::Complete { operation, ending } => {
                (*operation, Some((ending.state.state(), end(ending.result.as_ref()))))
            }
            Intent::Resolve { operation, resolution } => {
                let evidence = end_of(None, None, Some(&resolution.evidence));
                (*operation, Some((resolution.state.state(), evidence)))
            }
            Intent::Claim { .. }
            | Intent::PutPolicies { .. }
            | Intent::PutPoliciesV2 { .. }
            | Intent::Approve { .. }
            | Intent::Deny { .. }
            | Intent::Allow { .. } => return Ok(None),
        };
        let Some(remains) = self.intents.archive.of_tenant(ask.subject.tenant()?, id) else {
            return Ok(None);
        };
        if said == Some((remains.state, remains.end)) {
            return Ok(Some(id));
        }
        Err(Refusal::InvalidTransition(format!("{id} is {}", remains.state)))
    }

    /// The numbers in the archive that are remembered.
    pub(super) fn archived_numbers(&self) -> Range<u64> {
        self.intents.archive.numbers()
    }

    /// Where an operation of the tenant is in the archive; `None` where that does not have it.
    pub(super) fn archived_place(&self, tenant: &Tenant, id: OperationId) -> Option<Archived> {
        self.intents.archive.of_tenant(tenant, id)?;
        self.intents.archive.place(id, None)
    }

    /// Whether the archive has an operation.
    pub(super) fn is_archived(&self, id: OperationId) -> bool {
        self.intents.archive.place(id, None).is_some()
    }

    /// Where the operation of a key is in the archive.
    pub(super) fn archived_by_key(&self, key: KeyId) -> Option<Archived> {
        let id = self.intents.archive.by_key(key).ok().flatten()?;
        self.intents.archive.place(id, None)
    }

    /// How many operations of the archive are forgotten: those with the lowest numbers.
    #[must_use]
    pub fn forgotten_operations(&self) -> u64 {
        self.archived_numbers().start - 1
    }
}
