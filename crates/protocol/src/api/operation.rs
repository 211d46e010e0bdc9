//! Request and response bodies for operations, each of which tracks one action from intent to outcome.
use super::{Json, WriteCheck};
use crate::{
    Action, ApprovalId, Fingerprint, LeaseId, OperationId, OperationState, Principal, Reason, ResourceId,
    RunId, Scope, Tenant, Timestamp,
    name::{BusinessKey, Version},
    refusal::Cause,
};
use alloc::{boxed::Box, format, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// Maximum number of steps in an operation.
pub const MAX_STEPS: usize = 32;

/// Request body of `POST /v1/operations`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self", deny_unknown_fields)]
#[non_exhaustive]
pub struct CreateOperation {
    /// The resource to write.
    pub resource: ResourceId,
    /// The action to perform.
    pub action: Action,
    /// All arguments that determine the effect, or `null` for a write without a body.
    #[serde(default)]
    pub command: Option<Json>,
    /// The resource version on which the decision to write was based.
    #[serde(default)]
    pub expected_version: Option<Version>,
    /// External ID used to deduplicate operations, such as an alert or order ID. A duplicate returns the
    /// first operation.
    #[serde(default)]
    pub business_key: Option<BusinessKey>,
    /// The lease under which the operation will run.
    #[serde(default)]
    pub lease: Option<LeaseId>,
    /// Must be empty. Only for a rolling upgrade: earlier clients always send the field.
    #[serde(default, deserialize_with = "super::null_as_default")]
    #[cfg_attr(feature = "openapi", schema(nullable))]
    pub steps: Vec<Step>,
    /// The operation that this one rolls back.
    #[serde(default)]
    pub undoes: Option<OperationId>,
    /// Actions that the write performs on its resource besides `action`. The strictest rule applies. At most 16.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub further_actions: Vec<Action>,
    /// Further scopes that the approval covers. A rule that requires approval in any of them applies. At most 64.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub covers: Vec<Scope>,
    /// The write's `Ringfence-Read-Position`. A retry with other positions does not replace an open approval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_positions: Option<crate::ReadPositions>,
    /// The guard's summary of the write. A retry replaces an open approval only if its summary has more changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<super::ChangeSummary>,
    /// Further resources that a gateway request writes. Only the cluster sets them.
    #[doc(hidden)]
    #[serde(skip)]
    pub other_resources: Vec<ResourceId>,
    /// Resources that a gateway request reads. Only the cluster sets them.
    #[doc(hidden)]
    #[serde(skip)]
    pub sources: Vec<ResourceId>,
    /// Other names of the objects of a gateway request. Only the cluster uses them, for policy.
    #[doc(hidden)]
    #[serde(skip)]
    pub aliases: Vec<ResourceId>,
}

impl CreateOperation {
    /// Creates a request with the default value for every option.
    #[must_use]
    pub const fn new(resource: ResourceId, action: Action, command: Option<Json>) -> Self {
        Self {
            resource,
            action,
            command,
            expected_version: None,
            business_key: None,
            lease: None,
            steps: Vec::new(),
            undoes: None,
            further_actions: Vec::new(),
            covers: Vec::new(),
            read_positions: None,
            summary: None,
            other_resources: Vec::new(),
            sources: Vec::new(),
            aliases: Vec::new(),
        }
    }

    /// Parses a request body. Unlike `Deserialize`, it distinguishes a missing command from `null`, which is the
    /// command of a write without a body.
    ///
    /// # Errors
    /// A [`Problem`](crate::Problem) that names the invalid field.
    pub fn from_json(bytes: &[u8]) -> Result<Self, crate::Problem> {
        let mut request: Self = crate::json::from_slice(bytes)?;
        if request.command.is_none() && request.steps.is_empty() {
            let missing = || {
                crate::Problem::invalid_field(
                    "command",
                    "an operation needs a command; use null for a write without a body",
                )
            };
            request.command =
                Some(crate::json::value_from_slice(bytes)?.get("command").ok_or_else(missing)?.into());
        }
        Ok(request)
    }
}

/// One step of an operation over several resources.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Step {
    /// The resource to write.
    pub resource: ResourceId,
    /// The action to perform.
    pub action: Action,
    /// All arguments that determine the effect.
    pub command: Json,
    /// The observed resource version.
    #[serde(default)]
    pub expected_version: Option<Version>,
    /// The write that reverts this step if a later step fails. Must be defined up front.
    pub compensation: Compensation,
}

