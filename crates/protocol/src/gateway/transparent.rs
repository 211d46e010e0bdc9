//! Messages of transparent mode, in which the cluster takes leases, tracks reads and recognizes retries for a client.
use super::{CheckRules, GatewayClaim, Inspection};
use crate::{
    Action, Fingerprint, LeaseId, OperationId, OperationState, Reason, ResourceId, RunId, Timestamp,
    api::Resource,
};
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// One step of a write: claims it, takes its lease and starts an attempt, or queues it if something blocks it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct GatewayWrite {
    /// The write. If the client sent no key, the gateway makes one for each request.
    pub claim: GatewayClaim,
    /// Whether the key is the client's.
    pub has_key: bool,
    /// A hash of the exact request, which recognizes a retry without a key.
    pub identity: Fingerprint,
    /// The method and route template.
    pub route: Reason,
    /// The properties of the route.
    pub rules: WriteRules,
    /// A random number that identifies the client's request.
    pub request: u64,
    /// The number of earlier steps of this request. A delayed send of an earlier step changes nothing.
    pub step: u32,
    /// The operation, once an earlier step has returned it. The claim then has its key.
    pub operation: Option<OperationId>,
    /// A random number that identifies the attempt to start, or the attempt that a withdrawal never sent.
    pub attempt: u64,
    /// Time after which the attempt's outcome becomes unknown, 100 to 3,700,000 ms.
    pub timeout_ms: u64,
    /// Time for which a resend is safe, in milliseconds. 0 disables resends.
    pub resend_within_ms: u64,
    /// Whether to return the lease's grant, for a guarded upstream.
    pub needs_grant: bool,
    /// If set, the gateway gives up for this reason, and nothing starts.
    pub withdrawal: Option<Reason>,
    /// Deliveries of earlier responses, which need no log entry of their own this way.
    pub deliveries: Vec<WriteDelivery>,
    /// The facts for the check for lost updates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<CheckRules>,
    /// The findings that the previous step asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inspection: Option<Inspection>,
    /// Set for a push whose targets state whether it discards commits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commits: Option<super::PushedCommits>,
    /// The client's key, if the first send forwards it in place of the operation's ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upstream_key: Option<String>,
    /// The name of the lock under which the client writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lock: Option<Reason>,
    /// The amount that the claim states, if the gateway can be asked for more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub review: Option<super::ReviewDepth>,
    /// The name of a guarded upstream, if the write is to send the positions of its run's reads there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub positions_of: Option<String>,
    /// The request's `Ringfence-Call`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub invocation: Option<super::Invocation>,
}

/// The properties of a route that decide how its writes are ordered and checked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct WriteRules {
    /// The kind of effect.
    pub effect: WriteEffect,
    /// The dependence on the run's last read.
    pub read_check: ReadCheck,
    /// Whether the route permits a resend after an unknown outcome.
    pub is_resendable: bool,
    /// Whether the upstream ignores every send of a write after the first.
    pub deduplicates: bool,
    /// Whether the write also changes everything below its resources, as deleting a directory does.
    pub covers_children: bool,
    /// How long the upstream can keep working on a request, in milliseconds.
    pub settle_ms: Option<u64>,
}

/// The kind of effect that a write has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum WriteEffect {
    /// Makes a new object below the resource, and changes no existing one.
    Create,
    /// Sets the resource to a state that does not depend on the previous one.
    Replace,
    /// Any other change.
    Modify,
}

/// The dependence of a write on the run's last read of its resources.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ReadCheck {
    /// Reads do not matter.
    Off,
    /// A read, if there was one, must not be stale.
    IfRead,
    /// There must be a read, and it must not be stale.
    Required,
}

/// The permission that a read needs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ReadAccess {
    /// The run's `allow` list must cover the resource.
    #[default]
    Whole,
    /// It must cover the resource or anything below it.
    Part,
    /// It must cover the resource, and the run must be allowed to write. The request prepares a write.
    Write,
    /// Like `Part`, and the run must be allowed to write.
    WritePart,
}

