//! Why the guard refuses, and what the caller is told.
use crate::{
    approval::BOUND,
    precondition::{Expected, VersionLack},
    tag::Version,
};
use ringfence_protocol::{
    Action, ErrorCode, Fence, LeaseId, Mode, OperationState, Problem, ResourceId, Scope,
    idempotency::{KeyError, KeyWarning},
    jws::JwsError,
};
use std::fmt;

/// One refusal: why, and of what.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// Why.
    pub reason: Reason,
    /// The resource that was to be written, where the request got that far.
    pub resource: Option<ResourceId>,
}

/// Why a request is refused, in the order in which the guard looks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Reason {
    /// The grant is none that this service can believe.
    #[error("the grant is not accepted: {0}")]
    Unauthenticated(Unauthenticated),
    /// A write that lacks a grant, a version or both.
    #[error("{0}")]
    PreconditionRequired(Lack),
    /// A precondition header that can't be read.
    #[error("`{header}` {rule}")]
    InvalidPrecondition {
        /// The header.
        header: &'static str,
        /// What it has to be.
        rule: &'static str,
    },
    /// A guarded write without an idempotency key.
    #[error("a write needs an `Idempotency-Key`: one for the intended action, the same on each attempt")]
    KeyMissing,
    /// The idempotency key can't be read, or there are several.
    #[error("the `Idempotency-Key` is not one key: {0}")]
    KeyInvalid(KeyError),
    /// The idempotency key is one that another action may come to have, and the service takes no such keys.
    #[error("the `Idempotency-Key` is no identity of the intended action ({}): another one may come to have the same", .0.as_str())]
    KeyNoIdentity(KeyWarning),
    /// The key was used for another command.
    #[error("the key belongs to another command, whose operation is `{state}`")]
    FingerprintConflict {
        /// What became of the operation that has the key.
        state: OperationState,
    },
    /// The operation, or another one on the resource, is under way.
    #[error("an operation on this resource is under way")]
    OperationInProgress {
        /// For how long at most, in milliseconds.
        left_ms: Option<u64>,
    },
    /// Nobody knows what became of the operation, or of another one on the resource.
    #[error("nobody knows yet what became of an operation on this resource")]
    OutcomeUnknown,
    /// Somebody else has begun the operation anew since, or resolved it.
    #[error("the operation was begun anew or resolved since")]
    Superseded,
    /// It was done, and its answer was larger than what is kept.
    #[error("the operation is `{state}`; its answer was too large to be kept")]
    AnswerTooLarge {
        /// What became of it.
        state: OperationState,
    },
    /// The key was used, and its answer is past retention.
    #[error("the key was used long ago and the operation is `{state}`; it does not run again")]
    KeyRetired {
        /// What became of it.
        state: OperationState,
    },
    /// No entry of the grant covers the resource.
    #[error("no scope of the grant covers this resource")]
    OutOfScope,
    /// The entry that covers the resource does not allow the action, or nothing may be written under it.
    #[error("the grant does not allow `{action}` here")]
    ActionNotPermitted {
        /// The action that was asked for.
        action: Action,
    },
    /// The store has seen a newer grant that does not go together with this one.
    #[error("the grant has fence {fence}, but {newer}")]
    StaleFence {
        /// The fence of the grant that was sent.
        fence: Fence,
        /// What is newer.
        newer: Newer,
    },
    /// The grant has run out by the wall clock.
    #[error("the grant of {lease} has run out")]
    GrantExpired {
        /// The lease whose grant it is.
        lease: LeaseId,
    },
    /// Policy wants an approval of this action, and none was sent.
    #[error("this needs an approval, sent in `Ringfence-Approval`")]
    ApprovalRequired,
    /// The approval is for something else.
    #[error("the approval does not fit: {what} is another{}", advice(what))]
    ApprovalMismatch {
        /// What differs.
        what: &'static str,
    },
    /// The approval has run out.
    #[error("the approval has run out")]
    ApprovalExpired,
    /// Another operation has used the approval.
    #[error("another operation has used this approval")]
    ApprovalConsumed,
    /// It would take back a step that has done nothing here.
    #[error("the step that this takes back has changed nothing here, so that there is nothing to take back")]
    NothingToTakeBack,
    /// It would take back a step, and with it what is not of the same operation.
    #[error("{}: leave their change as it is, or decide anew in an operation of its own", Made(.made))]
    TakingBackMore {
        /// The version that the step made, as a tag, where its answer had one.
        made: Option<String>,
        /// What the request expected, as it was sent.
        expected: Option<String>,
    },
    /// The resource is at another version than the request expected.
    #[error("the resource {}{}: {}", Moved(.expected, .current), Since(.changed_fields), version_advice(.expected.as_deref()))]
    StaleVersion {
        /// What the request expected, as it was sent; `None`: that there is nothing.
        expected: Option<String>,
        /// The tag of what is there; `None`: there is nothing.
        current: Option<String>,
        /// The fields that were changed since, as far as their writers named them.
        changed_fields: Vec<String>,
    },
    /// The cluster has withdrawn the approval.
    #[error(
        "the approval was withdrawn; read the operation, and request a new approval if it is still needed"
    )]
    ApprovalWithdrawn,
}

