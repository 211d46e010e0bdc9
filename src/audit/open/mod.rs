//! The writer's state for an open journal: hash chain, segment files and index.
mod archived;
mod chain_history;
mod retention;
mod retired;

use super::{
    checkpoint::JournalCheckpoint,
    journal::{JournalConfig, Shared},
    record::{self, AppliedEntry, keys::IndexKeys},
    search::{IndexRebuilds, build_index, index_record, keys_of},
    segments::SegmentReader,
    view::{SegmentStart, View},
};
use crate::{
    config::JournalRetention,
    storage::{
        durable,
        journal::{Appender, JournalDirectory, JournalError, JournalPosition, Segment, SegmentIndex},
    },
    telemetry::AuditCounters,
};
use chain_history::ChainHistory;
use retired::RetiredSegment;
use ringfence_audit::{Body, Chain, Link, Origin, RecordCipher, chain::claims, record::encode_into};
use ringfence_core::{Command, Request};
use ringfence_protocol::api::AuditRecord;
use std::{
    collections::VecDeque,
    mem,
    sync::{Arc, atomic::Ordering},
};

pub(super) struct OpenJournal {
    directory: JournalDirectory,
    /// The checkpoint that a restart resumes from. Its segment and all later ones must be retained.
    settled: JournalCheckpoint,
    /// Log index of the last record. An entry can produce several records, and some may still be missing.
    entry: u64,
    /// End position of the last completely recorded entry.
    whole: Option<JournalPosition>,
    cipher: Arc<RecordCipher>,
    chain: Chain,
    files: Appender,
    segments: Arc<Vec<SegmentStart>>,
    /// Segments hidden from new readers but not yet deleted, oldest first.
    leaving: VecDeque<RetiredSegment>,
    lookup: Arc<SegmentIndex>,
    /// Offsets and keys of records that are not yet indexed.
    added: Vec<(u64, IndexKeys)>,
    trail: ChainHistory,
    /// The segments that were active at the last two snapshots. A peer that installs one of these snapshots
    /// needs at least one record from before it to find its position in the journal.
    noted: [u64; 2],
    /// The retention limits.
    keep: Option<JournalRetention>,
    /// The oldest segment, once scanned, and its retention class deadline in Unix milliseconds.
    held: Option<(u64, u64)>,
    /// Number of archived operations whose retention has expired.
    forgotten: u64,
    repairs: Arc<IndexRebuilds>,
    recorded: AuditCounters,
    buffers: RecordBuffers,
}

/// Memory for each stage of a record, which is reused from one entry to the next.
#[derive(Default)]
struct RecordBuffers {
    records: Vec<AuditRecord>,
    plaintext: Vec<u8>,
    ciphertext: Vec<u8>,
    encoded: Vec<u8>,
}

/// Number of records whose memory is kept. A mass expiry has thousands in one entry.
const MAX_BUFFERED_RECORDS: usize = 64;

impl OpenJournal {
    /// Creates a journal, discarding any existing one in the directory.
    pub(super) fn create(
        directory: &JournalDirectory,
        config: &JournalConfig,
        origin: Origin,
    ) -> Result<Self, JournalError> {
        let (path, beginning) = (directory.path(), JournalCheckpoint::empty(origin, 0));
        durable::create_directory(path).map_err(|error| JournalError::io("create", path, error))?;
        // Reset the checkpoint first, so that a restart does not look for deleted segments.
        beginning.save(path)?;
        Self::resume(directory, config, beginning)
    }

