//! Record encryption: XChaCha20-Poly1305 with a key derived per cluster incarnation.
//!
//! The nonce is a keyed hash of the plaintext and its position in the chain. All nodes therefore write
//! identical bytes, and a nonce is never reused for a different plaintext, even after a restore or replay.
use crate::{
    chain::Origin,
    merkle::{Hash, read_u64_le},
    sha256::{self, MacKey},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use chacha20poly1305::{
    KeyInit, XChaCha20Poly1305, XNonce,
    aead::{Aead, AeadInOut, Payload},
};
use ringfence_protocol::Tenant;
use serde::{Deserialize, Serialize};
use std::fmt;

const NONCE: usize = 24;
const TAG: usize = 16;
/// Prefix of a key's text form.
const PREFIX: &str = "rfa_";
const SALT: &[u8] = b"ringfence/audit/1";

/// The journal's encryption key. Must be the same on all nodes.
#[derive(Clone, PartialEq, Eq)]
pub struct AuditKey([u8; 32]);

/// A non-secret key identifier, used in logs and to compare keys between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyName(Option<[u8; 8]>);

impl KeyName {
    /// The identifier of [`AuditKey::OPEN`].
    pub const NONE: Self = Self(None);
}

impl fmt::Display for KeyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(name) => write!(f, "the key {}", hex::encode(name)),
            None => f.write_str("no key"),
        }
    }
}

/// The error returned for a malformed audit key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid audit key; generate one with `ringfence audit keygen FILE`")]
pub struct KeyError;

/// The key with which the cluster stores the digests of an object's fields.
#[derive(Debug, Clone)]
pub struct FieldKey(MacKey);

impl FieldKey {
    /// Turns a plain hash into a digest against which no guess can be tested without the audit key.
    #[must_use]
    pub fn digest(&self, hash: u64) -> u64 {
        read_u64_le(&self.0.mac(&[&hash.to_le_bytes()]))
    }
}

impl AuditKey {
    /// The well-known key used when none is configured. The journal is still chained and signed, but anyone
    /// with a copy can read it.
    pub const OPEN: Self = Self([0; 32]);

    /// Creates a key from 32 random bytes.
    #[must_use]
    pub const fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Returns the key's non-secret identifier.
    #[must_use]
    pub fn name(&self) -> KeyName {
        KeyName((*self != Self::OPEN).then(|| read_u64_le(&self.derive("name")).to_le_bytes()))
    }

    /// Returns the key for the digests of objects' fields.
    #[must_use]
    pub fn field_key(&self) -> FieldKey {
        FieldKey(MacKey::new(&self.derive("field")))
    }

    /// Derives an independent subkey for `purpose` (HKDF, RFC 5869).
    fn derive(&self, purpose: &str) -> [u8; 32] {
        sha256::derive_key(SALT, &self.0, purpose.as_bytes())
    }

    /// Encodes the key for a key file.
    #[must_use]
    pub fn to_text(&self) -> String {
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(self.0))
    }

    /// Parses the output of [`Self::to_text`], ignoring surrounding whitespace.
    ///
    /// # Errors
    /// Returns [`KeyError`] if the text is not a valid key.
    pub fn from_text(text: &str) -> Result<Self, KeyError> {
        let encoded = text.trim().strip_prefix(PREFIX).ok_or(KeyError)?;
        let bytes = URL_SAFE_NO_PAD.decode(encoded).map_err(|_| KeyError)?;
        bytes.try_into().map(Self).map_err(|_| KeyError)
    }
}

impl fmt::Debug for AuditKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AuditKey(…)")
    }
}

/// Encrypts and decrypts the records of one cluster incarnation.
pub struct RecordCipher {
    cipher: XChaCha20Poly1305,
    /// A faster implementation of the same cipher, if the CPU supports it. Every node encrypts a record for
    /// every change.
    #[cfg(target_arch = "x86_64")]
    in_assembly: Option<graviola::aead::XChaCha20Poly1305>,
    nonces: MacKey,
    keys: MacKey,
    lookups: [u8; 32],
}

impl fmt::Debug for RecordCipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecordCipher(…)")
    }
}

impl RecordCipher {
    /// Derives an incarnation's keys from the audit key.
    #[must_use]
    pub fn new(key: &AuditKey, origin: &Origin) -> Self {
        let derive = |what: &str| key.derive(&format!("{what}\n{}\n{}", origin.cluster, origin.incarnation));
        Self {
            cipher: XChaCha20Poly1305::new(&derive("seal").into()),
            #[cfg(target_arch = "x86_64")]
            in_assembly: graviola::util::is_cpu_supported()
                .then(|| graviola::aead::XChaCha20Poly1305::new(derive("seal"))),
            nonces: MacKey::new(&derive("nonce")),
            keys: MacKey::new(&derive("idempotency key")),
            lookups: derive("lookup"),
        }
    }

