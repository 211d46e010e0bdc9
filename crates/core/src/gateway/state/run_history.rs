//! The reads, lost leases and undelivered responses of an active run, from which transparent mode protects it.
use super::upgrade::records::LegacyReads;
use crate::{collections::OrdMap, limits, stored::digest::Digest};
use alloc::{string::String, vec::Vec};
use ringfence_protocol::{LeaseId, OperationId, ResourceId, RunId, Scope, problem::EndReason};
use serde::{Deserialize, Serialize};

/// Maximum number of reacquired parts of one lost scope. Further parts still count as lost.
const MAX_REGAINED: usize = 32;

/// A scope on which a lease ended without a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LostLease {
    pub(crate) lease: LeaseId,
    pub(crate) reason: EndReason,
    /// The parts of the scope that the run has acquired since.
    regained: Vec<Scope>,
}

/// A write without a key whose final response has not reached the client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Undelivered {
    pub(crate) operation: OperationId,
    pub(crate) key: String,
    /// The log time until which a gateway may still confirm that it has sent the response.
    pub(crate) confirm_by_ms: u64,
    /// The resource, if a later write can undo this one.
    pub(crate) overwrites: Option<ResourceId>,
    /// Whether sending the request again would be harmless.
    pub(crate) is_idempotent: bool,
    /// The counter of [`Versions`](super::versions::Versions) when the operation ended.
    pub(crate) ended_version: u64,
    /// The log time from which the operation may have been evicted, so that it can no longer be replayed.
    pub(crate) expires_ms: u64,
}

/// A response that was sent a moment ago. Its client may have given up on the request before it arrived.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InTransit {
    pub(crate) request: u64,
    pub(crate) identity: Digest,
    /// The entry that a cancellation restores.
    pub(crate) write: Undelivered,
    /// The log time from which the client must have received the response.
    pub(crate) arrived_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunHistory {
    pub(super) legacy: LegacyReads,
    lost: OrdMap<Scope, LostLease>,
    /// A lost lease that did not fit `lost`. It counts for every resource.
    lost_overflow: Option<LostLease>,
    /// By the identity of the request.
    pub(crate) undelivered: OrdMap<Digest, Undelivered>,
    /// The latest canceled requests whose responses have not been reported, oldest first.
    pub(crate) canceled: Vec<u64>,
    /// Oldest first.
    pub(crate) in_transit: Vec<InTransit>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunHistories {
    pub(super) runs: OrdMap<RunId, RunHistory>,
    /// The number of [`LegacyReads`] of all runs.
    pub(super) reads: usize,
}

impl RunHistories {
    pub(crate) fn get(&self, run: RunId) -> Option<&RunHistory> {
        self.runs.get(&run)
    }

    pub(crate) fn of(&mut self, run: RunId) -> &mut RunHistory {
        self.runs.get_or_default(&run)
    }

    pub(super) fn runs(&self) -> impl Iterator<Item = RunId> {
        self.runs.iter().map(|(run, _)| *run)
    }

    pub(super) fn remove(&mut self, run: RunId) {
        self.reads -= self.runs.remove(&run).map_or(0, |history| history.legacy.len());
    }

    pub(crate) fn record_loss(&mut self, run: RunId, scope: &Scope, lease: LeaseId, reason: EndReason) {
        let (history, lost) = (self.of(run), LostLease { lease, reason, regained: Vec::new() });
        if history.lost.len() < limits::MAX_LOST_SCOPES_PER_RUN || history.lost.contains_key(scope) {
            history.lost.insert(scope.clone(), lost);
        } else {
            history.lost_overflow = Some(lost);
        }
    }

    /// Records that a run has acquired a scope itself.
    pub(crate) fn record_grant(&mut self, run: RunId, granted: &Scope) {
        let Some(history) = self.get(run) else { return };
        let overlapping = history.lost.iter().map(|(scope, _)| scope).filter(|scope| scope.overlaps(granted));
        for scope in overlapping.cloned().collect::<Vec<_>>() {
            let lost = &mut self.of(run).lost;
            if granted.contains(&scope) {
                lost.remove(&scope);
            } else if let Some(LostLease { regained, .. }) = lost.get_mut(&scope)
                && regained.len() < MAX_REGAINED
                && !regained.contains(granted)
            {
                regained.push(granted.clone());
            }
        }
    }

    /// Whether the run lost a scope because this lease expired, and has not acquired it again.
    pub(crate) fn has_expired(&self, run: RunId, scope: &Scope, lease: LeaseId) -> bool {
        let lost = self.get(run).and_then(|history| history.lost.get(scope));
        lost.is_some_and(|lost| (lost.lease, lost.reason) == (lease, EndReason::Expired))
    }

    /// Whether the run has lost any lease, and has not acquired its scope again.
    pub(crate) fn has_losses(&self, run: RunId) -> bool {
        self.get(run).is_some_and(|history| !history.lost.is_empty() || history.lost_overflow.is_some())
    }

    /// Returns a lease on part of `wanted` that the run lost and has not acquired again.
    pub(crate) fn lost(&self, run: RunId, wanted: &Scope) -> Option<&LostLease> {
        let history = self.get(run)?;
        let is_lost = |(scope, lost): &(&Scope, &LostLease)| {
            scope.overlaps(wanted) && !lost.regained.iter().any(|regained| regained.contains(wanted))
        };
        history.lost.iter().find(is_lost).map(|(_, lost)| lost).or(history.lost_overflow.as_ref())
    }
}
