//! The on-disk archive of finished operations and ended jobs that were evicted from memory.
//!
//! The archive works like the audit journal: it is derived from the Raft log, encrypted with the same key,
//! identical on all nodes, durable before the log is compacted, and fetched from a peer if records are
//! missing. The replicated state tracks which sequence numbers are retained.
mod index;
mod jobs;
mod key_tree;
mod lookup;
mod permanent_keys;
mod postings;
mod stored;
#[cfg(test)]
mod tests;
mod transfer;

pub(crate) use permanent_keys::PermanentKeys;
pub(super) use postings::postings_file_name;
pub(crate) use stored::{encode, is_permanent_key};
pub(crate) use transfer::{ArchiveReader, write_archive};

use super::{FindError, Journal, View, search::Search};
use index::Index;
use ringfence_core::{ArchiveRecord, Archived, ArchivedOperation, OperationFilter};
use ringfence_protocol::{OperationId, Tenant, api::Operation};
use std::{ops::Range, sync::Arc, time::Duration};
use tokio::sync::watch;

/// Maximum time a read waits for applied operations to be written.
const WRITE_TIMEOUT: Duration = Duration::from_millis(2500);

/// The operations and jobs that a log entry evicted from memory.
#[derive(Debug)]
pub(crate) struct ArchiveBatch {
    /// The entry's index.
    pub(crate) log_index: u64,
    /// The operations and jobs to archive. Usually empty.
    pub(crate) operations: Vec<ArchiveRecord>,
    /// Length of the archive's prefix whose retention has expired.
    pub(crate) forgotten: u64,
}

impl ArchiveBatch {
    /// Estimates the memory used while queued, in bytes.
    pub(super) fn estimated_bytes(&self) -> usize {
        const FIXED: usize = 64;
        let operations = self.operations.iter().map(|record| {
            let operation = match record {
                ArchiveRecord::Operation(ArchivedOperation { operation, .. }) => operation,
                ArchiveRecord::Job(job) => return size_of_val(&**job) + job.bytes.len(),
                ArchiveRecord::PermanentKey(key) => return size_of_val(&**key),
            };
            let result = operation.result.iter().flat_map(|result| &result.body);
            size_of::<Operation>()
                + operation.recorded_bytes()
                + result.chain(&operation.command).map(|json| json.as_str().len()).sum::<usize>()
        });
        FIXED + operations.sum::<usize>()
    }
}

/// A query for archived operations.
#[derive(Debug, Clone)]
pub(crate) struct ArchiveQuery {
    /// The tenant. Other tenants' operations are never returned.
    pub(crate) tenant: Tenant,
    /// Conditions that must all match.
    pub(crate) filter: OperationFilter,
    /// The sequence numbers that the replicated state still retains.
    pub(crate) numbers: Range<u64>,
    /// Operations that ended before this log time have expired.
    pub(crate) cutoff_ms: u64,
    /// The last ID of the previous page.
    pub(crate) after: Option<OperationId>,
    /// Maximum number of results.
    pub(crate) limit: usize,
}

impl ArchiveQuery {
    fn has_expired(&self, record: &stored::Record) -> bool {
        record.entry.as_ref().is_some_and(|entry| entry.ended_ms < self.cutoff_ms)
    }

    /// Reads an operation if it matches.
    fn read(&self, search: &Search, number: u64) -> Result<Option<Operation>, FindError> {
        let record = stored::read(search, number)?.filter(|record| !self.has_expired(record));
        Ok(record.and_then(stored::Record::into_operation).filter(|operation| {
            operation.tenant == self.tenant
                && self.filter.is_after(operation.id, self.after)
                && self.filter.matches(operation)
        }))
    }

    /// Skips the records that are only retained because another tenant has a longer retention.
    fn skip_expired(&mut self, search: &Search) -> Result<(), FindError> {
        let (mut probe, mut end) = (self.numbers.start, self.numbers.end);
        while probe < end {
            if stored::read(search, probe)?.is_some_and(|record| self.has_expired(&record)) {
                self.numbers.start = probe + 1;
            } else {
                end = probe;
            }
            probe = self.numbers.start.midpoint(end);
        }
        Ok(())
    }
}

