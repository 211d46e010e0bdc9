//! The latest changes of each object, and the runs that made them.
//!
//! Each tenant has its own log and budget, so that its volume cannot make another tenant's reads doubtful.
use super::{
    latest::Latest,
    object_state::{FieldKey, StoredState},
    versions::ancestors,
};
use crate::{
    collections::{OrdMap, OrdSet},
    limits,
    stored::digest::Digest,
};
use alloc::{sync::Arc, vec::Vec};
use ringfence_protocol::{ResourceId, RunId, gateway::Extent, refusal::Change};
use serde::{Deserialize, Serialize};

/// The sizes that count towards the budget. They are constants, because every build must evict the same records.
const ENTRY_BYTES: usize = 160;
const RECORD_BYTES: usize = 144;
/// The number of records of one object above which their lists of fields are dropped, so that they can be merged.
const MAX_RECORDS: usize = 32;
/// A change of more fields is recorded as one of any field.
const MAX_ALTERED: usize = 64;

/// The place of a change, relative to the resource under which it is recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reach {
    Object,
    /// The resource and everything below it.
    Subtree,
    /// Some resource below it.
    Below,
    /// Fields of the object that its writer has singled out.
    Fields,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ChangeRecord {
    pub(crate) version: u64,
    pub(crate) change: Change,
    pub(crate) reach: Reach,
    /// False for a call that failed, but may have had an effect.
    pub(crate) is_certain: bool,
    /// Whether its run had read or listed the object.
    pub(crate) is_informed: bool,
    /// The resulting validator, or the new values of the altered fields.
    pub(crate) state: StoredState,
    /// `None` stands for any field.
    pub(crate) altered: Option<Arc<[FieldKey]>>,
    /// Whether its run had read this very object, and has not deleted it.
    pub(crate) follows_read: bool,
}

impl ChangeRecord {
    /// Returns the record as it applies to a parent or a child of its object.
    const fn for_relative(&self, reach: Reach) -> Self {
        Self { reach, state: StoredState::Unknown, altered: None, follows_read: false, ..*self }
    }

    pub(crate) fn alters(&self, field: FieldKey) -> bool {
        self.altered.as_ref().is_none_or(|altered| altered.contains(&field))
    }

    /// Whether every write that conflicts with an older record also conflicts with this one, whoever made it.
    fn includes(&self, older: &Self) -> bool {
        self.reach == older.reach
            && self.is_certain >= older.is_certain
            && self.is_informed >= older.is_informed
            && older
                .altered
                .as_ref()
                .map_or(self.altered.is_none(), |all| all.iter().all(|it| self.alters(*it)))
    }
}

/// Drops the records that no check needs. A run ignores its own changes, so it takes newer ones of the same run, or of
/// two different runs, to replace one.
fn prune(records: Vec<ChangeRecord>) -> Vec<ChangeRecord> {
    let mut kept: Vec<ChangeRecord> = Vec::new();
    for record in records {
        let mut runs = kept.iter().filter(|newer| newer.includes(&record)).map(|newer| newer.change.run);
        if !runs.next().is_some_and(|first| first == record.change.run || runs.any(|run| run != first)) {
            kept.push(record);
        }
    }
    kept.shrink_to_fit();
    kept
}

fn bytes_of(records: &[ChangeRecord]) -> usize {
    let of = |record: &ChangeRecord| {
        RECORD_BYTES + record.state.bytes() + record.altered.as_ref().map_or(0, |all| 8 * all.len())
    };
    ENTRY_BYTES + records.iter().map(of).sum::<usize>()
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChangeLog {
    /// The records of each resource, newest first. None is empty.
    entries: OrdMap<Digest, Vec<ChangeRecord>>,
    by_age: OrdSet<(u64, Digest)>,
    bytes: usize,
    evicted: Latest,
}

impl ChangeLog {
    pub(crate) fn record(&mut self, resource: &ResourceId, mut record: ChangeRecord) {
        record.altered.take_if(|altered| altered.len() > MAX_ALTERED);
        if let StoredState::Fields(schema, fields) = &record.state {
            let altered = fields.iter().filter(|(field, _)| record.alters(*field));
            record.state = StoredState::Fields(*schema, altered.copied().collect());
        }
        for path in ancestors(resource) {
            self.add(path, record.for_relative(Reach::Below));
        }
        self.add(resource.as_str(), record);
        while self.bytes > limits::MAX_CHANGE_BYTES_PER_TENANT
            && let Some(&(_, key)) = self.by_age.first()
        {
            for record in self.take(key) {
                self.evicted.add((record.version, record.change));
            }
        }
    }

    fn take(&mut self, key: Digest) -> Vec<ChangeRecord> {
        let Some(records) = self.entries.remove(&key) else { return Vec::new() };
        self.by_age.remove(&(records[0].version, key));
        self.bytes -= bytes_of(&records);
        records
    }

    fn add(&mut self, path: &str, record: ChangeRecord) {
        let key = Digest::of(&path);
        let mut records = self.take(key);
        self.by_age.insert((record.version, key));
        if records.len() >= MAX_RECORDS {
            for older in &mut records {
                (older.altered, older.state) = (None, StoredState::Unknown);
            }
        }
        records.insert(0, record);
        let records = prune(records);
        self.bytes += bytes_of(&records);
        self.entries.insert(key, records);
    }

    /// Returns the changes of an object after `version`, newest first. Only its own have a state.
    pub(crate) fn since(&self, resource: &ResourceId, extent: Extent, version: u64) -> Vec<ChangeRecord> {
        let at = |path: &str| {
            let records = self.entries.get(&Digest::of(&path)).into_iter().flatten();
            records.take_while(move |record| record.version > version)
        };
        let above = ancestors(resource).flat_map(at).filter(|record| record.reach == Reach::Subtree);
        let above = above.map(|record| record.for_relative(Reach::Subtree));
        let own = at(resource.as_str()).filter(|it| it.reach != Reach::Below || extent == Extent::Nested);
        let mut changes: Vec<_> = own.cloned().chain(above).collect();
        changes.sort_by_key(|record| core::cmp::Reverse(record.version));
        changes
    }

    /// Whether a change of another run after `version` has been evicted.
    pub(crate) fn has_gap(&self, run: RunId, version: u64) -> bool {
        self.evicted.of_other(run).is_some_and(|(evicted, _)| evicted > version)
    }
}
