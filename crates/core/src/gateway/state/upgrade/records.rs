//! The records of those reads and changes. Each is stored in place, as if its fields were those of the struct that has it.
use crate::{
    collections::{OrdMap, OrdSet},
    gateway::state::latest::Latest,
    stored::digest::Digest,
};
use serde::{Deserialize, Serialize};

/// The last read of each resource by one run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::gateway::state) struct LegacyReads {
    pub(super) reads: OrdMap<Digest, u64>,
    pub(super) reads_by_age: OrdSet<(u64, Digest)>,
    /// The lowest version of any evicted read.
    pub(super) evicted_read: Option<u64>,
}

impl LegacyReads {
    pub(in crate::gateway::state) fn len(&self) -> usize {
        self.reads.len()
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) at: Latest,
    pub(super) at_or_below: Latest,
}

/// The latest effects on each resource, and the runs that caused them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::gateway::state) struct LegacyChanges {
    pub(super) evicted: Latest,
    pub(super) entries: OrdMap<Digest, Entry>,
    pub(super) by_age: OrdSet<(u64, Digest)>,
}
