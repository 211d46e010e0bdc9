//! Refusals of operations, approvals and policies, and their words.
use crate::outcome::Refusal;
use alloc::{boxed::Box, format, string::String};
use ringfence_protocol::{
    ErrorCode, OperationId, OperationState, Principal, Problem, ResourceId, Scope, name::Version,
};
use serde::{Deserialize, Serialize};

/// Why something that is intended was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum IntentRefusal {
    /// A claim has no key.
    KeyMissing,
    /// The key was used for an operation that is forgotten.
    KeyRetired,
    /// The key belongs to another command.
    OtherMeaning {
        /// The operation that has it.
        operation: OperationId,
        /// What became of that.
        state: OperationState,
    },
    /// An operation is under way, or isn't over.
    InProgress {
        /// Which.
        operation: OperationId,
        /// What became of it.
        state: OperationState,
        /// On what.
        resource: ResourceId,
    },
    /// Nobody knows what came of it.
    OutcomeUnknown(OperationId),
    /// As many operations or approvals are remembered as may be.
    Full,
    /// A reference can come to mean something else.
    MutableReference {
        /// Where.
        field: String,
    },
    /// A number can't be kept exactly.
    InexactNumber {
        /// Where.
        field: String,
    },
    /// Policy gives no leases there.
    LeaseForbidden(Scope),
    /// Policy knows no such scope.
    ScopeUnknown(Scope),
    /// Policy wants a narrower scope.
    TooBroad {
        /// Which.
        scope: Scope,
        /// The least segments.
        least: u32,
    },
    /// The policies have changed since they were read.
    StalePolicies {
        /// The version that was named.
        expected: u64,
        /// The version that is there.
        current: u64,
    },
    /// Something about its approval.
    Approval(ApprovalRefusal),
    /// A rejection with the name of the policy rule that caused it. Requires feature level 5.
    Rule(String, Box<Self>),
}

/// Why an approval does not hold, or is not given.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApprovalRefusal {
    /// There is none that holds.
    Required,
    /// Nobody has decided yet.
    Pending,
    /// Somebody said no.
    Denied,
    /// Nobody decided, or nothing began, in time.
    Expired,
    /// It was used.
    Consumed,
    /// What was to be approved is not so any more; `None` where it is forgotten.
    Superseded(Option<Box<Seen>>),
    /// Somebody said yes to what is not so any more.
    Overtaken(Box<Seen>),
    /// Another fingerprint was named than that of what is to be approved.
    OtherFingerprint,
    /// Somebody would approve what they asked for.
    OfOneself(Principal),
}

/// What an approver had before them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    /// What was to be approved.
    pub operation: OperationId,
    /// What it is about.
    pub resource: ResourceId,
    /// The version that it had.
    pub version: Option<Version>,
}

impl From<ApprovalRefusal> for Refusal {
    fn from(refusal: ApprovalRefusal) -> Self {
        IntentRefusal::Approval(refusal).into()
    }
}

impl From<IntentRefusal> for Refusal {
    fn from(refusal: IntentRefusal) -> Self {
        Self::Intent(Box::new(refusal))
    }
}

impl From<IntentRefusal> for Problem {
    fn from(refusal: IntentRefusal) -> Self {
        let (code, detail) = refusal.words();
        let mut problem = Self::new(code, detail);
        match refusal {
            IntentRefusal::OtherMeaning { operation, state } => {
                (problem.operation, problem.state) = (Some(operation), Some(state));
            }
            IntentRefusal::InProgress { operation, state, resource } => {
                (problem.operation, problem.state) = (Some(operation), Some(state));
                problem.resource = Some(resource.as_str().into());
            }
            IntentRefusal::OutcomeUnknown(operation) => {
                (problem.operation, problem.state) = (Some(operation), Some(OperationState::Unknown));
            }
            IntentRefusal::MutableReference { field } | IntentRefusal::InexactNumber { field } => {
                problem.field = Some(field);
            }
            IntentRefusal::LeaseForbidden(scope)
            | IntentRefusal::ScopeUnknown(scope)
            | IntentRefusal::TooBroad { scope, .. } => problem.resource = Some(scope.as_str().into()),
            IntentRefusal::StalePolicies { expected, current } => {
                problem.expected_etag = (expected != u64::MAX).then(|| etag(expected));
                problem.current_etag = Some(etag(current));
            }
            IntentRefusal::Approval(
                ApprovalRefusal::Superseded(Some(seen)) | ApprovalRefusal::Overtaken(seen),
            ) => {
                problem.operation = Some(seen.operation);
                problem.resource = Some(seen.resource.as_str().into());
                problem.expected_etag = seen.version.map(|version| version.as_str().into());
            }
            IntentRefusal::Full => return crate::refusal::table_full(problem.detail.clone()),
            IntentRefusal::Rule(_, cause) => {
                let detail = problem.detail.clone();
                problem = (*cause).into();
                problem.detail = detail;
            }
            IntentRefusal::KeyMissing | IntentRefusal::KeyRetired | IntentRefusal::Approval(_) => {}
        }
        problem
    }
}

