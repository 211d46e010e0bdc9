//! Rejection reasons and their client-facing messages.
use crate::headers::KEPT_HEADERS;
use ringfence_protocol::{
    Action, ErrorCode, Fence, LeaseId, Mode, OperationState, Problem, ResourceChanges, ResourceId, Scope,
    idempotency::{KeyError, KeyWarning},
    jws::JwsError,
};
use serde_json::json;
use std::fmt;

/// A rejection by the guard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The reason for the rejection.
    pub reason: Reason,
    /// The target resource, if known at the time of the rejection.
    pub resource: Option<ResourceId>,
}

/// The reason a request was rejected, roughly in the order of the checks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Reason {
    /// The grant failed verification.
    #[error("invalid grant: {0}")]
    Unauthenticated(Unauthenticated),
    /// The write lacks a grant, a version or both.
    #[error("{0}")]
    PreconditionRequired(MissingPrecondition),
    /// A precondition header is malformed or unsupported.
    #[error("`{header}` {rule}")]
    InvalidPrecondition {
        /// The header name.
        header: &'static str,
        /// The requirement that the header violates.
        rule: &'static str,
    },
    /// The write has no idempotency key.
    #[error(
        "the `Idempotency-Key` header is missing; generate one key per operation and reuse it on retries"
    )]
    KeyMissing,
    /// The idempotency key is malformed, or the header is repeated.
    #[error("invalid `Idempotency-Key` header: {0}")]
    KeyInvalid(KeyError),
    /// The idempotency key is prone to collisions, and strict keys are enabled.
    #[error("the `Idempotency-Key` could collide with that of another operation ({}); use a unique key \
         such as a UUID", .0.as_str())]
    KeyNoIdentity(KeyWarning),
    /// The idempotency key was used for a different command.
    #[error(
        "the idempotency key was already used for a different command (state `{state}`); resend the \
         original command, or use a new key for a new operation"
    )]
    FingerprintConflict {
        /// The state of the operation that owns the key.
        state: OperationState,
    },
    /// This operation, or another on the same resource, is in progress.
    #[error("an operation on this resource is in progress; retry with the same idempotency key")]
    OperationInProgress {
        /// Time until that operation's deadline, in milliseconds.
        left_ms: Option<u64>,
    },
    /// This operation, or another on the same resource, has an unknown outcome.
    #[error(
        "an operation on this resource has an unknown outcome; the resource is blocked until that \
         operation is resolved"
    )]
    OutcomeUnknown,
    /// An operation with another key has an unknown outcome, and blocks the resource.
    #[error(
        "an operation on this resource has an unknown outcome; the service's owner must resolve the key `{key}` of {principal}"
    )]
    BlockedByUnknown {
        /// The owner of that operation's key.
        principal: ringfence_protocol::Principal,
        /// Its idempotency key.
        key: Box<str>,
    },
    /// The operation has since been claimed again or resolved.
    #[error(
        "the operation has been claimed by another attempt or has already ended; check its current state"
    )]
    Superseded,
    /// The operation completed, but its response was too large or secret.
    #[error(
        "the operation ended as `{state}`, but its response was too large or secret; read the resource \
         instead"
    )]
    AnswerTooLarge {
        /// The operation's final state.
        state: OperationState,
        /// The response's headers that name the write's changes and its read position.
        headers: Vec<(String, String)>,
    },
    /// The operation completed, but its response is past retention.
    #[error(
        "the operation ended as `{state}` and will not run again, but its response is no longer \
         retained; read the resource instead"
    )]
    KeyRetired {
        /// The operation's final state.
        state: OperationState,
    },
    /// No entry of the grant covers the resource.
    #[error("no scope of the grant covers this resource; acquire a lease that includes it")]
    OutOfScope,
    /// The covering entry does not allow the action, or is read-only.
    #[error(
        "the grant does not allow `{action}` on this resource; check the lease's mode and actions, \
         the run's authority, and whether a rule denies it"
    )]
    ActionNotPermitted {
        /// The requested action.
        action: Action,
    },
    /// The grant's fencing token has been superseded.
    #[error("stale fence {fence}: {newer}")]
    StaleFence {
        /// The fence of the grant that was sent.
        fence: Fence,
        /// The event that superseded the grant.
        newer: StaleCause,
    },
    /// The grant has expired according to the wall clock.
    #[error(
        "the grant for {lease} has expired; renew the lease or acquire a new one, and send the new grant"
    )]
    GrantExpired {
        /// The grant's lease.
        lease: LeaseId,
    },
    /// Policy requires an approval for this action, and none was sent.
    #[error("this action requires an approval; send the approval statement in `Ringfence-Approval`")]
    ApprovalRequired,
    /// The approval is invalid or does not match the request.
    #[error("the approval is not valid for this request: {what} does not match{}", advice(what))]
    ApprovalMismatch {
        /// The property that does not match.
        what: &'static str,
    },
    /// The approval has expired.
    #[error("the approval has expired; request a new approval")]
    ApprovalExpired,
    /// Another operation has used the approval.
    #[error("another operation has used this approval; request a new approval")]
    ApprovalConsumed,
    /// The idempotency key is that of a saga's compensation.
    #[error(
        "this key belongs to the compensation of a saga, which is no longer supported; check the resource, \
         undo the step with a write under a new key, and resolve the saga"
    )]
    Compensation,
    /// The resource's version differs from the expected version.
    #[error("the resource {}{}: {}{}", VersionMismatchText(.expected, .current), ChangedFieldsText(.changed_fields), version_advice(.expected.as_deref()), ChangesText(.changes))]
    StaleVersion {
        /// The request's precondition as sent, or `None` if it required the resource to be absent.
        expected: Option<String>,
        /// The current entity tag, or `None` if the resource does not exist.
        current: Option<String>,
        /// The fields changed since the expected version, as declared by those writes.
        changed_fields: Vec<String>,
        /// The columns and writers of the changes since the expected version, for a protected table.
        changes: Vec<ResourceChanges>,
    },
    /// The cluster has withdrawn the approval.
    #[error(
        "the approval was withdrawn; read the operation, and request a new approval if it is still needed"
    )]
    ApprovalWithdrawn,
    /// The idempotency key or the business key has a record from another cluster.
    #[error(
        "this key was used under the cluster {0}; the service's owner must adopt or discard that cluster's records"
    )]
    OtherCluster(ringfence_protocol::id::ClusterId),
    /// The database has a new timeline or has restarted, and the grant may be older than that.
    #[error("the database has failed over or restarted; retry with the grant of the lease's next renewal")]
    Failover {
        /// The time until a renewed grant can pass, in milliseconds.
        retry_after_ms: Option<u64>,
    },
    /// The tenant's policies have changed since the grant was signed.
    #[error(
        "the policies have changed since this grant was signed; renew the lease, and retry with the new grant"
    )]
    OutdatedPolicy,
    /// A freeze stops the grant's lease.
    #[error(
        "agents are frozen ({reason}); after `ringfence unfreeze`, retry with the grant of the next renewal"
    )]
    Frozen {
        /// The reason for the freeze.
        reason: String,
    },
    /// The grant lacks a scope that the route covers.
    #[error(
        "the write can change {scope}, which no scope of the grant covers; acquire a lease that includes it"
    )]
    CoveredScopeMissing {
        /// The covered scope.
        scope: Scope,
    },
    /// The grant does not allow an action in a scope that the route covers, or a rule denies it there.
    #[error(
        "the write can change {scope}, on which the grant does not allow the action `{action}`; check the lease's mode \
         and actions, and the rules that deny it"
    )]
    CoveredScopeNotPermitted {
        /// The covered scope.
        scope: Scope,
        /// The action.
        action: Action,
    },
    /// The write's read positions are outdated, missing or invalid.
    #[error("{detail}")]
    #[non_exhaustive]
    ReadPositions {
        /// `stale_version`, `precondition_required` or `invalid_precondition`.
        code: ErrorCode,
        /// The explanation for the client.
        detail: String,
        /// The resources that the client must read.
        resources: Vec<String>,
        /// The changes to those of them that are leased. `detail` tells the first few.
        changes: Vec<ResourceChanges>,
        /// Whether the conflict is with a change from before the latest read, because the request's body is older.
        is_same_body: bool,
    },
}

