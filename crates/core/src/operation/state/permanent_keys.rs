//! The owners of the names in use, and the newest permanent keys. `operation/names.rs` explains both.
use crate::{
    collections::OrdMap,
    limits,
    stored::{
        digest::{Digest, KeyId},
        lookup_key::LookupKey,
        permanent_key::{NameUse, PermanentKey},
    },
};
use alloc::sync::Arc;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PermanentKeys {
    /// The names of the operations and jobs in memory, each with the key of its principal.
    in_use: OrdMap<(Digest, KeyId), NameUse>,
    /// The newest records by number, which a node's index may still lack.
    cached: OrdMap<u64, Arc<PermanentKey>>,
    numbers: OrdMap<LookupKey, u64>,
    /// The number of records ever written.
    count: u64,
}

impl PermanentKeys {
    pub(crate) const fn count(&self) -> u64 {
        self.count
    }

    /// Returns the number of records that are only on disk.
    pub(crate) const fn uncached(&self) -> u64 {
        self.count - self.cached.len() as u64
    }

    pub(crate) fn begin_use(&mut self, key: KeyId, name: NameUse) {
        self.in_use.insert((name.digest, key), name);
    }

    /// Returns the uses of a name by the operations and jobs in memory.
    pub(crate) fn uses(&self, name: Digest) -> impl Iterator<Item = &NameUse> {
        let first = (name, KeyId::of_digest(Digest::NONE));
        self.in_use.range(first..).map(|(_, found)| found).take_while(move |found| found.digest == name)
    }

    /// Returns the newest cached record for a key.
    pub(crate) fn get(&self, key: LookupKey) -> Option<&PermanentKey> {
        self.cached.get(self.numbers.get(&key)?).map(|record| &**record)
    }

    /// Adds the next record, which the caller must pass to the node.
    pub(crate) fn push(&mut self, record: Arc<PermanentKey>) {
        if let Some(name) = &record.name {
            self.in_use.remove(&(name.digest, record.key));
        }
        self.count += 1;
        for key in record.lookup_keys() {
            self.numbers.insert(key, self.count);
        }
        self.cached.insert(self.count, record);

        let oldest = self.uncached() + 1;
        if self.cached.len() > limits::cached_operations()
            && let Some(record) = self.cached.remove(&oldest)
        {
            // A newer record can have one of the same keys.
            for key in record.lookup_keys() {
                if self.numbers.get(&key) == Some(&oldest) {
                    self.numbers.remove(&key);
                }
            }
        }
    }

    /// Gives up every record, for a restore without the files that hold them.
    pub(crate) fn discard(&mut self) {
        *self = Self { in_use: core::mem::take(&mut self.in_use), ..Self::default() };
    }
}

/// The keys that had left memory before there were permanent keys.
///
/// Only their hashes are known, so any of them can be a slot or a job's name. All become permanent when their retirement
/// ends, and so do the keys that were retired among them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum EarlierKeys {
    /// Some are still in the archive, below this sequence number.
    ArchivedBelow(u64),
    /// The last was retired by this log time.
    RetiredBy(u64),
}
