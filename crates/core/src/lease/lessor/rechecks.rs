//! The scopes and runs that a command has affected, for its [handoff](super::handoff).
use super::index::wait_queue::Seq;
use crate::collections::{OrdMap, OrdSet};
use alloc::{sync::Arc, vec::Vec};
use ringfence_protocol::{LeaseId, RunId, Tenant, api::WriteSetEntry};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

/// The scopes and runs that changes have affected, and that must be examined before the command ends.
#[derive(Default)]
pub(crate) struct Rechecks {
    /// Scopes whose waiters may be unblocked.
    pub(super) freed: SmallVec<FreedScopes, 1>,
    /// Waiters whose clients have returned, or whose reserved members may change.
    pub(super) waiters: Vec<(Seq, LeaseId)>,
    /// Tenants whose pools may have gained or lost members.
    pub(super) pools: Vec<Tenant>,
    /// Waiting runs that may have become part of a wait-for cycle without a new request.
    pub(super) suspects: Vec<RunId>,
}

impl Rechecks {
    pub(super) fn free(&mut self, tenant: Tenant, scopes: Arc<[WriteSetEntry]>) {
        self.freed.push((tenant, scopes));
    }

    /// Discards the freed scopes, if their waiters are about to end anyway.
    pub(crate) fn discard_freed(&mut self) {
        self.freed.clear();
    }

    /// Schedules a recheck of all of a tenant's waiters that have a pool.
    pub(crate) fn recheck_pools(&mut self, tenant: Tenant) {
        self.pools.push(tenant);
    }

    /// Schedules a search for a cycle through a run.
    pub(crate) fn suspect(&mut self, run: RunId) {
        self.suspects.push(run);
    }

    pub(crate) fn next_suspect(&mut self) -> Option<RunId> {
        self.suspects.pop()
    }
}

type FreedScopes = (Tenant, Arc<[WriteSetEntry]>);

/// The rechecks that earlier log entries have left to the [next ticks](super::backlog).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Backlog {
    /// Waiters that may be unblocked, by arrival number. Some may have left the queue since.
    pub(super) waiters: OrdMap<Seq, LeaseId>,
    pub(super) suspects: Suspects,
    /// Number of searches that ran out of steps, and how many of them a search of the whole graph has followed.
    pub(super) incomplete_searches: u64,
    pub(super) repeated_searches: u64,
}

/// Runs that may be part of a wait-for cycle.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Suspects(pub(super) OrdSet<RunId>);

impl Suspects {
    /// Adds the runs that have been suspected since the last call. Each is searched once, however often it was named.
    pub(crate) fn collect(&mut self, rechecks: &mut Rechecks) {
        self.0.extend(rechecks.suspects.drain(..));
    }

    pub(crate) fn pop(&mut self) -> Option<RunId> {
        self.0.pop_first()
    }
}