/// Why a grant is none that this service can believe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Unauthenticated {
    /// It isn't signed as a grant by a key of the cluster.
    #[error(transparent)]
    Signature(#[from] JwsError),
    /// It is a grant of another cluster.
    #[error("it is a grant of another cluster")]
    OtherCluster,
    /// It is a grant of another tenant.
    #[error("it is a grant of another tenant")]
    OtherTenant,
    /// The header is there more than once, or is no text.
    #[error("send one grant, as it was given")]
    Header,
}

/// What a write lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lack {
    /// Whether there is no grant.
    pub grant: bool,
    /// Why there is no version, where there is none.
    pub version: Option<VersionLack>,
}

impl fmt::Display for Lack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.grant, self.version) {
            (true, Some(version)) => write!(f, "{MISSING_GRANT}; {version}"),
            (true, None) => f.write_str(MISSING_GRANT),
            (false, Some(version)) => version.fmt(f),
            (false, None) => f.write_str("nothing is missing"),
        }
    }
}

const MISSING_GRANT: &str = "the grant is missing: acquire a lease and send its grant in `Ringfence-Grant`";

/// What is newer than a stale grant.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Newer {
    /// An incompatible grant that overlaps one of its scopes.
    #[error("fence {fence} ({mode}) has been seen for what `{scope}` overlaps")]
    Grant {
        /// The scope of the stale grant.
        scope: Scope,
        /// The mode of the newer grant.
        mode: Mode,
        /// The fence of the newer grant.
        fence: Fence,
    },
    /// The end of its own lease, which was no clean release.
    #[error("its lease is over, and the end took fence {fence}")]
    End {
        /// The fence that the end took.
        fence: Fence,
    },
    /// A later life of the cluster: all leases of an earlier one are over.
    #[error("the cluster was restored since, and fence {fence} is of its present life")]
    Life {
        /// A fence of the present life.
        fence: Fence,
    },
    /// Another lease presented the same fence first. The cluster has lost acknowledged log entries.
    #[error(
        "another lease already used fence {fence}; acquire a new lease, and check the cluster for a rolled-back node"
    )]
    Duplicate {
        /// The fence that both leases carry.
        fence: Fence,
    },
}

impl Newer {
    /// Its fence: greater than the one that was sent, or equal for [`Self::Duplicate`].
    #[must_use]
    pub const fn fence(&self) -> Fence {
        match self {
            Self::Grant { fence, .. }
            | Self::End { fence }
            | Self::Life { fence }
            | Self::Duplicate { fence } => *fence,
        }
    }
}

struct Moved<'a>(&'a Option<String>, &'a Option<String>);

impl fmt::Display for Moved<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.0, self.1) {
            (Some(expected), Some(current)) => {
                write!(f, "is at {current}, the request expected {expected}")
            }
            (Some(expected), None) => write!(f, "does not exist, the request expected {expected}"),
            (None, Some(current)) => write!(f, "exists at {current}, the request expected none"),
            (None, None) => f.write_str("has changed"),
        }
    }
}

struct Made<'a>(&'a Option<String>);

impl fmt::Display for Made<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(made) => {
                write!(
                    f,
                    "the step made version {made}, and this would take back what others have written since"
                )
            }
            None => f.write_str(
                "the step's answer had no `ETag`, so that this may take back what others have written since",
            ),
        }
    }
}

struct Since<'a>(&'a [String]);

impl fmt::Display for Since<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() { Ok(()) } else { write!(f, "; written since: {}", self.0.join(", ")) }
    }
}

fn version_advice(expected: Option<&str>) -> &'static str {
    if expected
        .is_some_and(|tags| tags.split(',').all(|tag| tag.trim().starts_with("W/") || tag.contains("-gzip")))
    {
        "a weak or rewritten ETag never matches, and compressing proxies produce them; send the value of the \
         `Ringfence-Version` response header in `Ringfence-If-Version`"
    } else {
        "read it again, and check whether your change is still needed"
    }
}

/// What the service makes of a command, defaults filled in, may not be what was claimed.
fn advice(what: &str) -> &'static str {
    if what == BOUND[1] {
        "; the same request with `Ringfence-Preview: true` changes nothing and tells the command to claim"
    } else {
        ""
    }
}

