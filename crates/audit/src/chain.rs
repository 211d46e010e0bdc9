//! The journal's hash chain and Merkle tree.
use crate::{
    link::{self, Body, Link},
    merkle::{Hash, Tree, read_u64_le},
    sha256,
};
use ringfence_protocol::{
    claims::AuditHeadClaims,
    id::{ClusterId, Incarnation},
    jws,
};
use serde::{Deserialize, Serialize};

/// Number of records between *milestones*. A tree head is signed at each milestone, regardless of the write
/// rate.
pub const TREE_HEAD_INTERVAL: u64 = 1000;

/// The cluster incarnation that a journal belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The cluster's incarnation.
    pub incarnation: Incarnation,
}

impl Origin {
    /// Returns the predecessor hash of the first record.
    fn hash(&self) -> Hash {
        let text = format!("ringfence/audit/1\n{}\n{}", self.cluster, self.incarnation);
        sha256::hash(&[text.as_bytes()])
    }

    /// Returns the ID that seeds the checksums of the journal's files.
    #[must_use]
    pub fn file_id(&self) -> u64 {
        read_u64_le(&self.hash())
    }
}

/// The error returned for a record that does not extend the hash chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("journal record {0} does not chain to the previous record")]
pub struct BrokenChain(
    /// The expected sequence number.
    pub u64,
);

/// The state of the hash chain. Every segment starts with a copy, so the journal can be resumed without
/// earlier segments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chain {
    tree: Tree,
    last: Hash,
    /// Number of configuration change records.
    generation: u64,
    /// Number of records covered by a signed tree head.
    covered: u64,
    /// Sequence numbers of the tree heads after the covered records.
    heads: Vec<u64>,
    /// The signed tree head that covers the most records.
    signed: Option<String>,
}

impl Chain {
    /// Creates an empty chain.
    #[must_use]
    pub fn new(origin: &Origin) -> Self {
        Self {
            tree: Tree::default(),
            last: origin.hash(),
            generation: 0,
            covered: 0,
            heads: Vec::new(),
            signed: None,
        }
    }

    /// Returns the number of records, which is also the last sequence number.
    #[must_use]
    pub const fn size(&self) -> u64 {
        self.tree.size()
    }

    /// Returns the Merkle tree over all records.
    #[must_use]
    pub const fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Returns the number of configuration change records.
    #[must_use]
    pub const fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns whether a tree head is due at exactly this size. See [`TREE_HEAD_INTERVAL`].
    #[must_use]
    pub const fn is_at_milestone(&self) -> bool {
        self.size().is_multiple_of(TREE_HEAD_INTERVAL)
    }

    /// Returns the hash of the last record.
    #[must_use]
    pub const fn last(&self) -> &Hash {
        &self.last
    }

    /// Returns the length of the prefix covered by a signed tree head.
    #[must_use]
    pub const fn covered(&self) -> u64 {
        self.covered
    }

    /// Returns the number of records not yet covered by a signed tree head, excluding the heads themselves.
    #[must_use]
    pub const fn uncovered(&self) -> u64 {
        self.size() - self.covered - self.heads.len() as u64
    }

    /// Returns the claims of a tree head that covers all records.
    #[must_use]
    pub fn head(&self, origin: &Origin, at: u64) -> AuditHeadClaims {
        AuditHeadClaims {
            iss: origin.cluster,
            inc: origin.incarnation,
            size: self.size(),
            hash: hex::encode(self.last),
            root: hex::encode(self.tree.root()),
            generation: self.generation,
            at,
        }
    }

    /// Returns the signed tree head that covers the most records, if any.
    #[must_use]
    pub fn signed(&self) -> Option<&str> {
        self.signed.as_deref()
    }

    /// Builds the next record without [adding](Self::add) it.
    #[must_use]
    pub fn next(&self, body: impl FnOnce(u64, &Hash) -> Body) -> Link {
        let seq = self.size() + 1;
        Link { seq, prev: self.last, body: body(seq, &self.last) }
    }

    /// Decodes the next record without [adding](Self::add) it.
    ///
    /// # Errors
    /// Returns [`BrokenChain`] if the record does not chain to the last one.
    pub fn read_next(&self, encoded: &[u8]) -> Result<Link, BrokenChain> {
        let seq = self.size() + 1;
        let link = Link::decode(encoded).filter(|link| link.seq == seq && link.prev == self.last);
        link.ok_or(BrokenChain(seq))
    }