    /// Resumes from a checkpoint. Records after it are discarded and written again.
    pub(super) fn resume(
        directory: &JournalDirectory,
        config: &JournalConfig,
        point: JournalCheckpoint,
    ) -> Result<Self, JournalError> {
        let JournalCheckpoint { origin, log_index, place, first_segment } = point;
        let files = Appender::open(directory, origin.file_id(), place)?;
        let cipher = Arc::new(RecordCipher::new(&config.key, &origin));
        let reader = SegmentReader::new(files.reader(), Arc::clone(&cipher));
        let mut open = Self {
            directory: directory.clone(),
            settled: point,
            entry: log_index,
            whole: place,
            cipher,
            chain: Chain::new(&origin),
            segments: Arc::new(View::find_segments(&reader, u64::MAX)?),
            leaving: VecDeque::new(),
            files,
            lookup: Arc::default(),
            added: Vec::new(),
            trail: ChainHistory::default(),
            noted: [0; 2],
            keep: config.keep,
            held: None,
            forgotten: 0,
            repairs: Arc::default(),
            recorded: AuditCounters::default(),
            buffers: RecordBuffers::default(),
        };
        if let Some(place) = place {
            let numbers = open.segments.iter().map(|segment| segment.number);
            let first = first_segment.into_iter().chain(numbers).min().unwrap_or(place.segment);
            (first..place.segment).try_for_each(|number| reader.check_full(number))?;
            open.replay(place)?;
        }
        Ok(open)
    }

    /// Restores the in-memory state from the active segment.
    fn replay(&mut self, place: JournalPosition) -> Result<(), JournalError> {
        let reader = self.reader();
        let last = reader.read_to(place)?;
        self.replay_segment(place.segment, &last)?;
        // If signing was lagging, earlier segments can contain milestones that still need a tree head.
        let behind = self.segments.windows(2).filter(|pair| pair[1].before > self.chain.covered());
        let behind: Vec<_> = behind.map(|pair| pair[0].number).collect();
        if self.chain.signed().is_some() && !behind.is_empty() {
            self.trail = ChainHistory::default();
            behind.into_iter().try_for_each(|number| self.replay_segment(number, &reader.read(number)?))?;
            self.replay_segment(place.segment, &last)?;
        }
        self.lookup = Arc::new(build_index(&last, &self.cipher));
        Ok(())
    }

    /// Replays a segment into the chain.
    fn replay_segment(&mut self, number: u64, segment: &Segment) -> Result<(), JournalError> {
        let unreadable =
            || JournalError::inconsistent(self.directory.path(), number, "the hash chain is broken");
        self.chain = Chain::from_bytes(&segment.beginning).ok_or_else(unreadable)?;
        for written in &segment.records {
            let link = self.chain.read_next(&written.payload).map_err(|_| unreadable())?;
            self.chain.add(&link, &written.payload);
            self.trail.observe(&self.settled.origin, &self.chain, &link);
        }
        Ok(())
    }

    fn reader(&self) -> SegmentReader {
        SegmentReader::new(self.files.reader(), Arc::clone(&self.cipher))
    }

    /// Returns the segment at which a restart resumes, or 0.
    pub(super) fn settled_segment(&self) -> u64 {
        self.settled.place.map_or(0, |place| place.segment)
    }

    pub(super) const fn origin(&self) -> Origin {
        self.settled.origin
    }

    /// Returns the number of records.
    pub(super) const fn size(&self) -> u64 {
        self.chain.size()
    }

    /// Returns the number of records not covered by a signed tree head.
    pub(super) const fn uncovered(&self) -> u64 {
        self.chain.uncovered()
    }

    /// Returns the number of records covered by a signed tree head.
    pub(super) const fn covered(&self) -> u64 {
        self.chain.covered()
    }

    /// Returns whether a milestone still needs a tree head.
    pub(super) fn is_head_due(&self) -> bool {
        !self.trail.milestones.is_empty()
    }

    /// Returns whether a new segment was started since the last checkpoint.
    pub(super) fn has_full_segments(&self) -> bool {
        self.settled_segment() < self.files.position().map_or(0, |place| place.segment)
    }

