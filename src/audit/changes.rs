//! Encryption of the records from which gateway writes can be undone.
use base64::{Engine, prelude::BASE64_STANDARD_NO_PAD};
use ringfence_audit::{AuditKey, Hash, Origin, RecordCipher};
use ringfence_protocol::{
    OperationId,
    gateway::{RecordedChange, StoredChange},
    id::{ClusterId, Incarnation},
};

/// The cipher depends only on the audit key, so that a restored cluster can still read the records.
#[derive(Debug)]
pub(crate) struct ChangeCipher(RecordCipher);

/// Binds a ciphertext to its operation.
fn binding(operation: OperationId) -> Hash {
    let mut bytes = [0; 32];
    bytes[..16].copy_from_slice(&operation.bits().to_le_bytes());
    bytes
}

impl ChangeCipher {
    pub(super) fn new(key: &AuditKey) -> Self {
        Self(RecordCipher::new(
            key,
            &Origin { cluster: ClusterId::from_bits(0), incarnation: Incarnation::from_bits(0) },
        ))
    }

    pub(crate) fn encrypt(&self, operation: OperationId, change: &mut StoredChange) {
        change.content =
            BASE64_STANDARD_NO_PAD.encode(self.0.seal(0, &binding(operation), change.content.as_bytes()));
    }

    /// Returns `None` if the record was encrypted with another key.
    pub(crate) fn decrypt(&self, operation: OperationId, change: &StoredChange) -> Option<RecordedChange> {
        let encrypted = BASE64_STANDARD_NO_PAD.decode(&change.content).ok()?;
        serde_json::from_slice(&self.0.open(0, &binding(operation), &encrypted)?).ok()
    }
}
