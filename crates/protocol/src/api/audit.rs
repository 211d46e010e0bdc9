//! Audit records, target receipts and signed tree heads.
use super::WrittenResource;
use crate::{
    Action, ApprovalId, Fence, LeaseId, OperationId, OperationState, Principal, Reason, ResourceId, RunId,
    Scope, Tenant, Timestamp, TokenId,
    id::{ClusterId, Incarnation},
};
use alloc::{borrow::Cow, boxed::Box, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// Stage of a request when it was recorded. Replays are distinguished from new effects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// Started, with the outcome pending.
    Attempted,
    /// Approved by an approver.
    Approved,
    /// Sent to the service that executes it.
    Sent,
    /// Accepted, and complete from the cluster's point of view.
    Accepted,
    /// Finished after an earlier start.
    Completed,
    /// Replayed from an earlier request with the same key, with no new effect.
    Replayed,
    /// Rejected, with no effect.
    Rejected,
}

impl Stage {
    /// Returns the wire representation.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Attempted => "attempted",
            Self::Approved => "approved",
            Self::Sent => "sent",
            Self::Accepted => "accepted",
            Self::Completed => "completed",
            Self::Replayed => "replayed",
            Self::Rejected => "rejected",
        }
    }
}

/// An audit journal record. Never contains secrets or complete bodies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self")]
pub struct AuditRecord {
    /// Sequence number, starting at 1. The only gaps are signed tree heads, which are also numbered.
    pub seq: u64,
    /// Hash of the previous record, in hexadecimal.
    pub prev: String,
    /// Hash of this record's stored form.
    pub hash: String,
    /// Time of the event, by the leader's wall clock.
    pub at: Timestamp,
    /// Stage of the request.
    pub stage: Stage,
    /// Event name, such as `lease.acquire`, `lease.ended` or `run.create`.
    pub event: String,
    /// The tenant, or `null` for cluster-wide events.
    pub tenant: Option<Tenant>,
    /// The requesting principal: the creator for a run, `operator:operator` for the operator token, or `null`
    /// for events initiated by the cluster.
    pub principal: Option<Principal>,
    /// The run concerned.
    pub run: Option<RunId>,
    /// Request ID, as logged by the node.
    pub request_id: Option<String>,
    /// The method of the request.
    pub method: Option<Cow<'static, str>>,
    /// The route of the request.
    pub route: Option<Cow<'static, str>>,
    /// The affected resource or scope, or the first of several.
    pub resource: Option<Scope>,
    /// All affected resources or scopes, if there are several.
    pub resources: Vec<Scope>,
    /// The action on the resource.
    pub action: Option<Action>,
    /// The lease concerned.
    pub lease: Option<LeaseId>,
    /// The lease's fencing token.
    pub fence: Option<Fence>,
    /// Keyed hash of the `Idempotency-Key`. Equal keys have equal hashes, but the key cannot be recovered.
    pub key_hash: Option<String>,
    /// SHA-256 of the method, path and validated command that the key is bound to.
    pub fingerprint: Option<String>,
    /// The state before.
    pub from_state: Option<Cow<'static, str>>,
    /// The state after.
    pub to_state: Option<Cow<'static, str>>,
    /// HTTP status of the response.
    pub status: Option<u16>,
    /// Error code, if the request was rejected.
    pub error: Option<String>,
    /// The expected version, from a target's receipt.
    pub precondition: Option<Reason>,
    /// The changed fields, from a target's receipt.
    pub changed_fields: Vec<Reason>,
    /// The target's ID for the effect, from its receipt.
    pub provider_reference: Option<Reason>,
    /// The resulting version, from a target's receipt.
    pub resulting_etag: Option<Reason>,
    /// The operation concerned.
    pub operation: Option<OperationId>,
    /// The approval concerned.
    pub approval: Option<ApprovalId>,
    /// The token that was created or revoked.
    pub token: Option<TokenId>,
    /// For a rollback, the operation that it reverts.
    pub undoes: Option<OperationId>,
    /// The requester's reason for a revocation, break-glass acquire or denial. For a resolved operation, up
    /// to 1,024 bytes of the evidence as JSON. For an allowance, its limits.
    pub reason: Option<String>,
    /// Retention class assigned by policy when the record was written. If several apply, the longest.
    pub retention: Option<crate::Name>,
    /// Time until which the record is retained, regardless of later policy changes.
    pub keep_until: Option<Timestamp>,
    /// The resources of protected tables that the write created, edited or deleted, from a guard's receipt.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<WrittenResource>,
    /// The number of all changed resources, if `changes` lists only some.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change_count: Option<u64>,
    /// Scopes that cover all changed resources, if `changes` lists only some.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub change_scopes: Vec<Scope>,
    /// For a write that a guard has rejected as stale, the changes since its read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conflicts: Vec<crate::ResourceChanges>,
    /// Name of the job, if `run` is its ID or one of its attempts.
    #[serde(default)]
    pub job: Option<Reason>,
    /// In the record of a grant and in `lease.queued`: the run's name, the modes, and a waiter's pool and blockers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_details: Option<Box<super::LeaseDetails>>,
}

