//! Chooses the read positions of a write that has none of its own.
//!
//! The client cannot tell from which read a program has built a write, so it assumes the run's oldest. A later read may
//! be another task's, or a check whose content the program ignores. It therefore counts only after a 412, and only for
//! the retry of the rejected write. A PUT or PATCH with the rejected body may not be built on that read at all, so the
//! guard also gets the position behind that body, and compares the columns.
use super::{
    actions::{Actions, at_and_above},
    header::{
        DirectRead, FOREIGN, MAX_DIRECT_READS, PositionHeader, Saved, epoch_of, keep_oldest,
        may_be_of_one_database,
    },
    invocation::{Final, InvocationReads},
    location::Location,
    ordered::Ordered,
    rejection::Rejection,
};
use ringfence_protocol::{ErrorCode, ReadPositions};
use std::collections::{BTreeMap, BTreeSet};

/// A read that is evicted must be made again.
const MAX_SHOWN: usize = 10_000;
/// Stands for the method and URL of every write of the running step.
pub(super) const CURRENT_STEP: &str = "step";
const MAX_RETRIES: usize = 1_000;
const MAX_REREADS: usize = 2 * MAX_DIRECT_READS;

/// The resources that a 412 has named, each with the next direct read of it.
type Named = Ordered<Option<DirectRead>>;

/// A task. The reads that resolve its conflicts must not resolve those of another.
#[derive(Debug, Default)]
pub(super) struct Reader {
    writer: Option<String>,
    /// Whether rows can have been changed under that ID, so that another must not replace it.
    has_written: bool,
    pub(super) actions: Actions,
    /// Its latest direct read of each resource.
    latest: Ordered<DirectRead>,
    /// These count for all writes.
    rereads: Named,
    /// These count for the retry of one write, by method and URL. Other writes may be built on an earlier read result.
    retries: Ordered<Named>,
}

impl Reader {
    /// Lets the next direct read of a resource refresh it for all writes.
    pub(super) fn await_read(&mut self, resource: &str) {
        self.rereads.push(resource, None, MAX_REREADS);
    }

    pub(super) fn await_retry(&mut self, target: &str, resources: &[String]) {
        let mut named = self.retries.get(target).cloned().unwrap_or_default();
        for name in resources {
            named.push(name, None, MAX_REREADS);
        }
        self.retries.push(target, named, MAX_RETRIES);
    }

    /// Takes a read if it is awaited, and returns whether it was.
    pub(super) fn refresh(&mut self, resource: &str, read: &DirectRead) -> bool {
        self.latest.push(resource, read.clone(), MAX_SHOWN);
        let mut was_awaited = false;
        for named in self.retries.values_mut().chain([&mut self.rereads]) {
            if matches!(named.get(resource), Some(None)) {
                named.push(resource, Some(read.clone()), MAX_REREADS);
                was_awaited = true;
            }
        }
        was_awaited
    }

    /// Takes note of a success. The next write to that URL may be other work, with an earlier read result.
    pub(super) fn use_up(&mut self, target: &str) {
        self.retries.remove(target);
    }

    /// Returns those of a step's rereads that count for all writes, as they do after its replay.
    pub(super) fn shared_of(&self, rereads: &Ordered<DirectRead>) -> Ordered<DirectRead> {
        let mut shared = Ordered::default();
        for (name, _) in rereads.entries() {
            if let Some(Some(read)) = self.rereads.get(name) {
                shared.set(name, read.clone());
            }
        }
        shared
    }

    fn rereads(&self, target: &str) -> Ordered<DirectRead> {
        let retries = [CURRENT_STEP, target].into_iter().filter_map(|target| self.retries.get(target));
        let mut all = Ordered::default();
        for (name, read) in self.rereads.entries().iter().chain(retries.flat_map(Ordered::entries)) {
            if let Some(read) = read {
                all.set(name, read.clone());
            }
        }
        all
    }

    fn writer_at(&self, url: &str) -> Option<&String> {
        self.actions.writer_at(url).or(self.writer.as_ref())
    }

    fn ensure_writer(&mut self) {
        self.writer.get_or_insert_with(|| format!("{:032x}", rand::random::<u128>()));
    }
}

