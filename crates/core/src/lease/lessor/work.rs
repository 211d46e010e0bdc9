//! The limit on the work of one log entry.
//!
//! Every node applies every entry, and serves nothing meanwhile. One release can unblock thousands of waiters, so each
//! loop whose length a client controls has a [`Budget`], and leaves the rest to later entries.
//!
//! Work is counted in steps, because replicas must stop at the same point. The counts are therefore part of a feature
//! level: a change of what these loops count changes how a log replays.
use crate::collections::scope_map::ScopeMap;
use core::sync::atomic::{AtomicU64, Ordering};
use ringfence_protocol::Scope;

/// Steps of a loop that expires, evicts, grants or rejects leases.
pub(super) const MAX_LOOP_STEPS: u64 = 40_000;
/// Steps of one search through the waiters.
pub(super) const MAX_SEARCH_STEPS: u64 = 100_000;
/// Number of neighbouring items that a loop can compare in one step.
pub(super) const SCANNED_PER_STEP: usize = 16;

/// Counts steps, each of which takes about as long as a lookup in a map. It is not stored, and only the difference
/// between two counts within one entry has a meaning.
#[derive(Debug, Default)]
pub(super) struct Meter(AtomicU64);

impl Meter {
    fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn add(&self, steps: usize) {
        // Concurrent reads can lose each other's steps. That is harmless, because none runs beside `apply`.
        self.0.store(self.count().wrapping_add(steps as u64), Ordering::Relaxed);
    }

    /// Returns a budget of this many steps from now.
    pub(super) fn budget(&self, steps: u64) -> Budget {
        Budget(self.count() + steps)
    }

    pub(super) fn has_spent(&self, budget: Budget) -> bool {
        self.count() >= budget.0
    }

    /// Counts the addition or removal of a lease with this many entries.
    pub(super) fn add_lease(&self, entries: usize) {
        self.add(10 + 6 * entries);
    }

    /// Returns the entries that overlap a scope, and counts the lookup and each entry that is visited.
    pub(super) fn overlapping<'a, T: Clone>(
        &'a self,
        map: &'a ScopeMap<T>,
        scope: &'a Scope,
    ) -> impl Iterator<Item = (&'a Scope, &'a T)> + 'a {
        // A longer scope has more ancestors to look up, and takes longer to compare.
        self.add(if map.is_empty() { 1 } else { 3 + scope.as_str().len() / 16 });
        map.overlapping(scope).inspect(|_| self.add(1))
    }
}

impl Clone for Meter {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for Meter {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Meter {}

/// The count of steps at which a loop must stop.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Budget(u64);

impl Budget {
    pub(crate) const UNLIMITED: Self = Self(u64::MAX);
}
