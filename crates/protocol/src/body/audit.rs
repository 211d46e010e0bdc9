//! The audit journal: records of what was asked for and what came of it, and the heads that the cluster signs.
use crate::{
    Action, ApprovalId, Fence, LeaseId, OperationId, OperationState, Principal, Reason, ResourceId, RunId,
    Scope, Tenant, Timestamp, TokenId,
    id::{ClusterId, Incarnation},
};
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// How far something had come when it was recorded. A replay is never taken for something new.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// It began, and its outcome is yet to come.
    Attempted,
    /// Somebody has approved it.
    Approved,
    /// It was sent to where it is done.
    Sent,
    /// It was taken, and done as far as the cluster is concerned.
    Accepted,
    /// What had begun before has come to its end.
    Completed,
    /// It was done by an earlier request with the same key: nothing new has happened.
    Replayed,
    /// It was refused: nothing has happened.
    Rejected,
}

impl Stage {
    /// The word on the wire.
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

/// One record of the journal. Never a secret, never a whole body.
// Stored without the names of its fields and without what is absent at its end: new fields go to the end, are absent by
// default, and are only filled where the feature level says that all nodes know them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuditRecord {
    /// Its number, from 1, without gaps but for the signed heads, which are numbered too.
    pub seq: u64,
    /// The hash of the one before it, in hexadecimal.
    pub prev: String,
    /// Its own hash, over what is stored of it.
    pub hash: String,
    /// When, by the wall clock of the node that led.
    pub at: Timestamp,
    /// How far it had come.
    pub stage: Stage,
    /// What happened: `lease.acquire`, `lease.ended`, `run.create`, …
    pub event: String,
    /// The tenant concerned; `null` for what concerns the whole cluster.
    pub tenant: Option<Tenant>,
    /// Who asked: of a run, the principal that created it; `operator:operator` with the operator's token; `null` for what the cluster did by itself.
    pub principal: Option<Principal>,
    /// The run concerned.
    pub run: Option<RunId>,
    /// The id of the request, as in the node's log.
    pub request_id: Option<String>,
    /// The method of the request.
    pub method: Option<String>,
    /// Its route.
    pub route: Option<String>,
    /// The resource or scope concerned; the first, where there are several.
    pub resource: Option<Scope>,
    /// All of them, where there are several.
    pub resources: Vec<Scope>,
    /// What was done to it.
    pub action: Option<Action>,
    /// The lease concerned.
    pub lease: Option<LeaseId>,
    /// Its fence.
    pub fence: Option<Fence>,
    /// A keyed hash of the `Idempotency-Key`: equal keys have equal hashes, and nobody finds the key by it.
    pub key_hash: Option<String>,
    /// SHA-256 over what the key is bound to: method, path and checked command.
    pub fingerprint: Option<String>,
    /// The state before.
    pub from_state: Option<String>,
    /// The state after.
    pub to_state: Option<String>,
    /// The status of the answer.
    pub status: Option<u16>,
    /// The code of the refusal.
    pub error: Option<String>,
    /// Of a target's receipt: the version that was asked for.
    pub precondition: Option<Reason>,
    /// Of a target's receipt: which fields were changed.
    pub changed_fields: Vec<Reason>,
    /// Of a target's receipt: what it calls the effect.
    pub provider_reference: Option<Reason>,
    /// Of a target's receipt: the version that came of it.
    pub resulting_etag: Option<Reason>,
    /// The operation concerned.
    pub operation: Option<OperationId>,
    /// The approval concerned.
    pub approval: Option<ApprovalId>,
    /// The token that was made or taken back.
    pub token: Option<TokenId>,
    /// Of a rollback: the operation that it takes back.
    pub undoes: Option<OperationId>,
    /// Why, in the words of who asked: to take back a lease or a run, to take a scope in an emergency, to say no. Of an operation that
    /// was resolved, the evidence, as JSON, up to 1,024 bytes of it; of what a run was allowed beforehand, how much that is.
    pub reason: Option<String>,
    /// The retention class that policy gave it when it was written; of several, the longest.
    pub retention: Option<crate::Name>,
    /// Until when that class keeps it, whatever becomes of the policies.
    pub keep_until: Option<Timestamp>,
}

/// The most `changed_fields` of a receipt.
pub const MAX_CHANGED_FIELDS: usize = 64;

/// `POST /v1/audit`: what a target did with a request that it was sent. Names and versions, never contents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AuditReceipt {
    /// How far it has come there.
    pub stage: Stage,
    /// What it was about.
    pub resource: ResourceId,
    /// What was done to it.
    #[serde(default)]
    pub action: Option<Action>,
    /// The method of the request.
    #[serde(default)]
    pub method: Option<Reason>,
    /// Its route.
    #[serde(default)]
    pub route: Option<Reason>,
    /// The run that asked.
    #[serde(default)]
    pub run: Option<RunId>,
    /// The lease of its grant.
    #[serde(default)]
    pub lease: Option<LeaseId>,
    /// The fence of its grant.
    #[serde(default)]
    pub fence: Option<Fence>,
    /// The cluster's operation that it carries out.
    #[serde(default)]
    pub operation: Option<OperationId>,
    /// The id of the request.
    #[serde(default)]
    pub request_id: Option<Reason>,
    /// Its `Idempotency-Key`, of which only a keyed hash is recorded.
    #[serde(default)]
    pub idempotency_key: Option<Reason>,
    /// The fingerprint of its command.
    #[serde(default)]
    pub fingerprint: Option<Reason>,
    /// The state in which the target found the operation; absent: it was new there.
    #[serde(default)]
    pub from_state: Option<OperationState>,
    /// The state that it has there now.
    #[serde(default)]
    pub to_state: Option<OperationState>,
    /// The version that was asked for. A completed write that has made another one of it ends each approval for it.
    #[serde(default)]
    pub precondition: Option<Reason>,
    /// Which fields were changed.
    #[serde(default)]
    pub changed_fields: Vec<Reason>,
    /// What the target calls the effect.
    #[serde(default)]
    pub provider_reference: Option<Reason>,
    /// The version that came of it.
    #[serde(default)]
    pub resulting_etag: Option<Reason>,
    /// The status of the answer.
    #[serde(default)]
    pub status: Option<u16>,
    /// The code of the refusal.
    #[serde(default)]
    pub error: Option<Reason>,
}

/// `GET /v1/audit/head`: where the journal stood when it was last signed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuditHead {
    /// The cluster.
    pub cluster: ClusterId,
    /// The life of it whose journal this is.
    pub incarnation: Incarnation,
    /// How many records it covers: all from the first on.
    pub size: u64,
    /// The hash of the last of them.
    pub hash: String,
    /// The Merkle root over all of them (RFC 6962 §2.1).
    pub root: String,
    /// The generation of the configuration: how many of them changed policies, tokens, members or what the cluster goes by.
    pub generation: u64,
    /// When it was signed.
    pub at: Timestamp,
    /// All of this as a JWT (`typ: ringfence-audit-head+jwt`): what to keep elsewhere.
    pub signed: String,
}
