//! Digests, stored in place of values that are only compared for equality.
//!
//! Digest form 1 is the first 16 bytes of SHA-256 over the postcard encoding. State formats 15 and 16 imply
//! it. It is frozen, because a stored digest cannot be migrated without its input.
use alloc::vec::Vec;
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
        Self::of_bytes(&bytes_of(value))
    }

    fn of_bytes(bytes: &[u8]) -> Self {
        let mut digest = [0; 16];
        digest.copy_from_slice(&Sha256::digest(bytes)[..16]);
        Self(digest)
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

fn bytes_of(value: &impl Serialize) -> Vec<u8> {
    postcard::to_allocvec(value).expect("encoding to memory cannot fail")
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
        let mut bytes = bytes_of(owner);
        bytes.extend_from_slice(key.as_bytes());
        Self(Digest::of_bytes(&bytes))
    }
}

/// The owner of an `Idempotency-Key`.
#[derive(Debug, Clone, Serialize)]
pub(crate) enum Owner {
    Run(RunId),
    Principal(Tenant, Principal),
    Operator,
}
