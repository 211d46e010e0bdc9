//! Journal queries.
//!
//! A lost segment index is rebuilt by the first query that needs it. Long rebuilds continue in the
//! background: see [`Search::load_or_rebuild`].
use super::{
    FindError, View,
    record::keys::{self, by_key, by_operation, by_run, by_scope, by_tenant, by_webhook_event, by_write},
    segments::BlockCache,
    view::SegmentStart,
};
use crate::storage::journal::{Hit, JournalError, JournalPosition, JournalRecord, Segment, SegmentIndex};
use ringfence_audit::{RecordCipher, record::open};
use ringfence_protocol::{
    OperationId, Reason, ResourceId, RunId, Scope, Tenant,
    api::{AuditRecord, LastWrite, Stage},
};
use sha2::{Digest, Sha256};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::oneshot;

/// Maximum number of segments searched for a resource's last write. Limits latency, since most searches find
/// none.
pub(super) const MAX_LOOKBACK_SEGMENTS: usize = 256;

/// Maximum number of segment indexes rebuilt while the caller waits.
pub(super) const MAX_INLINE_REBUILDS: usize = 4;

/// A key on the first record of every index that covers idempotency keys. An index without it is
/// rebuilt by the first search for a key.
const INDEXES_KEYS: u64 = u64::from_be_bytes(*b"has keys");
/// The same for an index that covers events.
const INDEXES_EVENTS: u64 = u64::from_be_bytes(*b"by event");

/// A filter on audit records. Unset fields match everything.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecordFilter {
    /// The run to match.
    pub(crate) run: Option<RunId>,
    /// The resource or scope to match.
    pub(crate) scope: Option<Scope>,
    /// The operation to match.
    pub(crate) operation: Option<OperationId>,
    /// The idempotency key of the operation records and receipts to match.
    pub(crate) key: Option<String>,
    /// The name of the event to match.
    pub(crate) event: Option<String>,
}

/// A query for audit records.
#[derive(Debug, Clone)]
pub(crate) struct JournalQuery {
    /// The tenant. Other tenants' records are never returned.
    pub(crate) tenant: Tenant,
    /// Conditions that must all match.
    pub(crate) about: RecordFilter,
    /// Exclusive lower bound on the sequence number.
    pub(crate) after: u64,
    /// Maximum number of results.
    pub(crate) limit: usize,
}

/// A walk over the records with any of some index keys.
struct Scan {
    keys: Vec<u64>,
    /// The marker that an index needs to have those keys, unless every index has them.
    marker: Option<u64>,
    seqs: Range<u64>,
    backwards: bool,
    limit: usize,
}

/// Coordinates the index rebuilds of one journal.
#[derive(Debug, Default)]
pub(super) struct IndexRebuilds {
    /// Held while one segment's index is rebuilt, so that concurrent queries do not repeat the work.
    turn: Mutex<()>,
    /// Whether a background rebuild is in progress.
    are_long: AtomicBool,
}

/// The context of one query.
#[derive(Debug)]
pub(crate) struct Search {
    pub(super) view: View,
    /// Number of segments found without an index.
    lost: Cell<usize>,
    block: RefCell<BlockCache>,
    /// Notifies the waiting caller. `None` once the search continues in the background.
    asker: RefCell<Option<oneshot::Sender<()>>>,
}

impl View {
    /// Runs a query on a blocking thread.
    ///
    /// # Errors
    /// Returns [`FindError::Rebuilding`] if many indexes are missing. The rebuild continues whether or not
    /// the caller retries.
    pub(crate) async fn search<T: Send + 'static>(
        self,
        look: impl FnOnce(&Search) -> Result<T, FindError> + Send + 'static,
    ) -> Result<T, FindError> {
        let (asker, left_alone) = oneshot::channel();
        let looked = tokio::task::spawn_blocking(move || {
            let (lost, block, asker) = (Cell::new(0), RefCell::default(), RefCell::new(Some(asker)));
            look(&Search { view: self, lost, block, asker })
        });
        tokio::select! {
            Ok(()) = left_alone => Err(FindError::Rebuilding),
            found = looked => found?,
        }
    }
}

