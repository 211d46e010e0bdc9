//! The scopes and runs that a command has affected, for its [handoff](super::handoff).
use super::index::wait_queue::Seq;
use alloc::{sync::Arc, vec::Vec};
use ringfence_protocol::{LeaseId, RunId, Tenant, api::WriteSetEntry};
use smallvec::SmallVec;

/// The scopes and runs that changes have affected, and that must be examined before the command ends.
#[derive(Default)]
pub(crate) struct Rechecks {
    /// Scopes whose waiters may be unblocked.
    pub(super) freed: SmallVec<FreedScopes, 1>,
    /// Waiters whose clients have returned.
    pub(super) reconnected: Vec<(Seq, LeaseId)>,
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

    /// Schedules a search for a cycle through a run.
    pub(crate) fn suspect(&mut self, run: RunId) {
        self.suspects.push(run);
    }

    pub(crate) fn next_suspect(&mut self) -> Option<RunId> {
        self.suspects.pop()
    }
}

type FreedScopes = (Tenant, Arc<[WriteSetEntry]>);
