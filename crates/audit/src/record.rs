//! A record within its seal.
use crate::{
    link::{self, Body, Link},
    seal::{Sealer, hex},
};
use ringfence_protocol::body::AuditRecord;

/// Few records have more bytes.
const USUAL: usize = 512;

/// A record as it is sealed: without names, and without what is absent at its end. So a build that knows more fields
/// writes the same bytes as long as it has nothing to say in them.
#[must_use]
pub fn encode(record: &AuditRecord) -> Vec<u8> {
    let room = Vec::with_capacity(USUAL);
    let mut bytes =
        postcard::to_extend(record, room).expect("a record has nothing that postcard can't write");
    let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    bytes.truncate(end);
    bytes
}

/// The most bytes that can be absent at the end of a record: more than one for each field.
const ABSENT: usize = 64;

/// Reads what [`encode`] gives, of this build or of any other.
#[must_use]
pub fn decode(bytes: &[u8]) -> Option<AuditRecord> {
    let whole = [bytes, &[0; ABSENT]].concat();
    postcard::take_from_bytes(&whole).ok().map(|(record, _)| record)
}

/// The record in a link; `None` for a signed head, and with another key.
#[must_use]
pub fn open(encoded: &[u8], sealer: &Sealer) -> Option<AuditRecord> {
    let Link { seq, prev, body: Body::Sealed(sealed) | Body::Setting(sealed) } = Link::decode(encoded)?
    else {
        return None;
    };
    let mut record = decode(&sealer.open(seq, &prev, &sealed)?)?;
    record.seq = seq;
    record.prev = hex(&prev);
    record.hash = hex(&link::hash(encoded));
    Some(record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_record_is_read_back_and_fields_that_say_nothing_take_no_space() {
        let mut blank = json!({"seq": 0, "prev": "", "hash": "", "at": "2026-01-01T00:00:00.000Z", "stage": "accepted",
            "event": "lease.acquire", "resources": [], "changed_fields": []});
        let mut record: AuditRecord = serde_json::from_value(blank.clone()).unwrap();
        let short = encode(&record);
        assert_eq!(decode(&short), Some(record));
        assert!(!short.ends_with(&[0]), "a build with more fields writes the same");
        blank["error"] = json!("forbidden");
        blank["resources"] = json!(["a/b", "c/d/**"]);
        record = serde_json::from_value(blank).unwrap();
        assert_eq!(decode(&encode(&record)), Some(record));
    }
}