    /// Appends the next record, given in both decoded and encoded form.
    pub fn add(&mut self, link: &Link, encoded: &[u8]) {
        self.add_hash(link::hash(encoded), matches!(link.body, Body::Setting(_)));
        if let Body::Head(signed) = &link.body {
            self.heads.push(link.seq);
            // A deposed leader's older tree head can be appended after a newer one.
            let size = claims(signed).map_or(0, |claims| claims.size);
            if (self.covered..link.seq).contains(&size) {
                self.covered = size;
                self.signed = Some(signed.clone());
                self.heads.retain(|head| *head > size);
            }
        }
    }

    /// Adds an encrypted record of which only the hash is known.
    pub(crate) fn add_hash(&mut self, hash: Hash, is_setting: bool) {
        self.last = hash;
        self.tree.push(hash);
        self.generation = self.generation.saturating_add(is_setting.into());
    }

    /// Serializes the chain state for a segment's preamble.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("a chain is always serializable")
    }

    /// Deserializes the output of [`Self::to_bytes`]. Returns `None` if it is invalid.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        ringfence_protocol::format::expect_v1(bytes).ok()?;
        postcard::from_bytes(bytes).ok().filter(|chain: &Self| chain.tree.is_sound())
    }
}

/// Decodes the claims of a signed tree head without verifying the signature.
#[must_use]
pub fn claims(signed: &str) -> Option<AuditHeadClaims> {
    jws::unverified(signed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::jws::Signer25519;

    fn origin() -> Origin {
        Origin { cluster: ClusterId::from_bits(1), incarnation: Incarnation::from_bits(2) }
    }

    fn put(chain: &mut Chain, body: Body) -> Vec<u8> {
        let link = chain.next(|_, _| body);
        let encoded = link.encode();
        chain.add(&link, &encoded);
        encoded
    }

    fn fact(chain: &mut Chain) -> Vec<u8> {
        let seq = u8::try_from(chain.size()).unwrap();
        put(chain, Body::Sealed(vec![seq]))
    }

    fn take(chain: &mut Chain, encoded: &[u8]) -> Result<(), BrokenChain> {
        chain.read_next(encoded).map(|link| chain.add(&link, encoded))
    }

    #[test]
    fn another_chain_accepts_records_only_in_order() {
        let (mut one, mut other) = (Chain::new(&origin()), Chain::new(&origin()));
        let links: Vec<_> = (0..3).map(|_| fact(&mut one)).collect();
        take(&mut other, &links[0]).unwrap();
        assert_eq!(take(&mut other, &links[0]), Err(BrokenChain(2)));
        assert_eq!(take(&mut other, &links[2]), Err(BrokenChain(2)));
        let mut changed = links[1].clone();
        *changed.last_mut().unwrap() ^= 1;
        // The modified record is accepted, but its successor no longer chains to it.
        take(&mut other, &changed).unwrap();
        assert_eq!(take(&mut other, &links[2]), Err(BrokenChain(3)));
    }

    #[test]
    fn tree_head_does_not_cover_records_added_after_signing() {
        let mut chain = Chain::new(&origin());
        let signer = Signer25519::from_seed(&[1; 32]);
        let sign = |chain: &Chain| {
            signer.sign(ringfence_protocol::claims::AUDIT_HEAD_TYPE, &chain.head(&origin(), 5)).unwrap()
        };
        (0..3).for_each(|_| drop(fact(&mut chain)));
        assert_eq!((chain.uncovered(), chain.signed()), (3, None));
        let head = sign(&chain);
        fact(&mut chain);
        put(&mut chain, Body::Head(head.clone()));
        assert_eq!((chain.uncovered(), chain.signed()), (1, Some(head.as_str())));
        let next = sign(&chain);
        put(&mut chain, Body::Head(next.clone()));
        assert_eq!(chain.uncovered(), 0, "a head alone needs no other head");
        put(&mut chain, Body::Head(head));
        assert_eq!(
            (chain.uncovered(), chain.signed()),
            (0, Some(next.as_str())),
            "an older one changes nothing"
        );
    }
}
