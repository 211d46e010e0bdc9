//! A journal that has begun: its chain, its files, and what finds its records.
mod archived;
mod leaving;
mod retention;
mod trail;

use super::{
    journal::{JournalConfig, Keep, Shared},
    point::Point,
    record::{self, Applied},
    search::{Repairs, keys_of, lookup_of},
    view::{SegmentStart, View},
};
use crate::{
    storage::{
        durable,
        journal::{Appender, Folder, JournalError, Lookup, Place, Segment},
    },
    telemetry::Recorded,
};
use leaving::Leaving;
use ringfence_audit::{Body, Chain, Link, Origin, Sealer, chain::claims, record::encode};
use ringfence_core::{Command, Request};
use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering},
};
use trail::Trail;

pub(super) struct Open {
    folder: Folder,
    /// What a restart goes on from. The segment that it names must stay, and all that follow.
    settled: Point,
    /// The entry of the log that the last record came from. An entry may have many, and not all of them yet.
    entry: u64,
    /// Where the records end of the last entry that has all of them.
    whole: Option<Place>,
    sealer: Arc<Sealer>,
    chain: Chain,
    files: Appender,
    segments: Arc<Vec<SegmentStart>>,
    /// Not among them any more, and still on the disk, the oldest first.
    leaving: VecDeque<Leaving>,
    lookup: Arc<Lookup>,
    /// What was added since the lookup was last brought up to date.
    added: Vec<(u64, Vec<u64>)>,
    trail: Trail,
    /// The segments that were written to at the last two snapshots of the state. A node that is given one of these needs what precedes
    /// it: to know where in the journal it is, it needs a record of that state at least.
    marked: [u64; 2],
    /// For how long records are kept.
    keep: Option<Keep>,
    /// The oldest segment, once it was looked through, and until when a retention class keeps it, in Unix milliseconds.
    held: Option<(u64, u64)>,
    /// How many operations of an archive are forgotten.
    forgotten: u64,
    repairs: Arc<Repairs>,
    recorded: Recorded,
}

impl Open {
    /// A new journal. Whatever was in the folder goes.
    pub(super) fn begin(
        folder: &Folder,
        config: &JournalConfig,
        origin: Origin,
    ) -> Result<Self, JournalError> {
        let (path, beginning) = (folder.path(), Point::beginning(origin, 0));
        durable::create_folder(path).map_err(|error| JournalError::io("create", path, error))?;
        // First of all: a restart must not look for what is about to go.
        beginning.save(path)?;
        Self::resume(folder, config, beginning)
    }

    /// Goes on from a point that is durable. What comes behind it in the files is written again.
    pub(super) fn resume(
        folder: &Folder,
        config: &JournalConfig,
        point: Point,
    ) -> Result<Self, JournalError> {
        let Point { origin, log_index, place } = point;
        let files = Appender::open(folder, origin.file_id(), place)?;
        let mut open = Self {
            folder: folder.clone(),
            settled: point,
            entry: log_index,
            whole: place,
            sealer: Arc::new(Sealer::new(&config.key, &origin)),
            chain: Chain::new(&origin),
            segments: Arc::new(View::find_segments(&files.reader())?),
            leaving: VecDeque::new(),
            files,
            lookup: Arc::default(),
            added: Vec::new(),
            trail: Trail::default(),
            marked: [0; 2],
            keep: config.keep,
            held: None,
            forgotten: 0,
            repairs: Arc::default(),
            recorded: Recorded::default(),
        };
        if let Some(place) = place {
            open.replay(place)?;
        }
        Ok(open)
    }

    /// Reads the segment that is gone on with.
    fn replay(&mut self, place: Place) -> Result<(), JournalError> {
        let reader = self.files.reader();
        let last = reader.read_to(place)?;
        self.retrace(place.segment, &last)?;
        // Where heads were behind, milestones in the segments before it still wait for theirs.
        let behind = self.segments.windows(2).filter(|pair| pair[1].before > self.chain.covered());
        let behind: Vec<_> = behind.map(|pair| pair[0].number).collect();
        if self.chain.signed().is_some() && !behind.is_empty() {
            self.trail = Trail::default();
            behind.into_iter().try_for_each(|number| self.retrace(number, &reader.read(number)?))?;
            self.retrace(place.segment, &last)?;
        }
        self.lookup = Arc::new(lookup_of(&last, &self.sealer));
        Ok(())
    }

