//! Redaction of other tenants' records from an export (export format 2).
//!
//! A redacted record is replaced by `0xFF`, a byte that is 1 for a configuration change, and the record's hash, so
//! the Merkle root can still be verified. The last line, `{"redactions":"JWS"}`, signs the list of redacted records:
//! without it, anyone could hide a record by redacting it.
use crate::{
    link::{self, Body, Link},
    merkle::Hash,
    sha256::Hasher,
};
use serde::{Deserialize, Serialize};

/// The `typ` of the signature in the last line.
pub const REDACTIONS_TYPE: &str = "ringfence-audit-redactions+jwt";
const REDACTED: u8 = 0xFF;

/// The signed summary of an export's redactions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RedactionClaims {
    /// The Merkle root of the export.
    pub root: String,
    /// SHA-256 over the sequence number (8 bytes, little-endian) and replacement of each redacted record.
    pub digest: String,
}

/// The redactions of one export so far.
#[derive(Debug, Clone, Default)]
pub struct Redactions(Hasher);

impl Redactions {
    /// Returns the replacement for an encrypted record, or `None` for a signed tree head.
    pub fn redact(&mut self, encoded: &[u8]) -> Option<Vec<u8>> {
        let link = Link::decode(encoded).filter(|link| !matches!(link.body, Body::Head(_)))?;
        let replacement =
            [&[REDACTED, matches!(link.body, Body::Setting(_)).into()][..], &link::hash(encoded)].concat();
        self.read(link.seq, &replacement);
        Some(replacement)
    }

    /// If `encoded` is a replacement, counts it and returns the hash and whether it was a configuration change.
    pub(crate) fn read(&mut self, seq: u64, encoded: &[u8]) -> Option<(Hash, bool)> {
        let [REDACTED, is_setting, hash @ ..] = encoded else { return None };
        self.0.update(&seq.to_le_bytes());
        self.0.update(encoded);
        Some((hash.try_into().ok()?, *is_setting == 1))
    }

    /// Returns the claims to sign at the end of an export with this Merkle root.
    #[must_use]
    pub fn claims(&self, root: &str) -> RedactionClaims {
        RedactionClaims { root: root.to_owned(), digest: hex::encode(self.0.clone().finish()) }
    }
}

/// Formats the last line of a redacted export.
#[must_use]
pub fn trailer(signed: &str) -> String {
    format!("{{\"redactions\":\"{signed}\"}}\n")
}

pub(crate) fn parse_trailer(line: &str) -> Option<&str> {
    line.strip_prefix("{\"redactions\":\"")?.strip_suffix("\"}")
}