#[derive(Debug, Default)]
struct Service {
    epochs: BTreeSet<String>,
    /// The resources that the run has read directly, each with the position of such a read.
    shown: Ordered<String>,
}

/// The reason that the reads after a 412 have not resolved its conflict.
#[derive(Debug, Clone, Copy)]
pub(super) enum Recurrence {
    NoDirectRead,
    /// The direct read was for another task, method or URL.
    UncountedRead,
}

#[derive(Debug, Clone, Default)]
pub(super) struct PendingWrite {
    origin: String,
    url: String,
    /// The method and the URL.
    target: String,
    /// The positions at the start of the write. A later read cannot have influenced its body.
    pub(super) sent: PositionHeader,
    /// For a PUT or PATCH, its URL and the digest of its content.
    body: Option<String>,
    /// The latest reads from which that body can have been built.
    seen: Ordered<DirectRead>,
    /// The reason that its last 412 has followed an earlier one, if that is not a new change.
    pub(super) recurrence: Option<Recurrence>,
    /// The resources that the task has changed since the read behind that body.
    outdated: Vec<String>,
    is_new_writer: bool,
}

impl PendingWrite {
    /// Returns whether the write has the ID of its task.
    pub(super) const fn is_by_task(&self) -> bool {
        !self.is_new_writer
    }

    /// Adds the direct reads that a route can require. With the oldest position, they excuse nothing.
    fn show(&mut self, service: &Service, reader: &mut Reader, resources: &[String]) {
        for name in resources {
            let Some(shown) = service.shown.get(name) else { continue };
            let oldest = self.sent.general.iter().find(|it| may_be_of_one_database(shown, it));
            let oldest = oldest.map(|it| DirectRead { position: it.clone(), version: None });
            if let Some(read) = self.sent.direct.get(name).cloned().or(oldest) {
                self.sent.direct.push(name, read, usize::MAX);
            }
        }

        // A guard gives a write without an ID a new one. An ID from here would keep the cluster from seeing that every
        // attempt is rejected alike.
        if self.is_new_writer {
            return;
        }
        if self.sent.positions().any(|position| position != FOREIGN) {
            reader.ensure_writer();
        }
        self.sent.writer = reader.writer_at(&self.url).cloned();
    }
}

/// The reads of one run. An epoch names one database, so its services share their oldest position.
#[derive(Debug, Default)]
pub(super) struct RememberedReads {
    oldest: BTreeMap<String, String>,
    services: BTreeMap<String, Service>,
    /// The resource that a direct read of each URL has shown.
    resources: Ordered<String>,
    /// The PUTs and PATCHes that have got 412, each with the reads from before its first send, and its header.
    stale_bodies: Ordered<(Ordered<DirectRead>, PositionHeader)>,
    /// The resources that a 412 has named since the last success, each with the position of the next direct read.
    conflicts: Ordered<Option<String>>,
    restored_writers: BTreeSet<String>,
    has_unknown_reads: bool,
}

