//! Usage counters per key, with their total.
use super::OrdMap;
use serde::{Deserialize, Serialize};

/// Usage counters by owner. Zero counts are not stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tally<K: Ord + Clone>(OrdMap<K, u64>);

impl<K: Ord + Clone> Default for Tally<K> {
    fn default() -> Self {
        Self(OrdMap::default())
    }
}

impl<K: Ord + Clone> Tally<K> {
    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.iter().map(|(key, _)| key)
    }

    pub(crate) fn of(&self, whose: &K) -> u64 {
        self.0.get(whose).copied().unwrap_or(0)
    }

    /// Updates an owner's total for an item whose usage changed from `before` to `now`.
    pub(crate) fn change(&mut self, whose: &K, now: u64, before: u64) {
        match self.of(whose) + now - before {
            0 => drop(self.0.remove(whose)),
            all => drop(self.0.insert(whose.clone(), all)),
        }
    }
}
