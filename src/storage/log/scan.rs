//! Sequential scanning of a segment's groups.

use std::ops::Range;

use super::record::{Codec, Kind};
use super::segment::SEGMENT_HEADER;
use super::tail::{self, Tail};

/// The bytes of a segment whose header was verified.
pub(in crate::storage) struct SegmentImage<'a> {
    pub(in crate::storage) codec: Codec,
    pub(in crate::storage) bytes: &'a [u8],
}

/// A group whose records all match their checksums.
pub(in crate::storage) struct Group<'a> {
    pub(in crate::storage) number: u64,
    pub(in crate::storage) range: Range<usize>,
    pub(in crate::storage) records: Vec<StoredRecord<'a>>,
}

/// A record as stored: the payload is still masked.
pub(in crate::storage) struct StoredRecord<'a> {
    pub(in crate::storage) kind: Kind,
    pub(in crate::storage) index: u64,
    pub(in crate::storage) payload: &'a [u8],
}

/// The result of scanning at an offset.
pub(in crate::storage) enum Step<'a> {
    /// A complete, valid group.
    Group(Group<'a>),
    /// Zeros to the end.
    End,
    /// Torn or corrupt data.
    Bad,
}

impl<'a> SegmentImage<'a> {
    /// Scans the data at offset `at`.
    pub(in crate::storage) fn step(&self, at: usize) -> Step<'a> {
        match self.group(at) {
            Some(group) => Step::Group(group),
            None if self.end_of_written() <= at => Step::End,
            None => Step::Bad,
        }
    }

    /// Classifies the invalid group at `at`, whose expected number is `group`.
    pub(super) fn classify_tail(&self, at: usize, group: u64) -> Tail {
        tail::classify(&self.codec, self.bytes, at, group)
    }

    /// Returns whether the segment contains only its header.
    pub(super) fn is_unused(&self) -> bool {
        self.end_of_written() <= SEGMENT_HEADER
    }

    /// Returns the end offset of the non-zero data.
    pub(in crate::storage) fn end_of_written(&self) -> usize {
        tail::end_of_written(self.bytes)
    }

    fn group(&self, start: usize) -> Option<Group<'a>> {
        let first = self.codec.header(self.bytes.get(start..)?)?;
        let end = start.checked_add(first.group_left)?;
        let mut records = Vec::new();
        let mut at = start;
        while at < end {
            let rest = self.bytes.get(at..end)?;
            let header = self.codec.header(rest)?;
            if header.group != first.group || header.group_left != rest.len() {
                return None;
            }
            let payload = self.codec.stored_payload(&header, rest)?;
            records.push(StoredRecord { kind: header.kind()?, index: header.index, payload });
            at += header.record_len();
        }
        // Reject a last record that extends past the end of its group.
        (at == end && !records.is_empty()).then_some(Group {
            number: first.group,
            range: start..end,
            records,
        })
    }
}
