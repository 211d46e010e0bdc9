//! Log records and their on-disk format.
//!
//! A **group** is one or more consecutive records written with a single fsync.
//!
//! ```text
//! record   header (40) · payload (length) · trailer (8 to 15 bytes 0xE7, up to a multiple of 8)
//! header   magic u32 · kind u8 · 0 u8×3 · length u32 · group_left u32 · group u64 · index u64
//!          · payload CRC u32 · header CRC u32                          (all little-endian)
//! ```
//!
//! - The header has its own checksum, so a corrupt length is detected before it is used.
//! - `group_left` is the number of bytes from this record to the end of its group, so any valid header
//!   locates that end. For the last record it equals the record's length.
//! - Both checksums are seeded with the log ID and segment number, which invalidates data from another log,
//!   another segment or an earlier use of the same disk blocks.
//! - No 512-byte sector of a written group is all zero, which distinguishes written from unwritten sectors
//!   (see [`super::tail`]). Records start with the magic and end with the trailer, and payloads are XORed
//!   with an 8-byte mask derived from the log ID. The mask is not encryption: it keeps long runs of zeros
//!   from looking unwritten, and is unknown to clients that control payloads.
//!
//! The trailer is not verified. It carries no data, and a group with valid checksums is complete without it.

use crate::storage::fields::{u32_at, u64_at};

/// Size of a record header, in bytes.
pub(in crate::storage) const RECORD_HEADER: usize = 40;
/// Records start at multiples of this.
pub(super) const ALIGNMENT: usize = 8;
/// Size of a record without payload, in bytes: the header and the shortest trailer.
pub(super) const EMPTY_RECORD: usize = RECORD_HEADER + ALIGNMENT;

const MAGIC: [u8; 4] = *b"RfR1";
const TRAILER: u8 = 0xE7;

/// A log record. Payloads are opaque to the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// The entry at `index`, which must be the one after the last. The very first one may have any index.
    Entry {
        /// Position in the log.
        index: u64,
        /// The entry.
        bytes: Vec<u8>,
    },
    /// Removes all entries at or above `from_index`.
    Truncate {
        /// The first entry to remove.
        from_index: u64,
    },
    /// Replaces the vote.
    Vote(Vec<u8>),
    /// Replaces the committed position.
    Committed(Vec<u8>),
    /// Removes all entries up to and including `upto_index`. If that is past the last entry, the log
    /// continues at `upto_index + 1`. Has no effect at or below an earlier purge point.
    ///
    /// A snapshot that covers the purged entries must be durable before this is submitted.
    Purge {
        /// The last entry to remove.
        upto_index: u64,
        /// Caller metadata for the purge point, returned after a restart.
        bytes: Vec<u8>,
    },
}

/// The on-disk record type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::storage) enum Kind {
    Entry = 1,
    Truncate = 2,
    Vote = 3,
    Committed = 4,
    Purge = 5,
    /// First record of each segment: the state before it.
    Checkpoint = 6,
    /// Last record of a segment: the log continues in the next one.
    Seal = 7,
}

impl Kind {
    fn from_byte(byte: u8) -> Option<Self> {
        [Self::Entry, Self::Truncate, Self::Vote, Self::Committed, Self::Purge, Self::Checkpoint, Self::Seal]
            .into_iter()
            .find(|kind| *kind as u8 == byte)
    }
}

/// A record about to be encoded.
#[derive(Debug, Clone, Copy)]
pub(in crate::storage) struct Frame<'a> {
    pub(in crate::storage) kind: Kind,
    pub(in crate::storage) index: u64,
    pub(in crate::storage) payload: &'a [u8],
}

impl Frame<'_> {
    /// Returns the encoded size in bytes.
    pub(super) fn encoded_len(&self) -> usize {
        encoded_len(self.payload.len())
    }
}

