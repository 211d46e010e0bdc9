//! The records of tokens and idempotency keys.
use crate::stored::digest::Digest;
pub(crate) use crate::stored::digest::Owner;
use ringfence_protocol::{
    ApprovalId, LeaseId, Name, OperationId, Principal, RunId, Tenant, Timestamp, TokenId, api::TokenRole,
    problem::EndReason,
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TokenRecord {
    pub(crate) tenant: Tenant,
    pub(crate) role: TokenRole,
    pub(crate) name: Name,
    pub(crate) created_at: Timestamp,
    pub(crate) secret_hash: [u8; 32],
    pub(crate) revoked: bool,
}

impl TokenRecord {
    pub(crate) fn principal(&self) -> Principal {
        Principal::new(self.role.principal_role(), &self.name)
    }
}

/// The fingerprint and result recorded for an idempotency key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RequestRecord {
    /// The tenant whose quota is charged; `None` for the operator.
    pub(crate) tenant: Option<Tenant>,
    /// The request fingerprint, truncated to 128 bits.
    pub(crate) meaning: Digest,
    pub(crate) made: RecordedResult,
}

/// The recorded result of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RecordedResult {
    Run(RunId),
    Lease(LeaseId),
    /// The lease has ended and was evicted.
    LeaseOver(LeaseId, EndReason),
    /// Requests with this key are rejected as canceled.
    Canceled,
    Token(TokenId),
    Operation(OperationId),
    Approval(ApprovalId),
}
