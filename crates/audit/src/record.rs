//! The plaintext encoding of an audit record.
use crate::{
    encryption::RecordCipher,
    link::{self, Body, Link},
};
use ringfence_protocol::{api::AuditRecord, refusal::Cause};

/// Initial buffer capacity in bytes, enough for most records.
const TYPICAL_RECORD_BYTES: usize = 512;

/// Encodes a record for encryption, omitting field names and trailing empty fields. A version with more
/// fields therefore writes the same bytes as long as they are empty.
#[must_use]
pub fn encode(record: &AuditRecord) -> Vec<u8> {
    encode_with_cause(record, None)
}

/// Encodes a record whose `reason` is worded when it is read. The cause follows the record's last field.
#[doc(hidden)]
#[must_use]
pub fn encode_with_cause(record: &AuditRecord, cause: Option<&Cause>) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(TYPICAL_RECORD_BYTES);
    encode_into(record, cause, &mut bytes);
    bytes
}

/// Like [`encode_with_cause`], but replaces the contents of `bytes`.
#[doc(hidden)]
pub fn encode_into(record: &AuditRecord, cause: Option<&Cause>, bytes: &mut Vec<u8>) {
    bytes.clear();
    postcard::to_extend(&(record, cause), bytes).expect("a record is always serializable");
    let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    bytes.truncate(end);
}

/// Maximum number of omitted trailing bytes. Allows more than one per field.
const MAX_OMITTED_BYTES: usize = 64;

/// Decodes the output of [`encode`] from any version.
#[must_use]
pub fn decode(bytes: &[u8]) -> Option<AuditRecord> {
    let whole = [bytes, &[0; MAX_OMITTED_BYTES]].concat();
    let (mut record, rest) = postcard::take_from_bytes::<AuditRecord>(&whole).ok()?;
    // A cause from a later release leaves the record with its error code.
    if let Ok(Some(cause)) = postcard::from_bytes::<Option<Cause>>(rest) {
        record.reason = Some(ringfence_messages::text::of_cause(&cause));
    }
    Some(record)
}

/// Decrypts a stored record. Returns `None` for a signed tree head or the wrong key.
#[must_use]
pub fn open(encoded: &[u8], cipher: &RecordCipher) -> Option<AuditRecord> {
    let Link { seq, prev, body: Body::Sealed(sealed) | Body::Setting(sealed) } = Link::decode(encoded)?
    else {
        return None;
    };
    let mut record = decode(&cipher.open(seq, &prev, &sealed)?)?;
    record.seq = seq;
    record.prev = hex::encode(prev);
    record.hash = hex::encode(link::hash(encoded));
    Some(record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn record_round_trips_and_trailing_empty_fields_take_no_space() {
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
