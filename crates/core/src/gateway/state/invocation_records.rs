//! The records of one run's [invocations](super::invocations), and their limits.
use super::read_positions::Positions;
use crate::{limits, stored::digest::Digest};
use alloc::collections::{BTreeMap, VecDeque};
use ringfence_protocol::RunId;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InvocationRecord {
    pub(crate) reader: RunId,
    /// The version at which its first read began.
    pub(crate) first_version: u64,
    /// Its reads of each guarded upstream.
    pub(crate) positions: BTreeMap<Digest, Positions>,
    /// Whether a direct read did not fit in `positions`.
    pub(crate) has_overflowed: bool,
    pub(super) bytes: usize,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Invocations {
    /// In the order of eviction.
    pub(super) open: VecDeque<InvocationRecord>,
    /// The readers whose records are gone, oldest first. Their writes must not pass for those without a read.
    pub(super) evicted: VecDeque<RunId>,
}

impl Invocations {
    pub(super) fn readers(&self) -> impl Iterator<Item = RunId> {
        self.open.iter().map(|record| record.reader)
    }

    pub(super) fn take(&mut self, reader: RunId) -> Option<InvocationRecord> {
        self.open.remove(self.open.iter().position(|record| record.reader == reader)?)
    }

    /// Evicts the first record if a limit is exceeded, and returns its reader. The last record always stays.
    pub(super) fn evict(&mut self) -> Option<RunId> {
        let bytes: usize = self.open.iter().map(|record| record.bytes).sum();
        let is_full = self.open.len() > limits::MAX_CALLS_PER_RUN || bytes > limits::MAX_BASIS_BYTES_PER_RUN;
        if !is_full || self.open.len() == 1 {
            return None;
        }

        let reader = self.open.pop_front()?.reader;
        if self.evicted.len() == limits::MAX_EVICTED_CALLS_PER_RUN {
            self.evicted.pop_front();
        }
        self.evicted.push_back(reader);
        Some(reader)
    }
}
