//! The secondary index of archived operations and jobs. It is rebuilt from the archive if lost.
use super::{
    ArchiveQuery,
    postings::{Posting, PostingsFile, SegmentId},
    stored,
};
use crate::{
    audit::{FindError, View, search::Search, view::SegmentStart},
    storage::journal::JournalError,
};
use ringfence_protocol::OperationId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

#[derive(Debug, Default)]
pub(super) struct Index {
    /// Full segments whose postings were saved, and verified by this process.
    saved: Mutex<BTreeMap<u64, SegmentId>>,
    /// Postings of the active segment.
    recent: Mutex<ActivePostings>,
}

/// The postings of the active segment, built lazily by queries.
#[derive(Debug, Default)]
struct ActivePostings {
    /// The segment number and the number of operations before it.
    segment: (u64, u64),
    through: u64,
    postings: BTreeSet<Posting>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Index {
    /// Returns the next postings of a list, ordered by operation ID.
    pub(super) fn find(
        &self,
        search: &Search,
        list: u64,
        wanted: &ArchiveQuery,
        limit: usize,
    ) -> Result<Vec<Posting>, FindError> {
        let (numbers, is_reversed) = (&wanted.numbers, wanted.filter.newest_first);
        let after = wanted.after.map(OperationId::bits);
        let id =
            if is_reversed { after.unwrap_or(u128::MAX) } else { after.map_or(0, |id| id.saturating_add(1)) };
        let from = Posting { list, id: OperationId::from_bits(id), number: 0 };
        let mut found = self.find_in_active(search, from, wanted, limit)?;
        let directory = search.view.reader.directory();
        for owner in self.ensure_saved(search)? {
            let postings = PostingsFile::open(&owner.path(directory))
                .and_then(|saved| saved.next(from, is_reversed, numbers, limit));
            let Ok(postings) = postings else {
                // The file was removed. The next query rebuilds it.
                lock(&self.saved).remove(&owner.segment);
                return Err(FindError::Rebuilding);
            };
            found.extend(postings);
        }
        found.sort_unstable();
        if is_reversed {
            found.reverse();
        }
        found.truncate(limit);
        Ok(found)
    }

    fn find_in_active(
        &self,
        search: &Search,
        from: Posting,
        wanted: &ArchiveQuery,
        limit: usize,
    ) -> Result<Vec<Posting>, FindError> {
        let view = &search.view;
        let Some(&SegmentStart { number, before, .. }) = view.segments.last() else {
            return Ok(Vec::new());
        };
        let mut recent = lock(&self.recent);
        if recent.segment != (number, before) {
            *recent =
                ActivePostings { segment: (number, before), through: before, postings: BTreeSet::new() };
        }
        while recent.through < view.chain.size() {
            let next = recent.through + 1;
            recent.postings.extend(
                stored::read(search, next)?.iter().flat_map(|record| record.postings(&view.cipher, next)),
            );
            recent.through = next;
        }
        let postings: Box<dyn Iterator<Item = &Posting>> = if wanted.filter.newest_first {
            Box::new(recent.postings.range(..from).rev())
        } else {
            Box::new(recent.postings.range(from..))
        };
        let of_list = postings.take_while(|posting| posting.list == from.list);
        Ok(of_list.filter(|posting| wanted.numbers.contains(&posting.number)).take(limit).copied().collect())
    }

    /// Returns the postings files of all full segments, building any that are missing.
    pub(super) fn ensure_saved(&self, search: &Search) -> Result<Vec<SegmentId>, FindError> {
        let view = &search.view;
        let full = &view.segments[..view.segments.len().saturating_sub(1)];
        let owners: Vec<_> = full.iter().map(|segment| segment_id(view, segment)).collect();
        let kept_from = owners.first().map_or(u64::MAX, |first| first.segment);
        lock(&self.saved).retain(|segment, _| *segment >= kept_from);
        for (at, owner) in owners.iter().enumerate() {
            if lock(&self.saved).get(&owner.segment) == Some(owner) {
                continue;
            }
            let is_saved = || owner.is_saved(view.reader.directory()).then_some(());
            search.load_or_rebuild(is_saved, || build_postings(view, at, owner))?;
            lock(&self.saved).insert(owner.segment, *owner);
        }
        Ok(owners)
    }
}

fn segment_id(view: &View, segment: &SegmentStart) -> SegmentId {
    SegmentId { journal: view.origin.file_id(), segment: segment.number, before: segment.before }
}

/// Builds and saves the postings of a segment.
fn build_postings(view: &View, at: usize, owner: &SegmentId) -> Result<(), JournalError> {
    let records = view.read_segment(at)?.records;
    let postings = records
        .iter()
        .filter_map(|written| {
            Some(stored::decrypt(&written.payload, &view.cipher)?.postings(&view.cipher, written.seq))
        })
        .flatten();
    let path = owner.path(view.reader.directory());
    owner
        .save(view.reader.directory(), postings.collect())
        .map_err(|error| JournalError::io("write", &path, error))
}
