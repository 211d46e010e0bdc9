//! Rejections of operation, approval and policy requests.
use super::{Refusal, WriteRefusal};
use crate::{
    ApprovalId, ErrorCode, OperationId, OperationState, Principal, ResourceId, Scope, name::Version,
};
use alloc::{boxed::Box, string::String};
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
    /// A rejection with the name of the policy rule that caused it.
    Rule(String, Box<Self>),
    /// The resource was written after the agent read it through the gateway.
    StaleVersion(ResourceId),
    /// The run waits for admission under this approval.
    NotAdmitted(ApprovalId),
    /// A gateway write has neither a version nor an exclusive lease.
    VersionRequired(ResourceId),
    /// The archive lookup that came with the request is incomplete.
    LookupOutdated,
    /// A write in transparent mode cannot start, or holds back this one.
    Write(Box<WriteRefusal>),
    /// The slot or key belongs to an operation that is no longer retained.
    NameRetired {
        /// That operation's last state.
        state: OperationState,
        /// Whether it had the command of this claim.
        is_same_command: bool,
    },
    /// The slot, key or job's name belongs to this principal.
    OtherOwner(Principal),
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
        Self::Operation(Box::new(refusal))
    }
}

impl OperationRefusal {
    pub(super) fn code(&self) -> ErrorCode {
        match self {
            Self::KeyMissing => ErrorCode::IdempotencyKeyMissing,
            Self::KeyRetired | Self::NameRetired { .. } => ErrorCode::KeyRetired,
            Self::OtherOwner(_) => ErrorCode::Forbidden,
            Self::OtherMeaning { .. } => ErrorCode::FingerprintConflict,
            Self::InProgress { .. } => ErrorCode::OperationInProgress,
            Self::OutcomeUnknown(_) => ErrorCode::OutcomeUnknown,
            Self::LookupOutdated => ErrorCode::IndexRebuilding,
            Self::Full => ErrorCode::Overloaded,
            Self::MutableReference { .. } => ErrorCode::MutableReference,
            Self::InexactNumber { .. } => ErrorCode::InexactNumber,
            Self::LeaseForbidden(_) => ErrorCode::LeaseForbidden,
            Self::ScopeUnknown(_) => ErrorCode::ScopeUnknown,
            Self::TooBroad { .. } => ErrorCode::ScopeTooBroad,
            Self::StalePolicies { .. } | Self::StaleVersion(_) => ErrorCode::StaleVersion,
            Self::VersionRequired(_) => ErrorCode::PreconditionRequired,
            Self::NotAdmitted(_) => ErrorCode::ApprovalPending,
            Self::Approval(refusal) => refusal.code(),
            Self::Write(refusal) => refusal.code(),
            Self::Rule(_, cause) => cause.code(),
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "most rejections name no operation")]
    pub(super) fn operation(&self) -> Option<OperationId> {
        match self {
            Self::OtherMeaning { operation, .. }
            | Self::InProgress { operation, .. }
            | Self::OutcomeUnknown(operation) => Some(*operation),
            Self::Approval(ApprovalRefusal::Superseded(Some(seen)) | ApprovalRefusal::Overtaken(seen)) => {
                Some(seen.operation)
            }
            Self::Rule(_, cause) => cause.operation(),
            Self::Write(refusal) => refusal.named_operation(),
            _ => None,
        }
    }
}

impl ApprovalRefusal {
    const fn code(&self) -> ErrorCode {
        match self {
            Self::OfOneself(_) => ErrorCode::SelfApproval,
            Self::Required | Self::Overtaken(_) => ErrorCode::ApprovalRequired,
            Self::Pending => ErrorCode::ApprovalPending,
            Self::Denied => ErrorCode::ApprovalDenied,
            Self::Expired => ErrorCode::ApprovalExpired,
            Self::Consumed => ErrorCode::ApprovalConsumed,
            Self::OtherFingerprint | Self::Superseded(_) => ErrorCode::ApprovalMismatch,
        }
    }
}
