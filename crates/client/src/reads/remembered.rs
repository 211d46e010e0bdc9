//! Chooses the read positions of a write that has none of its own.
//!
//! The client cannot tell from which read a program has built a write, so it assumes the run's oldest. A later read may
//! be another task's, or a check whose content the program ignores. It therefore counts only after a 412, and only for
//! the retry of the rejected write.
use super::{
    Location, Rejection, Saved,
    header::{DirectRead, FOREIGN, MAX_DIRECT_READS, PositionHeader, epoch_of, keep_oldest},
    ordered::Ordered,
};
use ringfence_protocol::ErrorCode;
use std::collections::{BTreeMap, BTreeSet};

/// A read that is evicted must be made again.
const MAX_SHOWN: usize = 10_000;
/// Stands for the method and URL of every write of the running step.
pub(super) const CURRENT_STEP: &str = "step";
const MAX_RETRIES: usize = 1_000;
const MAX_RENEWED: usize = 2 * MAX_DIRECT_READS;

/// The resources that a 412 has named, each with the next direct read of it.
type Named = Ordered<Option<DirectRead>>;

/// A task. The reads that resolve its conflicts must not resolve those of another.
#[derive(Debug, Default)]
pub(super) struct Reader {
    writer: Option<String>,
    /// These count for all writes.
    renewed: Named,
    /// These count for the retry of one write, by method and URL. Other writes may be built on an earlier copy.
    retries: Ordered<Named>,
}

impl Reader {
    /// Lets the next direct read of a resource renew it for all writes.
    pub(super) fn await_read(&mut self, resource: &str) {
        self.renewed.push(resource, None, MAX_RENEWED);
    }

    pub(super) fn await_retry(&mut self, target: &str, resources: &[String]) {
        let mut named = self.retries.get(target).cloned().unwrap_or_default();
        for name in resources {
            named.push(name, None, MAX_RENEWED);
        }
        self.retries.push(target, named, MAX_RETRIES);
    }

    /// Takes a read if it is awaited, and returns whether it was.
    pub(super) fn renew(&mut self, resource: &str, read: &DirectRead) -> bool {
        let mut was_awaited = false;
        for named in self.retries.values_mut().chain([&mut self.renewed]) {
            if matches!(named.get(resource), Some(None)) {
                named.push(resource, Some(read.clone()), MAX_RENEWED);
                was_awaited = true;
            }
        }
        was_awaited
    }

    /// Takes note of a success. The next write to that URL may be other work, with an earlier copy.
    pub(super) fn use_up(&mut self, target: &str) {
        self.retries.remove(target);
    }

    /// Returns those of a step's renewals that count for all writes, as they do after its replay.
    pub(super) fn shared_of(&self, renewed: &Ordered<DirectRead>) -> Ordered<DirectRead> {
        let mut shared = Ordered::default();
        for (name, _) in renewed.entries() {
            if let Some(Some(read)) = self.renewed.get(name) {
                shared.set(name, read.clone());
            }
        }
        shared
    }

    fn renewals(&self, target: &str) -> Ordered<DirectRead> {
        let retries = [CURRENT_STEP, target].into_iter().filter_map(|target| self.retries.get(target));
        let mut renewals = Ordered::default();
        for (name, read) in self.renewed.entries().iter().chain(retries.flat_map(Ordered::entries)) {
            if let Some(read) = read {
                renewals.set(name, read.clone());
            }
        }
        renewals
    }

    fn ensure_writer(&mut self) {
        self.writer.get_or_insert_with(|| format!("{:032x}", rand::random::<u128>()));
    }
}

#[derive(Debug, Default)]
struct Service {
    epochs: BTreeSet<String>,
    /// Whether a write has got 428. Until then, one that only creates rows is sent without a position.
    needs_positions: bool,
    /// The resources that the run has read directly.
    shown: Ordered<()>,
    /// By path, those that the run has found, and of whose deletion it cannot have learned since.
    found: Ordered<String>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct PendingWrite {
    /// The method and the URL.
    pub(super) target: String,
    /// The positions at the start of the write. A later read cannot have influenced its body.
    pub(super) basis: PositionHeader,
    pub(super) sent: PositionHeader,
}

impl PendingWrite {
    fn send_basis(&mut self, reader: &mut Reader) {
        // A random ID would keep the cluster from seeing that every attempt is rejected alike.
        if self.basis.positions().any(|position| position != FOREIGN) {
            reader.ensure_writer();
        }
        self.sent = PositionHeader { writer: reader.writer.clone(), ..self.basis.clone() };
    }

    /// Adds a direct read that a route can require. With the oldest position, it excuses nothing.
    fn show(&mut self, resource: &str) {
        let oldest = self.basis.general.first().map(|it| DirectRead { position: it.clone(), version: None });
        if let Some(read) = self.basis.direct.get(resource).cloned().or(oldest) {
            self.basis.direct.push(resource, read, usize::MAX);
        }
    }
}

/// The reads of one run. An epoch names one database, so its services share their oldest position.
#[derive(Debug, Default)]
pub(super) struct RememberedReads {
    oldest: BTreeMap<String, String>,
    services: BTreeMap<String, Service>,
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

