//! Work from an earlier release that is still open, and that today's clients cannot finish.
use crate::state::State;
use alloc::vec::Vec;
use ringfence_protocol::{OperationId, RunId, Tenant};

impl State {
    /// Returns the unfinished operations that have steps, including those of unknown outcome.
    #[must_use]
    pub fn open_sagas(&self) -> Vec<(Tenant, OperationId)> {
        self.operations.open_sagas()
    }

    /// Returns the open jobs that have no history. It finds none below [`JOBS`](super::level::JOBS).
    #[must_use]
    pub fn open_non_strict_assignments(&self) -> Vec<(Tenant, RunId)> {
        let open = self.jobs.index().open().filter(|id| self.jobs.history(*id).is_none());
        open.filter_map(|id| Some((self.lessor.run(id)?.tenant.clone(), id))).collect()
    }
}