    /// Has the chain go through a segment once more.
    fn retrace(&mut self, number: u64, segment: &Segment) -> Result<(), JournalError> {
        let unreadable = || {
            JournalError::contradiction(self.folder.path(), number, "records that don't follow each other")
        };
        self.chain = Chain::from_bytes(&segment.beginning).ok_or_else(unreadable)?;
        for written in &segment.records {
            let link = self.chain.read_next(&written.payload).map_err(|_| unreadable())?;
            self.chain.add(&link, &written.payload);
            self.trail.follow(&self.settled.origin, &self.chain, &link);
        }
        Ok(())
    }

    pub(super) const fn origin(&self) -> Origin {
        self.settled.origin
    }

    /// How many records there are.
    pub(super) const fn size(&self) -> u64 {
        self.chain.size()
    }

    /// How many of them no signed head covers.
    pub(super) const fn uncovered(&self) -> u64 {
        self.chain.uncovered()
    }

    /// How many a signed head covers.
    pub(super) const fn covered(&self) -> u64 {
        self.chain.covered()
    }

    /// Whether there is a milestone without a head.
    pub(super) fn is_head_due(&self) -> bool {
        !self.trail.milestones.is_empty()
    }

    /// Whether segments have become full that a restart would write again.
    pub(super) fn has_full_segments(&self) -> bool {
        let of = |place: Option<Place>| place.map_or(0, |place| place.segment);
        of(self.settled.place) < of(self.files.place())
    }

    /// Records what an entry was and gave.
    pub(super) fn record(
        &mut self,
        shared: &Shared,
        command: Command,
        applied: Applied,
    ) -> Result<(), JournalError> {
        let log_index = applied.log_index;
        if let Request::JournalHead(signed) = command.request {
            self.compare(shared, &signed);
            let link = self.chain.next(|_, _| Body::Head(signed));
            self.add(shared, log_index, &link, &link.encode(), Vec::new())?;
            self.note_whole();
            return Ok(());
        }
        for record in record::records(command, applied, &self.sealer) {
            self.recorded.count(&record);
            let plain = encode(&record);
            let body = if record::changes_configuration(&record) { Body::Setting } else { Body::Sealed };
            let link = self.chain.next(|seq, prev| body(self.sealer.seal(seq, prev, &plain)));
            let keys = record::lookup_keys(&record, &self.sealer);
            self.add(shared, log_index, &link, &link.encode(), keys)?;
        }
        self.note_whole();
        Ok(())
    }

    /// Everything up to the last entry is there, with all its records.
    pub(super) fn note_whole(&mut self) {
        self.whole = self.files.place();
    }

    /// The entry that the last record came from. Those before it have all their records.
    pub(super) const fn entry(&self) -> u64 {
        self.entry
    }

    /// Adds a record as another node has it; gives back whether it follows the last one.
    pub(super) fn add_encoded(
        &mut self,
        shared: &Shared,
        log_index: u64,
        encoded: &[u8],
    ) -> Result<bool, JournalError> {
        let Ok(link) = self.chain.read_next(encoded) else { return Ok(false) };
        if log_index > self.entry {
            self.note_whole();
        }
        let keys = keys_of(encoded, &self.sealer);
        self.add(shared, log_index, &link, encoded, keys).map(|()| true)
    }

    /// Adds a record, in the next segment if this one is full.
    fn add(
        &mut self,
        shared: &Shared,
        log_index: u64,
        link: &Link,
        encoded: &[u8],
        keys: Vec<u64>,
    ) -> Result<(), JournalError> {
        if !self.files.has_room_for(encoded.len()) {
            let beginning = self.chain.to_bytes();
            shared.once_there_is_space(|| self.files.begin(&beginning, encoded.len()))?;
            self.keep_lookup();
            self.note_segment();
        }
        self.entry = log_index;
        let place = self.files.add(log_index, link.seq, encoded);
        self.chain.add(link, encoded);
        self.trail.follow(&self.settled.origin, &self.chain, link);
        self.added.push((place.offset, keys));
        Ok(())
    }

    /// Begins as another node's journal does. Whatever was there can't be gone on with, and goes.
    pub(super) fn begin_as(
        &mut self,
        shared: &Shared,
        number: u64,
        beginning: &[u8],
        payload_len: usize,
    ) -> Result<bool, JournalError> {
        let Some(chain) = Chain::from_bytes(beginning) else { return Ok(false) };
        // First of all: a restart must not look for what is about to go.
        self.save(shared, Point::beginning(self.origin(), 0))?;
        let (folder, id) = (&self.folder, self.settled.origin.file_id());
        self.files = shared.once_there_is_space(|| Appender::open(folder, id, None))?;
        shared.once_there_is_space(|| self.files.begin_at(number, beginning, payload_len))?;
        self.chain = chain;
        (self.segments, self.added) = (Arc::default(), Vec::new());
        self.leaving.clear();
        (self.trail, self.held) = (Trail::default(), None);
        self.note_segment();
        self.note_whole();
        Ok(true)
    }

