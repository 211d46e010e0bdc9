//! The header `Ringfence-Read-Position`.
//!
//! A position is opaque, except that it starts with an epoch that names its database, and that the positions of one
//! database sort by age.
use super::ordered::Ordered;
use ringfence_protocol::ReadPositions;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::RangeInclusive,
};

pub(super) const MAX_DIRECT_READS: usize = 64;
const MAX_BYTES: usize = 6000;
/// Beside many open transactions, only a version resolves a conflict, so the latest get extra room.
const KEPT_VERSIONS: usize = 8;
const MAX_BYTES_WITH_KEPT_VERSIONS: usize = 8000;
/// A guard accepts 8,192 bytes, but the same limit of common servers includes the header's name.
const MAX_JOINED_BYTES: usize = 8160;
/// Of a database's two epochs, one has ended, so a third would change nothing.
const MAX_EPOCHS: usize = 2;
/// A database whose positions are dropped finds a conflict on every row without a direct read.
const MAX_GENERAL: usize = 16;
const MAX_OUTDATED_BYTES: usize = 2048;
/// A position that conflicts with every row. Unlike a local rejection, it lets the target replay a write.
pub(super) const FOREIGN: &str = "00000000000000000000.0000000000000";
/// Asks the guard to check every resource with a direct read.
pub(crate) const CHECKED: &str = "reads=checked";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DirectRead {
    pub(super) position: String,
    /// The version that the read has seen. A resource that still has it does not conflict.
    pub(super) version: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PositionHeader {
    /// The positions for every resource without a direct read.
    pub(super) general: Vec<String>,
    /// The direct reads by resource, oldest first.
    pub(super) direct: Ordered<DirectRead>,
    pub(super) writer: Option<String>,
    /// The resources of which the writer has no current read result, because of its own changes, oldest first.
    pub(super) outdated: Vec<String>,
    /// For a body that was first sent before a direct read, the position on which it was then based.
    pub(super) bodies: Ordered<String>,
    /// Whether the guard is to check the direct reads, also of resources that the write does not change.
    pub(super) is_checked: bool,
}

pub(super) fn epoch_of(position: &str) -> &str {
    position.split_once('.').map_or(position, |(epoch, _)| epoch)
}

pub(super) fn may_be_of_one_database(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(ReadPositions::database_of);
    one == other || one.is_empty() || other.is_empty()
}

/// Lowers the position of an epoch in `oldest`.
pub(super) fn keep_oldest(oldest: &mut BTreeMap<String, String>, position: &str) {
    let known = oldest.entry(epoch_of(position).to_owned()).or_insert_with(|| position.to_owned());
    if position < known.as_str() {
        position.clone_into(known);
    }
}

fn is_hex(text: &str, length: RangeInclusive<usize>) -> bool {
    length.contains(&text.len()) && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

fn is_position(text: &str) -> bool {
    let Some((epoch, rest)) = text.split_once('.') else { return false };
    let mut parts = rest.split('-');
    is_hex(epoch, 20..=20)
        && parts.next().is_some_and(|first| is_hex(first, 13..=13))
        && parts.enumerate().all(|(index, part)| index < 8 && is_hex(part, 1..=8))
}

pub(super) fn is_resource(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.:@+~/-".contains(&byte))
}

fn is_version(text: &str) -> bool {
    (1..=19).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit())
}

impl PositionHeader {
    /// Parses a header, and skips its invalid items.
    pub(super) fn parse(text: &str) -> Self {
        let mut header = Self::default();
        let mut versions = BTreeMap::<&str, BTreeSet<(&str, &str)>>::new();
        for item in text.split(',').map(str::trim) {
            match item.split_once('=') {
                None if is_position(item) => header.general.push(item.to_owned()),
                Some(("writer", id)) if is_hex(id, 32..=32) => header.writer = Some(id.to_owned()),
                Some((name, position)) if is_position(position) => match name.split_once(';') {
                    Some((name, version)) if is_version(version) => {
                        versions.entry(name).or_default().insert((version, position));
                    }
                    None if is_resource(name) => {
                        header.direct.set(name, DirectRead { position: position.to_owned(), version: None });
                    }
                    Some(_) | None => {}
                },
                Some(_) | None => {}
            }
        }

        // Two versions of a resource void each other.
        for (name, stated) in versions {
            if let Some(&(version, position)) = stated.first().filter(|_| stated.len() == 1)
                && header.direct.get(name).is_some_and(|read| read.position == position)
            {
                let read = DirectRead { position: position.to_owned(), version: Some(version.to_owned()) };
                header.direct.set(name, read);
            }
        }
        header
    }

    pub(super) fn positions(&self) -> impl Iterator<Item = &str> {
        let direct = self.direct.entries().iter().map(|(_, read)| read.position.as_str());
        self.general.iter().map(String::as_str).chain(direct)
    }

    pub(super) fn has_positions(&self) -> bool {
        self.positions().next().is_some()
    }

    /// Returns whether the formatted header would lack a read that the guard must check.
    pub(super) fn drops_checked_read(&self) -> bool {
        self.is_checked && Self::parse(&self.to_string()).direct.entries().len() < self.direct.entries().len()
    }
}

impl fmt::Display for PositionHeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut oldest = BTreeMap::new();
        self.general.iter().for_each(|position| keep_oldest(&mut oldest, position));
        let mut general: Vec<String> = Vec::new();
        for position in oldest.into_values() {
            let database = ReadPositions::database_of(&position);
            let epochs = general.iter().filter(|it| ReadPositions::database_of(it) == database).count();
            if epochs < MAX_EPOCHS && general.len() < MAX_GENERAL {
                general.push(position);
            }
        }
        let checked = self.is_checked.then(|| CHECKED.to_owned());
        let ending: Vec<String> =
            checked.into_iter().chain(self.writer.iter().map(|id| format!("writer={id}"))).collect();

        // No resource has the version 0.
        let latest = &self.outdated[self.outdated.len().saturating_sub(MAX_DIRECT_READS)..];
        let mut outdated: Vec<String> = latest.iter().map(|name| format!("{name};0={FOREIGN}")).collect();
        while outdated.join(",").len() > MAX_OUTDATED_BYTES {
            outdated.remove(0);
        }

        // Each item counts with a comma, of which the last has none. A resource whose read is dropped gets the general
        // positions, which are older.
        let mut size: usize = general.iter().chain(&outdated).chain(&ending).map(|item| item.len() + 1).sum();
        let (mut reads, mut bodies, mut kept) = (Vec::new(), Vec::new(), Vec::new());
        for (name, read) in self.direct.entries().iter().rev().take(MAX_DIRECT_READS) {
            let item = format!("{name}={}", read.position);
            let body = self.bodies.get(name).map(|position| format!("{name};body={position}"));
            let bytes = item.len() + body.as_ref().map_or(0, |body| body.len() + 1);
            if size + bytes > MAX_BYTES {
                break;
            }
            size += bytes + 1;
            reads.insert(0, item);
            bodies.splice(..0, body);
            kept.push((name, read));
        }

        let mut versions = Vec::new();
        for (name, read) in kept {
            let Some(version) = &read.version else { continue };
            let item = format!("{name};{version}={}", read.position);
            let limit = if versions.len() < KEPT_VERSIONS { MAX_BYTES_WITH_KEPT_VERSIONS } else { MAX_BYTES };
            if size + item.len() > limit {
                break;
            }
            size += item.len() + 1;
            versions.insert(0, item);
        }
        f.write_str(&[general, versions, outdated, reads, bodies, ending].concat().join(","))
    }
}

/// Drops the first versions of a program's own header until it fits. A version only excuses a conflict.
pub(super) fn shorten_joined(text: &str) -> String {
    if text.len() <= MAX_JOINED_BYTES {
        return text.to_owned();
    }
    let mut seen = BTreeSet::new();
    let mut items: Vec<&str> = text.split(',').map(str::trim).filter(|item| seen.insert(*item)).collect();

    // Two versions of a resource void each other, so they go together.
    while items.join(",").len() > MAX_JOINED_BYTES
        && let Some(name) = items.iter().copied().find_map(versioned_resource)
    {
        items.retain(|item| versioned_resource(item) != Some(name));
    }
    items.join(",")
}

fn versioned_resource(item: &str) -> Option<&str> {
    item.split_once(';').filter(|(_, rest)| !rest.starts_with("body=")).map(|(name, _)| name)
}

/// The headers on which a step's result is based, by origin.
pub(crate) type Saved = BTreeMap<String, String>;
