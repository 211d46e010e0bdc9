//! The index of current and recent leases by scope.
//!
//! Held and ended leases are indexed separately, so that a subtree conflict check does not scan ended leases.
use super::holders::{Holder, Holders};
use crate::collections::scope_map::ScopeMap;
use alloc::collections::{BTreeSet, VecDeque};
use ringfence_protocol::{Fence, LeaseId, Mode, Scope};
use serde::{Deserialize, Serialize};

/// A tenant's held and recently ended leases, by scope.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScopeIndex {
    held: ScopeMap<Holders>,
    history: ScopeMap<ScopeHistory>,
    predecessors: ScopeMap<Predecessors>,
}

/// The retained ended leases of a scope. The entry is also kept while the scope is held.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScopeHistory {
    /// Ended leases, oldest first.
    ended: VecDeque<LeaseId>,
    /// The highest fence of the ended leases, including end fences.
    highest: Option<Fence>,
}

/// Earlier leases that must be reported to a scope's next holder. Few scopes have any.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Predecessors {
    /// The last lease to end, if it ended uncleanly and the scope has not been granted since.
    last: Option<LeaseId>,
    /// Retained leases that ended with operations of unknown outcome. These may have been resolved since.
    in_doubt: BTreeSet<LeaseId>,
}

impl ScopeHistory {
    pub(crate) fn ended(&self) -> impl Iterator<Item = LeaseId> + '_ {
        self.ended.iter().copied()
    }

    pub(crate) const fn highest(&self) -> Option<Fence> {
        self.highest
    }
}

impl Predecessors {
    pub(crate) const fn last(&self) -> Option<LeaseId> {
        self.last
    }

    pub(crate) fn in_doubt(&self) -> impl Iterator<Item = LeaseId> + '_ {
        self.in_doubt.iter().copied()
    }

    fn is_empty(&self) -> bool {
        self.last.is_none() && self.in_doubt.is_empty()
    }
}

impl ScopeIndex {
    /// Returns the current holders by scope.
    pub(crate) const fn held(&self) -> &ScopeMap<Holders> {
        &self.held
    }

    /// Returns the ended leases by scope.
    pub(crate) const fn history(&self) -> &ScopeMap<ScopeHistory> {
        &self.history
    }

    /// Returns the leases to report to each scope's next holder.
    pub(crate) const fn predecessors(&self) -> &ScopeMap<Predecessors> {
        &self.predecessors
    }

    pub(crate) fn hold(&mut self, scope: &Scope, mode: Mode, holder: Holder) {
        self.held.update(scope, |holders| holders.insert(mode, holder));
        self.update_predecessors(scope, |earlier| earlier.last = None);
    }

    /// Records the end of a lease. `end_fence` is the fence issued for an unclean end.
    pub(crate) fn end(&mut self, scope: &Scope, holder: Holder, fence: Fence, end_fence: Option<Fence>) {
        self.held.change(scope, |holders| {
            holders.remove(holder);
            holders.is_empty()
        });
        self.history.update(scope, |past| {
            past.ended.push_back(holder.1);
            past.highest = past.highest.max(end_fence.or(Some(fence)));
        });
        if end_fence.is_some() {
            self.predecessors.update(scope, |earlier| earlier.last = Some(holder.1));
        } else {
            self.update_predecessors(scope, |earlier| earlier.last = None);
        }
    }

    /// Records that an ended lease has operations of unknown outcome.
    pub(crate) fn set_in_doubt(&mut self, scope: &Scope, lease: LeaseId) {
        self.predecessors.update(scope, |earlier| {
            earlier.in_doubt.insert(lease);
        });
    }

