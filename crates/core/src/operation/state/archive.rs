//! Archive sequence numbers, retired keys, and the summaries of operations that were archived without an entry on disk.

use crate::{
    collections::{OrdMap, OrdSet, tally::Tally},
    limits,
    outcome::{Refusal, operation::OperationRefusal},
    stored::{
        archive_entry::OperationSummary,
        digest::{Digest, KeyId},
    },
};
use alloc::{format, string::String};
use core::ops::Range;
use ringfence_protocol::{
    Action, ApprovalId, OperationId, OperationState, Principal, ResourceId, Tenant, Timestamp,
    api::{Json, Operation, OperationResult},
    name::BusinessKey,
};
use serde::{Deserialize, Serialize};

/// Hashes the reported outcome: the evidence if present, otherwise the creator and the result.
pub(crate) fn outcome_digest(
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
pub(crate) fn business_digest(
    tenant: &Tenant,
    key: &BusinessKey,
    resource: &ResourceId,
    action: &Action,
) -> Digest {
    Digest::of(&(tenant, key, resource, action))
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
    /// Operations by key. `None` indicates the retired key of an evicted operation.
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
    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    /// Returns the number of a tenant's archived operations.
    pub(crate) fn len_of(&self, tenant: &Tenant) -> u64 {
        self.of_tenants.of(&Digest::of(tenant))
    }

    /// Returns the end time of the oldest operation, which is evicted next.
    pub(super) fn first_ended_ms(&self) -> Option<u64> {
        self.order.first().map(|(ended, ..)| *ended)
    }

    /// Looks up an operation by key.
    ///
    /// # Errors
    /// [`OperationRefusal::KeyRetired`] if the operation was evicted.
    pub(crate) fn by_key(&self, key: KeyId) -> Result<Option<OperationId>, Refusal> {
        let known = self.keys.get(&key);
        known.map_or(Ok(None), |known| known.map(Some).ok_or_else(|| OperationRefusal::KeyRetired.into()))
    }

    pub(crate) fn summary(&self, id: OperationId) -> Option<&OperationSummary> {
        self.remains.get(&id)
    }

    /// Looks up an operation by its [`business_digest`].
    pub(crate) fn by_business_key(&self, business: Digest) -> Option<OperationId> {
        self.business.get(&business).copied()
    }

    /// Converts a sequence number to the one in this incarnation's archive, or to 0 if the operation is not there.
    pub(crate) const fn on_disk(&self, number: u64) -> u64 {
        number.saturating_sub(self.lost)
    }

    /// Returns the sequence numbers of the retained operations. `newer` is the first that has an archive entry.
    pub(super) fn retained(&self, newer: Option<u64>) -> Range<u64> {
        self.order.first().map(|(_, number, _)| *number).or(newer).unwrap_or(self.last + 1)..self.last + 1
    }

    /// Like [`Self::retained`], as they are numbered on disk.
    pub(super) fn numbers(&self, newer: Option<u64>) -> Range<u64> {
        let Range { start, end } = self.retained(newer);
        self.on_disk(start).max(1)..self.on_disk(end)
    }

    pub(super) const fn has_keys(&self) -> bool {
        self.last > 0 || !self.retired.is_empty()
    }

    /// Assigns the next sequence number to a part of a job. It has no fingerprint or outcome.
    pub(super) fn next_job_summary(&mut self, tenant: &Tenant, key: KeyId) -> OperationSummary {
        self.last += 1;
        OperationSummary {
            number: self.last,
            tenant: Digest::of(tenant),
            key,
            meaning: Digest::NONE,
            end: Digest::NONE,
            business: None,
            state: OperationState::Canceled,
        }
    }

    /// Assigns the next sequence number to an operation.
    pub(super) fn next_summary(&mut self, operation: &Operation, key: KeyId) -> OperationSummary {
        self.last += 1;
        let business = operation.business_key.as_ref().filter(|_| may_have_effect(operation));
        let business = business
            .map(|key| business_digest(&operation.tenant, key, &operation.resource, &operation.action));
        let (by, result) = (Some(&operation.created_by), operation.result.as_ref());
        let summary = OperationSummary {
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
        summary
    }

    pub(super) fn add(&mut self, operation: &Operation, key: KeyId, ended_ms: u64) {
        let summary = self.next_summary(operation, key);
        self.keys.insert(summary.key, Some(operation.id));
        if let Some(business) = summary.business {
            self.business.insert(business, operation.id);
        }
        if let Some(approval) = operation.approval {
            self.approvals.insert(operation.id, approval);
        }
        self.of_tenants.change(&summary.tenant, 1, 0);
        self.order.insert((ended_ms, summary.number, operation.id));
        self.remains.insert(operation.id, summary);
    }

    /// Evicts the oldest operation, retires its keys and returns its approval.
    pub(super) fn evict_oldest(&mut self, now_ms: u64) -> Option<ApprovalId> {
        let (_, _, id) = self.order.pop_first()?;
        let summary = self.remains.remove(&id)?;
        self.of_tenants.change(&summary.tenant, 0, 1);
        if let Some(business) = summary.business {
            self.business.remove(&business);
            self.retire(KeyId::of_digest(business), now_ms);
        }
        self.retire(summary.key, now_ms);
        self.approvals.remove(&id)
    }

    /// Retires the business key of an operation that may have had its effect, to prevent duplicates.
    pub(super) fn retire_business(&mut self, operation: &Operation, now_ms: u64) {
        if let Some(key) = operation.business_key.as_ref().filter(|_| may_have_effect(operation)) {
            let business = business_digest(&operation.tenant, key, &operation.resource, &operation.action);
            self.retire(KeyId::of_digest(business), now_ms);
        }
    }

    /// Retires the key of an evicted operation, to prevent its reuse.
    pub(super) fn retire(&mut self, key: KeyId, now_ms: u64) {
        if self.keys.insert(key, None) != Some(None) {
            self.retired.insert((now_ms, key));
        }
    }

    /// Makes a retired key available to its operation again. Its next retirement has the full duration.
    pub(super) fn unretire(&mut self, key: KeyId) {
        let found = self.retired.iter().copied().find(|(_, retired)| *retired == key);
        if let Some(entry) = found {
            self.retired.remove(&entry);
            self.keys.remove(&key);
        }
    }

    /// Evicts the oldest retired key if it has expired or exceeds the limit. Also returns the time of its retirement.
    pub(super) fn pop_retired(&mut self, now_ms: u64) -> Option<(u64, KeyId)> {
        let old = now_ms.saturating_sub(limits::RETIRED_KEY_RETENTION_MS);
        if self.retired.len() <= limits::MAX_RETIRED_KEYS && self.retired.first()?.0 >= old {
            return None;
        }
        let (retired_ms, key) = self.retired.pop_first()?;
        self.keys.remove(&key);
        Some((retired_ms, key))
    }

    /// Renumbers for a new incarnation, whose on-disk archive starts with the operation now numbered `first`.
    pub(super) const fn restart_at(&mut self, first: u64) {
        self.lost += first - 1;
    }

    /// Checks the archive's invariants.
    pub(super) fn check(&self) -> Result<(), String> {
        let business = self.remains.values().filter(|summary| summary.business.is_some()).count();
        let counts = (self.remains.len(), self.keys.len(), self.business.len());
        if counts != (self.order.len(), self.order.len() + self.retired.len(), business) {
            return Err(format!(
                "inconsistent counts of archive summaries, keys and business keys: {counts:?}"
            ));
        }
        if let Some(id) = self.approvals.iter().map(|(id, _)| *id).find(|id| !self.remains.contains_key(id)) {
            return Err(format!("{id} has an archived approval but is not archived"));
        }
        let mut of_tenants = Tally::default();
        self.remains.values().for_each(|summary| of_tenants.change(&summary.tenant, 1, 0));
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

const fn may_have_effect(operation: &Operation) -> bool {
    matches!(operation.state, OperationState::Succeeded | OperationState::Unknown)
}
