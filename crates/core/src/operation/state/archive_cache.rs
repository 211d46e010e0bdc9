//! The bounded cache of archive entries.
use crate::{
    collections::{OrdMap, OrdSet},
    limits,
    stored::{archive_entry::ArchiveEntry, lookup_key::LookupKey},
};
use alloc::sync::Arc;
use core::ops::Range;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ArchiveCache {
    /// Entries and their expiry by sequence number, without and with an approval. Only cached approvals are listed,
    /// so other operations must not displace them.
    queues: [OrdMap<u64, (u64, Arc<ArchiveEntry>)>; 2],
    numbers: OrdMap<LookupKey, u64>,
    deadlines: OrdSet<(u64, u64)>,
    /// A range of sequence numbers that includes every retained entry that is only on disk.
    pub(super) uncached: Range<u64>,
}

impl ArchiveCache {
    pub(super) fn get(&self, key: LookupKey) -> Option<&ArchiveEntry> {
        let number = self.numbers.get(&key)?;
        self.queues.iter().find_map(|queue| queue.get(number)).map(|(_, entry)| &**entry)
    }

    /// Returns the entries of the operations that have an approval.
    pub(super) fn with_approvals(&self) -> impl Iterator<Item = &ArchiveEntry> {
        self.queues[1].values().map(|(_, entry)| &**entry)
    }

    pub(super) fn insert(&mut self, entry: Arc<ArchiveEntry>, until_ms: u64) {
        let number = entry.summary.number;
        for key in entry.lookup_keys() {
            self.numbers.insert(key, number);
        }
        self.deadlines.insert((until_ms, number));
        self.queues[usize::from(entry.approval.is_some())].insert(number, (until_ms, entry));
    }

    fn remove(&mut self, number: u64) -> Option<Arc<ArchiveEntry>> {
        let (until_ms, entry) = self.queues.iter_mut().find_map(|queue| queue.remove(&number))?;
        self.deadlines.remove(&(until_ms, number));
        for key in entry.lookup_keys() {
            // A newer operation may have reused an expired key.
            if let Some(newer) = self.numbers.remove(&key).filter(|owner| *owner != number) {
                self.numbers.insert(key, newer);
            }
        }
        Some(entry)
    }

    /// Removes the oldest entry of a queue that exceeds its limit.
    pub(super) fn pop_excess(&mut self) -> Option<Arc<ArchiveEntry>> {
        let limits = [limits::cached_operations(), limits::MAX_CACHED_APPROVALS];
        let (queue, _) = self.queues.iter().zip(limits).find(|(queue, limit)| queue.len() > *limit)?;
        let number = *queue.iter().next()?.0;
        self.remove(number)
    }

    pub(super) fn pop_expired(&mut self, now_ms: u64) -> Option<Arc<ArchiveEntry>> {
        let (_, number) = self.deadlines.first().copied().filter(|(at, _)| *at <= now_ms)?;
        self.remove(number)
    }

    pub(super) fn note_uncached(&mut self, number: u64) {
        let Range { start, end } = self.uncached;
        self.uncached = if start < end { start.min(number)..end.max(number + 1) } else { number..number + 1 };
    }

    pub(super) fn next_deadline_ms(&self) -> Option<u64> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Returns the lowest sequence number that is retained, in the cache or on disk.
    pub(super) fn first_number(&self) -> Option<u64> {
        let cached = self.queues.iter().filter_map(|queue| Some(*queue.iter().next()?.0));
        cached.chain(self.uncached.clone().next()).min()
    }

    /// Returns the cache with the expiry of each entry recomputed.
    pub(super) fn rescheduled(&self, until_ms: impl Fn(&ArchiveEntry) -> u64) -> Self {
        let mut cache = self.clone();
        for (old, new) in self.queues.iter().zip(&mut cache.queues) {
            for (number, (before, entry)) in old {
                let after = until_ms(entry);
                if after != *before {
                    cache.deadlines.remove(&(*before, *number));
                    cache.deadlines.insert((after, *number));
                    new.insert(*number, (after, Arc::clone(entry)));
                }
            }
        }
        cache
    }
}