impl Record {
    pub(super) fn frame(&self) -> Frame<'_> {
        match self {
            Self::Entry { index, bytes } => Frame { kind: Kind::Entry, index: *index, payload: bytes },
            Self::Truncate { from_index } => Frame { kind: Kind::Truncate, index: *from_index, payload: &[] },
            Self::Vote(bytes) => Frame { kind: Kind::Vote, index: 0, payload: bytes },
            Self::Committed(bytes) => Frame { kind: Kind::Committed, index: 0, payload: bytes },
            Self::Purge { upto_index, bytes } => {
                Frame { kind: Kind::Purge, index: *upto_index, payload: bytes }
            }
        }
    }
}

/// Returns the encoded size of a record with a payload of `payload_len` bytes.
pub(in crate::storage) fn encoded_len(payload_len: usize) -> usize {
    payload_len.next_multiple_of(ALIGNMENT) + EMPTY_RECORD
}

/// A header that matched its checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::storage) struct Header {
    kind_byte: u8,
    pub(in crate::storage) payload_len: usize,
    pub(super) group_left: usize,
    pub(in crate::storage) group: u64,
    pub(in crate::storage) index: u64,
    payload_crc: u32,
}

impl Header {
    /// Returns the encoded size of the whole record, in bytes.
    pub(in crate::storage) fn record_len(&self) -> usize {
        encoded_len(self.payload_len)
    }

    /// Returns the record type, or `None` if it is unknown.
    pub(in crate::storage) fn kind(&self) -> Option<Kind> {
        Kind::from_byte(self.kind_byte)
    }
}

/// Encodes and decodes the records of one segment.
#[derive(Debug, Clone, Copy)]
pub(in crate::storage) struct Codec {
    mask: [u8; ALIGNMENT],
    seed: u32,
}

impl Codec {
    /// The codec for segment `number` of the log `log_id`.
    pub(in crate::storage) fn new(log_id: u64, number: u64) -> Self {
        let mask = mix(log_id).to_le_bytes().map(|byte| if byte == 0 { TRAILER } else { byte });
        let seed = crc32c::crc32c_append(crc32c::crc32c(&log_id.to_le_bytes()), &number.to_le_bytes());
        Self { mask, seed }
    }

    /// Appends `frames` to `out` as the group number `group`. The caller keeps groups below 4 GiB.
    pub(in crate::storage) fn encode_group(&self, group: u64, frames: &[Frame<'_>], out: &mut Vec<u8>) {
        let mut left: usize = frames.iter().map(Frame::encoded_len).sum();
        out.reserve(left);
        for frame in frames {
            self.encode_record(group, left, frame, out);
            left -= frame.encoded_len();
        }
    }

    fn encode_record(&self, group: u64, group_left: usize, frame: &Frame<'_>, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&[frame.kind as u8, 0, 0, 0]);
        out.extend_from_slice(&length_field(frame.payload.len()));
        out.extend_from_slice(&length_field(group_left));
        out.extend_from_slice(&group.to_le_bytes());
        out.extend_from_slice(&frame.index.to_le_bytes());
        out.extend_from_slice(&[0; 8]);
        out.extend_from_slice(frame.payload);
        let payload_start = start + RECORD_HEADER;
        self.apply_mask(&mut out[payload_start..]);
        let payload_crc = crc32c::crc32c_append(self.seed, &out[payload_start..]);
        out[start + 32..start + 36].copy_from_slice(&payload_crc.to_le_bytes());
        let header_crc = crc32c::crc32c_append(self.seed, &out[start..start + 36]);
        out[start + 36..payload_start].copy_from_slice(&header_crc.to_le_bytes());
        out.resize(start + frame.encoded_len(), TRAILER);
    }

    /// Decodes the header at the start of `bytes`. Returns `None` if it is incomplete or invalid.
    pub(in crate::storage) fn header(&self, bytes: &[u8]) -> Option<Header> {
        let bytes = bytes.get(..RECORD_HEADER)?;
        if bytes[..4] != MAGIC || crc32c::crc32c_append(self.seed, &bytes[..36]) != u32_at(bytes, 36) {
            return None;
        }
        Some(Header {
            kind_byte: bytes[4],
            payload_len: u32_at(bytes, 8) as usize,
            group_left: u32_at(bytes, 12) as usize,
            group: u64_at(bytes, 16),
            index: u64_at(bytes, 24),
            payload_crc: u32_at(bytes, 32),
        })
    }

    /// Returns the masked payload of the record at the start of `bytes`, if it is complete and matches its
    /// checksum.
    pub(in crate::storage) fn stored_payload<'a>(
        &self,
        header: &Header,
        bytes: &'a [u8],
    ) -> Option<&'a [u8]> {
        let payload = bytes.get(RECORD_HEADER..RECORD_HEADER + header.payload_len)?;
        (crc32c::crc32c_append(self.seed, payload) == header.payload_crc).then_some(payload)
    }

    /// Unmasks a stored payload.
    pub(in crate::storage) fn unmask(&self, stored: &[u8]) -> Vec<u8> {
        let mut payload = stored.to_vec();
        self.apply_mask(&mut payload);
        payload
    }

    fn apply_mask(&self, payload: &mut [u8]) {
        for chunk in payload.chunks_mut(ALIGNMENT) {
            for (byte, mask) in chunk.iter_mut().zip(self.mask) {
                *byte ^= mask;
            }
        }
    }
}

