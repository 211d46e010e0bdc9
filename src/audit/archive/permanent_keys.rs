//! The journal of permanent keys: the slots and names that outlast the archive.
//!
//! It is written, fetched and indexed like the archive, but nothing in it expires.
use super::{Archive, ArchiveReader, stored};
use crate::audit::{FindError, Journal};
use ringfence_core::{LookupKey, PermanentLookup};
use std::path::PathBuf;

/// The permanent keys of one node. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct PermanentKeys(Archive);

impl PermanentKeys {
    pub(crate) fn new(journal: Journal) -> Self {
        Self(Archive::new(journal))
    }

    pub(crate) const fn journal(&self) -> &Journal {
        self.0.journal()
    }

    /// Finds the records for `keys` among the first `count`, and possibly others.
    pub(crate) async fn lookup(
        &self,
        keys: Vec<LookupKey>,
        count: u64,
    ) -> Result<PermanentLookup, FindError> {
        let (numbers, through) = self.0.find_numbers(&keys, count + 1).await?;
        let mut found = Vec::new();
        if let Some(last) = numbers.iter().copied().max() {
            let read = move |search: &crate::audit::Search| {
                numbers.iter().map(|number| stored::read_permanent_key(search, *number)).collect()
            };
            found = self.0.view(last).await?.search(read).await?;
        }
        Ok(PermanentLookup { keys, through, found })
    }

    /// Reads the first `count` records.
    pub(crate) async fn reader(&self, count: u64) -> Result<ArchiveReader, FindError> {
        self.0.reader(1..count + 1, None).await
    }

    /// Maintains the index in `directory` until the future is dropped.
    pub(crate) async fn maintain_index(self, directory: PathBuf) {
        self.0.maintain_index(directory, || 1).await;
    }
}
