//! Looking things up in a journal.
//!
//! What finds them in a full segment may be lost, and is made again by who needs it first. Where that takes long nobody
//! waits for it: see [`Search::saved_or_made`].
use super::{
    FindError, View,
    record::{self, by_operation, by_run, by_scope, by_tenant, by_write},
    view::SegmentStart,
};
use crate::storage::journal::{Hit, JournalError, Lookup, Place, Segment};
use ringfence_audit::{Sealer, record::open};
use ringfence_protocol::{
    OperationId, ResourceId, RunId, Scope, Tenant,
    body::{AuditRecord, LastWrite, Stage},
};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::oneshot;

/// How many segments are searched for the last write to a resource: somebody waits for it, and most have none.
const LOOK_BACK: usize = 256;

/// How many segments are read again while whoever asked waits.
pub(super) const SHORT_WORK: usize = 4;

/// What records are to be about; nothing: anything.
#[derive(Debug, Clone, Default)]
pub(crate) struct About {
    /// This run.
    pub(crate) run: Option<RunId>,
    /// This resource or scope.
    pub(crate) scope: Option<Scope>,
    /// This operation.
    pub(crate) operation: Option<OperationId>,
}

/// What is asked of the journal.
#[derive(Debug, Clone)]
pub(crate) struct Question {
    /// Whose records; nobody sees another tenant's.
    pub(crate) tenant: Tenant,
    /// Only what is about all of this.
    pub(crate) about: About,
    /// Only what comes behind this number.
    pub(crate) after: u64,
    /// How many records at the most.
    pub(crate) limit: usize,
}

/// Who makes again what finds things in one journal.
#[derive(Debug, Default)]
pub(super) struct Repairs {
    /// Held for one segment: others who need it wait for it, and don't read it too.
    turn: Mutex<()>,
    /// Somebody has more to make than anybody waits for.
    are_long: AtomicBool,
}

/// Looks things up for one asker.
#[derive(Debug)]
pub(crate) struct Search {
    pub(super) view: View,
    /// How many segments it found without what finds things in them.
    lost: Cell<usize>,
    /// Who waits; nobody any more where so much was lost that this search goes on alone.
    asker: RefCell<Option<oneshot::Sender<()>>>,
}

impl View {
    /// Looks things up on a thread that may block.
    ///
    /// # Errors
    /// [`FindError::Rebuilding`] where much of what finds them was lost. It is made again whether anybody comes back or not.
    pub(crate) async fn search<T: Send + 'static>(
        self,
        look: impl FnOnce(&Search) -> Result<T, FindError> + Send + 'static,
    ) -> Result<T, FindError> {
        let (asker, left_alone) = oneshot::channel();
        let looked = tokio::task::spawn_blocking(move || {
            look(&Search { view: self, lost: Cell::new(0), asker: RefCell::new(Some(asker)) })
        });
        tokio::select! {
            Ok(()) = left_alone => Err(FindError::Rebuilding),
            found = looked => found?,
        }
    }
}

impl Search {
    /// What finds things in one segment, as it was saved, or else made again. A search that has to do so for more than a few
    /// segments tells its asker to come again and goes on; while it does, all others are told the same at once.
    pub(super) fn saved_or_made<T>(
        &self,
        saved: impl Fn() -> Option<T>,
        make: impl FnOnce() -> Result<T, JournalError>,
    ) -> Result<T, FindError> {
        if let Some(saved) = saved() {
            return Ok(saved);
        }
        self.note_lost()?;
        let _turn = self.view.repairs.turn.lock().unwrap_or_else(PoisonError::into_inner);
        // Another one may have made it meanwhile.
        saved().map_or_else(|| Ok(make()?), Ok)
    }

    fn note_lost(&self) -> Result<(), FindError> {
        let (mut asker, are_long) = (self.asker.borrow_mut(), &self.view.repairs.are_long);
        self.lost.update(|lost| lost + 1);
        if asker.is_none() || self.lost.get() <= SHORT_WORK && !are_long.load(Ordering::Relaxed) {
            return Ok(());
        }
        if are_long.swap(true, Ordering::Relaxed) {
            return Err(FindError::Rebuilding);
        }
        // Whoever has gone already needs no answer.
        asker.take().map(|asker| asker.send(()));
        Ok(())
    }

    /// The records that were asked for, in order.
    ///
    /// # Errors
    /// [`FindError`]
    pub(crate) fn find(&self, question: &Question) -> Result<Vec<AuditRecord>, FindError> {
        let keys = self.keys(question);
        let mut found = Vec::new();
        for (at, segment) in self.view.segments.iter().enumerate() {
            if self.view.segments.get(at + 1).is_some_and(|next| next.before <= question.after) {
                continue;
            }
            for Hit { record, offset } in self.hits(at, &keys)? {
                if found.len() == question.limit {
                    return Ok(found);
                }
                if segment.before + record + 1 > question.after {
                    let written = self.view.reader.record_at(Place { segment: segment.number, offset })?;
                    found.extend(
                        open(&written.payload, &self.view.sealer).filter(|record| matches(question, record)),
                    );
                }
            }
        }
        Ok(found)
    }