impl Search {
    /// Loads a segment's index, or rebuilds it if it is missing.
    ///
    /// After a few rebuilds, the caller is told to retry and the search continues in the background.
    /// Meanwhile, other searches that need a rebuild fail immediately.
    pub(super) fn load_or_rebuild<T>(
        &self,
        saved: impl Fn() -> Option<T>,
        make: impl FnOnce() -> Result<T, JournalError>,
    ) -> Result<T, FindError> {
        if let Some(saved) = saved() {
            return Ok(saved);
        }
        self.count_missing_index()?;
        let _turn = self.view.repairs.turn.lock().unwrap_or_else(PoisonError::into_inner);
        // Another search may have rebuilt it in the meantime.
        saved().map_or_else(|| Ok(make()?), Ok)
    }

    pub(super) fn record_at(&self, place: JournalPosition) -> Result<JournalRecord, JournalError> {
        self.view.reader.record_at(place, &mut self.block.borrow_mut())
    }

    fn count_missing_index(&self) -> Result<(), FindError> {
        let (mut asker, are_long) = (self.asker.borrow_mut(), &self.view.repairs.are_long);
        self.lost.update(|lost| lost + 1);
        if asker.is_none() || self.lost.get() <= MAX_INLINE_REBUILDS && !are_long.load(Ordering::Relaxed) {
            return Ok(());
        }
        if are_long.swap(true, Ordering::Relaxed) {
            return Err(FindError::Rebuilding);
        }
        // The caller may have stopped waiting.
        asker.take().map(|asker| asker.send(()));
        Ok(())
    }

    /// Returns the matching records in order.
    ///
    /// # Errors
    /// [`FindError`]
    pub(crate) fn find(&self, question: &JournalQuery) -> Result<Vec<AuditRecord>, FindError> {
        self.find_in(question, question.after.saturating_add(1)..u64::MAX, false)
    }

    /// Returns the matching records with a sequence number below `before`, newest first.
    ///
    /// # Errors
    /// [`FindError`]
    pub(crate) fn find_backwards(
        &self,
        question: &JournalQuery,
        before: u64,
    ) -> Result<Vec<AuditRecord>, FindError> {
        self.find_in(question, question.after.saturating_add(1)..before, true)
    }

    fn find_in(
        &self,
        question: &JournalQuery,
        seqs: Range<u64>,
        backwards: bool,
    ) -> Result<Vec<AuditRecord>, FindError> {
        let key = question.about.key.as_ref();
        // A guard's signed receipt has only the SHA-256 of its key, which it sends in the key's place.
        let forms = key.into_iter().flat_map(|key| {
            [key.to_string(), format!("sha256:{}", hex::encode(Sha256::digest(key.as_bytes())))]
        });
        let hashes: Vec<_> =
            forms.map(|form| self.view.cipher.key_hash(Some(&question.tenant), &form)).collect();
        let (keys, marker) = self.keys(question, &hashes);
        let scan = Scan { keys, marker, seqs, backwards, limit: question.limit };
        self.scan(&scan, |record| {
            matches(question, record)
                && (key.is_none()
                    || record.key_hash.as_ref().is_some_and(|hash| hashes.contains(hash))
                        && keys::is_about_a_write(record))
        })
    }

    /// Returns up to `limit` records after `after` that stand for a webhook event, in order.
    ///
    /// # Errors
    /// [`FindError`]
    pub(crate) fn webhook_events(&self, after: u64, limit: usize) -> Result<Vec<AuditRecord>, FindError> {
        let keys = vec![by_webhook_event(&self.view.cipher)];
        let scan = Scan { keys, marker: None, seqs: after + 1..u64::MAX, backwards: false, limit };
        self.scan(&scan, |record| keys::webhook_event(record).is_some())
    }

    fn scan(
        &self,
        scan: &Scan,
        wanted: impl Fn(&AuditRecord) -> bool,
    ) -> Result<Vec<AuditRecord>, FindError> {
        let segments = &self.view.segments;
        let containing = |seq: u64| segments.partition_point(|segment| segment.before < seq);
        let mut order: Vec<_> =
            (containing(scan.seqs.start).saturating_sub(1)..containing(scan.seqs.end)).collect();
        if scan.backwards {
            order.reverse();
        }
        let mut found = Vec::new();
        for at in order {
            let segment = &segments[at];
            let mut hits = self.hits_in_index(at, &scan.keys, scan.marker)?;
            hits.retain(|hit| scan.seqs.contains(&(segment.before + hit.record + 1)));
            if scan.backwards {
                hits.reverse();
            }
            for Hit { offset, .. } in hits {
                let written = self.record_at(JournalPosition { segment: segment.number, offset })?;
                found.extend(open(&written.payload, &self.view.cipher).filter(&wanted));
                if found.len() >= scan.limit {
                    return Ok(found);
                }
            }
        }
        Ok(found)
    }

