//! Digests, stored in place of values that are only compared for equality.
//!
//! Digest form 1 is the first 16 bytes of SHA-256 over the postcard encoding. State formats 15 and 16 imply
//! it. It is frozen, because a stored digest cannot be migrated without its input.
use ringfence_protocol::{Principal, RunId, Tenant};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// A hash truncated to 128 bits, enough to distinguish client-supplied values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Digest([u8; 16]);

impl Digest {
    /// A placeholder with no known preimage.
    pub(crate) const NONE: Self = Self([0; 16]);

    pub(crate) fn of(value: &impl Serialize) -> Self {
        Self::from_hash(&hash_encoded(Sha256::new(), value).finalize().into())
    }

    pub(crate) const fn to_bytes(self) -> [u8; 16] {
        self.0
    }

    /// Truncates an existing hash, such as a fingerprint.
    pub(crate) fn from_hash(hash: &[u8; 32]) -> Self {
        let mut half = [0; 16];
        half.copy_from_slice(&hash[..16]);
        Self(half)
    }
}

/// Adds the encoding of a value to a hash. A small value takes no allocation.
pub(crate) fn hash_encoded(hash: Sha256, value: &impl Serialize) -> Sha256 {
    match postcard::to_slice(value, &mut [0; 256]) {
        Ok(bytes) => hash.chain_update(bytes),
        Err(_) => hash.chain_update(postcard::to_allocvec(value).expect("encoding to memory cannot fail")),
    }
}

/// The hash of an `Idempotency-Key` and its owner. Most leases have a key, and its text would use as much
/// memory as the lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct KeyId(Digest);

impl KeyId {
    /// Wraps a business key digest so that it can be retired like an idempotency key.
    pub(crate) const fn of_digest(digest: Digest) -> Self {
        Self(digest)
    }

    pub(crate) const fn to_bytes(self) -> [u8; 16] {
        self.0.0
    }

    pub(crate) fn new(owner: &Owner, key: &str) -> Self {
        // The owner's encoding is self-delimiting. A length prefix for the key would overflow the first hash
        // block and cost a second one.
        Self(Digest::from_hash(&hash_encoded(Sha256::new(), owner).chain_update(key).finalize().into()))
    }
}

/// The owner of an `Idempotency-Key`.
#[derive(Debug, Clone, Serialize)]
pub(crate) enum Owner {
    Run(RunId),
    Principal(Tenant, Principal),
    Operator,
}
