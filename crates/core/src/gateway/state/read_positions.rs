//! The read positions that guarded services have given a run or a job.
//!
//! A position is opaque, except that it starts with its database's epoch, and that positions sort by age.
//! `crates/guard/schema/rows/positions.sql` explains the header in which they travel.
use crate::{collections::OrdMap, stored::digest::Digest};
use alloc::{collections::BTreeMap, format, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// The number of direct reads that a guard accepts.
const MAX_DIRECT_READS: usize = 64;
/// Leaves room for the writer ID within the limits of common servers.
const MAX_HEADER_BYTES: usize = 5950;
/// The number of latest versions that may exceed [`MAX_HEADER_BYTES`].
const KEPT_VERSIONS: usize = 8;
/// With the writer ID, this is still below the 8 KiB that a guard and common servers accept in one header.
const MAX_BYTES_WITH_KEPT_VERSIONS: usize = 7950;
/// The item that makes a guard check every direct read.
pub(crate) const CHECKED_READS: &str = "reads=checked";
/// Of two epochs, one is foreign to the database, so a third would change nothing.
const MAX_EPOCHS: usize = 2;
/// The number of positions of all databases behind one upstream.
const MAX_POSITIONS: usize = 16;
const EPOCH_DIGITS: usize = 20;
/// The size of a period without its positions. It is a constant, because every build must count the same.
const PERIOD_BYTES: u64 = 128;

/// Returns the database of a position, or an empty text if it counts for every database.
pub(crate) type DatabaseOf = fn(&str) -> &str;

fn is_position(text: &str) -> bool {
    let is_hex = |digits: &str, min, max| {
        (min..=max).contains(&digits.len())
            && digits.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'))
    };
    let Some((epoch, snapshot)) = text.split_once('.') else { return false };
    let mut numbers = snapshot.split('-');

    is_hex(epoch, EPOCH_DIGITS, EPOCH_DIGITS)
        && numbers.next().is_some_and(|ended| is_hex(ended, 13, 13))
        && numbers.clone().count() <= 8
        && numbers.all(|age| is_hex(age, 1, 8))
}

fn is_resource(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|it| it.is_ascii_alphanumeric() || b"._:@+~/-".contains(&it))
}

fn is_at_or_below(lower: &str, upper: &str) -> bool {
    lower.strip_prefix(upper).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// A read that has shown all of one resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct DirectRead {
    resource: String,
    position: String,
    version: Option<u64>,
}

impl DirectRead {
    fn bytes(&self) -> usize {
        self.resource.len() + self.position.len() + 2
    }
}

/// The positions of several reads of one service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Positions {
    /// The oldest position of each epoch, for every resource without a direct read.
    oldest: Vec<String>,
    /// The latest direct read of each resource, oldest first.
    direct: Vec<DirectRead>,
}

impl Positions {
    /// Parses the header of a response. An item of an unknown form is left out.
    pub(crate) fn parse(header: &str, database_of: DatabaseOf) -> Self {
        let items = || header.split(',').map(str::trim);
        let mut positions = Self::default();

        for item in items() {
            let (resource, position) = item.split_once('=').unwrap_or(("", item));
            if !is_position(position) {
                continue;
            }
            positions.add_position(position, database_of);

            if is_resource(resource) {
                let (prefix, suffix) = (format!("{resource};"), format!("={position}"));
                let version =
                    items().find_map(|it| it.strip_prefix(&prefix)?.strip_suffix(&suffix)?.parse().ok());
                positions.add_direct(DirectRead {
                    resource: resource.into(),
                    position: position.into(),
                    version,
                });
            }
        }
        positions
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.oldest.is_empty()
    }

    /// The response to a write repeats the positions that were sent, and is no direct read.
    pub(crate) fn without_direct_reads(self) -> Self {
        Self { direct: Vec::new(), ..self }
    }

