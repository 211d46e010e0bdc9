//! Chooses the read positions of a write in `retry_on_conflict`.
//!
//! The caller has promised that its function decides from its own reads. So the write is checked against the first read
//! of this invocation, whatever the run has read before.
use super::{
    header::{DirectRead, FOREIGN, PositionHeader, Saved, epoch_of, may_be_of_one_database},
    ordered::Ordered,
};
use ringfence_protocol::ReadPositions;

/// The reason that another invocation cannot resolve a write's conflict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Final {
    /// The invocation has read nothing from the write's database.
    Unread,
    /// The write also has the positions of an earlier step's result.
    Draft,
}

/// The positions of a job's drafts, over all origins.
#[derive(Debug, Clone, Default)]
pub(crate) struct Drafts {
    general: Vec<String>,
    direct: Ordered<DirectRead>,
}

impl Drafts {
    /// Adds a draft. Without `saved`, its reads can be of any age.
    pub(crate) fn add(&mut self, saved: Option<&Saved>) {
        let Some(saved) = saved else { return self.general.push(FOREIGN.to_owned()) };
        for header in saved.values().map(|text| PositionHeader::parse(text)) {
            for (name, read) in header.direct.entries() {
                if self.direct.get(name).is_none_or(|known| read.position < known.position) {
                    self.direct.set(name, read.clone());
                }
            }
            self.general.extend(header.general);
        }
    }
}

#[derive(Debug)]
struct Read {
    header: PositionHeader,
    /// The number of reads that had got their response when this one was sent.
    sent_after: usize,
}

/// The reads of one invocation, in the order of their responses.
#[derive(Debug)]
pub(super) struct InvocationReads {
    pub(super) writer: String,
    drafts: Drafts,
    reads: Vec<Read>,
}

/// Returns whether a position is of a database whose oldest positions the run has in `known`.
fn is_among(position: &str, known: &[String]) -> bool {
    let database = ReadPositions::database_of(position);
    known.iter().any(|it| {
        epoch_of(it) == epoch_of(position)
            || (!database.is_empty() && ReadPositions::database_of(it) == database)
    })
}

/// Returns the oldest of `positions` that can be of the same database as `position`.
fn oldest_like<'a>(position: &str, positions: &[&'a str]) -> Option<&'a str> {
    positions.iter().copied().filter(|it| may_be_of_one_database(it, position)).min()
}

impl InvocationReads {
    pub(super) fn new(drafts: Drafts) -> Self {
        Self { writer: format!("{:032x}", rand::random::<u128>()), drafts, reads: Vec::new() }
    }

    /// Returns the number of reads that have got their response, with or without a position.
    pub(super) const fn count(&self) -> usize {
        self.reads.len()
    }

    pub(super) fn note_read(&mut self, header: PositionHeader, sent_after: usize) {
        self.reads.push(Read { header, sent_after });
    }

    /// Returns the header of a write. `of_run` has the run's oldest positions at the write's origin.
    pub(super) fn header(
        &self,
        of_run: &[String],
        has_unknown_reads: bool,
    ) -> (PositionHeader, Option<Final>) {
        let is_relevant = |position: &&str| *position == FOREIGN || is_among(position, of_run);
        let read: Vec<&str> =
            self.reads.iter().flat_map(|it| it.header.positions()).filter(is_relevant).collect();
        let drafts: Vec<&str> = self.drafts.general.iter().map(String::as_str).filter(is_relevant).collect();

        let unread = of_run.iter().filter(|position| oldest_like(position, &read).is_none());
        let unread = unread.map(|position| if has_unknown_reads { FOREIGN } else { position.as_str() });

        let mut header = PositionHeader::default();
        header.general.extend(read.iter().chain(&drafts).copied().chain(unread).map(str::to_owned));
        header.writer = (!header.general.is_empty()).then(|| self.writer.clone());

        let mut direct = self.first_direct_reads();
        direct.retain(|read| is_among(&read.position, of_run));
        header.is_checked = !direct.entries().is_empty();
        let of_drafts = self.drafts.direct.entries().iter();
        let of_drafts =
            of_drafts.filter(|(name, it)| direct.get(name).is_none() && is_among(&it.position, of_run));
        for (name, item) in of_drafts.chain(direct.entries()) {
            header.direct.set(name, self.oldest_read(name, item, &read, &drafts));
        }

        let is_final =
            if drafts.is_empty() { read.is_empty().then_some(Final::Unread) } else { Some(Final::Draft) };
        (header, is_final)
    }

    /// Returns the first direct read of each resource.
    ///
    /// A version excuses every change before its read, which an earlier read may not have seen. So only the first read of
    /// a database keeps it.
    fn first_direct_reads(&self) -> Ordered<DirectRead> {
        let mut direct = Ordered::default();
        for (index, Read { header, .. }) in self.reads.iter().enumerate() {
            for (name, read) in header.direct.entries() {
                if direct.get(name).is_none() {
                    let version = read.version.clone().filter(|_| self.is_first(index, &read.position));
                    direct.set(name, DirectRead { position: read.position.clone(), version });
                }
            }
        }
        direct
    }

    /// Returns whether every other read of a position's database was sent after the response to this one.
    fn is_first(&self, index: usize, position: &str) -> bool {
        self.reads.iter().enumerate().all(|(other, read)| {
            other == index
                || read.sent_after > index
                || !read.header.positions().any(|it| may_be_of_one_database(it, position))
        })
    }

    /// Returns a resource's item, with the older of the invocation's position and that of the drafts.
    fn oldest_read(&self, name: &str, read: &DirectRead, own: &[&str], drafts: &[&str]) -> DirectRead {
        let plain = |position: &str| DirectRead { position: position.to_owned(), version: None };
        let oldest = oldest_like(&read.position, own).unwrap_or(&read.position);
        let of_drafts = self.drafts.direct.get(name).cloned();

        match of_drafts.or_else(|| oldest_like(&read.position, drafts).map(plain)) {
            Some(draft) if draft.position.as_str() <= oldest => draft,
            None if read.position == oldest => read.clone(),
            Some(_) | None => plain(oldest),
        }
    }
}