    /// Encrypts record `seq`, whose predecessor has the hash `prev`.
    #[must_use]
    pub fn seal(&self, seq: u64, prev: &Hash, plaintext: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(NONCE + plaintext.len() + TAG);
        self.encrypt_into(seq, prev, plaintext, &mut out);
        out
    }

    /// Like [`Self::seal`], but replaces the contents of `out`.
    #[doc(hidden)]
    pub fn encrypt_into(&self, seq: u64, prev: &Hash, plaintext: &[u8], out: &mut Vec<u8>) {
        let place = associated_data(seq, prev);
        let full = self.nonces.mac(&[&place, plaintext]);
        let mut nonce = [0; NONCE];
        nonce.copy_from_slice(&full[..NONCE]);
        // Encrypt in place: this runs on every node for every change.
        out.clear();
        out.extend_from_slice(&nonce);
        out.extend_from_slice(plaintext);
        let tag = self.encrypt(&nonce, &place, &mut out[NONCE..]);
        out.extend_from_slice(&tag);
    }

    fn encrypt(&self, nonce: &[u8; NONCE], place: &[u8], text: &mut [u8]) -> [u8; TAG] {
        #[cfg(target_arch = "x86_64")]
        if let Some(cipher) = &self.in_assembly {
            let mut tag = [0; TAG];
            cipher.encrypt(nonce, place, text, &mut tag);
            return tag;
        }
        let tag = self.cipher.encrypt_inout_detached(&XNonce::from(*nonce), place, text.into());
        tag.expect("a record is far shorter than 256 GiB").into()
    }

    /// Decrypts the output of [`Self::seal`]. Returns `None` if the key or position is wrong, or the
    /// ciphertext was modified.
    #[must_use]
    pub fn open(&self, seq: u64, prev: &Hash, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, sealed) = sealed.split_first_chunk::<NONCE>()?;
        let place = associated_data(seq, prev);
        #[cfg(target_arch = "x86_64")]
        if let Some(cipher) = &self.in_assembly {
            let (mut text, tag) = sealed.split_last_chunk::<TAG>().map(|(text, tag)| (text.to_vec(), tag))?;
            return cipher.decrypt(nonce, &place, &mut text, tag).is_ok().then_some(text);
        }
        self.cipher.decrypt(&XNonce::from(*nonce), Payload { msg: sealed, aad: &place }).ok()
    }

    /// Returns the 128-bit keyed hash that is recorded in place of a tenant's idempotency key.
    #[must_use]
    pub fn key_hash(&self, tenant: Option<&Tenant>, key: &str) -> String {
        let tenant = tenant.map_or("", Tenant::as_str);
        hex::encode(&self.keys.mac(&[tenant.as_bytes(), &[0], key.as_bytes()])[..16])
    }

    /// Returns an index key, which reveals nothing without the audit key.
    #[must_use]
    pub fn lookup_key(&self, kind: u8, tenant: &Tenant, text: &[u8]) -> u64 {
        read_u64_le(&sha256::hash(&[&self.lookups, &[kind], tenant.as_str().as_bytes(), &[0], text]))
    }
}

