//! The export format: JSON lines of encrypted records, verifiable without the audit key.
//!
//! ```text
//! {"format":1,"cluster":"cls_…","incarnation":"inc_…","start":"…","head":"<JWT>","keys":{"keys":[…]}}
//! {"seq":1,"record":"…"}
//! …                       up to the last record that `head` covers
//! ```
//!
//! `record` is a stored record and `start` is a segment's preamble, both as on disk and base64-encoded. Each
//! line has exactly one valid encoding.
use crate::chain::{Chain, Origin};
use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD};
use ringfence_protocol::{
    id::{ClusterId, Incarnation},
    jws::{Jwk, Jwks},
};
use serde::{Deserialize, Serialize};
use std::fmt::Write as _;

const FORMAT: u32 = 1;
const REDACTED_FORMAT: u32 = 2;

/// The first line of an export.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Header {
    format: u32,
    cluster: ClusterId,
    incarnation: Incarnation,
    start: String,
    /// The signed tree head that the records must match.
    pub head: String,
    /// The public keys published by the node.
    pub keys: Jwks,
}

impl Header {
    /// Makes the export [redacted](crate::redaction).
    #[must_use]
    pub fn redacted(self) -> Self {
        Self { format: REDACTED_FORMAT, ..self }
    }

    pub(crate) const fn is_redacted(&self) -> bool {
        self.format == REDACTED_FORMAT
    }

    /// Creates a header. `start` is the preamble of the first exported segment.
    #[must_use]
    pub fn new(origin: &Origin, start: &[u8], head: String, keys: Jwks) -> Self {
        let Origin { cluster, incarnation } = *origin;
        Self { format: FORMAT, cluster, incarnation, start: STANDARD_NO_PAD.encode(start), head, keys }
    }

    /// Parses a header line. Returns `None` unless it is canonical and has a supported format.
    #[must_use]
    pub fn parse(line: &str) -> Option<Self> {
        let header: Self = serde_json::from_str(line).ok()?;
        (matches!(header.format, FORMAT | REDACTED_FORMAT) && header.to_line() == line).then_some(header)
    }

    /// Returns the canonical encoding.
    #[must_use]
    pub fn to_line(&self) -> String {
        serde_json::to_string(self).expect("strings and numbers are always valid JSON")
    }

    /// Returns the cluster incarnation that the journal belongs to.
    #[must_use]
    pub const fn origin(&self) -> Origin {
        Origin { cluster: self.cluster, incarnation: self.incarnation }
    }

    /// Returns whether the key set names this cluster and each key matches its key ID.
    #[must_use]
    pub fn keys_are_whole(&self) -> bool {
        self.keys.cluster == Some(self.cluster) && self.keys.keys.iter().all(Jwk::is_whole)
    }

    /// Returns the chain state before the first exported record.
    #[must_use]
    pub fn start(&self) -> Option<Chain> {
        Chain::from_bytes(&STANDARD_NO_PAD.decode(&self.start).ok()?)
    }
}

/// Appends the export line for a record to `out`.
pub fn line_of(seq: u64, encoded: &[u8], out: &mut String) {
    write!(out, "{{\"seq\":{seq},\"record\":\"").expect("writing to a String cannot fail");
    STANDARD_NO_PAD.encode_string(encoded, out);
    out.push_str("\"}");
}

/// Parses a line into its sequence number and encoded record. Returns `None` unless it is canonical.
#[must_use]
pub fn parse_line(line: &str) -> Option<(u64, Vec<u8>)> {
    let (seq, record) = line.strip_prefix("{\"seq\":")?.split_once(",\"record\":\"")?;
    let seq: u64 = seq.parse().ok()?;
    let encoded = STANDARD_NO_PAD.decode(record.strip_suffix("\"}")?).ok()?;
    let mut spelled = String::with_capacity(line.len());
    line_of(seq, &encoded, &mut spelled);
    (spelled == line).then_some((seq, encoded))
}