    fn add_position(&mut self, position: &str, database_of: DatabaseOf) {
        self.oldest.push(position.into());
        self.oldest.sort();
        self.oldest.dedup_by(|newer, older| newer[..EPOCH_DIGITS] == older[..EPOCH_DIGITS]);

        let mut counts = BTreeMap::<String, usize>::new();
        self.oldest.retain(|position| {
            let count = counts.entry(database_of(position).into()).or_default();
            *count += 1;
            *count <= MAX_EPOCHS
        });
        self.oldest.truncate(MAX_POSITIONS);
    }

    /// A resource whose read is dropped gets the oldest position.
    fn add_direct(&mut self, read: DirectRead) {
        // Overlapping reads can end in any order.
        if self.direct_read(&read.resource).is_some_and(|known| known.position > read.position) {
            return;
        }
        self.direct.retain(|known| known.resource != read.resource);
        self.direct.push(read);

        while self.direct.len() > MAX_DIRECT_READS || self.bytes() > MAX_HEADER_BYTES {
            self.direct.remove(0);
        }
    }

    fn direct_read(&self, resource: &str) -> Option<&DirectRead> {
        self.direct.iter().find(|read| read.resource == resource)
    }

    pub(crate) fn has_direct_read(&self, resource: &str) -> bool {
        self.direct_read(resource).is_some()
    }

    pub(crate) fn directly_read(&self) -> impl Iterator<Item = &str> {
        self.direct.iter().map(|read| read.resource.as_str())
    }

    /// Adds later reads of the same reader.
    fn extend(&mut self, later: &Self, database_of: DatabaseOf) {
        later.oldest.iter().for_each(|position| self.add_position(position, database_of));
        later.direct.iter().for_each(|read| self.add_direct(read.clone()));
    }

    /// Makes these no newer than `earlier`, from whose reads the write may have been built. That reader's listing
    /// counts for a directly read resource only with `counts_listings`.
    pub(crate) fn limit_to(&mut self, earlier: &Self, counts_listings: bool, database_of: DatabaseOf) {
        if earlier.is_empty() {
            return;
        }
        earlier.oldest.iter().for_each(|position| self.add_position(position, database_of));

        for read in &mut self.direct {
            // The positions of another database say nothing about this resource.
            let listed = earlier.oldest_beside(&read.position, database_of);

            match earlier.direct_read(&read.resource) {
                // Beside many open transactions, a later read has the same position and a newer version.
                Some(first) if first.position <= read.position => *read = first.clone(),
                None if counts_listings => {
                    if let Some(listed) = listed.filter(|it| **it <= read.position) {
                        (read.position, read.version) = (listed.clone(), None);
                    }
                }
                Some(_) | None => {}
            }
        }
    }

    /// Returns the oldest position of the database that has given `position`.
    fn oldest_beside(&self, position: &str, database_of: DatabaseOf) -> Option<&String> {
        let own = database_of(position);
        self.oldest.iter().find(|it| own.is_empty() || [own, ""].contains(&database_of(it)))
    }

    /// Adds a read of an invocation, which knows every resource from its first read of that database. Returns false if
    /// a direct read does not fit.
    pub(crate) fn extend_from_first(&mut self, read: &Self, database_of: DatabaseOf) -> bool {
        let known = self.direct.len();
        for new in &read.direct {
            if self.direct_read(&new.resource).is_none() {
                // A later version would excuse a change since the first read.
                let is_first = self.oldest_beside(&new.position, database_of).is_none();
                self.direct.push(DirectRead { version: new.version.filter(|_| is_first), ..new.clone() });
            }
        }
        read.oldest.iter().for_each(|position| self.add_position(position, database_of));

        let first = Self { oldest: self.oldest.clone(), direct: Vec::new() };
        for read in &mut self.direct {
            if let Some(oldest) =
                first.oldest_beside(&read.position, database_of).filter(|it| **it < read.position)
            {
                (read.position, read.version) = (oldest.clone(), None);
            }
        }

        let fits = self.direct.len() <= MAX_DIRECT_READS && self.bytes() <= MAX_HEADER_BYTES;
        if !fits {
            self.direct.truncate(known);
        }
        fits
    }

