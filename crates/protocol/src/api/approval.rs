//! Approvals of single operations, and allowances for runs.
use super::{Actions, Holder, Json, Step};
use crate::{
    Action, ApprovalId, Fingerprint, OperationId, Principal, Reason, ResourceId, RunId, Scope, Tenant,
    Timestamp, name::Version,
};
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// The latest write to a resource that a target has reported.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LastWrite {
    /// The resource that was written.
    pub resource: ResourceId,
    /// Time of the report.
    pub at: Timestamp,
    /// The resulting version, as the target's `ETag`.
    pub version: Reason,
    /// The changed fields, if the target reported them.
    pub changed_fields: Vec<Reason>,
    /// The run that made the write.
    pub run: Option<RunId>,
}

/// State of an approval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ApprovalState {
    /// Awaiting a decision.
    Pending,
    /// Approved, and the operation has not started.
    Approved,
    /// The approved operation has started.
    Consumed,
    /// Denied by an approver.
    Denied,
    /// No decision was made, or the operation did not start, in time.
    Expired,
    /// The state that the approver reviewed has changed.
    Superseded,
}

impl ApprovalState {
    /// All states.
    pub const ALL: [Self; 6] =
        [Self::Pending, Self::Approved, Self::Consumed, Self::Denied, Self::Expired, Self::Superseded];

    /// Returns the wire representation.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Approved => "approved",
            Self::Consumed => "consumed",
            Self::Denied => "denied",
            Self::Expired => "expired",
            Self::Superseded => "superseded",
        }
    }
}

impl core::fmt::Display for ApprovalState {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.pad(self.as_str())
    }
}

impl core::str::FromStr for ApprovalState {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL
            .into_iter()
            .find(|state| state.as_str() == text)
            .ok_or("expected pending, approved, consumed, denied, expired or superseded")
    }
}

/// Request body of `POST /v1/approvals/{approval}/approve`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ApproveOperation {
    /// Fingerprint of the reviewed command. Must match the operation.
    pub fingerprint: Fingerprint,
    /// Time within which the operation must start, in milliseconds (1,000 to 86,400,000). Default: 600,000.
    #[serde(default)]
    pub valid_for_ms: Option<u64>,
}

/// Request body of `POST /v1/approvals/{approval}/deny`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct DenyApproval {
    /// Reason for the denial.
    pub reason: Reason,
}

/// Request body of `POST /v1/approvals`. Approves a limited number of a run's versioned writes in advance,
/// under `per_run` policy rules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ApproveRun {
    /// The run.
    pub run: RunId,
    /// Scopes that the run may write.
    pub scopes: Vec<Scope>,
    /// Actions allowed on those scopes.
    pub actions: Actions,
    /// Number of operations allowed, 1 to 1,000.
    pub count: u32,
    /// Validity period, in milliseconds (1,000 to 86,400,000). Default: 600,000.
    #[serde(default)]
    pub valid_for_ms: Option<u64>,
}

/// Advance approval for a number of operations of one run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RunAllowance {
    /// The run.
    pub run: RunId,
    /// Scopes that the run may write.
    pub scopes: Vec<Scope>,
    /// Actions allowed on those scopes.
    pub actions: Actions,
    /// Number of operations that the run can still start.
    pub left: u32,
}

/// The approval statement for one step of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StepStatement {
    /// Idempotency key of the step.
    pub key: String,
    /// Statement to send to the step's target in `Ringfence-Approval`.
    pub statement: String,
}

/// An approval and its current state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Approval {
    /// Approval ID.
    pub id: ApprovalId,
    /// The tenant.
    pub tenant: Tenant,
    /// The operation; `null` for an allowance of a run.
    pub operation_id: Option<OperationId>,
    /// The operation's `Idempotency-Key`.
    pub idempotency_token: Option<String>,
    /// Fingerprint of the command. Include it in the approve request.
    pub fingerprint: Option<Fingerprint>,
    /// The resource to write.
    pub resource: Option<ResourceId>,
    /// The action to perform.
    pub action: Option<Action>,
    /// The command to execute.
    pub command: Option<Json>,
    /// The operation's steps. Empty unless an earlier release created the operation.
    pub steps: Vec<Step>,
    /// One-line summary of the effect, including the fields that the policy lists in `show`.
    pub effect: Option<String>,
    /// Whether the policy declares the action reversible.
    pub reversible: Option<bool>,
    /// Resource version observed when approval was requested.
    pub expected_version: Option<Version>,
    /// Current lease holders of the resource, including shared holders.
    pub holders: Vec<Holder>,
    /// Latest writes to the resources, as reported by targets (`POST /v1/audit`), so that the approver can
    /// see intervening changes. Empty if none were reported or a decision is no longer possible.
    pub last_writes: Vec<LastWrite>,
    /// The requesting principal.
    pub requested_by: Option<Principal>,
    /// The requesting run.
    pub requested_by_run: Option<RunId>,
    /// The allowance, if this is an advance approval for a run.
    pub allowance: Option<RunAllowance>,
    /// Current state.
    pub state: ApprovalState,
    /// The principal that approved the request.
    pub approved_by: Option<Principal>,
    /// The principal that denied the request.
    pub denied_by: Option<Principal>,
    /// Reason for the denial, or for the freeze that has superseded the approval.
    pub reason: Option<Reason>,
    /// Time of the request.
    pub requested_at: Timestamp,
    /// Deadline for the decision or, once approved, for use. While the operation is in progress, this is at
    /// least ten minutes after the response. Read the approval again before a later retry.
    pub expires_at: Timestamp,
    /// Time from the response until `expires_at`, in milliseconds.
    pub expires_in_ms: u64,
    /// Signed JWT to send to the target in `Ringfence-Approval`. Available once the operation has
    /// started, until it ends.
    pub statement: Option<String>,
    /// Always empty. Only for a rolling upgrade: earlier clients require the field.
    pub step_statements: Vec<StepStatement>,
}