    /// Appends the records for an applied entry.
    pub(super) fn record(
        &mut self,
        shared: &Shared,
        command: Command,
        applied: AppliedEntry,
    ) -> Result<(), JournalError> {
        let log_index = applied.log_index;
        if let Request::JournalHead(signed) = command.request {
            self.check_tree_head(shared, &signed);
            let link = self.chain.next(|_, _| Body::Head(signed));
            self.add(shared, log_index, &link, &link.encode(), IndexKeys::new())?;
            self.complete_entry();
            return Ok(());
        }

        let mut buffers = mem::take(&mut self.buffers);
        for (record, cause) in record::records(command, applied, &self.cipher, &mut buffers.records) {
            self.recorded.count(&record);
            encode_into(&record, cause.as_ref(), &mut buffers.plaintext);
            let body = if record::changes_configuration(&record) { Body::Setting } else { Body::Sealed };
            let link = self.chain.next(|seq, prev| {
                self.cipher.encrypt_into(seq, prev, &buffers.plaintext, &mut buffers.ciphertext);
                body(mem::take(&mut buffers.ciphertext))
            });
            link.encode_into(&mut buffers.encoded);
            let keys = record::keys::lookup_keys(&record, &self.cipher);
            self.add(shared, log_index, &link, &buffers.encoded, keys)?;
            if let Body::Setting(ciphertext) | Body::Sealed(ciphertext) = link.body {
                buffers.ciphertext = ciphertext;
            }
        }
        buffers.records.shrink_to(MAX_BUFFERED_RECORDS);
        self.buffers = buffers;

        self.complete_entry();
        Ok(())
    }

    /// Notes that all entries so far are completely recorded.
    pub(super) fn complete_entry(&mut self) {
        self.whole = self.files.position();
    }

    /// Returns the log index of the last record. All earlier entries are completely recorded.
    pub(super) const fn last_log_index(&self) -> u64 {
        self.entry
    }

    /// Appends a record fetched from a peer. Returns `false` if it does not extend the chain.
    pub(super) fn add_encoded(
        &mut self,
        shared: &Shared,
        log_index: u64,
        encoded: &[u8],
    ) -> Result<bool, JournalError> {
        let Ok(link) = self.chain.read_next(encoded) else { return Ok(false) };
        if log_index > self.entry {
            self.complete_entry();
        }
        let keys = keys_of(encoded, &self.cipher);
        self.add(shared, log_index, &link, encoded, keys).map(|()| true)
    }

    /// Appends a record, starting a new segment if the active one is full.
    fn add(
        &mut self,
        shared: &Shared,
        log_index: u64,
        link: &Link,
        encoded: &[u8],
        keys: IndexKeys,
    ) -> Result<(), JournalError> {
        if !self.files.has_room_for(encoded.len()) {
            let beginning = self.chain.to_bytes();
            shared.retry_while_disk_full(|| self.files.start_segment(&beginning, encoded.len()))?;
            self.save_index();
            self.register_segment();
        }
        self.entry = log_index;
        let place = self.files.add(log_index, link.seq, encoded);
        self.chain.add(link, encoded);
        self.trail.observe(&self.settled.origin, &self.chain, link);
        self.added.push((place.offset, keys));
        Ok(())
    }

    /// Restarts the journal from a peer's segment preamble, discarding the local records, which cannot be
    /// continued.
    pub(super) fn restart_from(
        &mut self,
        shared: &Shared,
        number: u64,
        beginning: &[u8],
        payload_len: usize,
    ) -> Result<bool, JournalError> {
        let Some(chain) = Chain::from_bytes(beginning) else { return Ok(false) };
        shared.cancel_compression();
        // Reset the checkpoint first, so that a restart does not look for deleted segments.
        self.save(shared, JournalCheckpoint::empty(self.origin(), 0))?;
        let (directory, id) = (&self.directory, self.settled.origin.file_id());
        self.files = shared.retry_while_disk_full(|| Appender::open(directory, id, None))?;
        shared.retry_while_disk_full(|| self.files.start_segment_at(number, beginning, payload_len))?;
        self.chain = chain;
        (self.segments, self.added) = (Arc::default(), Vec::new());
        self.leaving.clear();
        (self.trail, self.held) = (ChainHistory::default(), None);
        self.register_segment();
        self.complete_entry();
        Ok(true)
    }

    fn register_segment(&mut self) {
        let number = self.files.position().map_or(0, |place| place.segment);
        Arc::make_mut(&mut self.segments).push(SegmentStart::of(number, &self.chain));
        self.lookup = Arc::default();
    }

