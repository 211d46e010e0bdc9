//! Operations: one intended action each, with its identity from the intent to what came of it.
use super::Json;
use crate::{
    Action, ApprovalId, Fingerprint, LeaseId, OperationId, OperationState, Principal, Reason, ResourceId,
    RunId, Tenant, Timestamp,
    name::{BusinessKey, Version},
};
use alloc::{format, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// The most steps of an operation.
pub const MAX_STEPS: usize = 32;

/// `POST /v1/operations`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateOperation {
    /// What it is about.
    pub resource: ResourceId,
    /// What is to be done to it.
    pub action: Action,
    /// All that changes the effect. An operation with steps has none of its own.
    #[serde(default)]
    pub command: Option<Json>,
    /// The version that was seen when this was decided.
    #[serde(default)]
    pub expected_version: Option<Version>,
    /// What it is one with in the world outside: a second operation with it gives the first one.
    #[serde(default)]
    pub business_key: Option<BusinessKey>,
    /// The lease under which it will run.
    #[serde(default)]
    pub lease: Option<LeaseId>,
    /// At most 32 steps that are done in this order, where it is about several resources.
    #[serde(default)]
    pub steps: Vec<Step>,
    /// The operation that this one rolls back.
    #[serde(default)]
    pub undoes: Option<OperationId>,
}

impl CreateOperation {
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
                    "an operation needs a command or steps; use null for a write without a body",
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
    /// What it is about.
    pub resource: ResourceId,
    /// What is to be done to it.
    pub action: Action,
    /// All that changes the effect.
    pub command: Json,
    /// The version that was seen.
    #[serde(default)]
    pub expected_version: Option<Version>,
    /// What takes it back if a later step fails. Defined before anything begins.
    pub compensation: Compensation,
}

/// What takes a step back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Compensation {
    /// What is to be done to the step's resource.
    pub action: Action,
    /// All that changes the effect. Where versions are compared the guard lets it replace only what the operation itself has made, so
    /// that a later change of somebody else survives it.
    pub command: Json,
}

/// The `Idempotency-Key`s that a step is sent to its target with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StepKeys {
    /// Of the step.
    pub key: String,
    /// Of its compensation.
    pub compensation_key: String,
}

impl StepKeys {
    /// Those of the step at a place, from 1, of an operation: the same whoever carries it out.
    #[must_use]
    pub fn of(operation: OperationId, place: usize) -> Self {
        let key = format!("{operation}.{place}");
        Self { compensation_key: format!("{key}.undo"), key }
    }

    /// The operation, and the place of its step, that what is sent with this key takes back; none: it is no compensation.
    #[must_use]
    pub fn taken_back(key: &str) -> Option<(OperationId, usize)> {
        let (operation, place) = key.strip_suffix(".undo")?.split_once('.')?;
        let step = (operation.parse().ok()?, place.parse().ok()?);
        // One spelling a key: `+1` and `01` are numbers too.
        (step.1 > 0 && Self::of(step.0, step.1).compensation_key == key).then_some(step)
    }
}

/// What a claim came to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ClaimOutcome {
    /// It is a new operation.
    Created,
    /// The same was asked for before with this key: this is that operation, as it is now.
    Replayed,
    /// Another key has the same business key: this is that operation, and nothing was changed.
    Reused,
}

/// `POST /v1/operations/{operation}/start`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct StartOperation {
    /// The lease under which it runs; absent: the one that it was created with.
    #[serde(default)]
    pub lease: Option<LeaseId>,
}

/// How an operation ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Ending {
    /// It took effect.
    Succeeded,
    /// It had no effect, and will have none.
    Failed,
}

impl Ending {
    /// The state that it leads to.
    #[must_use]
    pub const fn state(self) -> OperationState {
        match self {
            Self::Succeeded => OperationState::Succeeded,
            Self::Failed => OperationState::Failed,
        }
    }
}

/// What came back from the service that did it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct OperationResult {
    /// The HTTP status.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(minimum = 100, maximum = 599))]
    pub status: Option<u16>,
    /// The body: what a repetition is told. No secrets.
    #[serde(default)]
    pub body: Option<Json>,
    /// What the service calls it: the id of a deployment, a payment, a ticket.
    #[serde(default)]
    pub reference: Option<Reason>,
}

