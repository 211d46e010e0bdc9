//! Finished operations and jobs that stay in memory, at the levels before their archives.
use super::features::Features;
use crate::{capacity::SharedCapacity, operation::state::Operations, state::State};
use ringfence_protocol::Tenant;

/// Maximum number of summaries of archived operations in memory.
const MAX_SUMMARIES: u64 = 2_000_000;

impl State {
    /// Evicts the ended jobs that are due, until `left` jobs and entries of their histories are gone.
    pub(crate) fn evict_unarchived_jobs(&mut self, mut left: usize) {
        while left > 0
            && let Some((_, run)) = self.jobs.records().next_eviction().filter(|(at, _)| *at <= self.log_ms)
        {
            left = left.saturating_sub(1 + self.jobs.history(run).map_or(0, |history| history.entries.len()));
            self.evict_run(run);
        }
    }
}

impl Operations {
    /// Returns the number of summaries that count towards their limit, and that limit.
    pub(crate) fn summary_usage(&self, features: Features) -> (u64, u64) {
        let used = if features.archives_to_disk() { 0 } else { self.archive().len() };
        (used as u64, MAX_SUMMARIES)
    }

    /// Whether a tenant has used its share of the summaries, so that it cannot claim another operation.
    pub(crate) fn has_too_many_summaries(&self, tenant: &Tenant, features: Features) -> bool {
        let archive = self.archive();
        let summaries = SharedCapacity { bound: MAX_SUMMARIES, used: archive.len() as u64 };
        !features.archives_to_disk() && !summaries.allows(archive.len_of(tenant), 1)
    }
}