impl AuditRecord {
    /// Returns all scopes that the record refers to.
    #[must_use]
    pub fn scopes(&self) -> &[Scope] {
        if self.resources.is_empty() { self.resource.as_slice() } else { &self.resources }
    }
}

/// Maximum number of `changed_fields` in a receipt.
pub const MAX_CHANGED_FIELDS: usize = 64;

/// Request body of `POST /v1/audit`: a target's record of how it handled a request. Contains names and
/// versions, never content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct AuditReceipt {
    /// Stage of the request at the target.
    pub stage: Stage,
    /// The affected resource.
    pub resource: ResourceId,
    /// The action on the resource.
    #[serde(default)]
    pub action: Option<Action>,
    /// The method of the request.
    #[serde(default)]
    pub method: Option<Reason>,
    /// The route of the request.
    #[serde(default)]
    pub route: Option<Reason>,
    /// The requesting run.
    #[serde(default)]
    pub run: Option<RunId>,
    /// The lease in the request's grant.
    #[serde(default)]
    pub lease: Option<LeaseId>,
    /// The fencing token in the request's grant.
    #[serde(default)]
    pub fence: Option<Fence>,
    /// The cluster operation that the request executes.
    #[serde(default)]
    pub operation: Option<OperationId>,
    /// Request ID.
    #[serde(default)]
    pub request_id: Option<Reason>,
    /// The request's `Idempotency-Key`. Only a keyed hash is recorded.
    #[serde(default)]
    pub idempotency_key: Option<Reason>,
    /// Fingerprint of the command.
    #[serde(default)]
    pub fingerprint: Option<Reason>,
    /// Previous state of the operation at the target. Omit it for a new operation.
    #[serde(default)]
    pub from_state: Option<OperationState>,
    /// New state of the operation at the target.
    #[serde(default)]
    pub to_state: Option<OperationState>,
    /// The expected version. A completed write that replaces this version supersedes all approvals for it.
    #[serde(default)]
    pub precondition: Option<Reason>,
    /// The changed fields.
    #[serde(default, deserialize_with = "super::null_as_default")]
    #[cfg_attr(feature = "openapi", schema(nullable))]
    pub changed_fields: Vec<Reason>,
    /// The target's ID for the effect.
    #[serde(default)]
    pub provider_reference: Option<Reason>,
    /// The resulting version.
    #[serde(default)]
    pub resulting_etag: Option<Reason>,
    /// HTTP status of the response.
    #[serde(default)]
    pub status: Option<u16>,
    /// Error code, if the request was rejected.
    #[serde(default)]
    pub error: Option<Reason>,
    /// The resources of protected tables that the write created, edited or deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<WrittenResource>,
    /// The number of all changed resources, if `changes` lists only some.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change_count: Option<u64>,
    /// Scopes that cover all changed resources, if `changes` lists only some.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub change_scopes: Vec<Scope>,
    /// For a write that a guard has rejected as stale, the changes since its read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conflicts: Vec<crate::ResourceChanges>,
    /// The writer in the write's read positions, whose own approvals the changes do not supersede. Not recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writer: Option<Reason>,
    /// The write's first transaction, as the epoch of a read position, a dot and a hexadecimal ID. Not recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transaction: Option<Reason>,
}

/// Maximum number of receipts in `POST /v1/audit/batch`.
pub const MAX_BATCH_RECEIPTS: usize = 256;

/// Response to `POST /v1/audit/batch`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuditBatchResult {
    /// The invalid receipts, in request order. All others are committed.
    pub rejected: Vec<RejectedReceipt>,
}

/// An invalid receipt in a batch. A retry would be rejected too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RejectedReceipt {
    /// Position in `receipts`, counting from 0.
    pub index: usize,
    /// The reason, as `POST /v1/audit` would report it.
    pub detail: String,
}

/// Response to `GET /v1/audit/head`: the latest signed tree head of the journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuditHead {
    /// The cluster.
    pub cluster: ClusterId,
    /// The cluster incarnation that the journal belongs to.
    pub incarnation: Incarnation,
    /// Number of records covered, counting from the first.
    pub size: u64,
    /// Hash of the last covered record.
    pub hash: String,
    /// Merkle root of the covered records (RFC 6962 §2.1).
    pub root: String,
    /// Configuration generation: the number of covered records that changed policies, tokens, membership or
    /// cluster settings.
    pub generation: u64,
    /// Signing time.
    pub at: Timestamp,
    /// These fields as a signed JWT (`typ: ringfence-audit-head+jwt`). Store it outside the cluster.
    pub signed: String,
}