    /// Saves the index of a full segment.
    fn save_index(&mut self) {
        self.index_pending();
        if let Some(full) = self.segments.last()
            && let Err(error) = self.lookup.save(self.directory.path(), full.number)
        {
            // The index is rebuilt on demand.
            tracing::warn!(%error, segment = full.number, "failed to save a journal index; the next query will rebuild it");
        }
    }

    fn index_pending(&mut self) {
        if self.added.is_empty() {
            return;
        }
        // Copies the index if a reader still holds it, at most once per batch.
        let lookup = Arc::make_mut(&mut self.lookup);
        for (offset, keys) in self.added.drain(..) {
            index_record(lookup, offset, keys);
        }
    }

    /// Writes the buffered records so that readers can see them.
    pub(super) fn write(&mut self) -> Result<(), JournalError> {
        self.files.write()
    }

    /// Syncs all records and saves a checkpoint at the last complete entry. The journal must be complete up
    /// to `log_index`.
    pub(super) fn checkpoint(&mut self, shared: &Shared, log_index: u64) -> Result<(), JournalError> {
        self.files.sync()?;
        self.save_position(shared, log_index)?;
        self.expire_segments();
        self.expire_archived();
        // A restart must not look for the segments that are deleted next.
        self.save_position(shared, log_index)?;
        Ok(())
    }

    /// Records the active segment before a snapshot is written.
    pub(super) fn record_snapshot(&mut self) {
        let now = self.files.position().map_or(0, |place| place.segment);
        self.noted = [self.noted[1], now];
    }

    /// Returns whether a segment is no longer needed to resume from a snapshot, either by a peer or after a
    /// restart.
    fn is_unneeded_for_recovery(&self, number: u64) -> bool {
        number + 1 < self.noted[0] && self.settled.place.is_some_and(|place| number < place.segment)
    }

    fn save_position(&mut self, shared: &Shared, log_index: u64) -> Result<(), JournalError> {
        let first_segment = self.whole.and(self.segments.first().map(|segment| segment.number));
        let point = JournalCheckpoint { origin: self.origin(), log_index, place: self.whole, first_segment };
        if point == self.settled { Ok(()) } else { self.save(shared, point) }
    }

    fn save(&mut self, shared: &Shared, point: JournalCheckpoint) -> Result<(), JournalError> {
        shared.retry_while_disk_full(|| point.save(self.directory.path()))?;
        self.settled = point;
        Ok(())
    }

    /// Returns whether the configured key decrypts the last encrypted record in the active segment.
    pub(super) fn key_matches(&self) -> bool {
        let sealed = (0..self.lookup.records()).rev().filter_map(|record| {
            let (segment, offset) = (self.segments.last()?.number, self.lookup.offset(record)?);
            let written = self.files.reader().record_at(JournalPosition { segment, offset }).ok()?;
            super::key_check::decrypts(&self.cipher, &written.payload)
        });
        sealed.take(1).all(|opens| opens)
    }

    /// Compares a tree head signed by the leader with the local records.
    fn check_tree_head(&self, shared: &Shared, signed: &str) {
        let Some(claims) = claims(signed) else { return };
        let Some(differs) = self.trail.agrees_with(&self.chain, &claims).map(|agrees| !agrees) else {
            return;
        };
        if differs {
            tracing::error!(
                size = claims.size,
                "this node's audit journal has diverged from the leader's and will not be served; \
                 stop the node, move its `audit` directory aside, and restart it to fetch the \
                 journal from its peers"
            );
        }
        shared.differs.store(differs, Ordering::Relaxed);
        // Update the metric last, so that the cause is logged before an alert fires.
        metrics::gauge!("ringfence_audit_differs").set(f64::from(u8::from(differs)));
    }

    /// Returns a read view that is complete up to `log_index`.
    pub(super) fn view(&mut self, log_index: u64) -> View {
        self.index_pending();
        View {
            origin: self.origin(),
            reader: self.reader(),
            cipher: Arc::clone(&self.cipher),
            segments: Arc::clone(&self.segments),
            active: Arc::clone(&self.lookup),
            end: self.files.position(),
            log_index,
            chain: self.chain.clone(),
            milestones: Arc::clone(&self.trail.milestones),
            repairs: Arc::clone(&self.repairs),
        }
    }
}