    /// Returns the last write that a target reported for each resource, within the last GiB of the journal.
    ///
    /// # Errors
    /// [`FindError`]
    pub(crate) fn last_writes(
        &self,
        tenant: &Tenant,
        resources: &BTreeSet<ResourceId>,
    ) -> Result<BTreeMap<ResourceId, LastWrite>, FindError> {
        let key = |resource: &ResourceId| by_write(&self.view.cipher, tenant, resource.as_str());
        let mut open: Vec<_> = resources.iter().map(|resource| (resource, key(resource))).collect();
        let mut found = BTreeMap::new();
        for (at, segment) in self.view.segments.iter().enumerate().rev().take(MAX_LOOKBACK_SEGMENTS) {
            if open.is_empty() {
                break;
            }
            // Probe all keys together first, since most segments contain none of them.
            if self.hits(at, &open.iter().map(|(_, key)| *key).collect::<Vec<_>>())?.is_empty() {
                continue;
            }
            let mut still_open = Vec::with_capacity(open.len());
            for (resource, key) in open {
                let newest = self.hits(at, &[key])?.into_iter().rev().map(|hit| hit.offset);
                let place = |offset| JournalPosition { segment: segment.number, offset };
                match self.first_write(newest.map(place), tenant, resource)? {
                    Some(write) => drop(found.insert(resource.clone(), write)),
                    None => still_open.push((resource, key)),
                }
            }
            open = still_open;
        }
        Ok(found)
    }

    /// Returns the first write to `resource` among the records at `places`.
    fn first_write(
        &self,
        places: impl Iterator<Item = JournalPosition>,
        tenant: &Tenant,
        resource: &ResourceId,
    ) -> Result<Option<LastWrite>, FindError> {
        for place in places {
            let record = open(&self.record_at(place)?.payload, &self.view.cipher);
            if let Some(write) = record.and_then(|record| reported_write(record, tenant, resource)) {
                return Ok(Some(write));
            }
        }
        Ok(None)
    }

    /// Reads an encoded record by sequence number. Returns `None` if it was removed or is not yet written.
    pub(super) fn read_encoded(&self, seq: u64) -> Result<Option<Vec<u8>>, FindError> {
        let behind = self.view.segments.partition_point(|segment| segment.before < seq);
        let Some(at) = behind.checked_sub(1) else { return Ok(None) };
        let &SegmentStart { number, before, .. } = &self.view.segments[at];
        let record = seq - before - 1;
        let hit = self.hits(at, &[record])?.into_iter().find(|hit| hit.record == record);
        let Some(Hit { offset, .. }) = hit else { return Ok(None) };
        let written = self.record_at(JournalPosition { segment: number, offset })?;
        Ok(Some(written.payload))
    }

    /// Returns the most selective index keys that cover the query, and the marker of the indexes that have them.
    fn keys(&self, question: &JournalQuery, key_hashes: &[String]) -> (Vec<u64>, Option<u64>) {
        let JournalQuery { tenant, about: RecordFilter { run, scope, operation, event, .. }, .. } = question;
        if !key_hashes.is_empty() {
            let keys = key_hashes.iter().map(|hash| by_key(&self.view.cipher, tenant, hash));
            return (keys.collect(), Some(INDEXES_KEYS));
        }
        let keys = match (operation, run, scope) {
            (Some(operation), ..) => vec![by_operation(&self.view.cipher, tenant, *operation)],
            (None, Some(run), _) => vec![by_run(&self.view.cipher, tenant, *run)],
            (None, None, Some(scope)) => {
                let above =
                    scope.covering_subtrees().map(|above| by_scope(&self.view.cipher, tenant, &above));
                above.chain([by_scope(&self.view.cipher, tenant, scope.as_str())]).collect()
            }
            (None, None, None) => {
                if let Some(key) =
                    event.as_ref().and_then(|event| keys::by_event(&self.view.cipher, tenant, event))
                {
                    return (vec![key], Some(INDEXES_EVENTS));
                }
                vec![by_tenant(&self.view.cipher, tenant)]
            }
        };
        (keys, None)
    }

