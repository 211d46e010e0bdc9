//! Messages between the gateway and the cluster.
//!
//! The Rust types are internal. The requests are stored in the Raft log, with the layouts in `format::layouts`.
mod check;
mod commits;
mod guard;
mod invocation;
mod proof;
mod reach;
mod replica;
mod run_state;
mod transparent;
mod undo;
mod view;

pub use check::{
    AttemptEffect, CheckRules, CheckStatus, EditFacts, Extent, GatewayObservations, InspectedObject,
    Inspection, InspectionDepth, InspectionRequest, MAX_COMMITS, MAX_FIELDS, MAX_REPEATED_CALLS,
    MAX_TOOL_CALL_BYTES, MAX_TOOL_RESULTS, ObjectField, ObjectFields, ObjectState, Observation, ReadKind,
    ToolResult, WriteKind, WrittenObjects,
};
pub use commits::{AGENT_BY_NAME, AGENT_LABEL, GatewayCommits, PushedCommits};
pub use guard::{GuardDemand, GuardRequest, GuardedAttempt, GuardedRoute};
pub use invocation::Invocation;
pub use proof::{GatewayProof, GatewayVerdict};
pub use reach::{MAX_TARGETS, ReviewDepth, WriteReach, WriteTarget};
pub use replica::{
    Announcement, Condition, GatewayRejection, GatewayReplica, GatewayReplicas, GatewayUpstream,
    MAX_REJECTIONS, MAX_REPORTED_UPSTREAMS,
};
pub use run_state::{GatewayLock, GatewaySession, LockChange, MAX_UPSTREAM_TEXT_BYTES};
pub use transparent::{
    CanceledRequest, GatewayDeliveries, GatewayWait, GatewayWrite, MAX_DELIVERIES, MAX_WRITE_RESOURCES,
    ReadAccess, ReadCheck, ReadDelivery, ResourceReport, ResourceWrite, WriteDelivery, WriteEffect,
    WriteRole, WriteRules, WriteWait,
};
pub use undo::{
    GatewayUndo, ObjectHistory, ObjectRecords, RecordedChange, Reversal, RuleDecision, StoredChange,
    UNDO_PATH, UndoClaim, UndoEvent, UndoOutcome, UndoRequest, Validators,
};
pub use view::{AllowanceOffer, RequestView};

use crate::{
    Action, Fence, OperationId, Reason, ResourceId, RunId, Scope,
    api::{Json, Operation, OperationResult},
    name::{BusinessKey, Version},
};
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// The reserved member that describes the request in the command of a gateway operation.
pub const MARKER: &str = "$gateway";
/// The member beside [`MARKER`] with the `digest` of the rest of the request, and its `view`. Not part of the fingerprint.
pub const DETAILS: &str = "$request";
/// The member of a stored response that the cluster replaces with the new version, if the gateway sends it as `null`.
pub const STORED_VERSION: &str = "version";
/// The member of an operation's result that wraps a response which did not settle it. The wrapper keeps gateways from
/// replaying that response after `resolve`.
pub const UNCONFIRMED: &str = "unconfirmed";
/// The member of a reported result that explains an unknown outcome, if the status is the gateway's own.
pub const CAUSE: &str = "cause";
/// The only member of the command of an operation that stands for a process, as `ringfence exec --once` claims it.
pub const EXEC_MARKER: &str = "$exec";
/// The resource below which policy controls the admission of runs.
pub const ADMISSION_PREFIX: &str = "ringfence/runs/";

/// The executor of an operation. It is stored as the first member of the command, whose members are sorted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperationKind {
    /// A client sends the write and reports its outcome.
    Direct,
    /// A gateway does, and the command has [`MARKER`].
    Gateway,
    /// A process, whose command has [`EXEC_MARKER`]. It contains the gateway writes of the run that executes it.
    Exec,
}

impl OperationKind {
    /// Returns the kind of the operation that has this command.
    #[must_use]
    pub fn of(command: Option<&Json>) -> Self {
        let members = command.and_then(|command| command.as_str().strip_prefix("{\""));
        match members.and_then(|members| members.split_once("\":")) {
            Some((MARKER, _)) => Self::Gateway,
            Some((EXEC_MARKER, _)) => Self::Exec,
            _ => Self::Direct,
        }
    }
}

impl Operation {
    /// Returns the kind of executor.
    #[doc(hidden)]
    #[must_use]
    pub fn kind(&self) -> OperationKind {
        OperationKind::of(self.command.as_ref())
    }
}

