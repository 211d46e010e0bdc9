//! The journal as it leaves a node: JSON lines, the records sealed as they are stored, in a chain that anybody can check.
//!
//! ```text
//! {"format":1,"cluster":"cls_…","incarnation":"inc_…","start":"…","head":"<JWT>","keys":{"keys":[…]}}
//! {"seq":1,"record":"…"}
//! …                       up to the last record that `head` covers
//! ```
//!
//! `record` is a link and `start` a segment's beginning, both as in the files, in base64. Each line has one spelling only.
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

/// The first line.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Header {
    format: u32,
    cluster: ClusterId,
    incarnation: Incarnation,
    start: String,
    /// What the records must come to.
    pub head: String,
    /// The keys that the node published.
    pub keys: Jwks,
}

impl Header {
    /// Marks the export as [redacted](crate::redaction).
    #[must_use]
    pub fn redacted(self) -> Self {
        Self { format: REDACTED_FORMAT, ..self }
    }

    pub(crate) const fn is_redacted(&self) -> bool {
        self.format == REDACTED_FORMAT
    }

    /// What the records of a journal follow and come to. `start` is what their first segment began with.
    #[must_use]
    pub fn new(origin: &Origin, start: &[u8], head: String, keys: Jwks) -> Self {
        let Origin { cluster, incarnation } = *origin;
        Self { format: FORMAT, cluster, incarnation, start: STANDARD_NO_PAD.encode(start), head, keys }
    }

    /// The line, if it is one that is ever written.
    #[must_use]
    pub fn parse(line: &str) -> Option<Self> {
        let header: Self = serde_json::from_str(line).ok()?;
        (matches!(header.format, FORMAT | REDACTED_FORMAT) && header.to_line() == line).then_some(header)
    }

    /// The one spelling of it.
    #[must_use]
    pub fn to_line(&self) -> String {
        serde_json::to_string(self).expect("texts and numbers are always valid JSON")
    }

    /// Whose journal it is.
    #[must_use]
    pub const fn origin(&self) -> Origin {
        Origin { cluster: self.cluster, incarnation: self.incarnation }
    }

    /// Whether the keys are those of this cluster, each with its own name.
    #[must_use]
    pub fn keys_are_whole(&self) -> bool {
        self.keys.cluster == Some(self.cluster) && self.keys.keys.iter().all(Jwk::is_whole)
    }

    /// Where the records begin.
    #[must_use]
    pub fn start(&self) -> Option<Chain> {
        Chain::from_bytes(&STANDARD_NO_PAD.decode(&self.start).ok()?)
    }
}

/// The line of a record.
pub fn line_of(seq: u64, encoded: &[u8], out: &mut String) {
    write!(out, "{{\"seq\":{seq},\"record\":\"").expect("a text takes everything");
    STANDARD_NO_PAD.encode_string(encoded, out);
    out.push_str("\"}");
}

/// Number and link of a line, if it is one that is ever written.
#[must_use]
pub fn parse_line(line: &str) -> Option<(u64, Vec<u8>)> {
    let (seq, record) = line.strip_prefix("{\"seq\":")?.split_once(",\"record\":\"")?;
    let seq: u64 = seq.parse().ok()?;
    let encoded = STANDARD_NO_PAD.decode(record.strip_suffix("\"}")?).ok()?;
    let mut spelled = String::with_capacity(line.len());
    line_of(seq, &encoded, &mut spelled);
    (spelled == line).then_some((seq, encoded))
}