/// The reason a grant failed verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Unauthenticated {
    /// The token is not a grant signed with one of the cluster's keys.
    #[error(transparent)]
    Signature(#[from] JwsError),
    /// The grant was issued by another cluster.
    #[error("issued by another cluster; acquire the lease from the cluster that this service trusts")]
    OtherCluster,
    /// The grant was issued for another tenant.
    #[error("issued for another tenant; acquire the lease in this service's tenant")]
    OtherTenant,
    /// The header is repeated, empty or not ASCII text.
    #[error("the `Ringfence-Grant` header is malformed or repeated; send exactly one unmodified grant")]
    Header,
}

/// The preconditions missing from a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MissingPrecondition {
    /// Whether the grant is missing.
    pub grant: bool,
    /// The reason the version is missing, if it is.
    pub version: Option<MissingVersion>,
}

impl fmt::Display for MissingPrecondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.grant, self.version) {
            (true, Some(version)) => write!(f, "{MISSING_GRANT}; {version}"),
            (true, None) => f.write_str(MISSING_GRANT),
            (false, Some(version)) => version.fmt(f),
            (false, None) => f.write_str("no precondition is missing"),
        }
    }
}

const MISSING_GRANT: &str = "the grant is missing: acquire a lease and send its grant in `Ringfence-Grant`, or call this service through the gateway";