    pub(super) fn note_read(&mut self, location: &Location, status: u16, read: &PositionHeader) {
        if !read.has_positions() {
            return;
        }
        let service = self.add(&location.origin, read.positions());

        // A list can show that a row is gone.
        if read.direct.entries().is_empty() {
            service.found.clear();
        }
        for (name, _) in read.direct.entries() {
            service.shown.push(name, (), MAX_SHOWN);
            if status == 200 {
                service.found.push(&location.path, name.clone(), MAX_SHOWN);
            } else {
                service.found.retain(|found| found != name);
            }
        }
    }

    /// Takes note of a write with its own position or version, which may delete a row.
    pub(super) fn note_own_condition(&mut self, origin: &str) {
        if let Some(service) = self.services.get_mut(origin) {
            service.found.clear();
        }
    }

    pub(super) fn begin(&self, method: &str, location: &Location, reader: &mut Reader) -> PendingWrite {
        let target = format!("{method} {}{}", location.origin, location.path);
        let Some(service) = self.services.get(&location.origin) else {
            return PendingWrite { target, ..PendingWrite::default() };
        };
        let mut basis = self.header(service, &reader.renewals(&target));
        if self.has_unknown_reads {
            basis.general = vec![FOREIGN.to_owned()];
        }
        let sent = PositionHeader { writer: reader.writer.clone(), ..PositionHeader::default() };
        let mut write = PendingWrite { target, basis, sent };

        // A row that the run has found gets a position at once. Its upsert after a deletion would get no 428.
        let found = service.found.get(&location.path);
        if let Some(resource) = found {
            write.show(resource);
        }
        if service.needs_positions || found.is_some() {
            write.send_basis(reader);
        }
        write
    }

    fn header(&self, service: &Service, reads: &Ordered<DirectRead>) -> PositionHeader {
        let general = service.epochs.iter().filter_map(|epoch| self.oldest.get(epoch)).cloned().collect();
        let mut direct = reads.clone();
        direct.retain(|read| service.epochs.contains(epoch_of(&read.position)));
        PositionHeader { general, direct, writer: None }
    }

    /// Returns whether to resend the write, whose `sent` has then changed.
    pub(super) fn note_rejection(
        &mut self,
        origin: &str,
        reader: &mut Reader,
        write: &mut PendingWrite,
        rejection: &Rejection,
    ) -> bool {
        let Rejection { error, resources } = rejection;
        if error == ErrorCode::StaleVersion.as_str() {
            reader.await_retry(&write.target, resources);
        }
        let Some(service) = self.services.get_mut(origin).filter(|_| !write.basis.general.is_empty()) else {
            return false;
        };

        let before = write.sent.to_string();
        if error == ErrorCode::PreconditionRequired.as_str() && !resources.is_empty() {
            service.needs_positions = true;
            resources
                .iter()
                .filter(|name| service.shown.get(name).is_some())
                .for_each(|name| write.show(name));
            write.send_basis(reader);
        } else if error == ErrorCode::ApprovalRequired.as_str() {
            // An approval can be requested before the handler has run, and must be bound to the positions.
            write.send_basis(reader);
        }
        write.sent.to_string() != before
    }

    /// The response to a create shows the new row, so it counts as a read.
    pub(super) fn note_written(
        &mut self,
        origin: &str,
        reader: &mut Reader,
        sent: &PositionHeader,
        received: &PositionHeader,
        is_replay: bool,
    ) {
        if received.general.is_empty() {
            return;
        }
        // Otherwise the response repeats the position that was sent.
        if !(sent.has_positions() && self.services.contains_key(origin)) {
            self.add(origin, received.general.iter().map(String::as_str));
        }
        // A replay can have the writer of another task or attempt.
        if !is_replay && reader.writer.is_none() {
            reader.writer.clone_from(&received.writer);
        }
    }

    /// Returns the headers on which a step's result can be based. `renewed` has the step's renewals.
    pub(super) fn save(&self, reader: &mut Reader, renewed: &Ordered<DirectRead>) -> Saved {
        let mut saved = Saved::new();
        for (origin, service) in &self.services {
            reader.ensure_writer();
            let header = PositionHeader { writer: reader.writer.clone(), ..self.header(service, renewed) };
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
                let known = reader.renewed.get(name).and_then(Option::as_ref);
                if known.is_none_or(|known| read.position >= known.position) {
                    reader.renewed.push(name, Some(read.clone()), MAX_RENEWED);
                }
            }
            // Two tasks with one ID would not conflict with each other.
            if reader.writer.is_none() {
                reader.writer = header.writer.filter(|id| self.restored_writers.insert(id.clone()));
            }
        }
    }
}
