//! Handling of operations, approvals and policies on restore.
use crate::state::{ApplyContext, State};
use alloc::vec::Vec;

impl State {
    /// Prepares to restore without the on-disk archive. Cached keys are still rejected as duplicates; the keys in
    /// [`Self::uncached_numbers`] become reusable.
    pub fn discard_archive(&mut self) {
        self.operations.tables.archive.restart_at(self.archived_numbers().end);
        self.operations.archive_cache.uncached = 0..0;
        // A key that is used again must not lead to its former operation.
        self.operations.unapproved = crate::collections::OrdMap::default();
    }

    /// Prepares operations, approvals and policies for a new incarnation.
    ///
    /// Running operations are already `unknown`, because their leases ended. Open approvals expire, because
    /// they may have been used since the backup. The retained archived operations are renumbered from 1. Policy
    /// versions jump, so that a version from the old incarnation cannot match.
    pub(crate) fn restore_operations(&mut self, apply: &mut ApplyContext) {
        self.operations.tables.archive.restart_at(self.archived_numbers().start);
        let open: Vec<_> = self
            .operations
            .tables
            .approvals
            .iter()
            .filter(|(_, record)| record.is_open())
            .map(|(id, _)| *id)
            .collect();
        for approval in open {
            self.expire_approval(approval, apply);
            apply.events.clear();
        }
        let tenants: Vec<_> =
            self.operations.tables.policies.iter().map(|(tenant, _)| tenant.clone()).collect();
        for tenant in tenants {
            let first = self.lessor.last_fence();
            if let Some(record) = self.operations.tables.policies.get_mut(&tenant) {
                record.version = first.max(record.version + 1);
            }
        }
    }
}
