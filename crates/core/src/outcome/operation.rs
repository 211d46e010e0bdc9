//! Operation, approval and policy errors, and their API messages.
use super::{GrantedLease, Refusal, write::WriteRefusal};
use alloc::{boxed::Box, format, string::String, sync::Arc, vec::Vec};
use ringfence_protocol::{
    Action, ErrorCode, OperationId, OperationState, Principal, Problem, ResourceId, Scope,
    api::{Approval, ClaimOutcome, Operation, Policies},
    name::Version,
};
use serde::{Deserialize, Serialize};

/// The reason an operation, approval or policy request was rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationRefusal {
    /// The claim has no idempotency key.
    KeyMissing,
    /// The key belongs to an operation that is no longer retained.
    KeyRetired,
    /// The key belongs to another command.
    OtherMeaning {
        /// The operation that owns the key.
        operation: OperationId,
        /// That operation's state.
        state: OperationState,
    },
    /// An unfinished operation blocks the request.
    InProgress {
        /// The blocking operation.
        operation: OperationId,
        /// That operation's state.
        state: OperationState,
        /// The contended resource.
        resource: ResourceId,
    },
    /// The operation's outcome is unknown.
    OutcomeUnknown(OperationId),
    /// The operation or approval table is full.
    Full,
    /// Policy requires an immutable reference.
    MutableReference {
        /// The path of the field.
        field: String,
    },
    /// A number cannot be represented exactly.
    InexactNumber {
        /// The path of the field.
        field: String,
    },
    /// Policy allows only optimistic leases on the scope.
    LeaseForbidden(Scope),
    /// The scope is not registered in the policies.
    ScopeUnknown(Scope),
    /// Policy requires a narrower scope.
    TooBroad {
        /// The rejected scope.
        scope: Scope,
        /// The minimum number of segments.
        least: u32,
    },
    /// The policies have changed since they were read.
    StalePolicies {
        /// The version in the request.
        expected: u64,
        /// The current version.
        current: u64,
    },
    /// An approval check failed.
    Approval(ApprovalRefusal),
    /// A rejection with the name of the policy rule that caused it. Requires feature level 5.
    Rule(String, Box<Self>),
    /// The resource was written after the agent read it through the gateway.
    StaleVersion(ResourceId),
    /// The run waits for admission under this approval.
    NotAdmitted(ringfence_protocol::ApprovalId),
    /// A gateway write has neither a version nor an exclusive lease.
    VersionRequired(ResourceId),
    /// The archive lookup that came with the request is incomplete.
    LookupOutdated,
    /// A write in transparent mode cannot start, or holds back this one. Requires feature level 9.
    Write(Box<WriteRefusal>),
}

/// The reason an approval cannot be used or given.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApprovalRefusal {
    /// The operation has no valid approval.
    Required,
    /// The approval awaits a decision.
    Pending,
    /// The approval was denied.
    Denied,
    /// The approval was not decided or used in time.
    Expired,
    /// The approval was already used.
    Consumed,
    /// A superseded approval cannot be given. `None` if the operation is no longer in memory.
    Superseded(Option<Box<ReviewedVersion>>),
    /// A superseded approval cannot be used to start the operation.
    Overtaken(Box<ReviewedVersion>),
    /// The fingerprint does not match the operation.
    OtherFingerprint,
    /// The approver is also the requester.
    OfOneself(Principal),
}

/// The resource version shown to an approver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReviewedVersion {
    /// The operation under review.
    pub operation: OperationId,
    /// The resource.
    pub resource: ResourceId,
    /// The expected version.
    pub version: Option<Version>,
}

impl From<ApprovalRefusal> for Refusal {
    fn from(refusal: ApprovalRefusal) -> Self {
        OperationRefusal::Approval(refusal).into()
    }
}

impl From<OperationRefusal> for Refusal {
    fn from(refusal: OperationRefusal) -> Self {
        Self::Intent(Box::new(refusal))
    }
}