    /// Returns the records of a segment that match any of the keys.
    pub(super) fn hits(&self, at: usize, keys: &[u64]) -> Result<Vec<Hit>, FindError> {
        self.hits_in_index(at, keys, None)
    }

    fn hits_in_index(&self, at: usize, keys: &[u64], marker: Option<u64>) -> Result<Vec<Hit>, FindError> {
        let View { segments, active, reader, .. } = &self.view;
        if at + 1 == segments.len() {
            return Ok(active.find(keys));
        }
        let number = segments[at].number;
        let find = |keys: &[u64]| SegmentIndex::find_saved(reader.directory(), number, keys);
        let is_current = || marker.is_none_or(|marker| find(&[marker]).is_some_and(|hits| !hits.is_empty()));
        let saved = || find(keys).filter(|_| is_current());
        self.load_or_rebuild(saved, || Ok(self.rebuild_index(at)?.find(keys)))
    }

    fn rebuild_index(&self, at: usize) -> Result<SegmentIndex, JournalError> {
        let View { reader, cipher, segments, .. } = &self.view;
        let (segment, lookup) = (segments[at].number, build_index(&self.view.read_segment(at)?, cipher));
        if let Err(error) = lookup.save(reader.directory(), segment) {
            tracing::warn!(%error, segment, "failed to save a journal index; the next query will rebuild it");
        }
        Ok(lookup)
    }
}

impl Drop for Search {
    fn drop(&mut self) {
        if self.asker.get_mut().is_none() {
            self.view.repairs.are_long.store(false, Ordering::Relaxed);
        }
    }
}

/// Extracts the write from a receipt, if it is a completed write to `resource`.
fn reported_write(record: AuditRecord, tenant: &Tenant, resource: &ResourceId) -> Option<LastWrite> {
    if record.tenant.as_ref() != Some(tenant) {
        return None;
    }
    let is_own = record.resource == Some(resource.scope());
    let AuditRecord { at, changed_fields, run, resulting_etag, changes, .. } = record;

    if let Some(change) = changes.into_iter().find(|change| change.resource == *resource) {
        let version = Reason::shortened(&format!("\"{}\"", change.version?));
        let changed_fields = change.columns.iter().map(|column| Reason::shortened(column)).collect();
        return Some(LastWrite { resource: resource.clone(), at, version, changed_fields, run });
    }
    let version = resulting_etag.filter(|_| is_own && record.stage == Stage::Completed)?;
    Some(LastWrite { resource: resource.clone(), at, version, changed_fields, run })
}

fn matches(question: &JournalQuery, record: &AuditRecord) -> bool {
    let RecordFilter { run, scope, operation, event, .. } = &question.about;
    record.tenant.as_ref() == Some(&question.tenant)
        && event.as_ref().is_none_or(|event| record.event == *event)
        && run.is_none_or(|run| record.run == Some(run))
        && operation.is_none_or(|operation| record.operation == Some(operation))
        && scope.as_ref().is_none_or(|scope| keys::concerns(record, scope))
}

/// Builds a segment's index.
pub(super) fn build_index(segment: &Segment, cipher: &RecordCipher) -> SegmentIndex {
    let mut lookup = SegmentIndex::default();
    for written in &segment.records {
        index_record(&mut lookup, written.offset, keys_of(&written.payload, cipher));
    }
    lookup
}

/// Adds the next record of a segment to its index.
pub(super) fn index_record(index: &mut SegmentIndex, offset: u64, keys: keys::IndexKeys) {
    let markers = (index.records() == 0).then_some([INDEXES_KEYS, INDEXES_EVENTS]);
    index.add(offset, keys.into_iter().chain(markers.into_iter().flatten()));
}

/// Returns the index keys of an encoded record.
pub(super) fn keys_of(encoded: &[u8], cipher: &RecordCipher) -> keys::IndexKeys {
    open(encoded, cipher).map_or_else(keys::IndexKeys::new, |record| keys::lookup_keys(&record, cipher))
}