    pub(crate) const fn has_direct_reads(&self) -> bool {
        !self.direct.is_empty()
    }

    /// Leaves out the direct reads of other resources.
    pub(crate) fn at_or_below(mut self, resource: &str) -> Self {
        self.direct.retain(|read| is_at_or_below(&read.resource, resource));
        self
    }

    /// Returns the items for a body that was first sent with the positions `first`. A direct read whose item does not
    /// fit is removed, because it would vouch for that body.
    pub(crate) fn body_items(
        &mut self,
        resource: &str,
        first: &Self,
        database_of: DatabaseOf,
    ) -> Vec<String> {
        let (mut items, mut bytes) = (Vec::new(), self.bytes());
        for index in (0..self.direct.len()).rev() {
            let (read, earlier) = (&self.direct[index], first.direct_read(&self.direct[index].resource));
            let is_same =
                earlier.is_some_and(|it| it == read || (it.version.is_some() && it.version == read.version));
            let position =
                earlier.map(|it| &it.position).or_else(|| first.oldest_beside(&read.position, database_of));
            let Some(position) = position.filter(|_| !is_same && is_at_or_below(&read.resource, resource))
            else {
                continue;
            };

            let item = format!("{};body={position}", read.resource);
            bytes += item.len() + 1;
            if bytes <= MAX_BYTES_WITH_KEPT_VERSIONS {
                items.push(item);
            } else {
                self.direct.remove(index);
            }
        }
        items
    }

    pub(crate) fn bytes(&self) -> usize {
        let oldest: usize = self.oldest.iter().map(|position| position.len() + 1).sum();
        oldest + self.direct.iter().map(DirectRead::bytes).sum::<usize>()
    }

    /// Returns the header of a write. Versions only excuse conflicts, so they get the room that the positions leave.
    ///
    /// Beside many open transactions, only a version resolves a conflict. The latest ones therefore get room of their
    /// own, or no new read would help a run whose positions fill the header.
    pub(crate) fn header(&self, writer: Digest, keeps_latest_versions: bool) -> String {
        self.header_with(writer, keeps_latest_versions, &[])
    }

    /// Like [`Self::header`], with `further` items before the writer.
    pub(crate) fn header_with(
        &self,
        writer: Digest,
        keeps_latest_versions: bool,
        further: &[String],
    ) -> String {
        let kept = if keeps_latest_versions { KEPT_VERSIONS } else { 0 };
        let mut items = self.oldest.clone();
        items.extend(self.direct.iter().map(|read| format!("{}={}", read.resource, read.position)));

        let further_bytes: usize = further.iter().map(|item| item.len() + 1).sum();
        let (mut versions, mut bytes) = (Vec::new(), self.bytes() + further_bytes);
        for DirectRead { resource, position, version } in self.direct.iter().rev() {
            let Some(item) = version.map(|version| format!("{resource};{version}={position}")) else {
                continue;
            };
            bytes += item.len() + 1;
            let max_bytes =
                if versions.len() < kept { MAX_BYTES_WITH_KEPT_VERSIONS } else { MAX_HEADER_BYTES };
            if bytes > max_bytes {
                break;
            }
            versions.push(item);
        }

        items.extend(versions.into_iter().rev());
        items.extend_from_slice(further);
        items.push(format!("writer={:032x}", u128::from_be_bytes(writer.to_bytes())));
        items.join(",")
    }
}

/// The reads of one service between two cursors of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Period {
    attempt: u64,
    positions: Positions,
}

/// The moment of a read in its job. A run without a job has the default, and so one period for each service.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ReadTime {
    pub(crate) attempt: u64,
    /// A serial of the job's bases, above `last_cursor`.
    pub(crate) serial: u64,
    pub(crate) last_cursor: u64,
}