impl From<OperationRefusal> for Problem {
    fn from(refusal: OperationRefusal) -> Self {
        let (code, detail) = refusal.code_and_detail();
        let mut problem = Self::new(code, detail);
        match refusal {
            OperationRefusal::OtherMeaning { operation, state } => {
                (problem.operation, problem.state) = (Some(operation), Some(state));
            }
            OperationRefusal::InProgress { operation, state, resource } => {
                (problem.operation, problem.state) = (Some(operation), Some(state));
                problem.resource = Some(resource.as_str().into());
            }
            OperationRefusal::OutcomeUnknown(operation) => {
                (problem.operation, problem.state) = (Some(operation), Some(OperationState::Unknown));
            }
            OperationRefusal::MutableReference { field } | OperationRefusal::InexactNumber { field } => {
                problem.field = Some(field);
            }
            OperationRefusal::LeaseForbidden(scope)
            | OperationRefusal::ScopeUnknown(scope)
            | OperationRefusal::TooBroad { scope, .. } => problem.resource = Some(scope.as_str().into()),
            OperationRefusal::StalePolicies { expected, current } => {
                problem.expected_etag = (expected != u64::MAX).then(|| etag(expected));
                problem.current_etag = Some(etag(current));
            }
            OperationRefusal::Approval(
                ApprovalRefusal::Superseded(Some(seen)) | ApprovalRefusal::Overtaken(seen),
            ) => {
                problem.operation = Some(seen.operation);
                problem.resource = Some(seen.resource.as_str().into());
                problem.expected_etag = seen.version.map(|version| version.as_str().into());
            }
            OperationRefusal::Full => return super::problem::table_full(problem.detail.clone()),
            OperationRefusal::Rule(_, cause) => {
                let detail = problem.detail.clone();
                problem = (*cause).into();
                problem.detail = detail;
            }
            OperationRefusal::StaleVersion(resource) | OperationRefusal::VersionRequired(resource) => {
                problem.resource = Some(resource.as_str().into());
            }
            OperationRefusal::Write(refusal) => refusal.add_members(&mut problem),
            OperationRefusal::NotAdmitted(_)
            | OperationRefusal::KeyMissing
            | OperationRefusal::LookupOutdated
            | OperationRefusal::KeyRetired
            | OperationRefusal::Approval(_) => {}
        }
        problem
    }
}

/// Formats a policy version as an `ETag`.
#[must_use]
pub fn etag(version: u64) -> String {
    format!("\"{version}\"")
}

impl OperationRefusal {
    #[expect(clippy::too_many_lines, reason = "one message per variant")]
    fn code_and_detail(&self) -> (ErrorCode, String) {
        let text = |code, text: &str| (code, text.into());
        match self {
            Self::KeyMissing => text(
                ErrorCode::IdempotencyKeyMissing,
                "this request requires an Idempotency-Key header; use one key per action \
                 and reuse it on every retry",
            ),
            Self::KeyRetired => text(
                ErrorCode::KeyRetired,
                "this key belongs to an operation that is no longer retained and cannot be reused; \
                 check the target before using a new key",
            ),
            Self::OtherMeaning { operation, state } => (
                ErrorCode::FingerprintConflict,
                format!(
                    "this idempotency key belongs to {operation} ({state}), which was created by a \
                     different request; resend that request or use a new key"
                ),
            ),
            Self::InProgress { operation, state, resource } => (
                ErrorCode::OperationInProgress,
                format!("{operation} on {resource} is {state}; wait for it to finish"),
            ),
            Self::OutcomeUnknown(operation) => (
                ErrorCode::OutcomeUnknown,
                format!(
                    "the outcome of {operation} is unknown; check the target, then resolve the operation"
                ),
            ),
            Self::LookupOutdated => text(
                ErrorCode::IndexRebuilding,
                "this node's archive index is behind; retry or use another node",
            ),
            Self::Full => text(
                ErrorCode::Overloaded,
                "the table of operations, or this tenant's share of it, is full; finish or cancel open \
                 operations",
            ),
            Self::MutableReference { field } => (
                ErrorCode::MutableReference,
                format!(
                    "policy requires an immutable reference in `{field}`; use a digest, full commit ID \
                     or exact version"
                ),
            ),
            Self::InexactNumber { field } => (
                ErrorCode::InexactNumber,
                format!(
                    "policy requires an exact number in `{field}`; use a decimal string or an integer \
                     of magnitude below 2^53"
                ),
            ),
            Self::LeaseForbidden(scope) => (
                ErrorCode::LeaseForbidden,
                format!("policy forbids exclusive and shared leases on {scope}; use mode `optimistic`"),
            ),
            Self::ScopeUnknown(scope) => (
                ErrorCode::ScopeUnknown,
                format!(
                    "{scope} is not within a registered scope; check its spelling or add it to the \
                     policy's `registered` list"
                ),
            ),
            Self::TooBroad { scope, least } => (
                ErrorCode::ScopeTooBroad,
                format!(
                    "{scope} is too broad: policy requires at least {least} segments; use a narrower scope"
                ),
            ),
            Self::StalePolicies { current, .. } => (
                ErrorCode::StaleVersion,
                format!("the policies are now at version {current}; read them again and retry"),
            ),
            Self::Approval(refusal) => refusal.code_and_detail(),
            Self::Write(refusal) => refusal.code_and_detail(),
            Self::StaleVersion(resource) => (
                ErrorCode::StaleVersion,
                format!("{resource} does not have the expected version; read it again"),
            ),
            Self::VersionRequired(resource) => (
                ErrorCode::PreconditionRequired,
                format!(
                    "the lease on {resource} is not exclusive; read the resource and send its version, \
                     or acquire an exclusive lease"
                ),
            ),
            Self::NotAdmitted(approval) => (
                ErrorCode::ApprovalPending,
                format!("the run is waiting for admission; ask an approver to decide {approval}"),
            ),
            Self::Rule(rule, cause) => {
                let (code, detail) = cause.code_and_detail();
                (code, format!("{rule}: {detail}"))
            }
        }
    }
}