impl Step {
    /// Returns each resource of an operation that has an expected version, with that version.
    pub(crate) fn versions_seen<'a>(
        resource: &'a ResourceId,
        version: Option<&'a Version>,
        steps: &'a [Self],
    ) -> impl Iterator<Item = (&'a ResourceId, &'a Version)> {
        let steps = steps.iter().map(|step| (&step.resource, step.expected_version.as_ref()));
        core::iter::once((resource, version))
            .chain(steps)
            .filter_map(|(resource, version)| Some((resource, version?)))
    }
}

/// A write that reverts a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Compensation {
    /// The action to perform on the step's resource.
    pub action: Action,
    /// All arguments that determine the effect. For a versioned resource, the guard lets a compensation
    /// overwrite only a version that this operation produced, which preserves later changes by other writers.
    pub command: Json,
}

/// The `Idempotency-Key` values to send to a step's target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StepKeys {
    /// Key of the step.
    pub key: String,
    /// Key of the step's compensation.
    pub compensation_key: String,
}

impl StepKeys {
    /// Derives the keys for step `place` (starting at 1), which are the same for every executor.
    #[must_use]
    pub fn of(operation: OperationId, place: usize) -> Self {
        let key = format!("{operation}.{place}");
        Self { compensation_key: format!("{key}.undo"), key }
    }
}

/// Outcome of a request to create an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ClaimOutcome {
    /// A new operation was created.
    Created,
    /// The same request was already made with this key. The response shows that operation's current state.
    Replayed,
    /// An operation with a different idempotency key has the same business key. It is returned unchanged.
    Reused,
}

/// Request body of `POST /v1/operations/{operation}/start`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct StartOperation {
    /// The lease to run under. Default: the lease given when the operation was created.
    #[serde(default)]
    pub lease: Option<LeaseId>,
}

/// Request body of `POST /v1/operations/{operation}/requeue`, `/resume` and `/preempt`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RecoverOperation {
    /// The caller's lease, which must cover the operation.
    pub lease: LeaseId,
}

impl RecoverOperation {
    /// Creates a request under `lease`.
    #[must_use]
    pub const fn new(lease: LeaseId) -> Self {
        Self { lease }
    }
}

/// Final outcome of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Ending {
    /// The operation took effect.
    Succeeded,
    /// The operation had no effect and never will.
    Failed,
}

impl Ending {
    /// Returns the corresponding operation state.
    #[must_use]
    pub const fn state(self) -> OperationState {
        match self {
            Self::Succeeded => OperationState::Succeeded,
            Self::Failed => OperationState::Failed,
        }
    }
}

/// The target's response to an operation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct OperationResult {
    /// The HTTP status.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(minimum = 100, maximum = 599))]
    pub status: Option<u16>,
    /// The response body, which is returned to retries. Must not contain secrets.
    #[serde(default)]
    pub body: Option<Json>,
    /// The target's ID for the effect, such as a deployment, payment or ticket ID.
    #[serde(default)]
    pub reference: Option<Reason>,
}

/// Request body of `POST /v1/operations/{operation}/complete`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CompleteOperation {
    /// The final outcome.
    pub state: Ending,
    /// The target's response.
    #[serde(default)]
    pub result: Option<OperationResult>,
}

/// Request body of `POST /v1/operations/{operation}/cancel`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct CancelOperation {
    /// Whether the caller claims another operation in its place. The `cancel_reason` is then `replaced`.
    #[serde(default)]
    pub replaced: bool,
}

/// Request body of `POST /v1/operations/{operation}/unknown`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct DoubtOperation {
    /// Known details that help to resolve the operation.
    #[serde(default)]
    pub detail: Option<Reason>,
    /// The target's ID for the effect, if known.
    #[serde(default)]
    pub reference: Option<Reason>,
}

/// Request body of `POST /v1/operations/{operation}/resolve`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ResolveOperation {
    /// The final outcome.
    pub state: Ending,
    /// The target's response, if known.
    #[serde(default)]
    pub result: Option<OperationResult>,
    /// Evidence of the outcome: a string or an object with links. Must not be empty.
    pub evidence: Json,
}

