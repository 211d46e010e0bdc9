//! The latest effects on each resource, and the runs that caused them, below feature level 10. Later changes take their
//! versions from the same counter, and are in [`ChangeLog`](super::change_log::ChangeLog).
//!
//! [`Versions`](super::versions::Versions) also advance for writes that fail, and do not name the writer. A read is
//! stale only after an effect of *another* run, so each entry keeps the latest changes of two different runs.
use super::versions::ancestors;
use crate::{
    collections::{OrdMap, OrdSet},
    limits,
    stored::digest::Digest,
};
use ringfence_protocol::{ResourceId, RunId, Tenant, refusal::Change};
use serde::{Deserialize, Serialize};

/// The latest change, and the latest one of any other run, each with its version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Latest([Option<(u64, Change)>; 2]);

impl Latest {
    pub(super) fn add(&mut self, added: (u64, Change)) {
        let mut all = [self.0[0], self.0[1], Some(added)];
        all.sort_by_key(|known| core::cmp::Reverse(known.map(|(version, _)| version)));
        let run = all[0].map(|(_, change)| change.run);
        self.0 = [all[0], all.into_iter().flatten().find(|(_, change)| Some(change.run) != run)];
    }

    fn version(&self) -> u64 {
        self.0[0].map_or(0, |(version, _)| version)
    }

    pub(super) fn of_other(&self, run: RunId) -> Option<(u64, Change)> {
        self.0.into_iter().flatten().find(|(_, change)| change.run != run)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    at: Latest,
    at_or_below: Latest,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Changes {
    /// 0 until the first tracked read. Earlier changes cannot make a read stale, and are not recorded.
    counter: u64,
    /// Reads below this version predate a loss of log entries.
    valid_from: u64,
    evicted: Latest,
    entries: OrdMap<Digest, Entry>,
    by_age: OrdSet<(u64, Digest)>,
}

impl Changes {
    pub(crate) const fn is_active(&self) -> bool {
        self.counter > 0
    }

    /// Returns the version of a read that begins now.
    pub(crate) fn sample(&mut self) -> u64 {
        self.counter = self.counter.max(1);
        self.counter
    }

    /// Returns the version of a change that takes effect now.
    pub(crate) fn advance(&mut self) -> u64 {
        self.counter = self.sample() + 1;
        self.counter
    }

    /// Records a change. With `is_below`, it made a new child, and the existing ones are unchanged.
    pub(crate) fn record(&mut self, tenant: &Tenant, resource: &ResourceId, is_below: bool, change: Change) {
        self.counter += 1;
        for path in ancestors(resource).chain([resource.as_str()]) {
            let key = Digest::of(&(tenant, path));
            let entry = self.entries.get_or_default(&key);
            self.by_age.remove(&(entry.at_or_below.version(), key));
            self.by_age.insert((self.counter, key));
            entry.at_or_below.add((self.counter, change));
            if path == resource.as_str() && !is_below {
                entry.at.add((self.counter, change));
            }
        }
        self.evict_to(limits::MAX_TRACKED_CHANGES);
    }

    fn evict_to(&mut self, limit: usize) {
        while self.entries.len() > limit
            && let Some((_, key)) = self.by_age.pop_first()
        {
            let entry = self.entries.remove(&key).unwrap_or_default();
            entry.at_or_below.0.into_iter().flatten().for_each(|change| self.evicted.add(change));
        }
    }

    /// Makes every earlier read stale, after log entries with up to `lost` changes were lost.
    pub(super) fn invalidate(&mut self, lost: u64) {
        if self.is_active() {
            let counter = self.counter.saturating_add(lost);
            *self = Self { counter, valid_from: counter, ..Self::default() };
        }
    }

    /// Checks that no other run has changed a resource, a parent or a child since `version`.
    ///
    /// The error is `None` if the record no longer reaches back that far.
    pub(crate) fn check(
        &self,
        tenant: &Tenant,
        resource: &ResourceId,
        run: RunId,
        version: u64,
    ) -> Result<(), Option<Change>> {
        let entry = |path: &str| self.entries.get(&Digest::of(&(tenant, path)));
        let own = entry(resource.as_str()).map(|entry| &entry.at_or_below);
        let all = ancestors(resource).filter_map(entry).map(|entry| &entry.at).chain(own);
        let is_later = |(at, _): &(u64, Change)| *at > version;
        match all.filter_map(|latest| latest.of_other(run)).filter(is_later).max_by_key(|(at, _)| *at) {
            Some((_, change)) => Err(Some(change)),
            None if version < self.valid_from
                || self.evicted.of_other(run).as_ref().is_some_and(is_later) =>
            {
                Err(None)
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::{OperationId, Timestamp};

    const READER: RunId = RunId::from_bits(1);
    const OTHER: RunId = RunId::from_bits(2);

    /// Reads `a/b/c`, applies the writes, and returns whether the read is current before and after an eviction.
    fn is_current(writes: &[(&str, bool, RunId)]) -> [bool; 2] {
        let (tenant, read) = ("t".parse().unwrap(), "a/b/c".parse().unwrap());
        let mut changes = Changes::default();
        let version = changes.sample();
        for &(resource, is_below, run) in writes {
            let change = Change { operation: OperationId::from_bits(1), run, at: Timestamp::from_unix_ms(0) };
            changes.record(&tenant, &resource.parse().unwrap(), is_below, change);
        }
        let before = changes.check(&tenant, &read, READER, version).is_ok();
        changes.evict_to(0);
        let again = changes.sample();
        assert_eq!(changes.check(&tenant, &read, READER, again), Ok(()));
        [before, changes.check(&tenant, &read, READER, version).is_ok()]
    }

    #[test]
    fn only_an_overlapping_change_of_another_run_makes_a_read_stale() {
        for written in ["a/b", "a/b/c", "a/b/c/d"] {
            assert_eq!(is_current(&[(written, false, OTHER)]), [false, false], "{written}");
            assert_eq!(is_current(&[(written, false, READER)]), [true, true], "{written}");
        }
        assert_eq!(is_current(&[("a/b/cd", false, OTHER)]), [true, false]);
    }

    #[test]
    fn own_writes_do_not_hide_the_change_of_another_run() {
        let own = ("a/b/c", false, READER);
        assert_eq!(is_current(&[("a/b/c", false, OTHER), own, own]), [false, false]);
    }

    #[test]
    fn a_create_changes_its_collection_but_no_existing_member() {
        assert!(is_current(&[("a/b", true, OTHER)])[0]);
        assert!(!is_current(&[("a/b/c", true, OTHER)])[0]);
    }
}
