//! Retention of audit journal segments.
//!
//! Only the oldest segment is ever removed, because a gap would be indistinguishable from tampering. A record
//! held by its retention class therefore also holds all later records.
use super::OpenJournal;
use crate::{audit::view::SegmentStart, clock};
use ringfence_audit::{chain::claims, record::open};
use ringfence_protocol::Timestamp;
use std::time::Duration;

/// Maximum number of segments expired per pass. Each must be read first, which blocks writes.
const MAX_SEGMENTS_PER_PASS: usize = 16;

impl OpenJournal {
    /// Retires segments whose records have all expired and are covered by a signed tree head. The head is
    /// retained.
    pub(super) fn expire_segments(&mut self) {
        let (Some(keep), Some(root)) = (self.keep, self.chain.signed().map(str::to_owned)) else { return };
        // Cap the time at that of the last tree head, so that a fast local clock cannot expire records early.
        let newest = claims(&root).map_or(0, |claims| claims.at.saturating_add(1));
        let now = clock::wall().unix_ms().min(newest);
        let mut is_held = false;
        for _ in 0..MAX_SEGMENTS_PER_PASS {
            let Some((oldest, written_by)) = self.oldest_removable(newest) else { break };
            let age = Duration::from_millis(now.saturating_sub(written_by));
            if age <= keep.at_least {
                break;
            }
            is_held = keep.at_most.is_none_or(|max| age <= max) && self.held_until(oldest) > now;
            if is_held {
                break;
            }
            self.retire_oldest(Some(root.clone()));
        }
        metrics::gauge!("ringfence_audit_held").set(f64::from(u8::from(is_held)));
    }

    /// Returns the oldest segment and an upper bound on its write time, if no node needs it and a tree head
    /// covers it.
    fn oldest_removable(&self, newest: u64) -> Option<(u64, u64)> {
        let [oldest, next, ..] = self.segments.as_slice() else { return None };
        let may_go = self.is_unneeded_for_recovery(oldest.number) && next.before <= self.chain.covered();
        may_go.then_some(oldest.number).zip(signed_after(&self.segments, newest))
    }

    /// Returns the latest retention class deadline in a segment, in Unix milliseconds. An unreadable segment
    /// is held indefinitely.
    fn held_until(&mut self, segment: u64) -> u64 {
        if let Some((_, until)) = self.held.filter(|(known, _)| *known == segment) {
            return until;
        }
        let records = match self.reader().read(segment) {
            Ok(read) => read.records,
            Err(error) => {
                tracing::error!(%error, segment, "failed to read an old segment; retaining it until audit.max_keep_days");
                return u64::MAX;
            }
        };
        let times = records.iter().filter_map(|written| open(&written.payload, &self.cipher)?.keep_until);
        let until = times.map(Timestamp::unix_ms).max().unwrap_or(0);
        self.held = Some((segment, until));
        until
    }
}

/// Returns the time of the first tree head known to be newer than the oldest segment. Skips timestamps from
/// clocks that ran ahead, and segments that predate the cluster's first tree head.
fn signed_after(segments: &[SegmentStart], newest: u64) -> Option<u64> {
    segments.iter().skip(1).map(|segment| segment.signed_at).find(|at| (1..=newest).contains(at))
}
