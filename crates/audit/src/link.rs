//! The stored form of a record: ciphertext or a signed tree head, with the hash of the previous record.
//!
//! ```text
//! format u8 · kind u8 · number u64 (little-endian) · previous hash (32) · nonce and ciphertext, or signed tree head
//! ```
use crate::merkle::{self, Hash, read_u64_le};

const FORMAT: u8 = 1;
const SEALED: u8 = 1;
const HEAD: u8 = 2;
const OPERATION: u8 = 3;
const SETTING: u8 = 4;
const FIXED: usize = 42;

/// The payload of a stored record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// An encrypted audit record.
    Sealed(Vec<u8>),
    /// An encrypted configuration change. The kind is stored in plaintext, so these can be counted without
    /// the key.
    Setting(Vec<u8>),
    /// A signed tree head, in plaintext.
    Head(String),
    /// An encrypted finished operation. Used only in the archive, which is a separate journal.
    Operation(Vec<u8>),
}

/// A stored record: one link of the hash chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    /// The sequence number, starting at 1.
    pub seq: u64,
    /// The hash of the previous record.
    pub prev: Hash,
    /// The payload.
    pub body: Body,
}

impl Link {
    /// Encodes the record for storage.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.encode_into(&mut out);
        out
    }

    /// Like [`Self::encode`], but replaces the contents of `out`.
    #[doc(hidden)]
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        let (kind, body) = match &self.body {
            Body::Sealed(bytes) => (SEALED, bytes.as_slice()),
            Body::Setting(bytes) => (SETTING, bytes.as_slice()),
            Body::Head(signed) => (HEAD, signed.as_bytes()),
            Body::Operation(bytes) => (OPERATION, bytes.as_slice()),
        };
        out.clear();
        out.reserve(FIXED + body.len());
        out.extend_from_slice(&[FORMAT, kind]);
        out.extend_from_slice(&self.seq.to_le_bytes());
        out.extend_from_slice(&self.prev);
        out.extend_from_slice(body);
    }

    /// Decodes the output of [`Self::encode`]. Returns `None` for any other input.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (fixed, body) = bytes.split_at_checked(FIXED)?;
        let body = match fixed[..2] {
            [FORMAT, SEALED] => Body::Sealed(body.to_vec()),
            [FORMAT, SETTING] => Body::Setting(body.to_vec()),
            [FORMAT, HEAD] => Body::Head(String::from_utf8(body.to_vec()).ok()?),
            [FORMAT, OPERATION] => Body::Operation(body.to_vec()),
            _ => return None,
        };
        let prev = fixed[10..].try_into().ok()?;
        Some(Self { seq: read_u64_le(&fixed[2..]), prev, body })
    }
}

/// Returns the hash of an encoded record, used as its Merkle leaf and as the next record's `prev`.
#[must_use]
pub fn hash(encoded: &[u8]) -> Hash {
    merkle::leaf(encoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_round_trips_and_invalid_bytes_are_rejected() {
        let operation = Body::Operation(vec![4, 5]);
        for body in
            [Body::Sealed(vec![1, 2, 3]), Body::Head("a.b.c".to_owned()), Body::Setting(vec![6]), operation]
        {
            let link = Link { seq: 1 << 40, prev: [8; 32], body };
            let bytes = link.encode();
            assert_eq!(Link::decode(&bytes), Some(link));
            for bad in
                [&bytes[..FIXED - 1], &[&[9], &bytes[1..]].concat(), &[&[FORMAT, 5], &bytes[2..]].concat()]
            {
                assert_eq!(Link::decode(bad), None);
            }
        }
    }
}