impl Reason {
    pub(crate) fn taking_back_more(made: Option<Version>, expected: Option<&Expected>) -> Self {
        Self::TakingBackMore { made: made.map(Version::etag), expected: expected.map(Expected::to_string) }
    }

    /// The code that the caller gets.
    #[must_use]
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::Unauthenticated(_) => ErrorCode::Unauthenticated,
            Self::PreconditionRequired(_) => ErrorCode::PreconditionRequired,
            Self::InvalidPrecondition { .. } => ErrorCode::InvalidPrecondition,
            Self::KeyMissing => ErrorCode::IdempotencyKeyMissing,
            Self::KeyInvalid(_) | Self::KeyNoIdentity(_) => ErrorCode::IdempotencyKeyInvalid,
            Self::FingerprintConflict { .. } => ErrorCode::FingerprintConflict,
            Self::OperationInProgress { .. } => ErrorCode::OperationInProgress,
            Self::OutcomeUnknown => ErrorCode::OutcomeUnknown,
            Self::Superseded | Self::NothingToTakeBack => ErrorCode::InvalidTransition,
            Self::AnswerTooLarge { .. } => ErrorCode::AnswerTooLarge,
            Self::KeyRetired { .. } => ErrorCode::KeyRetired,
            Self::ApprovalRequired => ErrorCode::ApprovalRequired,
            Self::ApprovalMismatch { .. } => ErrorCode::ApprovalMismatch,
            Self::ApprovalWithdrawn | Self::ApprovalExpired => ErrorCode::ApprovalExpired,
            Self::ApprovalConsumed => ErrorCode::ApprovalConsumed,
            Self::OutOfScope => ErrorCode::OutOfScope,
            Self::ActionNotPermitted { .. } => ErrorCode::ActionNotPermitted,
            Self::StaleFence { .. } => ErrorCode::StaleFence,
            Self::GrantExpired { .. } => ErrorCode::GrantExpired,
            Self::TakingBackMore { .. } | Self::StaleVersion { .. } => ErrorCode::StaleVersion,
        }
    }
}

impl Refusal {
    /// Names the resource, where none is named yet.
    #[must_use]
    pub fn about(mut self, resource: &ResourceId) -> Self {
        self.resource.get_or_insert_with(|| resource.clone());
        self
    }
}

impl From<Reason> for Refusal {
    fn from(reason: Reason) -> Self {
        Self { reason, resource: None }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.reason.fmt(f)
    }
}

impl std::error::Error for Refusal {}

/// For who reads the headers without the layer: the grant is there, the version is not.
impl From<VersionLack> for Problem {
    fn from(lack: VersionLack) -> Self {
        Self::new(ErrorCode::PreconditionRequired, lack.to_string())
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        let Refusal { reason, resource } = refusal;
        let mut problem = Self::new(reason.code(), reason.to_string());
        problem.resource = resource.map(|resource| resource.to_string());
        match reason {
            Reason::StaleFence { fence, newer } => {
                problem.fence = Some(fence);
                problem.current_fence = Some(newer.fence());
            }
            Reason::GrantExpired { lease } => problem.lease = Some(lease),
            Reason::StaleVersion { expected, current, changed_fields } => {
                problem.changed_fields = (!changed_fields.is_empty()).then_some(changed_fields);
                problem.expected_etag = expected;
                problem.current_etag = current;
            }
            Reason::TakingBackMore { expected, .. } => problem.expected_etag = expected,
            Reason::FingerprintConflict { state }
            | Reason::AnswerTooLarge { state }
            | Reason::KeyRetired { state } => problem.state = Some(state),
            Reason::OperationInProgress { left_ms } => {
                problem.state = Some(OperationState::Running);
                // Most are over long before their deadline: nobody is told to wait for all of it.
                problem.retry_after_ms = left_ms.map(|left| left.clamp(100, 1000)).or(problem.retry_after_ms);
            }
            Reason::OutcomeUnknown => problem.state = Some(OperationState::Unknown),
            Reason::Unauthenticated(_)
            | Reason::InvalidPrecondition { .. }
            | Reason::PreconditionRequired(_)
            | Reason::Superseded
            | Reason::NothingToTakeBack
            | Reason::KeyMissing
            | Reason::KeyInvalid(_)
            | Reason::KeyNoIdentity(_)
            | Reason::ApprovalRequired
            | Reason::ApprovalMismatch { .. }
            | Reason::ApprovalExpired
            | Reason::ApprovalWithdrawn
            | Reason::ApprovalConsumed
            | Reason::OutOfScope
            | Reason::ActionNotPermitted { .. } => {}
        }
        problem
    }
}