    /// The last write to each of these resources of which a target has told in the last gigabyte of the journal.
    ///
    /// # Errors
    /// [`FindError`]
    pub(crate) fn last_writes(
        &self,
        tenant: &Tenant,
        resources: &BTreeSet<ResourceId>,
    ) -> Result<BTreeMap<ResourceId, LastWrite>, FindError> {
        let key = |resource: &ResourceId| by_write(&self.view.sealer, tenant, resource.as_str());
        let mut open: Vec<_> = resources.iter().map(|resource| (resource, key(resource))).collect();
        let mut found = BTreeMap::new();
        for (at, segment) in self.view.segments.iter().enumerate().rev().take(LOOK_BACK) {
            if open.is_empty() {
                break;
            }
            // Once for all of them first: a journal has many segments, and most have none of it.
            if self.hits(at, &open.iter().map(|(_, key)| *key).collect::<Vec<_>>())?.is_empty() {
                continue;
            }
            let mut still_open = Vec::with_capacity(open.len());
            for (resource, key) in open {
                let newest = self.hits(at, &[key])?.into_iter().rev().map(|hit| hit.offset);
                let place = |offset| Place { segment: segment.number, offset };
                match self.first_write(newest.map(place), tenant, resource)? {
                    Some(write) => drop(found.insert(resource.clone(), write)),
                    None => still_open.push((resource, key)),
                }
            }
            open = still_open;
        }
        Ok(found)
    }

    /// The first of these records that tells of a write to the resource.
    fn first_write(
        &self,
        places: impl Iterator<Item = Place>,
        tenant: &Tenant,
        resource: &ResourceId,
    ) -> Result<Option<LastWrite>, FindError> {
        for place in places {
            let record = open(&self.view.reader.record_at(place)?.payload, &self.view.sealer);
            if let Some(write) = record.and_then(|record| told_write(record, tenant, resource)) {
                return Ok(Some(write));
            }
        }
        Ok(None)
    }

    /// A record as it is stored, by its number; `None` where it is not there any more, or not yet.
    pub(super) fn stored(&self, seq: u64) -> Result<Option<Vec<u8>>, FindError> {
        let behind = self.view.segments.partition_point(|segment| segment.before < seq);
        let Some(at) = behind.checked_sub(1) else { return Ok(None) };
        let &SegmentStart { number, before, .. } = &self.view.segments[at];
        let record = seq - before - 1;
        let hit = self.hits(at, &[record])?.into_iter().find(|hit| hit.record == record);
        let Some(Hit { offset, .. }) = hit else { return Ok(None) };
        let written = self.view.reader.record_at(Place { segment: number, offset })?;
        Ok(Some(written.payload))
    }

    /// The narrowest keys that find everything that was asked for.
    fn keys(&self, question: &Question) -> Vec<u64> {
        let Question { tenant, about: About { run, scope, operation }, .. } = question;
        match (operation, run, scope) {
            (Some(operation), ..) => vec![by_operation(&self.view.sealer, tenant, *operation)],
            (None, Some(run), _) => vec![by_run(&self.view.sealer, tenant, *run)],
            (None, None, Some(scope)) => {
                let above =
                    scope.covering_subtrees().map(|above| by_scope(&self.view.sealer, tenant, &above));
                above.chain([by_scope(&self.view.sealer, tenant, scope.as_str())]).collect()
            }
            (None, None, None) => vec![by_tenant(&self.view.sealer, tenant)],
        }
    }

    /// The records of a segment that any of the keys finds.
    fn hits(&self, at: usize, keys: &[u64]) -> Result<Vec<Hit>, FindError> {
        let View { segments, active, reader, .. } = &self.view;
        if at + 1 == segments.len() {
            return Ok(active.find(keys));
        }
        let number = segments[at].number;
        let saved = || Lookup::find_saved(reader.folder(), number, keys);
        self.saved_or_made(saved, || Ok(self.make_lookup(number)?.find(keys)))
    }

    fn make_lookup(&self, segment: u64) -> Result<Lookup, JournalError> {
        let View { reader, sealer, .. } = &self.view;
        let lookup = lookup_of(&reader.read(segment)?, sealer);
        if let Err(error) = lookup.save(reader.folder(), segment) {
            tracing::warn!(%error, segment, "what finds the journal's records can't be kept");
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

/// What a target's receipt says of a write, if it is one of this resource.
fn told_write(record: AuditRecord, tenant: &Tenant, resource: &ResourceId) -> Option<LastWrite> {
    let is_own = record.tenant.as_ref() == Some(tenant) && record.resource == Some(resource.scope());
    let AuditRecord { at, changed_fields, run, resulting_etag, .. } = record;
    let version = resulting_etag.filter(|_| is_own && record.stage == Stage::Completed)?;
    Some(LastWrite { resource: resource.clone(), at, version, changed_fields, run })
}

fn matches(question: &Question, record: &AuditRecord) -> bool {
    let About { run, scope, operation } = &question.about;
    record.tenant.as_ref() == Some(&question.tenant)
        && run.is_none_or(|run| record.run == Some(run))
        && operation.is_none_or(|operation| record.operation == Some(operation))
        && scope.as_ref().is_none_or(|scope| record::concerns(record, scope))
}

/// What finds the records of a segment.
pub(super) fn lookup_of(segment: &Segment, sealer: &Sealer) -> Lookup {
    let mut lookup = Lookup::default();
    for written in &segment.records {
        lookup.add(written.offset, keys_of(&written.payload, sealer));
    }
    lookup
}

/// What a stored record can be found by.
pub(super) fn keys_of(encoded: &[u8], sealer: &Sealer) -> Vec<u64> {
    open(encoded, sealer).map_or_else(Vec::new, |record| record::lookup_keys(&record, sealer))
}