/// The positions of a run or job, by upstream and by the serial of each period's first read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PositionLog {
    periods: OrdMap<(Digest, u64), Period>,
    bytes: u64,
}

impl PositionLog {
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn record(
        &mut self,
        upstream: Digest,
        read: &Positions,
        time: ReadTime,
        database_of: DatabaseOf,
    ) {
        let open = self.periods.range((upstream, time.last_cursor + 1)..=(upstream, u64::MAX)).next();
        let key = open.map_or((upstream, time.serial.max(1)), |(key, _)| *key);
        let is_new = open.is_none();

        let period = self.periods.get_or_default(&key);
        let before = period.positions.bytes() as u64;
        // No step or tool call refers to the open period of an earlier attempt.
        if period.attempt != time.attempt {
            period.attempt = time.attempt;
            period.positions.oldest.clear();
        }
        period.positions.extend(read, database_of);

        self.bytes += period.positions.bytes() as u64 + if is_new { PERIOD_BYTES } else { 0 };
        self.bytes -= before;
    }

    /// Adds the reads of another run without a job. Its direct reads count only `with_direct_reads`.
    pub(crate) fn merge(&mut self, other: &Self, with_direct_reads: bool, database_of: DatabaseOf) {
        for ((upstream, _), period) in other.periods.iter() {
            let read = period.positions.clone();
            let read = if with_direct_reads { read } else { read.without_direct_reads() };
            self.record(*upstream, &read, ReadTime::default(), database_of);
        }
    }

    fn between(&self, upstream: Digest, from: u64, to: u64) -> impl Iterator<Item = &Period> {
        let later = self.periods.range((upstream, from.saturating_add(1))..=(upstream, u64::MAX));
        later.take_while(move |((_, serial), _)| *serial <= to).map(|(_, period)| period)
    }

    /// Returns what a program knew at a cursor. An attempt starts from the top, so its first read replaces the oldest
    /// position of earlier attempts. It inherits their direct reads, as it does their bases.
    pub(crate) fn at_cursor(&self, upstream: Digest, cursor: u64, database_of: DatabaseOf) -> Positions {
        let (mut positions, mut attempt) = (Positions::default(), 0);
        for period in self.between(upstream, 0, cursor) {
            if period.attempt != attempt {
                attempt = period.attempt;
                positions.oldest.clear();
            }
            positions.extend(&period.positions, database_of);
        }
        positions
    }

