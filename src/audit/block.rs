//! The encoding of consecutive records as one block of a compressed segment.
//!
//! Records are encrypted one by one, so they do not compress. A block therefore holds their plaintexts, and is
//! compressed before it is encrypted as a whole. A record's nonce is a hash of its plaintext and its position, so
//! encrypting it again gives the bytes that the hash chain covers.
//!
//! ```text
//! first sequence number u64 (little-endian) · previous hash (32) · nonce and ciphertext of DEFLATE(`Contents`, postcard)
//! ```
use crate::storage::journal::{JournalRecord, record_bytes};
use ringfence_audit::{Body, Hash, Link, RecordCipher, link};
use serde::{Deserialize, Serialize};

/// The size of the records in a block, in bytes. Reading one record decodes all of its block.
const BLOCK_BYTES: usize = 24 << 10;
/// The fastest level.
const DEFLATE_LEVEL: u8 = 1;

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Kind {
    Sealed,
    Setting,
    Operation,
    Head,
}

#[derive(Serialize, Deserialize)]
struct Contents<'a> {
    /// The hash of the last record, which proves that all of them were restored exactly.
    last: Hash,
    /// Each record's kind, the difference of its log index from the previous record's, and its size.
    records: Vec<(Kind, u64, usize)>,
    #[serde(serialize_with = "as_bytes")]
    plaintexts: &'a [u8],
}

fn as_bytes<S: serde::Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

/// Splits a segment's records into blocks.
pub(super) fn split(records: &[JournalRecord]) -> impl Iterator<Item = &[JournalRecord]> {
    let block_of = |record: &JournalRecord| record.offset / BLOCK_BYTES as u64;
    records.chunk_by(move |one, next| block_of(one) == block_of(next))
}

/// Returns `None` if a record cannot be decrypted.
pub(super) fn encode(records: &[JournalRecord], cipher: &RecordCipher) -> Option<Vec<u8>> {
    let (first, last) = (Link::decode(&records.first()?.payload)?, link::hash(&records.last()?.payload));
    let (mut rows, mut plaintexts, mut log_index) = (Vec::new(), Vec::with_capacity(BLOCK_BYTES), 0);
    for record in records {
        let Link { seq, prev, body } = Link::decode(&record.payload)?;
        let (kind, plain) = match body {
            Body::Sealed(sealed) => (Kind::Sealed, cipher.open(seq, &prev, &sealed)?),
            Body::Setting(sealed) => (Kind::Setting, cipher.open(seq, &prev, &sealed)?),
            Body::Operation(sealed) => (Kind::Operation, cipher.open(seq, &prev, &sealed)?),
            Body::Head(signed) => (Kind::Head, signed.into_bytes()),
        };
        rows.push((kind, record.log_index.wrapping_sub(log_index), plain.len()));
        plaintexts.extend_from_slice(&plain);
        log_index = record.log_index;
    }
    let contents = postcard::to_vec(&Contents { last, records: rows, plaintexts: &plaintexts }).ok()?;
    let compressed = miniz_oxide::deflate::compress_to_vec(&contents, DEFLATE_LEVEL);
    Some(
        [&first.seq.to_le_bytes()[..], &first.prev, &cipher.seal(first.seq, &first.prev, &compressed)]
            .concat(),
    )
}

/// Restores the records of a block, the first of which is at `offset`. Returns `None` if the key is wrong.
pub(super) fn decode(block: &[u8], mut offset: u64, cipher: &RecordCipher) -> Option<Vec<JournalRecord>> {
    let (first, rest) = block.split_first_chunk()?;
    let (first, (&(mut prev), sealed)) = (u64::from_le_bytes(*first), rest.split_first_chunk()?);
    let contents = miniz_oxide::inflate::decompress_to_vec(&cipher.open(first, &prev, sealed)?).ok()?;
    let Contents { last, records: rows, mut plaintexts } = postcard::from_bytes(&contents).ok()?;
    let (mut records, mut log_index) = (Vec::with_capacity(rows.len()), 0_u64);
    for (seq, (kind, step, length)) in (first..).zip(rows) {
        let plain = plaintexts.split_off(..length)?;
        let body = match kind {
            Kind::Sealed => Body::Sealed(cipher.seal(seq, &prev, plain)),
            Kind::Setting => Body::Setting(cipher.seal(seq, &prev, plain)),
            Kind::Operation => Body::Operation(cipher.seal(seq, &prev, plain)),
            Kind::Head => Body::Head(String::from_utf8(plain.to_vec()).ok()?),
        };
        let payload = Link { seq, prev, body }.encode();
        (prev, log_index) = (link::hash(&payload), log_index.wrapping_add(step));
        let next = offset + record_bytes(payload.len()) as u64;
        records.push(JournalRecord { offset, log_index, seq, payload });
        offset = next;
    }
    (prev == last).then_some(records)
}