/// Returns the digest in the command of a gateway operation. An old operation can have none.
#[must_use]
pub fn request_digest(command: &Json) -> Option<String> {
    command.value()[DETAILS]["digest"].as_str().map(String::from)
}

/// A request on behalf of a run.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ForRun<T> {
    /// The credential that the run presented to the gateway.
    pub credential: String,
    /// The request.
    pub request: T,
}

/// Creates the operation for a write, or finds it by its key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct GatewayClaim {
    /// The agent's idempotency key.
    pub key: String,
    /// The resource to write.
    pub resource: ResourceId,
    /// The action.
    pub action: Action,
    /// The digest of the request in `$gateway`, and the fields shown to approvers.
    pub command: Json,
    /// The version that the agent read.
    pub expected_version: Option<Version>,
    /// External ID used to deduplicate operations.
    pub business_key: Option<BusinessKey>,
    /// Whether approval is required regardless of policy.
    pub needs_approval: bool,
    /// Whether the lease must be exclusive and cover everything below the resource.
    pub needs_subtree: bool,
    /// Further resources that the request writes. Only transparent mode has any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_resources: Vec<ResourceId>,
    /// Resources that the request reads, such as the source of a copy. Only transparent mode has any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<ResourceId>,
    /// Other names of the written objects, such as those of an earlier release. Their policy rules also apply.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<ResourceId>,
    /// Further effects, whose policy rules also apply.
    #[serde(default, skip_serializing_if = "WriteReach::is_empty")]
    pub reach: WriteReach,
    /// Set for a write of an undo.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo: Option<UndoClaim>,
    /// The read positions of a write to a guard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_positions: Option<crate::ReadPositions>,
    /// Set if the write goes to its guard before any approval is requested. Only transparent mode has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guard: Option<GuardedRoute>,
}

/// Starts one attempt to send a write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct GatewayStart {
    /// The operation.
    pub operation: OperationId,
    /// A random number that identifies this attempt.
    pub attempt: u64,
    /// The `starts` value of the last status. The attempt is rejected if another has started since.
    pub starts: u32,
    /// Time after which the outcome becomes unknown, 100 to 3,700,000 ms.
    pub timeout_ms: u64,
    /// Time for which a resend is safe, in milliseconds. 0 disables resends.
    pub resend_within_ms: u64,
    /// The version that this attempt sends or checks.
    pub expected_version: Option<Version>,
    /// Whether the cluster issued that version and must compare it.
    pub checks_version: bool,
    /// Whether the write overwrites without a version check, and so needs an exclusive lease.
    #[serde(default)]
    pub needs_exclusive: bool,
    /// Whether to return the lease's grant, for a guarded upstream.
    pub needs_grant: bool,
    /// The client's key, if the first send forwards it in place of the operation's ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upstream_key: Option<String>,
}

/// Claims a write, and starts its first attempt if the operation is new and nothing holds it back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct GatewayBegin {
    /// The write.
    pub claim: GatewayClaim,
    /// A random number that identifies the attempt.
    pub attempt: u64,
    /// Time after which the outcome becomes unknown, 100 to 3,700,000 ms.
    pub timeout_ms: u64,
    /// Time for which a resend is safe, in milliseconds. 0 disables resends.
    pub resend_within_ms: u64,
    /// Whether the cluster issued the claim's version and must compare it.
    pub checks_version: bool,
    /// Whether the write overwrites without a version check, and so needs an exclusive lease.
    pub needs_exclusive: bool,
    /// Whether to return the lease's grant, for a guarded upstream.
    pub needs_grant: bool,
}

impl GatewayBegin {
    /// Returns the start of the first attempt of `operation`.
    #[must_use]
    pub fn start(&self, operation: OperationId) -> GatewayStart {
        let Self {
            attempt, timeout_ms, resend_within_ms, checks_version, needs_exclusive, needs_grant, ..
        } = *self;
        GatewayStart {
            operation,
            attempt,
            starts: 0,
            timeout_ms,
            resend_within_ms,
            expected_version: self.claim.expected_version.clone(),
            upstream_key: None,
            checks_version,
            needs_exclusive,
            needs_grant,
        }
    }
}

/// The outcome of one attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum AttemptOutcome {
    /// The write took effect.
    Succeeded,
    /// The upstream rejected the write.
    Failed,
    /// The write had no effect and may be retried.
    NoEffect,
    /// The write may have taken effect, or may still.
    Unknown,
}

