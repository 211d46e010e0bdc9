//! SHA-256, HMAC and HKDF.
//!
//! Every node hashes each record several times. On a CPU without the SHA extensions, `ring` does that with
//! vector instructions, while `sha2` falls back to portable code.
use crate::merkle::Hash;
use ring::{digest, hkdf, hmac};
use std::fmt;

/// Hashes the concatenation of `parts`.
#[must_use]
pub fn hash(parts: &[&[u8]]) -> Hash {
    let mut hasher = Hasher::default();
    for part in parts {
        hasher.update(part);
    }
    hasher.finish()
}

/// Derives a subkey for `purpose` (RFC 5869).
pub(crate) fn derive_key(salt: &[u8], key: &[u8], purpose: &[u8]) -> [u8; 32] {
    let mut derived = [0; 32];
    hkdf::Salt::new(hkdf::HKDF_SHA256, salt)
        .extract(key)
        .expand(&[purpose], hkdf::HKDF_SHA256)
        .and_then(|output| output.fill(&mut derived))
        .expect("the key is as long as one digest");
    derived
}

/// An incremental hash.
#[derive(Clone)]
pub(crate) struct Hasher(digest::Context);

impl Hasher {
    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub(crate) fn finish(self) -> Hash {
        to_hash(self.0.finish().as_ref())
    }
}

impl Default for Hasher {
    fn default() -> Self {
        Self(digest::Context::new(&digest::SHA256))
    }
}

impl fmt::Debug for Hasher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hasher(…)")
    }
}

/// An HMAC key.
#[derive(Debug, Clone)]
pub(crate) struct MacKey(hmac::Key);

impl MacKey {
    pub(crate) fn new(key: &[u8]) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, key))
    }

    /// Returns the HMAC of the concatenation of `parts`.
    pub(crate) fn mac(&self, parts: &[&[u8]]) -> Hash {
        let mut context = hmac::Context::with_key(&self.0);
        for part in parts {
            context.update(part);
        }
        to_hash(context.sign().as_ref())
    }
}

fn to_hash(digest: &[u8]) -> Hash {
    digest.try_into().expect("a SHA-256 digest has 32 bytes")
}