/// `POST /v1/operations/{operation}/complete`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CompleteOperation {
    /// How it ended.
    pub state: Ending,
    /// What came back.
    #[serde(default)]
    pub result: Option<OperationResult>,
}

/// `POST /v1/operations/{operation}/unknown`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct DoubtOperation {
    /// What is known, for whoever finds out the rest.
    #[serde(default)]
    pub detail: Option<Reason>,
    /// What the service calls it, where that is known.
    #[serde(default)]
    pub reference: Option<Reason>,
}

/// `POST /v1/operations/{operation}/resolve`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ResolveOperation {
    /// How it ended.
    pub state: Ending,
    /// What came back, where that is known.
    #[serde(default)]
    pub result: Option<OperationResult>,
    /// By what that is known: a text, or an object with links. Not empty.
    pub evidence: Json,
}

/// Who is at it, or was.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Executor {
    /// The run.
    pub run: RunId,
    /// The lease: when it ends, however it ends, a running operation becomes `unknown`.
    pub lease: LeaseId,
    /// Whether the run's creator began it, with its own token. Only then may that one say without evidence what came of it, once it is
    /// `unknown`.
    #[serde(default)]
    pub by_creator: bool,
}

/// An operation, as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Operation {
    /// Its id.
    pub id: OperationId,
    /// What the claim came to, in the answer to it.
    pub outcome: Option<ClaimOutcome>,
    /// What has become of it.
    pub state: OperationState,
    /// What the command means, as a hash.
    pub fingerprint: Fingerprint,
    /// The approval that it waits for, has or had.
    pub approval: Option<ApprovalId>,
    /// The `Idempotency-Key` that it was created with: send the same one to the target.
    pub key: String,
    /// The tenant.
    pub tenant: Tenant,
    /// What it is about.
    pub resource: ResourceId,
    /// What is done to it.
    pub action: Action,
    /// All that changes the effect.
    pub command: Option<Json>,
    /// The version that was seen last before it began.
    pub expected_version: Option<Version>,
    /// What it is one with in the world outside.
    pub business_key: Option<BusinessKey>,
    /// Its steps, in order, each with its own key.
    pub steps: Vec<Step>,
    /// The keys of its steps, in the same order.
    pub step_keys: Vec<StepKeys>,
    /// The operation that it rolls back.
    pub undoes: Option<OperationId>,
    /// Who created it; a run's is whoever created the run.
    pub created_by: Principal,
    /// The run that created it, or whose lease it was created with.
    pub run: Option<RunId>,
    /// The lease that it was created with.
    pub lease: Option<LeaseId>,
    /// Who is at it, or was.
    pub executor: Option<Executor>,
    /// What came back.
    pub result: Option<OperationResult>,
    /// Why it is not known what came of it, or why it was canceled.
    pub detail: Option<Reason>,
    /// By what its end is known, where it was resolved.
    pub evidence: Option<Json>,
    /// Who resolved it.
    pub resolved_by: Option<Principal>,
    /// When it was created.
    pub created_at: Timestamp,
    /// When it began.
    pub started_at: Option<Timestamp>,
    /// When it ended.
    pub ended_at: Option<Timestamp>,
}

impl Operation {
    /// Whether it can still be called off.
    #[must_use]
    pub const fn has_not_begun(&self) -> bool {
        matches!(self.state, OperationState::AwaitingApproval | OperationState::Queued)
    }

    /// All that it is about: its own resource, and those of its steps.
    pub fn resources(&self) -> impl Iterator<Item = &ResourceId> {
        core::iter::once(&self.resource).chain(self.steps.iter().map(|step| &step.resource))
    }

    /// What was seen of them when this was decided, as far as it was said.
    pub fn versions_seen(&self) -> impl Iterator<Item = (&ResourceId, &Version)> {
        let whole = (&self.resource, self.expected_version.as_ref());
        let steps = self.steps.iter().map(|step| (&step.resource, step.expected_version.as_ref()));
        core::iter::once(whole).chain(steps).filter_map(|(resource, version)| Some((resource, version?)))
    }
}
