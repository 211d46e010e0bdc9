//! Read views of the journal, usable during writes. Reads block, so they must not run on an async thread.
use super::{journal::JournalChunk, search::IndexRebuilds, segments::SegmentReader};
use crate::storage::journal::{JournalError, JournalPosition, Segment, SegmentIndex};
use ringfence_audit::{Chain, Origin, RecordCipher, chain::claims};
use ringfence_protocol::{Timestamp, api::AuditHead, claims::AuditHeadClaims};
use std::{collections::VecDeque, sync::Arc};

/// A segment number and the number of records before it.
#[derive(Debug, Clone)]
pub(super) struct SegmentStart {
    pub(super) number: u64,
    pub(super) before: u64,
    /// Time of the last tree head signed before the segment started, in Unix milliseconds.
    pub(super) signed_at: u64,
    /// A reference count that prevents deletion of the segment while any view holds it.
    known: Arc<()>,
}

impl SegmentStart {
    /// Describes a segment that starts at the chain's current state.
    pub(super) fn of(number: u64, chain: &Chain) -> Self {
        let signed_at = chain.signed().and_then(claims).map_or(0, |claims| claims.at);
        Self { number, before: chain.size(), signed_at, known: Arc::default() }
    }

    /// Returns whether no view references this segment.
    pub(super) fn is_unreferenced(&self) -> bool {
        Arc::strong_count(&self.known) == 1
    }
}

/// A point-in-time read view of the journal. Its segments stay on disk until all clones are dropped.
#[derive(Debug, Clone)]
pub(crate) struct View {
    pub(super) origin: Origin,
    pub(super) reader: SegmentReader,
    pub(super) cipher: Arc<RecordCipher>,
    /// The segments in ascending order. The last one is active.
    pub(super) segments: Arc<Vec<SegmentStart>>,
    /// The index of the active segment.
    pub(super) active: Arc<SegmentIndex>,
    /// The end of the records.
    pub(super) end: Option<JournalPosition>,
    /// The log index up to which the view is complete.
    pub(super) log_index: u64,
    /// The chain state after the last record.
    pub(super) chain: Chain,
    /// Tree heads that are due but not yet signed, oldest first.
    pub(super) milestones: Arc<VecDeque<AuditHeadClaims>>,
    /// Index rebuild state, shared by all views of this journal.
    pub(super) repairs: Arc<IndexRebuilds>,
}

/// A signed tree head and its decoded claims.
#[derive(Debug, Clone)]
pub(crate) struct SignedHead {
    pub(crate) claims: AuditHeadClaims,
    pub(crate) signed: String,
}

impl SignedHead {
    /// Converts to the API response body.
    pub(crate) fn into_body(self) -> AuditHead {
        let Self { claims, signed } = self;
        let AuditHeadClaims { iss, inc, size, hash, root, generation, at } = claims;
        let at = Timestamp::from_unix_ms(at);
        AuditHead { cluster: iss, incarnation: inc, size, hash, root, generation, at, signed }
    }
}

impl View {
    /// Returns the log index, the record count and the last record's hash.
    #[cfg(test)]
    pub(crate) fn reached(&self) -> (u64, (u64, ringfence_audit::Hash)) {
        (self.log_index, (self.chain.size(), *self.chain.last()))
    }

    /// Returns the sequence number of the last record.
    pub(crate) fn last_seq(&self) -> u64 {
        self.chain.size()
    }

    /// Returns the signed tree head that covers the most records, if any.
    pub(crate) fn signed_head(&self) -> Option<SignedHead> {
        let signed = self.chain.signed()?;
        Some(SignedHead { claims: claims(signed)?, signed: signed.to_owned() })
    }

    /// Returns the claims of a tree head that covers all records.
    pub(crate) fn head(&self, at: Timestamp) -> AuditHeadClaims {
        self.chain.head(&self.origin, at.unix_ms())
    }

    /// Returns the tree heads to sign, in order: one per uncovered milestone, or else one over all records.
    pub(crate) fn heads_due(&self, at: Timestamp) -> Vec<AuditHeadClaims> {
        if self.milestones.is_empty() {
            return vec![self.head(at)];
        }
        self.milestones.iter().map(|head| AuditHeadClaims { at: at.unix_ms(), ..head.clone() }).collect()
    }

    /// Lists the segments up to `last` by reading their preambles.
    pub(super) fn find_segments(
        reader: &SegmentReader,
        last: u64,
    ) -> Result<Vec<SegmentStart>, JournalError> {
        let start = |number| {
            let beginning = reader.preamble(number)?;
            let chain = Chain::from_bytes(&beginning).ok_or_else(|| {
                JournalError::inconsistent(reader.directory(), number, "the segment preamble is invalid")
            })?;
            Ok(SegmentStart::of(number, &chain))
        };
        let numbers = reader.segments()?;
        if let Some(gap) = numbers.windows(2).find(|pair| pair[1] != pair[0] + 1) {
            return Err(JournalError::missing(reader.directory(), gap[0] + 1));
        }
        numbers.into_iter().filter(|number| *number <= last).map(start).collect()
    }

    /// Reads the visible records of the segment at zero-based position `at`.
    pub(super) fn read_segment(&self, at: usize) -> Result<Segment, JournalError> {
        let SegmentStart { number, before, .. } = self.segments[at];
        let segment = match self.end.filter(|_| at + 1 == self.segments.len()) {
            Some(end) => self.reader.read_to(end),
            None => self.reader.read(number),
        }?;
        let last = segment.records.last().map_or(before, |record| record.seq);
        if self.segments.get(at + 1).is_some_and(|next| next.before != last) {
            return Err(JournalError::inconsistent(
                self.reader.directory(),
                number,
                "its last records are missing",
            ));
        }
        Ok(segment)
    }

    /// Whether the records from sequence number `first` on have not been removed.
    pub(super) fn reaches_back_to(&self, first: u64) -> bool {
        self.segments.first().is_none_or(|oldest| oldest.before < first)
    }

    /// Returns the next chunk for a peer: records after sequence number `after`, up to log index `through`.
    ///
    /// # Errors
    /// Fails if a segment is corrupt.
    pub(crate) fn read_chunk(&self, after: u64, through: u64) -> Result<JournalChunk, JournalError> {
        let complete = self.log_index >= through;
        let at = self.segments.iter().rposition(|segment| segment.before <= after).unwrap_or(0);
        let Some(segment) = self.segments.get(at) else {
            return Ok(JournalChunk { complete, ..JournalChunk::default() });
        };
        let is_last = at + 1 == self.segments.len();
        let read = self.read_segment(at)?;
        // If the peer has nothing that these records chain to, it must start from this segment's preamble.
        let begins = (after == 0 || segment.before > after).then_some((segment.number, read.beginning));
        let behind = read.records.into_iter().filter(|written| written.seq > after);
        let links: Vec<_> = behind
            .take_while(|written| written.log_index <= through)
            .map(|written| (written.log_index, written.payload))
            .collect();
        if links.is_empty() && segment.before > after {
            // The requested range was removed here, so the peer's position in the journal is unknown. It must
            // ask another node.
            return Ok(JournalChunk::default());
        }
        let reached_the_end = is_last || links.is_empty();
        Ok(JournalChunk { begins, links, complete: complete && reached_the_end })
    }
}
