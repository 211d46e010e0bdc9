//! Which segments of the audit journal have been kept long enough.
//!
//! Only the oldest ever goes: a journal with a hole could not be told from one of which somebody has removed records. So a record that its
//! retention class still keeps, keeps all that follow it.
use super::Open;
use crate::{audit::view::SegmentStart, clock};
use ringfence_audit::{chain::claims, record::open};
use ringfence_protocol::Timestamp;
use std::time::Duration;

/// How many segments go at a time. Each is read first, and nothing is written meanwhile.
const AT_ONCE: usize = 16;

impl Open {
    /// Lets go of segments whose records are all older than they are kept, and covered by a signed head, which stays.
    pub(super) fn forget_old(&mut self) {
        let (Some(keep), Some(root)) = (self.keep, self.chain.signed().map(str::to_owned)) else { return };
        // A clock that runs ahead must not make old what is not: the last head has the time of another node.
        let newest = claims(&root).map_or(0, |claims| claims.at.saturating_add(1));
        let now = clock::wall().unix_ms().min(newest);
        let mut is_held = false;
        for _ in 0..AT_ONCE {
            let Some((oldest, written_by)) = self.dispensable(newest) else { break };
            let age = Duration::from_millis(now.saturating_sub(written_by));
            if age <= keep.at_least {
                break;
            }
            is_held = keep.at_most.is_none_or(|most| age <= most) && self.held_until(oldest) > now;
            if is_held {
                break;
            }
            self.leave_oldest(Some(root.clone()));
        }
        metrics::gauge!("ringfence_audit_held").set(f64::from(u8::from(is_held)));
    }

    /// The oldest segment, if no node needs it and a head covers it, and by when it was written.
    fn dispensable(&self, newest: u64) -> Option<(u64, u64)> {
        let [oldest, next, ..] = self.segments.as_slice() else { return None };
        let may_go = self.is_done_with(oldest.number) && next.before <= self.chain.covered();
        may_go.then_some(oldest.number).zip(signed_after(&self.segments, newest))
    }

    /// Until when the classes of its records keep a segment, in Unix milliseconds. Of one that can't be read nobody knows: it stays.
    fn held_until(&mut self, segment: u64) -> u64 {
        if let Some((_, until)) = self.held.filter(|(known, _)| *known == segment) {
            return until;
        }
        let records = match self.files.reader().read(segment) {
            Ok(read) => read.records,
            Err(error) => {
                tracing::error!(%error, segment, "an old segment stays until audit.max_keep_days: it can't be read");
                return u64::MAX;
            }
        };
        let times = records.iter().filter_map(|written| open(&written.payload, &self.sealer)?.keep_until);
        let until = times.map(Timestamp::unix_ms).max().unwrap_or(0);
        self.held = Some((segment, until));
        until
    }
}

/// When the first head was signed that is surely younger than all records of the oldest segment. Clocks may have run ahead, and the first records of
/// a cluster come before its first head.
fn signed_after(segments: &[SegmentStart], newest: u64) -> Option<u64> {
    segments.iter().skip(1).map(|segment| segment.signed_at).find(|at| (1..=newest).contains(at))
}