/// Reports the outcome of an attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct GatewayReport {
    /// The operation.
    pub operation: OperationId,
    /// Its resource, for the audit journal.
    pub resource: ResourceId,
    /// The attempt, or `null` if a lookup proved that the operation succeeded.
    pub attempt: Option<u64>,
    /// The outcome.
    pub outcome: AttemptOutcome,
    /// The response to replay.
    pub result: OperationResult,
    /// The effect on the objects of a checked write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<AttemptEffect>,
    /// The records from which the write can be undone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<StoredChange>,
    /// The `Ringfence-Read-Position` of a success, if the cluster supplied that of the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_positions: Option<String>,
    /// What the guard has missed in an attempt that had no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub demand: Option<GuardDemand>,
}

/// The token in `Prefer` with which a gateway states that it reports the positions of reads.
pub const REPORTS_POSITIONS: &str = "read-positions";

/// The size of the longest `Ringfence-Read-Position` that a guard accepts.
pub const MAX_POSITIONS_BYTES: usize = 8192;

/// Authorizes and audits a read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct GatewayRead {
    /// The resource, or `null` to list routes.
    pub resource: Option<ResourceId>,
    /// The method and route template.
    pub route: Reason,
    /// Whether to read although the outcome of a write is unknown.
    pub despite_unknown: bool,
    /// Whether the run's later writes are checked against this read, once the gateway reports its delivery.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_tracked: bool,
    /// Further resources that the request reads.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<ResourceId>,
    /// The permission that the run needs on `resource`.
    #[serde(default, skip_serializing_if = "ReadAccess::is_whole")]
    pub access: ReadAccess,
    /// Whether the gateway is too old to report the read's positions. The node sets it.
    #[serde(skip)]
    pub drops_positions: bool,
}

/// Requests the approval statement for a guarded upstream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct GatewayStatement {
    /// A running gateway operation.
    pub operation: OperationId,
    /// The command as the upstream's guard sees it. It is ignored if the attempt's `guard` has a fingerprint.
    pub command: Json,
}

/// The response to a gateway request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self")]
pub struct GatewayStatus {
    /// The operation.
    pub operation: Option<Operation>,
    /// The number of attempts started so far.
    pub starts: u32,
    /// Whether the outcome is unknown and a resend is safe.
    pub may_resend: bool,
    /// The fencing token, only if this attempt may send.
    pub fence: Option<Fence>,
    /// The version of the resource.
    pub version: Option<String>,
    /// The run's `allow` list, when listing routes.
    pub allow: Option<Vec<Scope>>,
    /// The grant or approval statement, if requested.
    pub token: Option<String>,
    /// Set if the write is blocked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait: Option<WriteWait>,
    /// The version to report with the delivery of a tracked read, unless the run's last read is still current.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_version: Option<u64>,
    /// The run of the credential, in transparent mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunId>,
    /// The state of the check for lost updates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<CheckStatus>,
    /// The calls of MCP read tools that an inspection must repeat, in this order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tool_calls: Vec<String>,
    /// Always true in a wait. A node cannot recognize an outdated gateway, which without it would miss lost updates.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub checks_objects: bool,
    /// Always true in a wait. Without it, an outdated gateway would omit the kinds `patch` and `create`, which rules
    /// match.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub has_finer_kinds: bool,
    /// Always true in a wait and a read. Without it, an outdated gateway would report no read positions.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub tracks_positions: bool,
    /// The `Ringfence-Read-Position` to send with this attempt, if the write has asked for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_positions: Option<String>,
    /// Set with `fence` if the write has `Ringfence-Call`, and another call could not resolve a 412 of the upstream.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_conflict_final: bool,
    /// The resources whose position in `read_positions` is that of a job's draft, which a new read cannot replace.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drafted_resources: Vec<String>,
    /// Set with `fence` if a lookup can fence out the write's sends, or its guard has a say in its approval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guard: Option<GuardedAttempt>,
    /// The grant for the `lookup_fence` of `guard`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lookup_grant: Option<String>,
    /// The description of an unseen change that the write replaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The description of the run's session with an upstream, if that was asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    /// The requested commits that belong to the run's agent. Omitted unless the policy has a `discard` rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own_commits: Option<Vec<u64>>,
}

/// The emergency freeze of a tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct GatewayFreeze {
    /// Whether new gateway calls are rejected.
    pub frozen: bool,
    /// The reason, shown to agents and recorded in the audit journal.
    pub reason: Reason,
}