    fn note_segment(&mut self) {
        let number = self.files.place().map_or(0, |place| place.segment);
        Arc::make_mut(&mut self.segments).push(SegmentStart::of(number, &self.chain));
        self.lookup = Arc::default();
    }

    /// Keeps what finds the records of a segment that is full.
    fn keep_lookup(&mut self) {
        self.look_up_added();
        if let Some(full) = self.segments.last()
            && let Err(error) = self.lookup.save(self.folder.path(), full.number)
        {
            // It is made again when it is needed.
            tracing::warn!(%error, segment = full.number, "what finds the journal's records can't be kept");
        }
    }

    fn look_up_added(&mut self) {
        if self.added.is_empty() {
            return;
        }
        // Readers that have the old one keep it: then it is copied, at most once a turn.
        let lookup = Arc::make_mut(&mut self.lookup);
        for (offset, keys) in self.added.drain(..) {
            lookup.add(offset, keys);
        }
    }

    /// Writes what was added, for readers to see.
    pub(super) fn write(&mut self) -> Result<(), JournalError> {
        self.files.write()
    }

    /// Makes all records durable, and a restart go on from the last whole entry. `log_index` is how far the journal has
    /// everything.
    pub(super) fn settle(&mut self, shared: &Shared, log_index: u64) -> Result<(), JournalError> {
        self.files.sync()?;
        let point = Point { log_index, place: self.whole, origin: self.origin() };
        if point != self.settled {
            self.save(shared, point)?;
        }
        self.forget_old();
        self.forget_archived();
        Ok(())
    }

    /// A snapshot of the state is about to be written.
    pub(super) fn mark(&mut self) {
        let now = self.files.place().map_or(0, |place| place.segment);
        self.marked = [self.marked[1], now];
    }

    /// Whether nobody needs a segment any more to go on from a snapshot, this node after a restart included.
    fn is_done_with(&self, number: u64) -> bool {
        number + 1 < self.marked[0] && self.settled.place.is_some_and(|place| number < place.segment)
    }

    fn save(&mut self, shared: &Shared, point: Point) -> Result<(), JournalError> {
        shared.once_there_is_space(|| point.save(self.folder.path()))?;
        self.settled = point;
        Ok(())
    }

    /// Whether the records that it goes on from open with the key that it has.
    pub(super) fn has_its_key(&self) -> bool {
        let sealed = (0..self.lookup.records()).rev().filter_map(|record| {
            let (segment, offset) = (self.segments.last()?.number, self.lookup.offset(record)?);
            let written = self.files.reader().record_at(Place { segment, offset }).ok()?;
            let Link { seq, prev, body } = Link::decode(&written.payload)?;
            let (Body::Sealed(sealed) | Body::Setting(sealed) | Body::Operation(sealed)) = body else {
                return None;
            };
            Some(self.sealer.open(seq, &prev, &sealed).is_some())
        });
        sealed.take(1).all(|opens| opens)
    }

    /// Holds a head that the leader has signed against this node's own records.
    fn compare(&self, shared: &Shared, signed: &str) {
        let Some(claims) = claims(signed) else { return };
        let Some(differs) = self.trail.agrees_with(&self.chain, &claims).map(|agrees| !agrees) else {
            return;
        };
        if differs {
            tracing::error!(
                size = claims.size,
                "this node's audit journal is not the leader's: it is shown to nobody. Stop the node, move its folder `audit` aside, and start it: it fetches the journal from the others"
            );
        }
        shared.differs.store(differs, Ordering::Relaxed);
        // Last: whoever is woken by the metric finds the reason in the log.
        metrics::gauge!("ringfence_audit_differs").set(f64::from(u8::from(differs)));
    }

    /// What is needed to read all of it, up to a position in the log.
    pub(super) fn view(&mut self, log_index: u64) -> View {
        self.look_up_added();
        View {
            origin: self.origin(),
            reader: self.files.reader(),
            sealer: Arc::clone(&self.sealer),
            segments: Arc::clone(&self.segments),
            active: Arc::clone(&self.lookup),
            end: self.files.place(),
            log_index,
            chain: self.chain.clone(),
            milestones: Arc::clone(&self.trail.milestones),
            repairs: Arc::clone(&self.repairs),
        }
    }
}
