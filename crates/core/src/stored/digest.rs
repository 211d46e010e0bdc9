//! Digests, stored in place of values that are only compared for equality.
//!
//! Digest form 1 is the first 16 bytes of SHA-256 over the postcard encoding. State formats 15 and 16 imply
//! it. It is frozen, because a stored digest cannot be migrated without its input.
use ring::digest::{Context, SHA256};
use ringfence_protocol::{Principal, RunId, Tenant};
use serde::{Deserialize, Serialize};

/// A hash truncated to 128 bits, enough to distinguish client-supplied values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Digest([u8; 16]);

impl Digest {
    /// A placeholder with no known preimage.
    pub(crate) const NONE: Self = Self([0; 16]);

    pub(crate) fn of(value: &impl Serialize) -> Self {
        Self::from_hash(&Sha256::new().with_encoded(value).finish())
    }

    pub(crate) const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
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

/// An incremental hash.
pub(crate) struct Sha256(Context);

impl Sha256 {
    pub(crate) fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    pub(crate) fn digest(bytes: impl AsRef<[u8]>) -> [u8; 32] {
        Self::new().with(bytes).finish()
    }

    pub(crate) fn with(mut self, bytes: impl AsRef<[u8]>) -> Self {
        self.0.update(bytes.as_ref());
        self
    }

    /// Adds the encoding of a value. A small value takes no allocation.
    pub(crate) fn with_encoded(self, value: &impl Serialize) -> Self {
        match postcard::to_slice(value, &mut [0; 256]) {
            Ok(bytes) => self.with(bytes),
            Err(_) => self.with(postcard::to_vec(value).expect("encoding to memory cannot fail")),
        }
    }

    pub(crate) fn finish(self) -> [u8; 32] {
        self.0.finish().as_ref().try_into().expect("a SHA-256 digest has 32 bytes")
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
        Self(Digest::from_hash(&Sha256::new().with_encoded(owner).with(key).finish()))
    }
}

/// The owner of an `Idempotency-Key`.
#[derive(Debug, Clone, Serialize)]
pub(crate) enum Owner {
    Run(RunId),
    Principal(Tenant, Principal),
    Operator,
}
