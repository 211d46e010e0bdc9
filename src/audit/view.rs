//! Who reads the journal of this node, also while it is being written. Blocking: never on an async thread.
use super::{journal::Part, search::Repairs};
use crate::storage::journal::{JournalError, Lookup, Place, Reader, Segment};
use ringfence_audit::{Chain, Origin, Sealer, chain::claims};
use ringfence_protocol::{Timestamp, body::AuditHead, claims::AuditHeadClaims};
use std::{collections::VecDeque, sync::Arc};

/// A segment, and how many records there are before it.
#[derive(Debug, Clone)]
pub(super) struct SegmentStart {
    pub(super) number: u64,
    pub(super) before: u64,
    /// When the last head was signed before it began, in Unix milliseconds.
    pub(super) signed_at: u64,
    /// Shared by all who know of it: its files stay for as long as they do.
    known: Arc<()>,
}

impl SegmentStart {
    /// The start of a segment that goes on where the chain stands.
    pub(super) fn of(number: u64, chain: &Chain) -> Self {
        let signed_at = chain.signed().and_then(claims).map_or(0, |claims| claims.at);
        Self { number, before: chain.size(), signed_at, known: Arc::default() }
    }

    /// Whether nobody who was shown this segment is left.
    pub(super) fn is_known_to_nobody_else(&self) -> bool {
        Arc::strong_count(&self.known) == 1
    }
}

/// What is needed to read the journal. A clone reads what was there when it was made: that stays on the disk for
/// as long as the clone is there.
#[derive(Debug, Clone)]
pub(crate) struct View {
    pub(super) origin: Origin,
    pub(super) reader: Reader,
    pub(super) sealer: Arc<Sealer>,
    /// Ascending; the last one is being written.
    pub(super) segments: Arc<Vec<SegmentStart>>,
    /// Of the last one.
    pub(super) active: Arc<Lookup>,
    /// Where it ends.
    pub(super) end: Option<Place>,
    /// The position in the log up to which it has everything.
    pub(super) log_index: u64,
    /// Where it stands.
    pub(super) chain: Chain,
    /// The heads that are due and not signed yet, the oldest first.
    pub(super) milestones: Arc<VecDeque<AuditHeadClaims>>,
    /// Shared by all who read this journal.
    pub(super) repairs: Arc<Repairs>,
}

/// A head that was signed: what it says, and as it was signed.
#[derive(Debug, Clone)]
pub(crate) struct SignedHead {
    pub(crate) claims: AuditHeadClaims,
    pub(crate) signed: String,
}

impl SignedHead {
    /// As it is told.
    pub(crate) fn into_body(self) -> AuditHead {
        let Self { claims, signed } = self;
        let AuditHeadClaims { iss, inc, size, hash, root, generation, at } = claims;
        let at = Timestamp::from_unix_ms(at);
        AuditHead { cluster: iss, incarnation: inc, size, hash, root, generation, at, signed }
    }
}

impl View {
    /// How far it is: up to where in the log, how many records that are, and the last one's hash.
    #[cfg(test)]
    pub(crate) fn reached(&self) -> (u64, (u64, ringfence_audit::Hash)) {
        (self.log_index, (self.chain.size(), *self.chain.last()))
    }

    /// The signed head that covers most, if there is one.
    pub(crate) fn signed_head(&self) -> Option<SignedHead> {
        let signed = self.chain.signed()?;
        Some(SignedHead { claims: claims(signed)?, signed: signed.to_owned() })
    }

    /// What a head says that covers all there is.
    pub(crate) fn head(&self, at: Timestamp) -> AuditHeadClaims {
        self.chain.head(&self.origin, at.unix_ms())
    }

    /// What is to be signed now, in this order: the milestones that no head covers, or else all there is.
    pub(crate) fn heads_due(&self, at: Timestamp) -> Vec<AuditHeadClaims> {
        if self.milestones.is_empty() {
            return vec![self.head(at)];
        }
        self.milestones.iter().map(|head| AuditHeadClaims { at: at.unix_ms(), ..head.clone() }).collect()
    }

    /// The segments that there are, by what they begin with.
    pub(super) fn find_segments(reader: &Reader) -> Result<Vec<SegmentStart>, JournalError> {
        let start = |number| {
            let beginning = reader.beginning(number)?;
            let chain = Chain::from_bytes(&beginning).ok_or_else(|| {
                JournalError::contradiction(reader.folder(), number, "a beginning that can't be gone on from")
            })?;
            Ok(SegmentStart::of(number, &chain))
        };
        let numbers = reader.segments()?;
        if let Some(gap) = numbers.windows(2).find(|pair| pair[1] != pair[0] + 1) {
            return Err(JournalError::contradiction(
                reader.folder(),
                gap[1],
                "the segment before it is not there",
            ));
        }
        numbers.into_iter().map(start).collect()
    }

    /// All records of a segment, counted from 0, that are there by now.
    pub(super) fn read_segment(&self, at: usize) -> Result<Segment, JournalError> {
        match self.end.filter(|_| at + 1 == self.segments.len()) {
            Some(end) => self.reader.read_to(end),
            None => self.reader.read(self.segments[at].number),
        }
    }

    /// What comes behind a number of records, up to a position in the log, for a node that lacks it.
    ///
    /// # Errors
    /// Where a segment is damaged.
    pub(crate) fn part(&self, after: u64, through: u64) -> Result<Part, JournalError> {
        let complete = self.log_index >= through;
        let at = self.segments.iter().rposition(|segment| segment.before <= after).unwrap_or(0);
        let Some(segment) = self.segments.get(at) else { return Ok(Part { complete, ..Part::default() }) };
        let is_last = at + 1 == self.segments.len();
        let read = self.read_segment(at)?;
        // Where nothing precedes it, the other one can only begin as this one did.
        let begins = (after == 0 || segment.before > after).then_some((segment.number, read.beginning));
        let behind = read.records.into_iter().filter(|written| written.seq > after);
        let links: Vec<_> = behind
            .take_while(|written| written.log_index <= through)
            .map(|written| (written.log_index, written.payload))
            .collect();
        if links.is_empty() && segment.before > after {
            // What was asked for is gone here. Nothing is known of where the other one is in the journal: another node has to tell.
            return Ok(Part::default());
        }
        let reached_the_end = is_last || links.is_empty();
        Ok(Part { begins, links, complete: complete && reached_the_end })
    }
}