/// The event that made a grant stale.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StaleCause {
    /// A newer conflicting grant overlaps one of the scopes.
    #[error(
        "a newer lease with fence {fence} ({mode}) overlaps `{scope}`; acquire a new lease and reread \
         the resource"
    )]
    Grant {
        /// The scope of the stale grant.
        scope: Scope,
        /// The mode of the newer grant.
        mode: Mode,
        /// The fence of the newer grant.
        fence: Fence,
    },
    /// The grant's lease ended without a clean release.
    #[error("the lease ended at fence {fence}; acquire a new lease and reread the resource")]
    End {
        /// The fence issued when the lease ended.
        fence: Fence,
    },
    /// The cluster has a new incarnation, which ends all earlier leases.
    #[error(
        "the grant predates a cluster restore (fence {fence} is from the new incarnation); acquire a \
         new lease"
    )]
    Incarnation {
        /// A fence from the new incarnation.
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

impl StaleCause {
    /// Returns the superseding fence: greater than the one sent, or equal for [`Self::Duplicate`].
    #[must_use]
    pub const fn fence(&self) -> Fence {
        match self {
            Self::Grant { fence, .. }
            | Self::End { fence }
            | Self::Incarnation { fence }
            | Self::Duplicate { fence } => *fence,
        }
    }
}

struct VersionMismatchText<'a>(&'a Option<String>, &'a Option<String>);

impl fmt::Display for VersionMismatchText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.0, self.1) {
            (Some(expected), Some(current)) => {
                write!(f, "is at version {current}, but the request expected {expected}")
            }
            (Some(expected), None) => write!(f, "does not exist, but the request expected {expected}"),
            (None, Some(current)) => {
                write!(f, "already exists at version {current}, but the request expected it to be absent")
            }
            (None, None) => f.write_str("has changed"),
        }
    }
}

struct ChangedFieldsText<'a>(&'a [String]);

impl fmt::Display for ChangedFieldsText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() { Ok(()) } else { write!(f, "; changed fields: {}", self.0.join(", ")) }
    }
}

struct ChangesText<'a>(&'a [ResourceChanges]);

impl fmt::Display for ChangesText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|changes| write!(f, ". {changes}"))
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

/// Suggests a preview after a command mismatch: with defaults applied, the service's command may differ from
/// the approved one.
fn advice(what: &str) -> &'static str {
    if what == BOUND_FIELDS[1] {
        "; send the request with `Ringfence-Preview: true` (a dry run) to get the exact command to \
         submit for approval"
    } else {
        ""
    }
}

