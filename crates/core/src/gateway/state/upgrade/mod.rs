//! The reads and changes that were recorded below feature level 10. `upgrade/reads.rs` has their transitions.
use super::{
    bases::Basis, changes::Changes, object_state::StoredState, run_history::RunHistories, versions::ancestors,
};
use crate::stored::digest::Digest;
use ringfence_protocol::{ResourceId, RunId, Tenant, refusal::Change};
use serde::{Deserialize, Serialize};
pub(super) mod records;

/// Maximum number of resources whose last read is tracked for one run. After an eviction, a write to a resource without
/// a tracked read is rejected if another run has changed it since.
const MAX_TRACKED_READS_PER_RUN: usize = 10_000;
/// Number of tracked reads of all runs, above which the record of a run stops growing.
const MAX_TRACKED_READS: usize = 1_000_000;
/// Number of reads that are tracked for a run even if all runs together have reached their limit.
const MIN_TRACKED_READS_PER_RUN: usize = 100;
/// Maximum number of resources and their parents whose latest changes are tracked. Evicting one makes the reads from
/// before its change stale.
const MAX_TRACKED_CHANGES: usize = 100_000;

/// A run's knowledge of a resource below feature level 10, as a version of [`Changes`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LegacyBasis {
    Unread,
    Read(u64),
    /// The record has overflowed. If the run read the resource, it did so at this version or later.
    Evicted(u64),
}

impl LegacyBasis {
    /// Converts the read for today's check. It has no state, so only changes of other runs conflict with it.
    pub(crate) fn to_basis(self) -> Option<Basis> {
        let (Self::Read(version) | Self::Evicted(version)) = self else { return None };
        Some(Basis {
            read_version: Some(version),
            is_informed: true,
            is_guess: matches!(self, Self::Evicted(_)),
            ..Basis::at(version, StoredState::Unknown, 0)
        })
    }
}

impl RunHistories {
    pub(crate) const fn has_reads(&self) -> bool {
        self.reads > 0
    }

    pub(crate) fn basis(&self, run: RunId, resource: &ResourceId) -> LegacyBasis {
        let Some(history) = self.get(run).map(|history| &history.legacy) else { return LegacyBasis::Unread };
        let read = history.reads.get(&Digest::of(resource)).copied().map(LegacyBasis::Read);
        read.or(history.evicted_read.map(LegacyBasis::Evicted)).unwrap_or(LegacyBasis::Unread)
    }

    pub(crate) fn record_read(&mut self, run: RunId, resource: &ResourceId, version: u64) {
        let is_full = self.reads >= MAX_TRACKED_READS;
        let limit = if is_full { MIN_TRACKED_READS_PER_RUN } else { MAX_TRACKED_READS_PER_RUN };
        let (history, key) = (&mut self.runs.get_or_default(&run).legacy, Digest::of(resource));
        let count = history.reads.len();
        let earlier = history.reads.remove(&key);
        if let Some(earlier) = earlier {
            history.reads_by_age.remove(&(earlier, key));
        } else if count >= limit
            && let Some((oldest, key)) = history.reads_by_age.pop_first()
        {
            history.reads.remove(&key);
            history.evicted_read = Some(history.evicted_read.map_or(oldest, |lowest| lowest.min(oldest)));
        }
        let version = earlier.map_or(version, |earlier| earlier.max(version));
        history.reads.insert(key, version);
        history.reads_by_age.insert((version, key));
        self.reads += history.reads.len() - count;
    }
}

impl Changes {
    /// Records a change. With `is_below`, it made a new child, and the existing ones are unchanged.
    pub(crate) fn record(&mut self, tenant: &Tenant, resource: &ResourceId, is_below: bool, change: Change) {
        self.counter += 1;
        for path in ancestors(resource).chain([resource.as_str()]) {
            let key = Digest::of(&(tenant, path));
            let entry = self.legacy.entries.get_or_default(&key);
            self.legacy.by_age.remove(&(entry.at_or_below.version(), key));
            self.legacy.by_age.insert((self.counter, key));
            entry.at_or_below.add((self.counter, change));
            if path == resource.as_str() && !is_below {
                entry.at.add((self.counter, change));
            }
        }
        self.evict_to(MAX_TRACKED_CHANGES);
    }

    fn evict_to(&mut self, limit: usize) {
        while self.legacy.entries.len() > limit
            && let Some((_, key)) = self.legacy.by_age.pop_first()
        {
            let entry = self.legacy.entries.remove(&key).unwrap_or_default();
            entry.at_or_below.0.into_iter().flatten().for_each(|change| self.legacy.evicted.add(change));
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
        let entry = |path: &str| self.legacy.entries.get(&Digest::of(&(tenant, path)));
        let own = entry(resource.as_str()).map(|entry| &entry.at_or_below);
        let all = ancestors(resource).filter_map(entry).map(|entry| &entry.at).chain(own);
        let is_later = |(at, _): &(u64, Change)| *at > version;
        match all.filter_map(|latest| latest.of_other(run)).filter(is_later).max_by_key(|(at, _)| *at) {
            Some((_, change)) => Err(Some(change)),
            None if version < self.valid_from
                || self.legacy.evicted.of_other(run).as_ref().is_some_and(is_later) =>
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