/// The run and lease that started an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Executor {
    /// The run.
    pub run: RunId,
    /// The lease. If it ends for any reason, a running operation becomes `unknown`.
    pub lease: LeaseId,
    /// Whether the run's creator started the operation with its own token. Only then can the creator complete
    /// an `unknown` operation without evidence.
    #[serde(default)]
    pub by_creator: bool,
}

/// Reason why an operation was canceled. Later releases can add reasons.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CancelReason {
    /// A client canceled the operation.
    Requested,
    /// An approver denied the operation.
    ApprovalDenied,
    /// The approval expired, or a freeze or restore voided it.
    ApprovalExpired,
    /// The approval was superseded, and the client did not request another in time.
    ApprovalSuperseded,
    /// The run ended while it was waiting for admission.
    RunEnded,
    /// The client did not resend a gateway request within a day.
    NotResent,
    /// A newer gateway request took the business key, or a run-once call was repeated with other arguments.
    Replaced,
    /// The exclusive holder of the resource canceled the operation to take its business key.
    Preempted,
    /// A gateway request without a key was rejected, or had no effect. `detail` gives the cause.
    NotSent,
    /// A gateway request without a key was based on a read that another run's write made stale.
    StaleRead,
    /// A reason that this build does not know.
    // The cluster never stores this variant, so add new ones directly above it.
    #[serde(other)]
    Other,
}

/// An operation and its current state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self")]
#[non_exhaustive]
pub struct Operation {
    /// Operation ID.
    pub id: OperationId,
    /// Outcome of the create request. Set only in the response to that request.
    pub outcome: Option<ClaimOutcome>,
    /// Current state.
    pub state: OperationState,
    /// Hash of the tenant, resource, action and command.
    pub fingerprint: Fingerprint,
    /// The operation's approval, in any state.
    pub approval: Option<ApprovalId>,
    /// The `Idempotency-Key` used to create the operation. Send the same key to the target.
    pub key: String,
    /// The tenant.
    pub tenant: Tenant,
    /// The resource to write.
    pub resource: ResourceId,
    /// The action to perform.
    pub action: Action,
    /// All arguments that determine the effect.
    pub command: Option<Json>,
    /// The last resource version observed before the operation started.
    pub expected_version: Option<Version>,
    /// External ID used to deduplicate operations.
    pub business_key: Option<BusinessKey>,
    /// The steps, in execution order. Empty unless an earlier release created the operation.
    pub steps: Vec<Step>,
    /// Idempotency keys of the steps, in the same order. Earlier clients require the field.
    pub step_keys: Vec<StepKeys>,
    /// The operation that this one rolls back.
    pub undoes: Option<OperationId>,
    /// The principal that created the operation. For a run, this is the run's creator.
    pub created_by: Principal,
    /// The run that created the operation or holds the lease given at creation.
    pub run: Option<RunId>,
    /// The lease given at creation.
    pub lease: Option<LeaseId>,
    /// The run and lease that started the operation.
    pub executor: Option<Executor>,
    /// The target's response.
    pub result: Option<OperationResult>,
    /// Reason the outcome is unknown or the operation was canceled.
    pub detail: Option<Reason>,
    /// Evidence of the outcome, if the operation was resolved.
    pub evidence: Option<Json>,
    /// The principal that resolved the operation.
    pub resolved_by: Option<Principal>,
    /// Creation time.
    pub created_at: Timestamp,
    /// Start time.
    pub started_at: Option<Timestamp>,
    /// End time.
    pub ended_at: Option<Timestamp>,
    /// Reason for the cancellation. Present only if the operation was canceled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancel_reason: Option<CancelReason>,
    /// Whether the outcome is unknown after more than one attempt. Only the cluster uses it.
    #[doc(hidden)]
    #[serde(skip)]
    pub is_resumed: bool,
    /// Further resources that a gateway request writes, such as the destination of a move. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_resources: Vec<ResourceId>,
    /// Resources that a gateway request reads, such as the source of a copy. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<ResourceId>,
    /// Other names of the objects of a gateway request. Only the cluster uses them, for policy.
    #[doc(hidden)]
    #[serde(skip)]
    pub aliases: Vec<ResourceId>,
    /// The time at which a gateway write of unknown outcome stops blocking others. Present only with `settle_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settles_at: Option<Timestamp>,
    /// Whether the outcome is unknown, but the operation blocks nothing. Omitted if false.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_settled: bool,
    /// The stored form of a `detail` that the cluster gave. Only the cluster uses it.
    #[doc(hidden)]
    #[serde(skip)]
    pub cause: Option<Box<Cause>>,
    /// The findings of the gateway's check for lost updates. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<Box<WriteCheck>>,
    /// The idempotency key that the gateway sent to the upstream. Omitted unless it is the client's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upstream_key: Option<String>,
    /// The encrypted records from which a gateway write can be undone. Only the cluster uses them.
    #[doc(hidden)]
    #[serde(skip)]
    pub changes: Vec<crate::gateway::StoredChange>,
    /// Actions that the write performs on its resource besides `action`. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub further_actions: Vec<Action>,
    /// Further scopes that the approval covers. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub covers: Vec<Scope>,
    /// The read positions with which the approval was requested. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_positions: Option<crate::ReadPositions>,
    /// The guard's summary of the write, for the request in `approval`. Omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<super::ChangeSummary>,
}

