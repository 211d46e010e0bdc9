//! One record as it is stored: what was sealed, or a signed head, and the hash of the record before it.
//!
//! ```text
//! format u8 · kind u8 · number u64 (little-endian) · hash of the one before (32) · nonce and what is sealed, or the head
//! ```
use crate::merkle::{self, Hash, number};

const FORMAT: u8 = 1;
const SEALED: u8 = 1;
const HEAD: u8 = 2;
const OPERATION: u8 = 3;
const SETTING: u8 = 4;
const FIXED: usize = 42;

/// What a link holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// A record, sealed.
    Sealed(Vec<u8>),
    /// The same of a change to the cluster's configuration. That it is one everybody can see, and so count them.
    Setting(Vec<u8>),
    /// A signed head, for everybody to read.
    Head(String),
    /// An operation that is over, sealed: in the archive, which is a journal of its own.
    Operation(Vec<u8>),
}

/// One record as it is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    /// Its number, from 1.
    pub seq: u64,
    /// The hash of the one before it.
    pub prev: Hash,
    /// What it holds.
    pub body: Body,
}

impl Link {
    /// As it is stored.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (kind, body) = match &self.body {
            Body::Sealed(bytes) => (SEALED, bytes.as_slice()),
            Body::Setting(bytes) => (SETTING, bytes.as_slice()),
            Body::Head(signed) => (HEAD, signed.as_bytes()),
            Body::Operation(bytes) => (OPERATION, bytes.as_slice()),
        };
        let mut out = Vec::with_capacity(FIXED + body.len());
        out.extend_from_slice(&[FORMAT, kind]);
        out.extend_from_slice(&self.seq.to_le_bytes());
        out.extend_from_slice(&self.prev);
        out.extend_from_slice(body);
        out
    }

    /// `None` for what [`Self::encode`] never gives.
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
        Some(Self { seq: number(&fixed[2..]), prev, body })
    }
}

/// The hash of an encoded link: its leaf in the tree, and what the next one names.
#[must_use]
pub fn hash(encoded: &[u8]) -> Hash {
    merkle::leaf(encoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_read_back_and_what_is_none_is_not() {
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
