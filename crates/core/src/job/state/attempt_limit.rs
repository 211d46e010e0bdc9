//! The count of a job's failed attempts.
//!
//! An attempt has made progress if one of its writes is in effect. An undo can change that later, so the count is
//! derived from the attempts that have ended and from the writes that remain.
use crate::collections::OrdMap;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AttemptLimit {
    pub(crate) max: u32,
    /// The latest attempts that have ended without waiting for an approver or a freeze, oldest first.
    ended: Vec<u64>,
    /// The attempt at whose end each entry was first done. A replay in a later one is not progress.
    applied_in: OrdMap<u64, u64>,
    is_reached: bool,
}

impl AttemptLimit {
    pub(crate) fn new(max: u32) -> Self {
        Self { max, ended: Vec::new(), applied_in: OrdMap::default(), is_reached: false }
    }

    pub(crate) const fn is_reached(&self) -> bool {
        self.is_reached
    }

    /// Whether an attempt is among those that have reached the limit.
    pub(crate) fn is_failure(&self, attempt: u64) -> bool {
        self.is_reached && self.ended.contains(&attempt)
    }

    /// Records the end of an attempt, after which the writes of these entries are in effect.
    pub(crate) fn end_attempt(&mut self, attempt: u64, in_effect: &[u64], has_waited: bool) {
        let mut last_progress = 0;
        for entry in in_effect {
            let applied_in = self.applied_in.get(entry).copied().unwrap_or(attempt);
            self.applied_in.insert(*entry, applied_in);
            last_progress = last_progress.max(applied_in);
        }
        if has_waited {
            return;
        }

        let max = self.max as usize;
        self.ended.push(attempt);
        self.ended.drain(..self.ended.len().saturating_sub(max));
        self.is_reached = self.ended.len() == max && self.ended.iter().all(|ended| *ended > last_progress);
    }

    pub(crate) fn reset(&mut self) {
        (self.ended, self.is_reached) = (Vec::new(), false);
    }
}