/// Spreads an id over all bits (the finalizer of SplitMix64).
fn mix(id: u64) -> u64 {
    let id = (id ^ (id >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let id = (id ^ (id >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    id ^ (id >> 31)
}

fn length_field(length: usize) -> [u8; 4] {
    u32::try_from(length).expect("the writer keeps groups below 4 GiB").to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(codec: &Codec, payload: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        codec.encode_group(7, &[Frame { kind: Kind::Entry, index: 3, payload }], &mut out);
        out
    }

    #[test]
    fn a_record_round_trips_and_is_aligned() {
        let codec = Codec::new(1, 2);
        for length in 0..40 {
            let payload: Vec<u8> = (0..length).collect();
            let bytes = encoded(&codec, &payload);
            let header = codec.header(&bytes).expect("valid");
            assert_eq!((header.kind(), header.group, header.index), (Some(Kind::Entry), 7, 3));
            assert_eq!(bytes.len() % ALIGNMENT, 0);
            assert_eq!((header.record_len(), header.group_left), (bytes.len(), bytes.len()));
            let stored = codec.stored_payload(&header, &bytes).expect("valid");
            assert_eq!(codec.unmask(stored), payload);
            assert!(bytes[bytes.len() - 8..].iter().all(|byte| *byte == TRAILER));
        }
    }

    #[test]
    fn any_flipped_bit_before_the_trailer_is_detected() {
        let codec = Codec::new(1, 2);
        let good = encoded(&codec, b"0123456789");
        for position in 0..RECORD_HEADER + 10 {
            for bit in 0..8 {
                let mut bad = good.clone();
                bad[position] ^= 1 << bit;
                let intact =
                    codec.header(&bad).and_then(|header| codec.stored_payload(&header, &bad).map(|_| ()));
                assert_eq!(intact, None, "byte {position} bit {bit}");
            }
        }
    }

    #[test]
    fn a_record_of_another_log_or_segment_is_not_valid() {
        let bytes = encoded(&Codec::new(1, 2), b"payload");
        assert_eq!(Codec::new(1, 3).header(&bytes), None);
        assert_eq!(Codec::new(2, 2).header(&bytes), None);
    }

    #[test]
    fn a_payload_of_zeros_is_not_stored_as_zeros() {
        let bytes = encoded(&Codec::new(0, 0), &[0; 2048]);
        assert!(bytes.chunks(8).all(|chunk| chunk.iter().any(|byte| *byte != 0)));
    }
}
