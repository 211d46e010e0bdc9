//! Where the journal stands: the hash of its last record, and the tree over all of them.
use crate::{
    link::{self, Body, Link},
    merkle::{Hash, Tree, number},
    seal::hex,
};
use ringfence_protocol::{
    claims::AuditHeadClaims,
    id::{ClusterId, Incarnation},
    jws,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// After every so many records there is a *milestone*: a head is signed for each, however fast records come.
pub const HEAD_EVERY: u64 = 1000;

/// Whose journal it is: one life of one cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The cluster.
    pub cluster: ClusterId,
    /// Its life.
    pub incarnation: Incarnation,
}

impl Origin {
    /// What the first record names as the hash of the one before it.
    fn hash(&self) -> Hash {
        let text = format!("ringfence/audit/1\n{}\n{}", self.cluster, self.incarnation);
        Sha256::digest(text.as_bytes()).into()
    }

    /// A number for the checksums of the journal's files.
    #[must_use]
    pub fn file_id(&self) -> u64 {
        number(&self.hash())
    }
}

/// A link that does not follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("record {0} of the journal does not follow the one before it")]
pub struct Broken(
    /// Its number.
    pub u64,
);

/// Where the journal stands. Every segment begins with it, so that it can be gone on with without the ones before.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chain {
    tree: Tree,
    last: Hash,
    /// How many of the records are changes to the configuration.
    generation: u64,
    /// How many records a signed head covers.
    covered: u64,
    /// The numbers of the heads behind those.
    heads: Vec<u64>,
    /// The signed head that covers most.
    signed: Option<String>,
}

impl Chain {
    /// Before the first record.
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

    /// How many records there are, which is the number of the last one.
    #[must_use]
    pub const fn size(&self) -> u64 {
        self.tree.size()
    }

    /// The tree over all records.
    #[must_use]
    pub const fn tree(&self) -> &Tree {
        &self.tree
    }

    /// How many of the records are changes to the configuration.
    #[must_use]
    pub const fn generation(&self) -> u64 {
        self.generation
    }

    /// Whether a head is to be signed for exactly these records: see [`HEAD_EVERY`].
    #[must_use]
    pub const fn is_at_milestone(&self) -> bool {
        self.size().is_multiple_of(HEAD_EVERY)
    }

    /// The hash of the last record.
    #[must_use]
    pub const fn last(&self) -> &Hash {
        &self.last
    }

    /// How many records a signed head covers: all from the first on.
    #[must_use]
    pub const fn covered(&self) -> u64 {
        self.covered
    }

    /// How many records no signed head covers yet, heads themselves not counted.
    #[must_use]
    pub const fn uncovered(&self) -> u64 {
        self.size() - self.covered - self.heads.len() as u64
    }

    /// What a head says that covers all there is.
    #[must_use]
    pub fn head(&self, origin: &Origin, at: u64) -> AuditHeadClaims {
        AuditHeadClaims {
            iss: origin.cluster,
            inc: origin.incarnation,
            size: self.size(),
            hash: hex(&self.last),
            root: hex(&self.tree.root()),
            generation: self.generation,
            at,
        }
    }

    /// The signed head that covers most, if there is one.
    #[must_use]
    pub fn signed(&self) -> Option<&str> {
        self.signed.as_deref()
    }

    /// The next record, which is yet to be [added](Self::add).
    #[must_use]
    pub fn next(&self, body: impl FnOnce(u64, &Hash) -> Body) -> Link {
        let seq = self.size() + 1;
        Link { seq, prev: self.last, body: body(seq, &self.last) }
    }

    /// Reads a record that was made elsewhere and is yet to be [added](Self::add).
    ///
    /// # Errors
    /// [`Broken`] where it does not follow the last one.
    pub fn read_next(&self, encoded: &[u8]) -> Result<Link, Broken> {
        let seq = self.size() + 1;
        let link = Link::decode(encoded).filter(|link| link.seq == seq && link.prev == self.last);
        link.ok_or(Broken(seq))
    }

    /// Adds the next record: as it is, and as it is stored.
    pub fn add(&mut self, link: &Link, encoded: &[u8]) {
        self.add_hash(link::hash(encoded), matches!(link.body, Body::Setting(_)));
        if let Body::Head(signed) = &link.body {
            self.heads.push(link.seq);
            // One that was signed before the last one, by a leader that was deposed, may come behind it.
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

    /// What a segment begins with.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        postcard::to_allocvec(self).expect("a chain has nothing that postcard can't write")
    }

    /// Reads what [`Self::to_bytes`] gives; `None` for what can't be gone on with.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        ringfence_protocol::format::expect_v1(bytes).ok()?;
        postcard::from_bytes(bytes).ok().filter(|chain: &Self| chain.tree.is_sound())
    }
}

/// What a signed head says, its signature not looked at.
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

    fn take(chain: &mut Chain, encoded: &[u8]) -> Result<(), Broken> {
        chain.read_next(encoded).map(|link| chain.add(&link, encoded))
    }

    #[test]
    fn what_was_added_is_taken_elsewhere_in_its_order_only() {
        let (mut one, mut other) = (Chain::new(&origin()), Chain::new(&origin()));
        let links: Vec<_> = (0..3).map(|_| fact(&mut one)).collect();
        take(&mut other, &links[0]).unwrap();
        assert_eq!(take(&mut other, &links[0]), Err(Broken(2)));
        assert_eq!(take(&mut other, &links[2]), Err(Broken(2)));
        let mut changed = links[1].clone();
        *changed.last_mut().unwrap() ^= 1;
        // A changed record follows, and the next one does not follow it.
        take(&mut other, &changed).unwrap();
        assert_eq!(take(&mut other, &links[2]), Err(Broken(3)));
    }

    #[test]
    fn a_head_covers_what_was_there_when_it_was_signed_and_not_what_came_meanwhile() {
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