/// The `ETag` of a version of the policies.
#[must_use]
pub fn etag(version: u64) -> String {
    format!("\"{version}\"")
}

impl IntentRefusal {
    fn words(&self) -> (ErrorCode, String) {
        let text = |code, text: &str| (code, text.into());
        match self {
            Self::KeyMissing => text(
                ErrorCode::IdempotencyKeyMissing,
                "an operation needs an Idempotency-Key: one for the intended action, the same on each attempt",
            ),
            Self::KeyRetired => text(
                ErrorCode::KeyRetired,
                "an operation was created with this key, and is past retention: nothing runs again under it",
            ),
            Self::OtherMeaning { operation, state } => (
                ErrorCode::FingerprintConflict,
                format!(
                    "this key belongs to {operation}, which is {state}, and means something else; nothing was done"
                ),
            ),
            Self::InProgress { operation, state, resource } => (
                ErrorCode::OperationInProgress,
                format!("{operation} on {resource} is {state}: it has to be over first"),
            ),
            Self::OutcomeUnknown(operation) => (
                ErrorCode::OutcomeUnknown,
                format!("nobody knows whether {operation} took effect: find out, and resolve it"),
            ),
            Self::Full => text(
                ErrorCode::Overloaded,
                "the table of operations, or this tenant's share of it, is full; finish or cancel open \
                 operations, or lower `operations.retention_days`",
            ),
            Self::MutableReference { field } => (
                ErrorCode::MutableReference,
                format!("`{field}` is no digest, full commit id or exact version"),
            ),
            Self::InexactNumber { field } => (
                ErrorCode::InexactNumber,
                format!("`{field}` is no integer within 2^53 and no decimal string"),
            ),
            Self::LeaseForbidden(scope) => (
                ErrorCode::LeaseForbidden,
                format!("policy gives no leases on {scope} that keep others away; ask for `optimistic`"),
            ),
            Self::ScopeUnknown(scope) => {
                (ErrorCode::ScopeUnknown, format!("{scope} is within none of the registered scopes"))
            }
            Self::TooBroad { scope, least } => (
                ErrorCode::ScopeTooBroad,
                format!("{scope} names fewer than {least} segments, which policy wants here"),
            ),
            Self::StalePolicies { current, .. } => {
                (ErrorCode::StaleVersion, format!("the policies are at version {current} by now"))
            }
            Self::Approval(refusal) => refusal.words(),
            Self::Rule(rule, cause) => {
                let (code, detail) = cause.words();
                (code, format!("{rule}: {detail}"))
            }
        }
    }
}

impl ApprovalRefusal {
    fn words(&self) -> (ErrorCode, String) {
        let (code, text) = match self {
            Self::OfOneself(by) => {
                let detail = format!("{by} would decide over what was asked for under the same name");
                return (ErrorCode::SelfApproval, detail);
            }
            Self::Required => (
                ErrorCode::ApprovalRequired,
                "it has no approval that holds; send the claim again with its key to ask for one",
            ),
            Self::Pending => (ErrorCode::ApprovalPending, "nobody has decided yet"),
            Self::Denied => (ErrorCode::ApprovalDenied, "its approval was denied"),
            Self::Expired => (ErrorCode::ApprovalExpired, "its approval ran out"),
            Self::Consumed => (ErrorCode::ApprovalConsumed, "its approval was used"),
            Self::OtherFingerprint => (
                ErrorCode::ApprovalMismatch,
                "this is not the fingerprint of what would be approved; read it anew",
            ),
            Self::Superseded(_) => (
                ErrorCode::ApprovalMismatch,
                "what was to be approved is not so any more: the resource or the request has changed since",
            ),
            Self::Overtaken(_) => (
                ErrorCode::ApprovalRequired,
                "the approval no longer applies: the resource, the request or the policy changed, or the approver was removed; read the resource again, and resend the claim with the same key to request a new approval",
            ),
        };
        (code, text.into())
    }
}