impl Operation {
    /// Creates the queued operation for a request.
    #[doc(hidden)]
    #[must_use]
    pub fn new(
        id: OperationId,
        (tenant, created_by): (Tenant, Principal),
        (key, fingerprint): (String, Fingerprint),
        request: CreateOperation,
        created_at: Timestamp,
    ) -> Self {
        Self {
            id,
            outcome: None,
            state: OperationState::Queued,
            fingerprint,
            approval: None,
            key,
            tenant,
            resource: request.resource,
            action: request.action,
            command: request.command,
            expected_version: request.expected_version,
            business_key: request.business_key,
            step_keys: (1..=request.steps.len()).map(|number| StepKeys::of(id, number)).collect(),
            steps: request.steps,
            undoes: request.undoes,
            created_by,
            run: None,
            lease: request.lease,
            executor: None,
            result: None,
            detail: None,
            evidence: None,
            resolved_by: None,
            created_at,
            started_at: None,
            ended_at: None,
            cancel_reason: None,
            is_resumed: false,
            other_resources: request.other_resources,
            sources: request.sources,
            settles_at: None,
            is_settled: false,
            cause: None,
            check: None,
            upstream_key: None,
            changes: Vec::new(),
            aliases: request.aliases,
            further_actions: request.further_actions,
            covers: request.covers,
            read_positions: request.read_positions,
            summary: request.summary,
        }
    }

    /// Replaces the detail, in either of its forms, with a text.
    #[doc(hidden)]
    pub fn set_detail(&mut self, detail: Option<Reason>) {
        (self.detail, self.cause) = (detail, None);
    }

    /// Returns whether the operation can still be canceled.
    #[must_use]
    pub const fn has_not_begun(&self) -> bool {
        matches!(self.state, OperationState::AwaitingApproval | OperationState::Queued)
    }

    /// Returns the resources that the operation writes: its own, those of its steps, and `other_resources`.
    pub fn resources(&self) -> impl Iterator<Item = &ResourceId> {
        let steps = self.steps.iter().map(|step| &step.resource);
        core::iter::once(&self.resource).chain(steps).chain(&self.other_resources)
    }

    /// Returns the object of a recorded create, if the upstream chose its name.
    #[doc(hidden)]
    #[must_use]
    pub fn generated_resource(&self) -> Option<&ResourceId> {
        let [only] = &self.changes[..] else { return None };
        self.resources().all(|own| *own != only.resource).then_some(&only.resource)
    }

    /// Returns the size of `changes`.
    #[doc(hidden)]
    #[must_use]
    pub fn recorded_bytes(&self) -> usize {
        self.changes.iter().map(|change| change.content.len()).sum()
    }

    /// Returns the resources on which the operation is ordered with others: those that it writes, and its sources.
    #[doc(hidden)]
    pub fn ordered_resources(&self) -> impl Iterator<Item = &ResourceId> {
        self.resources().chain(&self.sources)
    }

    /// Returns whether the operation writes a resource, or a parent or child of it.
    #[doc(hidden)]
    #[must_use]
    pub fn overlaps(&self, other: &ResourceId) -> bool {
        self.resources()
            .any(|own| own.as_str().split('/').zip(other.as_str().split('/')).all(|(a, b)| a == b))
    }

    /// Returns each resource that has an expected version, with that version.
    pub fn versions_seen(&self) -> impl Iterator<Item = (&ResourceId, &Version)> {
        Step::versions_seen(&self.resource, self.expected_version.as_ref(), &self.steps)
    }
}
