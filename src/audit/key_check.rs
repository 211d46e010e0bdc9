//! A check of the audit key that does not open the journal for writing.
use super::{JournalCheckpoint, OpenError};
use crate::storage::journal::Reader;
use ringfence_audit::{AuditKey, Body, Link, RecordCipher};
use std::path::Path;

/// Returns whether `cipher` decrypts a record, or `None` if that is not an encrypted one.
pub(super) fn decrypts(cipher: &RecordCipher, payload: &[u8]) -> Option<bool> {
    let Link { seq, prev, body } = Link::decode(payload)?;
    let (Body::Sealed(sealed) | Body::Setting(sealed) | Body::Operation(sealed)) = body else { return None };
    Some(cipher.open(seq, &prev, &sealed).is_some())
}

/// Fails if the journal in `directory` was written with another key. A running node may be changing the files, so one that
/// cannot be read passes.
pub(crate) fn expect_key(directory: &Path, key: &AuditKey) -> Result<(), OpenError> {
    let matches = || {
        let JournalCheckpoint { origin, place, .. } = JournalCheckpoint::load(directory).ok()??;
        let (segment, cipher) =
            (Reader::new(directory, origin.file_id()).read_to(place?).ok()?, RecordCipher::new(key, &origin));
        segment.records.iter().rev().find_map(|record| decrypts(&cipher, &record.payload))
    };
    if matches() == Some(false) { Err(OpenError::OtherKey(directory.to_owned())) } else { Ok(()) }
}