impl ApprovalRefusal {
    fn code_and_detail(&self) -> (ErrorCode, String) {
        let (code, text) = match self {
            Self::OfOneself(by) => {
                let detail =
                    format!("{by} cannot approve a request made under the same name; ask another approver");
                return (ErrorCode::SelfApproval, detail);
            }
            Self::Required => (
                ErrorCode::ApprovalRequired,
                "the operation has no valid approval; resend the claim with the same key to request one",
            ),
            Self::Pending => {
                (ErrorCode::ApprovalPending, "the approval is pending; wait for an approver to decide")
            }
            Self::Denied => {
                (ErrorCode::ApprovalDenied, "the approval was denied; read the approval for the reason")
            }
            Self::Expired => (
                ErrorCode::ApprovalExpired,
                "the approval has expired; create a new operation to request another",
            ),
            Self::Consumed => (
                ErrorCode::ApprovalConsumed,
                "the approval was already used; read the operation for its outcome",
            ),
            Self::OtherFingerprint => (
                ErrorCode::ApprovalMismatch,
                "the fingerprint does not match the operation; read the approval again and use its \
                 fingerprint",
            ),
            Self::Superseded(_) => (
                ErrorCode::ApprovalMismatch,
                "the approval was superseded because the resource or the request changed; the \
                 client must request a new approval",
            ),
            Self::Overtaken(_) => (
                ErrorCode::ApprovalRequired,
                "the approval no longer applies: the resource, the request or the policy changed, or the approver was removed; read the resource again, and resend the claim with the same key to request a new approval",
            ),
        };
        (code, text.into())
    }
}

/// The response to an operation, approval or policy request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationReply {
    /// The current state of the operation.
    Operation(Operation),
    /// A reference to a finished operation in the archive.
    Archived(Archived),
    /// The current state of the approval, without its signed statement. See [`crate::State::read_approval`].
    Approval(Approval),
    /// The policies and their version.
    Policies(u64, Arc<Policies>),
    /// A lease, with the actions that require approval for each write set entry.
    Lease(GrantedLease, Vec<Vec<Action>>),
}

/// A reference to an archived operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archived {
    /// The operation ID.
    pub operation: OperationId,
    /// The sequence number in the archive, starting at 1.
    pub number: u64,
    /// The final state.
    pub state: OperationState,
    /// The claim outcome, set only in the response to a claim.
    pub outcome: Option<ClaimOutcome>,
}
