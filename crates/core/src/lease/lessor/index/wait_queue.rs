//! The FIFO wait queue of one scope.
//!
//! Waiters are partitioned by mode, so finding an earlier conflicting waiter only inspects the head of each
//! incompatible mode.
use crate::collections::OrdMap;
use core::ops::Bound;
use ringfence_protocol::{LeaseId, Mode, RunId};
use serde::{Deserialize, Serialize};

/// A waiter's cluster-wide arrival sequence number.
pub(crate) type Seq = u64;

/// An entry in a wait queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QueueEntry {
    pub(crate) run: RunId,
    pub(crate) lease: LeaseId,
}

/// The wait queue of one scope.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WaitQueue {
    exclusive: OrdMap<Seq, QueueEntry>,
    shared: OrdMap<Seq, QueueEntry>,
    optimistic: OrdMap<Seq, QueueEntry>,
}

const MODES: [Mode; 3] = [Mode::Exclusive, Mode::Shared, Mode::Optimistic];

impl WaitQueue {
    const fn of(&self, mode: Mode) -> &OrdMap<Seq, QueueEntry> {
        match mode {
            Mode::Exclusive => &self.exclusive,
            Mode::Shared => &self.shared,
            Mode::Optimistic => &self.optimistic,
        }
    }

    const fn of_mut(&mut self, mode: Mode) -> &mut OrdMap<Seq, QueueEntry> {
        match mode {
            Mode::Exclusive => &mut self.exclusive,
            Mode::Shared => &mut self.shared,
            Mode::Optimistic => &mut self.optimistic,
        }
    }

    pub(crate) fn join(&mut self, seq: Seq, mode: Mode, entry: QueueEntry) {
        self.of_mut(mode).insert(seq, entry);
    }

    pub(crate) fn leave(&mut self, seq: Seq, mode: Mode) {
        self.of_mut(mode).remove(&seq);
    }

    pub(crate) fn len(&self) -> usize {
        MODES.iter().map(|mode| self.of(*mode).len()).sum()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Seq, Mode, QueueEntry)> + '_ {
        MODES.iter().flat_map(|mode| self.of(*mode).iter().map(|(seq, entry)| (*seq, *mode, *entry)))
    }

    pub(crate) fn contains(&self, seq: Seq) -> bool {
        MODES.iter().any(|mode| self.of(*mode).contains_key(&seq))
    }

    /// Returns the arrival number of the latest waiter.
    pub(crate) fn last(&self) -> Option<Seq> {
        MODES.iter().filter_map(|mode| self.of(*mode).last_key()).max().copied()
    }

    /// Returns the number of waiters [ahead](Self::ahead), without visiting each.
    pub(crate) fn count_ahead(&self, seq: Seq, mode: Mode) -> usize {
        let others = MODES.iter().filter(|other| !other.is_compatible(mode));
        others.map(|other| self.of(*other).count_below(&seq)).sum()
    }

    /// Returns the waiters before `seq` that conflict with `mode`, in arrival order within each mode.
    pub(crate) fn ahead(&self, seq: Seq, mode: Mode) -> impl Iterator<Item = (Mode, QueueEntry)> + '_ {
        let others = MODES.iter().filter(move |other| !other.is_compatible(mode));
        others.flat_map(move |other| self.of(*other).range(..seq).map(|(_, entry)| (*other, *entry)))
    }

    /// Like [`Self::ahead`], but only back to the latest exclusive waiter, which itself waits for all earlier
    /// ones.
    pub(crate) fn immediate_predecessors(
        &self,
        seq: Seq,
        mode: Mode,
    ) -> impl Iterator<Item = (Mode, QueueEntry)> + '_ {
        let last = self.exclusive.last_below(&seq);
        let from = last.map_or(Bound::Unbounded, |(seq, _)| Bound::Excluded(*seq));
        let others =
            [Mode::Shared, Mode::Optimistic].into_iter().filter(move |other| !other.is_compatible(mode));
        let between = move |other: Mode| {
            self.of(other).range((from, Bound::Excluded(seq))).map(move |(_, entry)| (other, *entry))
        };
        last.map(|(_, entry)| (Mode::Exclusive, *entry)).into_iter().chain(others.flat_map(between))
    }

    /// Returns the waiters that no earlier waiter in this queue blocks.
    pub(crate) fn heads(&self) -> impl Iterator<Item = (Seq, LeaseId)> + '_ {
        MODES.iter().flat_map(|mode| {
            let others = MODES.iter().filter(|other| !other.is_compatible(*mode));
            let first = others.filter_map(|other| {
                // A waiter does not block itself, so skip the first of its own mode.
                let skip = usize::from(other == mode);
                self.of(*other).iter().nth(skip).map(|(seq, _)| *seq)
            });
            let limit = first.min().unwrap_or(Seq::MAX);
            self.of(*mode).range(..limit).map(|(seq, entry)| (*seq, entry.lease))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::{collections::BTreeSet, vec::Vec};
    use proptest::prelude::*;

    fn queue(modes: &[usize]) -> (WaitQueue, Vec<(Seq, Mode)>) {
        let mut queue = WaitQueue::default();
        let mut list = Vec::new();
        for (seq, mode) in modes.iter().enumerate() {
            let entry =
                QueueEntry { run: RunId::from_bits(seq as u128), lease: LeaseId::from_bits(seq as u128) };
            queue.join(seq as Seq, MODES[*mode], entry);
            list.push((seq as Seq, MODES[*mode]));
        }
        (queue, list)
    }

    proptest! {
        #[test]
        fn heads_have_no_earlier_conflicting_waiter(modes in prop::collection::vec(0..3_usize, 0..12)) {
            let (queue, list) = queue(&modes);
            let blocked = |seq: Seq, mode: Mode| list.iter().any(|(other, m)| *other < seq && !m.is_compatible(mode));
            let expected: BTreeSet<_> =
                list.iter().filter(|(seq, mode)| !blocked(*seq, *mode)).map(|(seq, _)| *seq).collect();
            prop_assert_eq!(queue.heads().map(|(seq, _)| seq).collect::<BTreeSet<_>>(), expected);
        }

        #[test]
        fn immediate_predecessors_reach_all_earlier_conflicting_waiters(modes in prop::collection::vec(0..3_usize, 0..12)) {
            let (queue, list) = queue(&modes);
            for (seq, mode) in &list {
                let all: BTreeSet<_> = queue.ahead(*seq, *mode).map(|(_, entry)| entry.lease).collect();
                prop_assert_eq!(queue.count_ahead(*seq, *mode), all.len());
                let mut reached = BTreeSet::new();
                let mut open: Vec<_> = queue.immediate_predecessors(*seq, *mode).map(|(mode, entry)| (mode, entry.lease)).collect();
                while let Some((mode, lease)) = open.pop() {
                    if reached.insert(lease) {
                        let seq = lease.bits() as Seq;
                        open.extend(queue.immediate_predecessors(seq, mode).map(|(mode, entry)| (mode, entry.lease)));
                    }
                }
                prop_assert!(all.is_subset(&reached));
            }
        }
    }
}