    /// Returns what a conversation has read between these cursors.
    pub(crate) fn in_windows(
        &self,
        upstream: Digest,
        windows: &[(u64, u64)],
        database_of: DatabaseOf,
    ) -> Positions {
        let mut positions = Positions::default();
        for period in windows.iter().flat_map(|(from, to)| self.between(upstream, *from, *to)) {
            positions.extend(&period.positions, database_of);
        }
        positions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATABASE_OF: DatabaseOf = ringfence_protocol::ReadPositions::database_of;

    fn parse(header: &str) -> Positions {
        Positions::parse(header, DATABASE_OF)
    }

    fn position(epoch: u32, age: u32) -> String {
        format!("{epoch:020}.{age:013}")
    }

    fn read(row: u32, age: u32) -> Positions {
        parse(&format!("product/{row}={0},product/{row};7={0}", position(1, age)))
    }

    #[test]
    fn a_full_header_drops_versions_before_positions_and_keeps_the_oldest() {
        let mut positions = Positions::default();
        (100..200).for_each(|row| positions.extend(&read(row, row), DATABASE_OF));
        let header = positions.header(Digest::NONE, true);

        assert!(header.len() <= 6000 && header.starts_with(&position(1, 100)));
        assert_eq!(header.split(',').filter(|it| it.starts_with("product") && !it.contains(';')).count(), 64);
        assert!(header.contains("product/199;7=") && header.contains("product/136="));
        assert!(!header.contains("product/136;7="));
    }

    /// Reads 70 rows beside more than eight open transactions, which give every read the same long position.
    fn busy_reads(key_chars: usize) -> Positions {
        let (mut positions, held_back) = (Positions::default(), position(1, 1) + "-8-7-6-5-4-3-2-1");
        for row in 0..70 {
            let name = format!("product/{row:0key_chars$}");
            positions.extend(&parse(&format!("{name}={held_back},{name};7={held_back}")), DATABASE_OF);
        }
        positions
    }

    #[test]
    fn a_header_that_its_positions_fill_keeps_the_latest_versions() {
        let positions = busy_reads(36);
        let [old, new] = [false, true].map(|it| positions.header(Digest::NONE, it));

        assert!(!old.contains(';'));
        assert!((62..70).all(|row| new.contains(&format!("product/{row:036};7="))));
        assert_eq!(new.split(',').filter(|it| !it.contains(';')).collect::<Vec<_>>().join(","), old);
    }

    #[test]
    fn the_latest_versions_never_take_a_header_past_the_limit_of_a_guard() {
        let header = busy_reads(240).header(Digest::NONE, true);
        assert!(header.len() <= 8000 && header.contains(&format!("product/{:0240};7=", 69)));
    }

    #[test]
    fn an_invocation_never_drops_a_direct_read_to_make_room() {
        let mut positions = Positions::default();
        assert!((0..64).all(|row| positions.extend_from_first(&read(row, row + 1), DATABASE_OF)));
        assert!(!positions.extend_from_first(&read(64, 65), DATABASE_OF));
        assert!(positions.direct_read("product/0").is_some());
    }

    #[test]
    fn a_direct_read_is_never_sent_without_the_position_of_its_body() {
        let mut positions = busy_reads(240);
        let items = positions.body_items("product", &parse(&position(1, 0)), DATABASE_OF);
        assert!(!items.is_empty() && items.len() == positions.direct.len());
        assert!(positions.header_with(Digest::NONE, true, &items).len() <= 8000);
    }

    #[test]
    fn a_read_that_ends_late_does_not_replace_a_newer_one() {
        let mut positions = read(1, 5);
        positions.extend(&read(1, 4), DATABASE_OF);
        assert_eq!(positions, Positions { oldest: [position(1, 4)].into(), ..read(1, 5) });
    }

    #[test]
    fn an_earlier_read_at_the_same_position_takes_the_version_away() {
        let mut positions = read(1, 5);
        positions.limit_to(&parse(&position(1, 5)), true, DATABASE_OF);
        assert!(!positions.header(Digest::NONE, true).contains(';'));
    }

    #[test]
    fn a_new_epoch_does_not_replace_the_oldest_position() {
        let all = [position(3, 1), position(1, 9), position(2, 1), position(1, 8)].join(", ");
        assert_eq!(parse(&all).oldest, [position(1, 8), position(2, 1)]);
    }

    #[test]
    fn each_database_keeps_its_positions_and_limits_only_its_own_reads() {
        let of = |database: u32| format!("8{:010}{database:04}00000.{:013}", 0, 1);
        assert_eq!(parse(&[of(1), of(2), of(3)].join(",")).oldest, [of(1), of(2), of(3)]);

        let mut positions = parse(&format!("a={}", of(2)));
        positions.limit_to(&parse(&of(1)), true, DATABASE_OF);
        assert_eq!(positions.direct[0].position, of(2));
    }

    #[test]
    fn invalid_items_and_versions_of_another_read_are_left_out() {
        let (old, new) = (position(1, 1), position(1, 2));
        let parsed = parse(&format!("é,=,writer={:032},a b={old},a={new},a;3={old},{new}-x", 1));
        assert_eq!(parsed.header(Digest::NONE, true), format!("{old},a={new},writer={:032}", 0));
    }
}