/// The archive of one node. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Archive {
    journal: Journal,
    index: Arc<Index>,
    keys: lookup::KeyIndex,
    /// The highest sequence number that a lookup has needed in the key index.
    awaited: watch::Sender<u64>,
}

impl Archive {
    pub(crate) fn new(journal: Journal) -> Self {
        Self {
            journal,
            index: Arc::default(),
            keys: lookup::KeyIndex::default(),
            awaited: watch::Sender::default(),
        }
    }

    /// Returns the underlying journal.
    pub(crate) const fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Waits until the archive is complete up to sequence number `last`, and returns a view.
    async fn view(&self, last: u64) -> Result<View, FindError> {
        let mut progress = self.journal.progress();
        let reached = progress.wait_for(|progress| progress.size >= last && progress.lacks_through.is_none());
        let reached = tokio::time::timeout(WRITE_TIMEOUT, reached).await;
        let is_there = reached.is_ok_and(|reached| reached.is_ok());
        self.journal.view().filter(|_| is_there).ok_or(FindError::Incomplete)
    }

    /// Reads the operation at a position given by the replicated state. Returns `None` if it has since been
    /// removed.
    ///
    /// # Errors
    /// [`FindError`]
    pub(crate) async fn read(&self, place: Archived) -> Result<Option<Operation>, FindError> {
        let view = self.view(place.number).await?;
        let found = view.search(move |search| stored::read(search, place.number)).await?;
        Ok(found.and_then(stored::Record::into_operation).filter(|operation| operation.id == place.operation))
    }

    /// Returns the matching operations, ordered by ID.
    ///
    /// # Errors
    /// [`FindError`]
    pub(crate) async fn find(&self, wanted: ArchiveQuery) -> Result<Vec<Operation>, FindError> {
        let filter = wanted.filter.clone();
        Ok(self.find_each(wanted, vec![filter]).await?.pop().unwrap_or_default())
    }

    /// Runs a query once with each of `filters`. Neighbouring operations share a compressed block, which is then read once.
    pub(crate) async fn find_each(
        &self,
        mut wanted: ArchiveQuery,
        filters: Vec<OperationFilter>,
    ) -> Result<Vec<Vec<Operation>>, FindError> {
        if wanted.numbers.is_empty() {
            return Ok(vec![Vec::new(); filters.len()]);
        }
        let view = self.view(wanted.numbers.end - 1).await?;
        if !view.reaches_back_to(wanted.numbers.start) {
            return Err(FindError::Incomplete);
        }
        let index = Arc::clone(&self.index);
        view.search(move |search| {
            if wanted.numbers.end - wanted.numbers.start > 1 {
                wanted.skip_expired(search)?;
            }
            filters
                .into_iter()
                .map(|filter| find(search, &index, ArchiveQuery { filter, ..wanted.clone() }))
                .collect()
        })
        .await
    }
}

fn find(search: &Search, index: &Index, mut wanted: ArchiveQuery) -> Result<Vec<Operation>, FindError> {
    // A lookup by key selects a single operation and needs no index.
    if wanted.numbers.end - wanted.numbers.start == 1 {
        return Ok(wanted.read(search, wanted.numbers.start)?.into_iter().collect());
    }
    let list = stored::best_list_key(&search.view.cipher, &wanted.tenant, &wanted.filter);
    let mut found = Vec::new();
    while found.len() < wanted.limit {
        let many = wanted.limit - found.len();
        let postings = index.find(search, list, &wanted, many)?;
        let Some(last) = postings.last() else { break };
        for posting in &postings {
            found.extend(wanted.read(search, posting.number)?);
        }
        wanted.after = Some(last.id);
    }
    Ok(found)
}