    /// Evicts an ended lease, and its scope if no other lease refers to it. Returns the number of older ones.
    pub(crate) fn evict(&mut self, scope: &Scope, lease: LeaseId) -> usize {
        let mut older = 0;
        let is_held = self.held.get(scope).is_some();
        self.history.change(scope, |past| {
            // Leases are usually evicted oldest first, so this one is near the front.
            if let Some(at) = past.ended.iter().position(|ended| *ended == lease) {
                past.ended.remove(at);
                older = at;
            }
            past.ended.is_empty() && !is_held
        });
        self.update_predecessors(scope, |earlier| {
            earlier.in_doubt.remove(&lease);
            earlier.last = earlier.last.filter(|last| *last != lease);
        });
        older
    }

    fn update_predecessors(&mut self, scope: &Scope, change: impl FnOnce(&mut Predecessors)) {
        if !self.predecessors.is_empty() {
            self.predecessors.change(scope, |earlier| {
                change(earlier);
                earlier.is_empty()
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::{format, vec::Vec};
    use ringfence_protocol::RunId;

    fn index(scopes: u32) -> ScopeIndex {
        let mut index = ScopeIndex::default();
        for at in 0..scopes {
            let scope = format!("orders/customer-{at}/item").parse().unwrap();
            let holder = (RunId::from_bits(1), LeaseId::from_bits(at.into()));
            index.hold(&scope, Mode::Exclusive, holder);
        }
        index
    }

    #[test]
    fn lookup_visits_only_matching_scopes() {
        let (few, many) = (index(1000), index(100_000));
        for (scope, matches) in [
            ("orders/customer-7/item", 1),
            ("orders/customer-7/**", 1),
            ("orders/customer-7", 0),
            ("orders/customer-7/item/part", 0),
            ("other/**", 0),
        ] {
            let scope = scope.parse().unwrap();
            let walked = |index: &ScopeIndex| index.held().overlapping(&scope).count();
            assert_eq!((walked(&few), walked(&many)), (matches, matches), "{scope}");
        }
    }

    #[test]
    fn conflict_check_skips_compatible_holders() {
        let mut index = ScopeIndex::default();
        let scope = "orders/all/**".parse().unwrap();
        for at in 0..10_000 {
            let holder = (RunId::from_bits(at), LeaseId::from_bits(at));
            index.hold(&scope, Mode::Optimistic, holder);
        }
        let nodes: Vec<_> = index.held().overlapping(&scope).collect();
        let [(_, holders)] = nodes.as_slice() else { panic!("one scope is held") };
        assert_eq!(holders.incompatible(Mode::Optimistic).count(), 0);
        assert_eq!(holders.incompatible(Mode::Shared).count(), 10_000);
        assert_eq!(holders.of(RunId::from_bits(77)).next(), Some(LeaseId::from_bits(77)));
        assert_eq!(holders.of(RunId::from_bits(10_000)).next(), None);
    }

    #[test]
    fn subtree_lookup_skips_released_leases() {
        let mut index = index(1000);
        let scope = |at: u64| format!("orders/customer-{at}/item").parse().unwrap();
        let holder = |at: u64| (RunId::from_bits(1), LeaseId::from_bits(at.into()));
        let fence = |number| Fence::new(number).unwrap();
        for at in 0..1000 {
            index.end(&scope(at), holder(at), fence(1), (at < 3).then(|| fence(2)));
        }
        let all = "orders/**".parse().unwrap();
        let walked = |index: &ScopeIndex| {
            (index.held().overlapping(&all).count(), index.predecessors().overlapping(&all).count())
        };
        assert_eq!(walked(&index), (0, 3));
        assert_eq!(index.history().overlapping(&all).count(), 1000);
        index.hold(&scope(0), Mode::Exclusive, holder(2000));
        for at in 0..1000 {
            index.evict(&scope(at), holder(at).1);
        }
        assert_eq!(walked(&index), (1, 0));
        let highest: Vec<_> = index.history().overlapping(&all).map(|(_, past)| past.highest()).collect();
        assert_eq!(highest, [Some(fence(2))], "it never goes back while somebody holds the scope");
    }
}