impl ReadAccess {
    /// Whether this is the default.
    #[must_use]
    pub const fn is_whole(&self) -> bool {
        matches!(self, Self::Whole)
    }
}

/// A read that succeeded, and whose end is about to be sent to the client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ReadDelivery {
    /// The run.
    pub run: RunId,
    /// The resource.
    pub resource: ResourceId,
    /// The `read_version` that was sampled before the read.
    pub version: u64,
    /// Whether the response lacks the beginning of the resource. It then does not replace an earlier read.
    pub is_partial: bool,
}

/// The fate of the final response to a write without a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct WriteDelivery {
    /// The run.
    pub run: RunId,
    /// The `identity` of the request.
    pub identity: Fingerprint,
    /// The operation.
    pub operation: OperationId,
    /// Whether the response was sent. If not, its client had disconnected.
    pub was_sent: bool,
    /// A number by which the client can cancel its request without disconnecting.
    pub request: Option<u64>,
}

/// A request whose client will ignore the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CanceledRequest {
    /// The run.
    pub run: RunId,
    /// The `request` of the delivery, which may be recorded earlier or later.
    pub request: u64,
}

/// Records the fate of responses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct GatewayDeliveries {
    /// At most 256 reads.
    pub reads: Vec<ReadDelivery>,
    /// At most 256 writes.
    pub writes: Vec<WriteDelivery>,
    /// At most 256 cancellations.
    #[serde(default)]
    pub canceled: Vec<CanceledRequest>,
}

/// Maximum number of deliveries in one request.
pub const MAX_DELIVERIES: usize = 256;
/// Maximum number of resources that one write names. It is the size of S3's largest batch.
pub const MAX_WRITE_RESOURCES: usize = 1000;

/// Keeps the queue position of a blocked write, and waits until its next step can make progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct GatewayWait {
    /// The operation of the last status's `wait`, or `null` to check only the credential.
    pub operation: Option<OperationId>,
    /// The `request` of the write.
    pub request: u64,
    /// The `identity` of the write, if it has no key.
    pub identity: Option<Fingerprint>,
    /// Maximum time to wait, in milliseconds.
    pub wait_ms: u64,
}

/// The state of a blocked write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WriteWait {
    /// The write's operation, or that of the identical request for which it waits.
    pub operation: OperationId,
    /// The ID under which the write is queued. A request that waits for an identical one has none.
    pub ticket: Option<LeaseId>,
    /// Whether the blocker is another gateway write, whose own time limits end the wait.
    pub is_bounded: bool,
}

/// Response to `GET /v1/resources/{resource}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ResourceReport {
    /// The leases on the resource.
    #[serde(flatten)]
    pub leases: Resource,
    /// The gateway writes that block the resource, wait for it, were recently rejected, or have settled. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub writes: Vec<ResourceWrite>,
    /// The latest completed writes, if the request has asked for them. A run or a worker does not get them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latest_writes: Option<crate::api::LatestWrites>,
}

/// A gateway write at, above or below a resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ResourceWrite {
    /// The reason that the write is listed.
    pub role: WriteRole,
    /// The operation.
    pub operation: OperationId,
    /// Its state.
    pub state: OperationState,
    /// Its resource.
    pub resource: ResourceId,
    /// Its action.
    pub action: Action,
    /// Its run.
    pub run: Option<RunId>,
    /// The time of the request.
    pub requested_at: Timestamp,
    /// The method, path and query, if the caller may read the operation's command.
    pub request: Option<String>,
    /// The reason that the write blocks or was rejected.
    pub detail: Option<Reason>,
    /// The time at which a blocking write will have settled.
    pub settles_at: Option<Timestamp>,
}

/// The reason that a write is listed with a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum WriteRole {
    /// The write may still take effect, so later ones wait.
    Blocking,
    /// The write is queued.
    Waiting,
    /// The write was not sent.
    Rejected,
    /// The outcome is unknown, but the write holds back nothing except its own retry.
    Settled,
}
