//! The log's metadata and the rules by which records update it.
//!
//! The writer and recovery share these rules, so anything written can be recovered.

use super::error::CorruptionKind;
use crate::storage::fields::{u32_at, u64_at};

/// The range of entry indexes in the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum IndexRange {
    /// No entry yet and no purge: the first entry may have any index.
    #[default]
    Unset,
    /// The entries in `first..next`.
    Set {
        /// The oldest entry, if there is any: `first <= next`.
        first: u64,
        /// The index that the next entry must have.
        next: u64,
    },
}

/// The error for a record whose index is out of order or overflows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct IndexMismatch {
    pub(super) expected: Option<u64>,
    pub(super) found: u64,
}

impl IndexRange {
    /// Adds the entry `index`.
    pub(super) fn append(&mut self, index: u64) -> Result<(), IndexMismatch> {
        // The last possible index is never used, so that there is always a next one.
        let after = index.checked_add(1).ok_or(IndexMismatch { expected: None, found: index })?;
        match self {
            Self::Unset => *self = Self::Set { first: index, next: after },
            Self::Set { next, .. } if *next == index => *next = after,
            Self::Set { next, .. } => {
                return Err(IndexMismatch { expected: Some(*next), found: index });
            }
        }
        Ok(())
    }

    /// Removes the entries from `from` on.
    pub(super) fn truncate(&mut self, from: u64) {
        if let Self::Set { first, next } = self {
            *next = from.clamp(*first, *next);
        }
    }

    /// Removes the entries up to `upto`.
    pub(super) fn purge(&mut self, upto: u64) -> Result<(), IndexMismatch> {
        let after = upto.checked_add(1).ok_or(IndexMismatch { expected: None, found: upto })?;
        match self {
            Self::Unset => *self = Self::Set { first: after, next: after },
            Self::Set { first, next } => {
                *first = after.max(*first);
                *next = after.max(*next);
            }
        }
        Ok(())
    }
}

/// The log's state without entry payloads. Each segment's checkpoint stores a copy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LogState {
    pub(super) vote: Option<Vec<u8>>,
    pub(super) committed: Option<Vec<u8>>,
    pub(super) purged: Option<(u64, Vec<u8>)>,
    pub(super) span: IndexRange,
}

impl LogState {
    /// Advances the purge point, unless it is already at or past `upto`.
    pub(super) fn purge(&mut self, upto: u64, bytes: Vec<u8>) -> Result<(), IndexMismatch> {
        self.span.purge(upto)?;
        if self.purged.as_ref().is_none_or(|(point, _)| *point < upto) {
            self.purged = Some((upto, bytes));
        }
        Ok(())
    }

    /// Encodes a checkpoint: vote, commit position, purge point and index range, each preceded by a presence
    /// byte.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_optional(&mut out, self.vote.as_deref());
        put_optional(&mut out, self.committed.as_deref());
        put_optional(&mut out, self.purged.as_ref().map(|(_, bytes)| bytes.as_slice()));
        if let Some((point, _)) = &self.purged {
            out.extend_from_slice(&point.to_le_bytes());
        }
        match self.span {
            IndexRange::Unset => out.push(0),
            IndexRange::Set { first, next } => {
                out.push(1);
                out.extend_from_slice(&first.to_le_bytes());
                out.extend_from_slice(&next.to_le_bytes());
            }
        }
        out
    }

    /// Decodes the output of [`LogState::encode`].
    pub(super) fn decode(payload: &[u8]) -> Result<Self, CorruptionKind> {
        let mut fields = Fields(payload);
        Self::decode_fields(&mut fields)
            .filter(|_| fields.0.is_empty())
            .ok_or(CorruptionKind::Contradiction("the checkpoint cannot be decoded"))
    }

    fn decode_fields(fields: &mut Fields<'_>) -> Option<Self> {
        let vote = fields.optional()?;
        let committed = fields.optional()?;
        let purged = match fields.optional()? {
            Some(bytes) => Some((fields.number()?, bytes)),
            None => None,
        };
        let span = match fields.flag()? {
            false => IndexRange::Unset,
            true => IndexRange::Set { first: fields.number()?, next: fields.number()? },
        };
        let ordered = !matches!(span, IndexRange::Set { first, next } if first > next);
        ordered.then_some(Self { vote, committed, purged, span })
    }
}

fn put_optional(out: &mut Vec<u8>, field: Option<&[u8]>) {
    out.push(u8::from(field.is_some()));
    if let Some(bytes) = field {
        let length = u32::try_from(bytes.len()).expect("the writer limits the size of checkpoint fields");
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(bytes);
    }
}

/// A cursor over the fields of a payload.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (field, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(field)
    }

    fn flag(&mut self) -> Option<bool> {
        match self.take(1)? {
            [0] => Some(false),
            [1] => Some(true),
            _ => None,
        }
    }

    fn number(&mut self) -> Option<u64> {
        self.take(8).map(|field| u64_at(field, 0))
    }

    fn optional(&mut self) -> Option<Option<Vec<u8>>> {
        if !self.flag()? {
            return Some(None);
        }
        let length = u32_at(self.take(4)?, 0) as usize;
        Some(Some(self.take(length)?.to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_indexes_must_be_contiguous() {
        let mut span = IndexRange::default();
        assert_eq!(span.append(5), Ok(()));
        assert_eq!(span.append(6), Ok(()));
        assert_eq!(span.append(8), Err(IndexMismatch { expected: Some(7), found: 8 }));
        assert_eq!(span.append(6), Err(IndexMismatch { expected: Some(7), found: 6 }));
        assert_eq!(span, IndexRange::Set { first: 5, next: 7 });
    }

    #[test]
    fn truncation_never_reaches_below_the_purge_point() {
        let mut span = IndexRange::Set { first: 5, next: 9 };
        span.truncate(12);
        assert_eq!(span, IndexRange::Set { first: 5, next: 9 });
        span.truncate(7);
        assert_eq!(span, IndexRange::Set { first: 5, next: 7 });
        span.truncate(2);
        assert_eq!(span, IndexRange::Set { first: 5, next: 5 });
    }

    #[test]
    fn a_purge_beyond_the_end_moves_the_end() {
        let mut span = IndexRange::Set { first: 5, next: 9 };
        assert_eq!(span.purge(3), Ok(()));
        assert_eq!(span, IndexRange::Set { first: 5, next: 9 });
        assert_eq!(span.purge(20), Ok(()));
        assert_eq!(span, IndexRange::Set { first: 21, next: 21 });
    }

    #[test]
    fn maximum_index_is_rejected() {
        assert!(IndexRange::default().append(u64::MAX).is_err());
        assert!(IndexRange::default().purge(u64::MAX).is_err());
    }

    #[test]
    fn checkpoint_round_trips_and_any_truncation_is_rejected() {
        let full = LogState {
            vote: Some(b"vote".to_vec()),
            committed: Some(Vec::new()),
            purged: Some((4, b"log id".to_vec())),
            span: IndexRange::Set { first: 5, next: 9 },
        };
        for state in [LogState::default(), full] {
            let payload = state.encode();
            assert_eq!(LogState::decode(&payload), Ok(state));
            for length in 0..payload.len() {
                assert!(LogState::decode(&payload[..length]).is_err());
            }
        }
    }
}