impl RememberedReads {
    fn add<'a>(&mut self, origin: &str, positions: impl Iterator<Item = &'a str>) -> &mut Service {
        let service = self.services.entry(origin.to_owned()).or_default();
        for position in positions {
            keep_oldest(&mut self.oldest, position);
            service.epochs.insert(epoch_of(position).to_owned());
        }
        service
    }

    pub(super) fn knows(&self, origin: &str) -> bool {
        self.services.contains_key(origin)
    }

    /// Returns the header of an invocation's write.
    pub(super) fn header_of(
        &self,
        invocation: &InvocationReads,
        origin: &str,
    ) -> (PositionHeader, Option<Final>) {
        let of_run =
            self.services.get(origin).map(|service| self.header(service, &Ordered::default()).general);
        invocation.header(&of_run.unwrap_or_default(), self.has_unknown_reads)
    }

    pub(super) fn note_read(&mut self, location: &Location, read: &PositionHeader) {
        if !read.has_positions() {
            return;
        }
        let service = self.add(&location.origin, read.positions());
        for (name, read) in read.direct.entries() {
            service.shown.push(name, read.position.clone(), MAX_SHOWN);
        }
        for (name, read) in read.direct.entries() {
            self.resources.push(&location.url(), name.clone(), MAX_SHOWN);
            if self.conflicts.get(name) == Some(&None) {
                self.conflicts.set(name, Some(read.position.clone()));
            }
        }
    }

    pub(super) fn begin(
        &self,
        method: &str,
        location: &Location,
        digest: &str,
        reader: &mut Reader,
    ) -> PendingWrite {
        let (url, is_put) = (location.url(), method == "PUT");
        let mut write = PendingWrite {
            origin: location.origin.clone(),
            target: format!("{method} {}{}", location.origin, location.path),
            is_new_writer: is_put && reader.actions.is_outdated(&url),
            url,
            ..PendingWrite::default()
        };
        reader.actions.note_write(&write.url);
        let Some(service) = self.services.get(&location.origin) else { return write };

        let rereads = reader.rereads(&write.target);
        if is_put {
            write.outdated = reader.actions.outdated_resources(&write.url, self.resources.get(&write.url));
        }
        write.sent = self.header(service, &rereads);
        if self.has_unknown_reads {
            write.sent.general = vec![FOREIGN.to_owned()];
        }
        if is_put || method == "PATCH" {
            self.note_body(&mut write, digest, rereads, reader);
        }
        write.sent.outdated.clone_from(&write.outdated);

        // The route may require a direct read of its own resource.
        let own = at_and_above(&write.url).find_map(|url| self.resources.get(url)).cloned();
        write.show(service, reader, own.as_slice());
        write
    }

    /// Adds the positions behind a body that has been rejected. A generic retry reads again, and then sends its old body.
    fn note_body(
        &self,
        write: &mut PendingWrite,
        digest: &str,
        rereads: Ordered<DirectRead>,
        reader: &Reader,
    ) {
        let (own, body) = (self.resources.get(&write.url), format!("{} {digest}", write.url));
        let seen = self.stale_bodies.get(&body);
        write.body = Some(body);
        let Some((seen, rejected)) = seen else {
            write.seen = rereads;
            if let Some((name, read)) = own.and_then(|name| Some((name, reader.latest.get(name)?))) {
                write.seen.set(name, read.clone());
            }
            return;
        };

        // Another ID could excuse the very change for which the body was rejected.
        write.is_new_writer |= rejected.writer.as_ref() != reader.writer_at(&write.url);
        for name in &rejected.outdated {
            if !write.outdated.contains(name) {
                write.outdated.push(name.clone());
            }
        }
        write.seen = seen.clone();

        for (name, reread) in rereads.entries() {
            // The body does not depend on another row that the handler changes.
            if own.is_some_and(|own| !format!("{name}/").starts_with(&format!("{own}/"))) {
                continue;
            }
            let position = match seen.get(name) {
                Some(read) if read.version.is_some() && read.version == reread.version => None,
                Some(read) => Some(&read.position),
                None => write.sent.general.iter().find(|it| may_be_of_one_database(it, &reread.position)),
            };
            if let Some(position) = position {
                write.sent.bodies.set(name, position.clone());
            }
        }
    }

    fn header(&self, service: &Service, reads: &Ordered<DirectRead>) -> PositionHeader {
        let general = service.epochs.iter().filter_map(|epoch| self.oldest.get(epoch)).cloned().collect();
        let mut direct = reads.clone();
        direct.retain(|read| service.epochs.contains(epoch_of(&read.position)));
        PositionHeader { general, direct, ..PositionHeader::default() }
    }

    /// Returns whether to resend the write, whose `sent` has then changed.
    pub(super) fn note_rejection(
        &mut self,
        reader: &mut Reader,
        write: &mut PendingWrite,
        rejection: &Rejection,
    ) -> bool {
        let Rejection { error, resources, .. } = rejection;
        if error == ErrorCode::StaleVersion.as_str() {
            write.recurrence = resources.iter().find_map(|name| self.recurrence(reader, write, name));
            resources.iter().for_each(|name| self.conflicts.push(name, None, MAX_REREADS));
            reader.await_retry(&write.target, resources);
            if let Some(body) = &write.body {
                self.stale_bodies.push(body, (write.seen.clone(), write.sent.clone()), MAX_SHOWN);
            }
        }
        if error != ErrorCode::PreconditionRequired.as_str() || write.sent.general.is_empty() {
            return false;
        }
        let Some(service) = self.services.get(&write.origin) else { return false };

        let before = write.sent.to_string();
        write.show(service, reader, resources);
        write.sent.to_string() != before
    }

    fn recurrence(&self, reader: &Reader, write: &PendingWrite, resource: &str) -> Option<Recurrence> {
        let awaited = reader.retries.get(&write.target).and_then(|named| named.get(resource));
        let sent = write.sent.direct.get(resource).map(|read| &read.position);
        match (awaited, self.conflicts.get(resource).and_then(Option::as_ref)) {
            (Some(None), None) => Some(Recurrence::NoDirectRead),
            (None | Some(None), Some(reread)) if sent < Some(reread) => Some(Recurrence::UncountedRead),
            _ => None,
        }
    }

    pub(super) fn note_success(
        &mut self,
        reader: &mut Reader,
        write: &PendingWrite,
        received: &PositionHeader,
        is_replay: bool,
    ) {
        reader.use_up(&write.target);
        self.conflicts = Ordered::default();
        if let Some(body) = &write.body {
            self.stale_bodies.remove(body);
        }
        if write.is_new_writer && !is_replay && reader.actions.is_outdated(&write.url) {
            reader.actions.note_save(&write.url, received.writer.as_deref());
        }
        self.note_written(&write.origin, reader, &write.sent, received, is_replay || write.is_new_writer);
    }

    /// The response to a create shows the new row, so it counts as a read. `is_anothers` is whether its writer ID can be
    /// that of other work, as in a replay.
    pub(super) fn note_written(
        &mut self,
        origin: &str,
        reader: &mut Reader,
        sent: &PositionHeader,
        received: &PositionHeader,
        is_anothers: bool,
    ) {
        if received.general.is_empty() {
            return;
        }
        // For a database from which the write had a position, the response only repeats that.
        let is_known = self.knows(origin);
        let repeated: BTreeSet<_> = sent.positions().map(ReadPositions::database_of).collect();
        let positions = received.general.iter().map(String::as_str);
        self.add(
            origin,
            positions.filter(|it| !(is_known && repeated.contains(ReadPositions::database_of(it)))),
        );

        if !is_anothers && reader.writer.is_none() {
            reader.writer.clone_from(&received.writer);
        }
        reader.has_written |= !is_anothers;
    }

    /// Continues from the first send of a step's own write, as if its response had not been lost.
    ///
    /// With its position, another writer's edit since then conflicts. With its ID, the write itself does not.
    pub(super) fn adopt(&mut self, origin: &str, reader: &mut Reader, received: &PositionHeader) {
        if received.general.is_empty() {
            return;
        }
        self.add(origin, received.general.iter().map(String::as_str));

        // Two tasks with one ID would not conflict with each other.
        if let Some(id) = &received.writer
            && !reader.has_written
            && self.restored_writers.insert(id.clone())
        {
            (reader.writer, reader.has_written) = (Some(id.clone()), true);
        }
    }

    /// Returns the headers on which a step's result can be based. `rereads` has the step's rereads.
    pub(super) fn save(&self, reader: &mut Reader, rereads: &Ordered<DirectRead>) -> Saved {
        let mut saved = Saved::new();
        for (origin, service) in &self.services {
            reader.ensure_writer();
            let header = PositionHeader { writer: reader.writer.clone(), ..self.header(service, rereads) };
            saved.insert(origin.clone(), header.to_string());
        }
        saved
    }

    /// Continues from a replayed result. Without `saved`, its reads can be of any age.
    pub(super) fn restore(&mut self, reader: &mut Reader, saved: Option<&Saved>) {
        self.has_unknown_reads |= saved.is_none();
        for (origin, text) in saved.into_iter().flatten() {
            let header = PositionHeader::parse(text);
            if header.general.is_empty() {
                continue;
            }
            self.add(origin, header.general.iter().map(String::as_str));

            for (name, read) in header.direct.entries() {
                let known = reader.rereads.get(name).and_then(Option::as_ref);
                if known.is_none_or(|known| read.position >= known.position) {
                    reader.rereads.push(name, Some(read.clone()), MAX_REREADS);
                }
            }
            // Two tasks with one ID would not conflict with each other.
            if reader.writer.is_none() {
                reader.writer = header.writer.filter(|id| self.restored_writers.insert(id.clone()));
                reader.has_written = reader.writer.is_some();
            }
        }
    }
}
