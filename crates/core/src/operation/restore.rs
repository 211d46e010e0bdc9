//! Handling of operations, approvals and policies on restore.
use crate::state::{ApplyContext, State};
use alloc::vec::Vec;

impl State {
    /// Prepares to restore without the on-disk archive. Cached keys are still rejected as duplicates; the keys in
    /// [`Self::uncached_numbers`] and the permanent keys become reusable.
    pub fn discard_archive(&mut self) {
        self.operations.discard_archive();
    }

    /// Prepares operations, approvals and policies for a new incarnation.
    ///
    /// Running operations are already `unknown`, because their leases ended. Open approvals expire, because
    /// they may have been used since the backup. The retained archived operations are renumbered from 1. Policy
    /// versions jump, so that a version from the old incarnation cannot match.
    pub(crate) fn restore_operations(&mut self, apply: &mut ApplyContext) {
        self.operations.renumber_archive();
        let open: Vec<_> = self.operations.open_approvals().collect();
        for approval in open {
            self.expire_approval(approval, apply);
            apply.events.clear();
        }
        self.operations.advance_policy_versions(self.lessor.last_fence());
    }
}
