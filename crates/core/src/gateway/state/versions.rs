//! Resource versions for upstreams that have none.
//!
//! One counter numbers all changes, so a version never recurs. A resource's version is the last change at, above or
//! below it. The oldest entries are evicted, and every resource is then assumed to have changed with them.
use crate::{
    collections::{OrdMap, OrdSet},
    limits,
    stored::digest::Digest,
};
use ringfence_protocol::{ResourceId, Tenant};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Versions {
    counter: u64,
    evicted: u64,
    entries: OrdMap<Digest, Entry>,
    by_age: OrdSet<(u64, Digest)>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    at: u64,
    at_or_below: u64,
}

/// Returns `a` and `a/b` for `a/b/c`.
pub(crate) fn ancestors(resource: &ResourceId) -> impl Iterator<Item = &str> {
    resource.as_str().match_indices('/').map(|(end, _)| &resource.as_str()[..end])
}

impl Versions {
    pub(crate) const fn counter(&self) -> u64 {
        self.counter
    }

    /// Records a change. With `is_below`, it makes a new child, and the existing ones are unchanged.
    pub(crate) fn advance(&mut self, tenant: &Tenant, resource: &ResourceId, is_below: bool) {
        self.counter += 1;
        for path in ancestors(resource).chain([resource.as_str()]) {
            let key = Digest::of(&(tenant, path));
            let entry = self.entries.get_or_default(&key);
            self.by_age.remove(&(entry.at_or_below, key));
            self.by_age.insert((self.counter, key));
            entry.at_or_below = self.counter;
            if path == resource.as_str() && !is_below {
                entry.at = self.counter;
            }
        }
        self.evict_to(limits::MAX_GATEWAY_VERSIONS);
    }

    /// Invalidates every version after log entries were lost. The counter advances by `lost`, and to at least `floor`.
    pub(super) fn invalidate(&mut self, lost: u64, floor: u64) {
        let counter = self.counter.saturating_add(lost).max(floor);
        *self = Self { counter, evicted: counter, ..Self::default() };
    }

    fn evict_to(&mut self, limit: usize) {
        while self.entries.len() > limit
            && let Some((age, key)) = self.by_age.pop_first()
        {
            self.entries.remove(&key);
            self.evicted = age;
        }
    }

    fn last_change(&self, tenant: &Tenant, resource: &ResourceId) -> u64 {
        let entry = |path: &str| self.entries.get(&Digest::of(&(tenant, path)));
        let own = entry(resource.as_str()).map(|entry| entry.at_or_below);
        ancestors(resource).filter_map(entry).map(|entry| entry.at).chain(own).fold(self.evicted, u64::max)
    }

    /// Returns the version to give to a reader.
    pub(crate) fn sample(&self, tenant: &Tenant, resource: &ResourceId) -> u64 {
        let version = self.last_change(tenant, resource);
        // An old version would be invalidated by the next evictions.
        let is_full = self.entries.len() >= limits::MAX_GATEWAY_VERSIONS;
        if is_full && version < self.evicted.midpoint(self.counter) { self.counter } else { version }
    }

    pub(crate) fn is_current(&self, tenant: &Tenant, resource: &ResourceId, version: u64) -> bool {
        (self.last_change(tenant, resource)..=self.counter).contains(&version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overlapping_write_invalidates_a_version_even_after_eviction() {
        let (tenant, read) = ("t".parse().unwrap(), "a/b/c".parse().unwrap());
        for (written, overlaps) in [("a/b", true), ("a/b/c", true), ("a/b/c/d", true), ("a/b/cd", false)] {
            let mut versions = Versions::default();
            let version = versions.sample(&tenant, &read);
            versions.advance(&tenant, &written.parse().unwrap(), false);
            assert_eq!(versions.is_current(&tenant, &read, version), !overlaps, "{written}");
            versions.evict_to(0);
            assert!(!versions.is_current(&tenant, &read, version));
            assert!(versions.is_current(&tenant, &read, versions.sample(&tenant, &read)));
        }
    }
}
