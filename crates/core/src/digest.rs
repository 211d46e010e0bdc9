//! Hashes in place of texts that are only compared.
//!
//! Digest form 1 is the first 16 bytes of SHA-256 over the postcard encoding. State formats 15 and 16 imply it. It is
//! frozen, because a stored digest cannot be migrated without its input.
use crate::records::Owner;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// 128 bits of a hash: enough to tell apart what anybody sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Digest([u8; 16]);

impl Digest {
    /// Of nothing: no value is known that has it.
    pub(crate) const NONE: Self = Self([0; 16]);

    pub(crate) fn of(value: &impl Serialize) -> Self {
        Self::of_bytes(&bytes_of(value))
    }

    fn of_bytes(bytes: &[u8]) -> Self {
        let mut digest = [0; 16];
        digest.copy_from_slice(&Sha256::digest(bytes)[..16]);
        Self(digest)
    }

    /// Half of what is a hash already: a fingerprint.
    pub(crate) fn half_of(hash: &[u8; 32]) -> Self {
        let mut half = [0; 16];
        half.copy_from_slice(&hash[..16]);
        Self(half)
    }
}

fn bytes_of(value: &impl Serialize) -> Vec<u8> {
    postcard::to_allocvec(value).expect("postcard writes texts and numbers into memory")
}

/// An `Idempotency-Key` of somebody. Kept as a hash: most leases have one, and its text would take as much memory as the lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct KeyId(Digest);

impl KeyId {
    /// What else nothing may run again under.
    pub(crate) const fn of_digest(digest: Digest) -> Self {
        Self(digest)
    }

    pub(crate) fn new(owner: &Owner, key: &str) -> Self {
        // Where the owner ends is clear. The key's length would not fit into the first block of the hash, and cost another.
        let mut bytes = bytes_of(owner);
        bytes.extend_from_slice(key.as_bytes());
        Self(Digest::of_bytes(&bytes))
    }
}