impl Reason {
    /// Returns the error code reported to the client.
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
            Self::OutcomeUnknown | Self::BlockedByUnknown { .. } | Self::OtherCluster(_) => {
                ErrorCode::OutcomeUnknown
            }
            Self::Failover { .. } | Self::OutdatedPolicy | Self::Frozen { .. } => ErrorCode::Busy,
            Self::ReadPositions { code, .. } => *code,
            Self::Superseded => ErrorCode::InvalidTransition,
            Self::AnswerTooLarge { .. } => ErrorCode::AnswerTooLarge,
            Self::KeyRetired { .. } => ErrorCode::KeyRetired,
            Self::ApprovalRequired => ErrorCode::ApprovalRequired,
            Self::ApprovalMismatch { .. } => ErrorCode::ApprovalMismatch,
            Self::ApprovalWithdrawn | Self::ApprovalExpired => ErrorCode::ApprovalExpired,
            Self::ApprovalConsumed => ErrorCode::ApprovalConsumed,
            Self::OutOfScope | Self::CoveredScopeMissing { .. } => ErrorCode::OutOfScope,
            Self::ActionNotPermitted { .. } | Self::CoveredScopeNotPermitted { .. } | Self::Compensation => {
                ErrorCode::ActionNotPermitted
            }
            Self::StaleFence { .. } => ErrorCode::StaleFence,
            Self::GrantExpired { .. } => ErrorCode::GrantExpired,
            Self::StaleVersion { .. } => ErrorCode::StaleVersion,
        }
    }
}

impl Refusal {
    /// Sets the resource, unless already set.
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

/// Reports a missing version, for services that parse the headers without the layer.
impl From<MissingVersion> for Problem {
    fn from(lack: MissingVersion) -> Self {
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
            Reason::StaleVersion { expected, current, changed_fields, changes } => {
                problem.changes = (!changes.is_empty()).then_some(changes);
                problem.changed_fields = (!changed_fields.is_empty()).then_some(changed_fields);
                problem.expected_etag = expected;
                problem.current_etag = current;
            }
            Reason::ReadPositions { resources, changes, is_same_body, .. } => {
                problem.members = is_same_body.then(|| (&json!({"same_body": true})).into());
                problem.changes = (!changes.is_empty()).then_some(changes);
                if let Some(first) = resources.first() {
                    problem.resource = Some(first.clone());
                    problem.resources = Some(resources);
                }
            }
            Reason::FingerprintConflict { state } | Reason::KeyRetired { state } => {
                problem.state = Some(state);
            }
            Reason::AnswerTooLarge { state, headers } => {
                problem.state = Some(state);
                problem.members = (!headers.is_empty()).then(|| (&json!({KEPT_HEADERS: headers})).into());
            }
            Reason::OperationInProgress { left_ms } => {
                problem.state = Some(OperationState::Running);
                // Cap the delay, because most operations finish well before their deadline.
                problem.retry_after_ms = left_ms.map(|left| left.clamp(100, 1000)).or(problem.retry_after_ms);
            }
            Reason::Failover { retry_after_ms } => {
                problem.field = Some("grant".to_owned());
                problem.retry_after_ms = retry_after_ms.or(problem.retry_after_ms);
            }
            Reason::OutdatedPolicy => {
                problem.field = Some("grant".to_owned());
                problem.retry_after_ms = Some(0);
            }
            Reason::Frozen { .. } => problem.field = Some("grant".to_owned()),
            Reason::OutcomeUnknown | Reason::BlockedByUnknown { .. } => {
                problem.state = Some(OperationState::Unknown);
            }
            Reason::Unauthenticated(_)
            | Reason::InvalidPrecondition { .. }
            | Reason::PreconditionRequired(_)
            | Reason::Superseded
            | Reason::OtherCluster(_)
            | Reason::Compensation
            | Reason::KeyMissing
            | Reason::KeyInvalid(_)
            | Reason::KeyNoIdentity(_)
            | Reason::CoveredScopeMissing { .. }
            | Reason::CoveredScopeNotPermitted { .. }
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

/// The reason a write has no usable version precondition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MissingVersion {
    /// There is no precondition.
    #[error(
        "the version is missing: read the resource and send its ETag in `If-Match`, or `If-None-Match: *` to create"
    )]
    Missing,
    /// `If-Match: *` does not specify a version.
    #[error("`If-Match: *` does not specify a version: read the resource and send its ETag")]
    AnyVersion,
    /// `If-None-Match` with entity tags only excludes versions.
    #[error(
        "`If-None-Match` with entity tags does not specify an expected version: read the resource \
         and send its ETag in `If-Match`"
    )]
    OnlyExcluded,
}

/// Names of the properties that an approval binds. The SQL functions return the same strings on a mismatch.
pub(crate) const BOUND_FIELDS: [&str; 8] = [
    "the principal",
    "the command",
    "the key",
    "the resource",
    "the action",
    "the version",
    "the run",
    "the summary",
];
