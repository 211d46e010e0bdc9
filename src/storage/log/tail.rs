//! Distinguishing torn writes from corruption at the end of the log.
//!
//! A power loss during a write leaves the last group *torn*: an arbitrary subset of its sectors is still
//! zero. It was never acknowledged, so it is truncated. A *corrupt* group was fully written. Truncating it
//! would lose acknowledged records, so the node must not start. An invalid group is classified as follows:
//!
//! 1. If any part of a later group follows, it is corrupt. A group is written only after its predecessor is
//!    durable.
//! 2. Otherwise, if one of its sectors or its first or last 8 bytes are all zero, it is torn. A written group
//!    has no zero sector (see [`super::record`]).
//! 3. Otherwise every sector was written, and it is corrupt.
//!
//! # Limitations
//!
//! These rules assume that sector writes are atomic and that corruption changes bytes rather than zeroing
//! them. The following faults in the **last** group look like torn writes and lose acknowledged records:
//!
//! - A whole sector, or the first or last 8 bytes, is zeroed, or the file system loses a page.
//! - The group is corrupt, and the next group was torn with none of its record headers written.
//! - The file is rolled back, for example from a disk image. Nothing inside a log can reveal this.
//!
//! The [watermark](super::watermark) detects these faults unless it was also lost or rolled back.
//!
//! In earlier groups they are always detected. Conversely, a disk without atomic sector writes can make a
//! torn group look corrupt. The node then refuses to start although nothing was lost.

use std::ops::Range;

use super::record::{ALIGNMENT, Codec, Header, RECORD_HEADER};
use super::segment::SECTOR;

/// The classification of an invalid group at the end of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tail {
    /// Partially written, and safe to truncate.
    Torn,
    /// Corrupt: data from a later group follows.
    Followed,
    /// Corrupted after being fully written.
    Whole,
}

/// Classifies the invalid group number `group` at offset `start` of a segment.
pub(super) fn classify(codec: &Codec, bytes: &[u8], start: usize, group: u64) -> Tail {
    let headers = || headers_from(codec, bytes, start);
    if headers().any(|(_, header)| header.group != group) {
        return Tail::Followed;
    }
    let written_end = end_of_written(bytes);
    let known_end = headers().map(|(at, header)| at.saturating_add(header.group_left)).next();
    let end = match known_end {
        Some(end) if end > bytes.len() || end < written_end => return Tail::Followed,
        Some(end) => end,
        // No valid header gives the length. Assume at least one record, extending to the last written byte.
        None => written_end.max(start + RECORD_HEADER + ALIGNMENT).min(bytes.len()),
    };
    if has_hole(bytes, start..end) { Tail::Torn } else { Tail::Whole }
}

/// Returns every valid header from `start` on. Tries each aligned offset, since lengths may be corrupt.
fn headers_from<'a>(
    codec: &'a Codec,
    bytes: &'a [u8],
    start: usize,
) -> impl Iterator<Item = (usize, Header)> + 'a {
    (start..bytes.len())
        .step_by(ALIGNMENT)
        .filter_map(move |at| codec.header(&bytes[at..]).map(|header| (at, header)))
}

/// The end of the last 8 bytes that are not all zero.
pub(super) fn end_of_written(bytes: &[u8]) -> usize {
    // Most of a segment is unwritten at startup. Compare whole blocks, since a bytewise scan would dominate
    // recovery time.
    const UNWRITTEN: [u8; 4096] = [0; 4096];
    let mut written = bytes;
    while let Some(before) = written.strip_suffix(&UNWRITTEN) {
        written = before;
    }
    written.iter().rposition(|byte| *byte != 0).map_or(0, |last| (last + 1).next_multiple_of(ALIGNMENT))
}

/// Returns whether the start or end of `area`, or its overlap with any sector, is all zero.
fn has_hole(bytes: &[u8], area: Range<usize>) -> bool {
    let edges = [area.start..area.start + ALIGNMENT, area.end - ALIGNMENT..area.end];
    let sectors = (area.start / SECTOR * SECTOR..area.end)
        .step_by(SECTOR)
        .map(|sector| sector.max(area.start)..(sector + SECTOR).min(area.end));
    sectors.chain(edges).any(|part| bytes[part].iter().all(|byte| *byte == 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::log::record::{Frame, Kind};

    const START: usize = 600;

    fn codec() -> Codec {
        Codec::new(1, 1)
    }

    /// Builds a segment with group 5 at [`START`]: three entries spanning several sectors.
    fn image() -> (Vec<u8>, Range<usize>) {
        let payloads = [vec![0; 700], vec![1; 20], vec![2; 900]];
        let frames: Vec<_> =
            payloads.iter().map(|payload| Frame { kind: Kind::Entry, index: 1, payload }).collect();
        let mut bytes = vec![0; START];
        codec().encode_group(5, &frames, &mut bytes);
        let end = bytes.len();
        bytes.resize(8192, 0);
        (bytes, START..end)
    }

    #[test]
    fn end_of_written_data_is_found_at_any_offset() {
        let mut bytes = vec![0; 3 * 4096 + 8];
        assert_eq!(end_of_written(&bytes), 0);
        for last in [0, 7, 8, 11, 4103, 4104, 8199, 8200, 12_295] {
            bytes[last] = 1;
            assert_eq!(end_of_written(&bytes), last / ALIGNMENT * ALIGNMENT + ALIGNMENT, "byte {last}");
        }
    }

    #[test]
    fn any_changed_byte_in_a_written_group_is_corruption() {
        let (good, area) = image();
        for position in area {
            let mut bytes = good.clone();
            bytes[position] = 0;
            assert_eq!(classify(&codec(), &bytes, START, 5), Tail::Whole, "byte {position}");
        }
    }

    #[test]
    fn group_truncated_before_its_last_bytes_is_torn() {
        let (good, area) = image();
        for cut in area.start..=area.end - ALIGNMENT {
            let mut bytes = good.clone();
            bytes[cut..].fill(0);
            assert_eq!(classify(&codec(), &bytes, START, 5), Tail::Torn, "cut at {cut}");
        }
    }

    #[test]
    fn group_missing_any_sector_is_torn() {
        let (good, area) = image();
        for sector in (0..area.end).step_by(SECTOR).filter(|sector| sector + SECTOR > area.start) {
            let mut bytes = good.clone();
            bytes[sector.max(START)..sector + SECTOR].fill(0);
            assert_eq!(classify(&codec(), &bytes, START, 5), Tail::Torn, "sector at {sector}");
        }
    }

    #[test]
    fn later_group_implies_corruption_even_with_a_zero_sector() {
        let (mut bytes, area) = image();
        let mut later = Vec::new();
        codec().encode_group(6, &[Frame { kind: Kind::Vote, index: 0, payload: b"x" }], &mut later);
        bytes[area.end..area.end + later.len()].copy_from_slice(&later);
        bytes[START..START + SECTOR].fill(0);
        assert_eq!(classify(&codec(), &bytes, START, 5), Tail::Followed);
    }

    #[test]
    fn data_after_the_group_implies_corruption() {
        let (mut bytes, area) = image();
        bytes[area.start + RECORD_HEADER] ^= 1;
        bytes[area.end + 100] = 1;
        assert_eq!(classify(&codec(), &bytes, START, 5), Tail::Followed);
    }
}
