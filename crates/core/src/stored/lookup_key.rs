//! The keys of the archive and of the permanent keys.
use super::digest::KeyId;
use ringfence_protocol::{ApprovalId, OperationId, RunId};
use serde::{Deserialize, Serialize};

/// An ID, or the digest of an idempotency key or business key, by which an archived operation is found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LookupKey(pub [u8; 16]);

impl From<OperationId> for LookupKey {
    fn from(id: OperationId) -> Self {
        Self(id.bits().to_be_bytes())
    }
}

impl From<RunId> for LookupKey {
    fn from(id: RunId) -> Self {
        Self(id.bits().to_be_bytes())
    }
}

impl From<ApprovalId> for LookupKey {
    fn from(id: ApprovalId) -> Self {
        Self((!id.bits()).to_be_bytes())
    }
}

impl From<KeyId> for LookupKey {
    fn from(key: KeyId) -> Self {
        Self(key.to_bytes())
    }
}