fn associated_data(seq: u64, prev: &Hash) -> [u8; 40] {
    let mut place = [0; 40];
    place[..8].copy_from_slice(&seq.to_le_bytes());
    place[8..].copy_from_slice(prev);
    place
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::id::{ClusterId, Incarnation};
    use serde_json::Value;

    fn cipher(key: u8, incarnation: u128) -> RecordCipher {
        let incarnation = Incarnation::from_bits(incarnation);
        RecordCipher::new(
            &AuditKey::new([key; 32]),
            &Origin { cluster: ClusterId::from_bits(1), incarnation },
        )
    }

    #[test]
    fn decryption_requires_the_same_key_and_position() {
        let sealed = cipher(1, 1).seal(7, &[3; 32], b"what happened");
        assert_eq!(cipher(1, 1).seal(7, &[3; 32], b"what happened"), sealed, "the same on every node");
        assert_eq!(cipher(1, 1).open(7, &[3; 32], &sealed).unwrap(), b"what happened");
        assert_eq!(cipher(1, 1).open(8, &[3; 32], &sealed), None);
        assert_eq!(cipher(1, 1).open(7, &[4; 32], &sealed), None);
        assert_eq!(cipher(2, 1).open(7, &[3; 32], &sealed), None);
        assert_eq!(cipher(1, 2).open(7, &[3; 32], &sealed), None, "another life has other keys");
        for at in 0..sealed.len() {
            let mut bad = sealed.clone();
            bad[at] ^= 1;
            assert_eq!(cipher(1, 1).open(7, &[3; 32], &bad), None, "byte {at}");
        }
    }

    #[test]
    #[cfg(target_arch = "x86_64")]
    fn both_cipher_implementations_produce_identical_bytes() {
        let (this, other) = (cipher(1, 1), RecordCipher { in_assembly: None, ..cipher(1, 1) });
        for length in (0..2100).chain([65_535, 1 << 20]) {
            let text: Vec<u8> = (0..=250).cycle().take(length).collect();
            let sealed = this.seal(7, &[3; 32], &text);
            assert!(sealed == other.seal(7, &[3; 32], &text), "{length}");
            assert!(
                [&this, &other].iter().all(|it| it.open(7, &[3; 32], &sealed).as_ref() == Some(&text)),
                "{length}"
            );
        }
    }

    /// Journals, indexes and the replicated state hold these values, and nodes of different releases compare them.
    #[test]
    fn derived_keys_and_hashes_never_change() {
        let (key, cipher, tenant) = (AuditKey::new([1; 32]), cipher(1, 1), "acme".parse().unwrap());
        assert_eq!(key.name().to_string(), "the key d8af64931aeb3962");
        assert_eq!(key.field_key().digest(5), 0xbc5f_a8b0_514b_e72b);
        assert_eq!(cipher.key_hash(Some(&tenant), "key"), "46adc109d07c58bb33b6df95836c883f");
        assert_eq!(cipher.lookup_key(2, &tenant, b"text"), 0x2c01_eec2_7213_b259);
        assert_eq!(
            hex::encode(crate::merkle::leaf(&cipher.seal(7, &[3; 32], b"text"))),
            "6db3d18e3b76336a4f4b587087891ee052b023c479ae6f2f6e332c00670048ad"
        );
    }

    #[test]
    fn different_plaintexts_get_different_nonces() {
        let nonce = |seq, prev, text: &[u8]| cipher(1, 1).seal(seq, &[prev; 32], text)[..NONCE].to_vec();
        let nonces = [nonce(7, 3, b"a"), nonce(7, 3, b"b"), nonce(8, 3, b"a"), nonce(7, 4, b"a")];
        let different: std::collections::BTreeSet<_> = nonces.iter().collect();
        assert_eq!(different.len(), nonces.len());
    }

    #[test]
    fn key_text_round_trips_and_invalid_text_is_rejected() {
        let key = AuditKey::new([9; 32]);
        assert_eq!(AuditKey::from_text(&format!("{}\n", key.to_text())), Ok(key.clone()));
        assert_eq!(format!("{key:?}"), "AuditKey(…)");
        for bad in ["", "rfa_", "rfa_AAAA", &key.to_text()[4..]] {
            assert_eq!(AuditKey::from_text(bad), Err(KeyError), "{bad}");
        }
    }

    fn bytes(value: &Value) -> Vec<u8> {
        hex::decode(value.as_str().unwrap()).unwrap()
    }

    #[test]
    #[ignore = "needs RINGFENCE_VECTORS"]
    fn cipher_passes_the_wycheproof_vectors() {
        let vectors = std::env::var_os("RINGFENCE_VECTORS")
            .expect("RINGFENCE_VECTORS names the directory of test vectors");
        let file =
            std::path::Path::new(&vectors).join("wycheproof/testvectors_v1/xchacha20_poly1305_test.json");
        let file: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
        let mut seen = [0, 0];
        for group in file["testGroups"].as_array().unwrap() {
            for test in group["tests"].as_array().unwrap() {
                let key: [u8; 32] = bytes(&test["key"]).try_into().unwrap();
                let Ok(nonce) = <[u8; NONCE]>::try_from(bytes(&test["iv"])) else { continue };
                let sealed = [bytes(&test["ct"]), bytes(&test["tag"])].concat();
                let aad = bytes(&test["aad"]);
                let payload = Payload { msg: &sealed, aad: &aad };
                let opened = XChaCha20Poly1305::new(&key.into()).decrypt(&XNonce::from(nonce), payload).ok();
                let valid = test["result"] == "valid";
                assert_eq!(opened, valid.then(|| bytes(&test["msg"])), "{}", test["tcId"]);
                seen[usize::from(valid)] += 1;
            }
        }
        assert!(seen.iter().all(|seen| *seen > 10), "{seen:?}");
    }
}
