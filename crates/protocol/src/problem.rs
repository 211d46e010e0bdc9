//! API errors: RFC 9457 problem details with stable codes.
//!
//! A new code does not compile without a status, category, resolver, proofs, title and advice.
use crate::{
    Fence, LeaseId, Mode, OperationId, OperationState, ResourceChanges, RunId, Scope,
    api::{Conflict, LeaseState},
    proof::Proof,
};
use alloc::{
    borrow::ToOwned,
    string::{String, ToString},
    vec::Vec,
};
use core::fmt;
use serde::{Deserialize, Serialize};

/// Category of an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the variant names are self-explanatory")]
pub enum Category {
    Invalid,
    Unauthorized,
    Forbidden,
    NotFound,
    Stale,
    Conflict,
    Busy,
    Gone,
    Unavailable,
    Internal,
}

/// The party or action that can resolve an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Resolver {
    /// The caller must fix the request.
    Caller,
    /// The caller can retry the same request after `retry_after_ms`.
    Wait,
    /// The caller must read the current state and reconsider the request.
    Reread,
    /// A person must intervene.
    Human,
    /// The owner of the target service must intervene.
    Owner,
    /// The cluster operator must intervene.
    Operator,
}

macro_rules! codes {
    ($( $(#[$doc:meta])* $name:ident = $text:literal, $status:literal, $category:ident, $resolver:ident, $retryable:literal, $guard:ident / $gateway:ident, $title:literal, $advice:literal; )*) => {
        /// A stable, machine-readable error code.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        #[non_exhaustive]
        pub enum ErrorCode {
            $( $(#[$doc])* #[doc = $title] $name, )*
            /// A code that this build does not know. Its methods describe an internal error, so read the status and
            /// the other properties from the [`Problem`].
            #[serde(other)]
            Other,
        }

        impl ErrorCode {
            /// All codes that this build returns, which excludes [`Self::Other`].
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// Returns the wire representation, which is the last segment of `type`.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)* Self::Other => "other" }
            }

            /// Returns the HTTP status.
            #[must_use]
            pub const fn status(self) -> u16 {
                match self { $(Self::$name => $status,)* Self::Other => 500 }
            }

            /// Returns the error category.
            #[must_use]
            pub const fn category(self) -> Category {
                match self { $(Self::$name => Category::$category,)* Self::Other => Category::Internal }
            }

            /// Returns the party or action that can resolve the error.
            #[must_use]
            pub const fn resolver(self) -> Resolver {
                match self { $(Self::$name => Resolver::$resolver,)* Self::Other => Resolver::Operator }
            }

            /// Returns whether the identical request can be retried without rereading state.
            #[must_use]
            pub const fn retryable(self) -> bool {
                match self { $(Self::$name => $retryable,)* Self::Other => false }
            }

            /// Returns what the error proves about a write, if a guard has sent it.
            #[doc(hidden)]
            #[must_use]
            pub const fn proof_from_guard(self) -> Proof {
                match self { $(Self::$name => Proof::$guard,)* Self::Other => Proof::Inconclusive }
            }

            /// Returns what the error proves about a write, if the gateway has sent it.
            #[doc(hidden)]
            #[must_use]
            pub const fn proof_from_gateway(self) -> Proof {
                match self { $(Self::$name => Proof::$gateway,)* Self::Other => Proof::Inconclusive }
            }

            /// Returns a short title that is the same for every occurrence.
            #[must_use]
            pub const fn title(self) -> &'static str {
                match self { $(Self::$name => $title,)* Self::Other => "The error code is unknown to this build" }
            }

            /// Returns the recommended next step.
            #[must_use]
            pub const fn advice(self) -> &'static str {
                match self { $(Self::$name => $advice,)* Self::Other => "Follow the advice in `detail`." }
            }
        }
    };
}

// The pair `A / B` is what the error proves about a write, from a guard and from the gateway. The gateway returns its 503s
// before it sends anything, or else with the operation's state. A guard's can come after its handler has run.
codes! {
    MalformedJson = "malformed_json", 400, Invalid, Caller, false, Rejected / Rejected, "The body is not valid JSON",
        "Send one JSON object in UTF-8.";
    UnknownField = "unknown_field", 400, Invalid, Caller, false, Rejected / Rejected, "The body contains an unknown field",
        "Correct or remove the field named in `field`. Unknown fields are never ignored.";
    DuplicateField = "duplicate_field", 400, Invalid, Caller, false, Rejected / Rejected, "The body contains a duplicate field",
        "Send each field only once per object.";
    InvalidField = "invalid_field", 400, Invalid, Caller, false, Rejected / Rejected, "A field has an invalid value",
        "Correct the field named in `field`.";
    InvalidResource = "invalid_resource", 400, Invalid, Caller, false, Rejected / Rejected, "A resource ID or scope is malformed",
        "Use 1-16 segments of `A-Z a-z 0-9 . _ ~ : @ + -` joined by `/`; a scope may end in `/**`.";
    IdempotencyKeyMissing = "idempotency_key_missing", 400, Invalid, Caller, false, Rejected / Rejected, "The Idempotency-Key header is missing",
        "Generate one key per intended action, store it, and send it with every attempt.";
    IdempotencyKeyInvalid = "idempotency_key_invalid", 400, Invalid, Caller, false, Rejected / Rejected, "The Idempotency-Key is malformed",
        "Send 1-255 bytes, either as a quoted structured-field string or unquoted using only `A-Z \
         a-z 0-9 . _ : -`.";
    InvalidPrecondition = "invalid_precondition", 400, Invalid, Caller, false, Rejected / Rejected, "A precondition header is malformed",
        "Send `If-Match` with the quoted strong ETag from your last read.";
    Unauthenticated = "unauthenticated", 401, Unauthorized, Caller, false, NotAdmitted / NotAdmitted, "The credential is missing or invalid",
        "Send `Authorization: Bearer` with a token issued by this cluster.";
    CredentialExpired = "credential_expired", 401, Unauthorized, Caller, false, NotAdmitted / NotAdmitted, "The credential has expired",
        "Ask the orchestrator for a new run.";
    CredentialRevoked = "credential_revoked", 401, Unauthorized, Human, false, NotAdmitted / NotAdmitted, "The credential was revoked",
        "Stop using this credential and ask an admin why it was revoked.";
    Forbidden = "forbidden", 403, Forbidden, Human, false, NotAdmitted / NotAdmitted, "The credential lacks permission for this request",
        "If a role is missing, use a token that has it, or the run's own credential.";
    OutsideAllowance = "outside_allowance", 403, Forbidden, Human, false, NotAdmitted / NotAdmitted, "The scope is outside the allow list of the run",
        "Request scopes within the run's `allow` list, or have the orchestrator create a run that \
         allows them.";
    OutOfScope = "out_of_scope", 403, Forbidden, Caller, false, NotAdmitted / NotAdmitted, "The grant does not cover this resource",
        "Acquire a lease whose write set covers this resource, and send its grant.";
    ActionNotPermitted = "action_not_permitted", 403, Forbidden, Caller, false, NotAdmitted / NotAdmitted, "The grant does not allow this action",
        "Acquire an exclusive or optimistic lease that allows this action on this scope.";
    SelfApproval = "self_approval", 403, Forbidden, Human, false, NotAdmitted / NotAdmitted, "Requesters cannot approve their own operations",
        "Ask another approver.";
    NotFound = "not_found", 404, NotFound, Caller, false, NotAdmitted / NotAdmitted, "The path or object was not found",
        "Check the path and the ID. Objects of other tenants are not visible.";
    MethodNotAllowed = "method_not_allowed", 405, Invalid, Caller, false, Rejected / Rejected, "The method is not allowed for this path",
        "Use one of the methods in `Allow`.";
    WriteSetConflict = "write_set_conflict", 409, Conflict, Wait, true, NotAdmitted / Deferred, "Another lease holds part of the write set",
        "Retry later, or set `wait_ms` to join the wait queue. `conflicts` lists the blocking leases.";
    Deadlock = "deadlock", 409, Conflict, Caller, false, NotAdmitted / NotAdmitted, "Waiting would cause a deadlock between runs",
        "Release the run's leases, then request all scopes in one write set.";
    AlreadyHeld = "already_held", 409, Conflict, Caller, false, NotAdmitted / NotAdmitted, "The run already holds an overlapping lease",
        "Use the lease named in `lease`, or release it first.";
    StaleFence = "stale_fence", 409, Stale, Reread, false, NotAdmitted / NotAdmitted, "The fencing token is stale",
        "Stop writing with this grant. Acquire a new lease, reread the resource and recompute the \
         change.";
    GrantExpired = "grant_expired", 409, Stale, Caller, false, NotAdmitted / NotAdmitted, "The grant has expired",
        "Renew the lease and retry with the new grant.";
    OperationInProgress = "operation_in_progress", 409, Busy, Wait, true, InProgress / InProgress, "An operation is in progress",
        "Wait for the operation to finish, then retry.";
    OutcomeUnknown = "outcome_unknown", 409, Conflict, Human, false, Unresolved / Unresolved, "The outcome of an earlier operation is unknown",
        "Check the outcome at the target and resolve the operation. Do not execute it again.";
    InvalidTransition = "invalid_transition", 409, Conflict, Reread, false, NotAdmitted / NotAdmitted, "The current state does not allow this transition",
        "Read the current state and check whether the request still applies.";
    Canceled = "canceled", 409, Conflict, Caller, false, NotAdmitted / Rejected, "The request was canceled",
        "To make the request again, use a new idempotency key.";
    ApprovalRequired = "approval_required", 409, Conflict, Human, false, Pending / Pending, "The action requires approval",
        "Ask an approver to approve the operation.";
    ApprovalPending = "approval_pending", 409, Busy, Wait, true, Pending / Pending, "The approval is pending",
        "Wait for the approver's decision, then retry.";
    ApprovalDenied = "approval_denied", 409, Conflict, Human, false, NotAdmitted / Rejected, "The approval was denied",
        "Do not retry. Contact the approver.";
    ApprovalExpired = "approval_expired", 409, Stale, Human, false, NotAdmitted / Rejected, "The approval has expired",
        "If the operation has started, read its approval again to get a new statement. Otherwise \
         the operation is canceled; create a new one.";
    ApprovalMismatch = "approval_mismatch", 409, Conflict, Human, false, NotAdmitted / NotAdmitted, "The approval does not match the request",
        "Request approval for this exact command.";
    ApprovalConsumed = "approval_consumed", 409, Conflict, Human, false, NotAdmitted / NotAdmitted, "The approval has already been used",
        "Request a new approval.";
    RunEnded = "run_ended", 409, Conflict, Caller, false, NotAdmitted / NotAdmitted, "The run has ended",
        "Create a new run.";
    LeaseEnded = "lease_ended", 410, Gone, Reread, false, NotAdmitted / NotAdmitted, "The lease has ended",
        "Stop the work under this lease. Acquire a new lease, reread the resource and recompute \
         the change.";
    RevisionCompacted = "revision_compacted", 410, Gone, Reread, false, NotAdmitted / NotAdmitted, "The revision has been compacted",
        "Restart without `after`.";
    StaleVersion = "stale_version", 412, Stale, Reread, false, Rejected / Rejected, "The resource has changed since it was read",
        "Reread the resource and recompute the change. Do not resend the same body.";
    BodyTooLarge = "body_too_large", 413, Invalid, Caller, false, Rejected / Rejected, "The request body is too large",
        "Reduce the body or split it across requests.";
    UnsupportedMediaType = "unsupported_media_type", 415, Invalid, Caller, false, Rejected / Rejected, "The content type is not supported",
        "Use the content type given in `detail`.";
    RateLimited = "rate_limited", 429, Busy, Wait, true, NotAdmitted / NotAdmitted, "The credential exceeded its rate limit",
        "Retry after `retry_after_ms`.";
    HeadersTooLarge = "headers_too_large", 431, Invalid, Caller, false, NotAdmitted / NotAdmitted, "The request headers are too large",
        "Send fewer or smaller headers.";
    ScopeTooBroad = "scope_too_broad", 422, Invalid, Caller, false, Rejected / Rejected, "The scope is too broad",
        "Use a narrower scope with at least two segments, such as `release/prod-eu`. Policy can \
         require more.";
    FingerprintConflict = "fingerprint_conflict", 422, Conflict, Caller, false, KeyUsed / KeyUsed, "The idempotency key was used for a different request",
        "Use a new key for a new command. To retry, send the original request unchanged.";
    MutableReference = "mutable_reference", 422, Invalid, Caller, false, Rejected / Rejected, "The command contains a mutable reference",
        "Use a digest, a full commit ID or an exact version.";
    InexactNumber = "inexact_number", 422, Invalid, Caller, false, Rejected / Rejected, "A number cannot be represented exactly",
        "Send an integer whose magnitude is below 2^53, or a decimal string.";
    LimitExceeded = "limit_exceeded", 422, Busy, Caller, false, NotAdmitted / NotAdmitted, "A limit was exceeded",
        "See `detail` for the limit, then release unused objects or reduce the request.";
    LeaseForbidden = "lease_forbidden", 422, Invalid, Caller, false, NotAdmitted / NotAdmitted, "Policy forbids this lease",
        "Use `optimistic` mode and write with `If-Match`.";
    ScopeUnknown = "scope_unknown", 422, Invalid, Caller, false, NotAdmitted / NotAdmitted, "The scope is not registered",
        "Use a registered scope, or ask an admin to add it to `registered` in the policies.";
    AnswerTooLarge = "answer_too_large", 422, Gone, Owner, false, KeyUsed / KeyUsed, "The operation completed, but its response was too large or secret",
        "Read the resource; the operation will not run again.";
    KeyRetired = "key_retired", 422, Gone, Caller, false, KeyUsed / KeyUsed, "The idempotency key was used and its result is no longer retained",
        "Check the outcome at the target. The operation will not run again with this key.";
    InvariantViolated = "invariant_violated", 422, Conflict, Caller, false, Rejected / Rejected, "The command violates an invariant of the target",
        "Read `detail` and change the command.";
    PreconditionRequired = "precondition_required", 428, Invalid, Caller, false, Rejected / Rejected, "A version or a grant is missing",
        "Read the resource, then send `If-Match` with its ETag and `Ringfence-Grant` with a grant.";
    Internal = "internal", 500, Internal, Operator, false, Inconclusive / Inconclusive, "An internal error occurred",
        "Report the request ID to the operator.";
    NoLeader = "no_leader", 503, Unavailable, Wait, true, Lost / Deferred, "The cluster has no leader",
        "Retry with the same Idempotency-Key.";
    Overloaded = "overloaded", 503, Unavailable, Wait, true, Lost / Deferred, "The node is at capacity",
        "See `detail` for the limit that was reached. Retry later with the same Idempotency-Key.";
    Busy = "busy", 503, Unavailable, Wait, true, Busy / Unavailable, "The target database is busy or the upstream is unavailable",
        "Retry the request later.";
    StorageFull = "storage_full", 503, Unavailable, Operator, true, Lost / Unavailable, "The disk is full",
        "Free disk space on the node. No data was lost.";
    ShuttingDown = "shutting_down", 503, Unavailable, Wait, true, Lost / Unavailable, "The node is shutting down",
        "Retry on another node.";
    IndexRebuilding = "index_rebuilding", 503, Unavailable, Wait, true, Lost / Unavailable, "An index is being rebuilt",
        "Retry the request later.";
    OutcomeUncertain = "outcome_uncertain", 503, Unavailable, Wait, true, Lost / Lost, "The request was accepted, but its outcome is unknown",
        "Retry with the same Idempotency-Key to get the outcome.";
    AssignmentFinished = "assignment_finished", 410, Gone, Caller, false, NotAdmitted / NotAdmitted, "The job has already finished",
        "Acknowledge the message without doing the work. Give a new job a new name.";
    AssignmentExpired = "assignment_expired", 410, Gone, Caller, false, NotAdmitted / NotAdmitted, "The job has expired or was canceled",
        "If `state` is `canceled`, drop the job. Otherwise have the orchestrator assign it again, which keeps its history and its keys.";
    ForeignAssignment = "foreign_assignment", 403, Forbidden, Caller, false, NotAdmitted / NotAdmitted, "The job is not for this worker",
        "Use a token of the same cluster and tenant, whose name the job lists in `workers`.";
}

// The derived schema would list `other`, which no node returns.
#[cfg(feature = "openapi")]
impl utoipa::PartialSchema for ErrorCode {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        use utoipa::openapi::schema::{ObjectBuilder, Type};
        ObjectBuilder::new()
            .schema_type(Type::String)
            .description(Some("A stable, machine-readable error code."))
            .enum_values(Some(Self::ALL.iter().map(|code| code.as_str())))
            .into()
    }
}

#[cfg(feature = "openapi")]
impl utoipa::ToSchema for ErrorCode {}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl core::str::FromStr for ErrorCode {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        Self::ALL.iter().copied().find(|code| code.as_str() == text).ok_or(())
    }
}

/// Reason a lease ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum EndReason {
    /// The holder released the lease. This is the only clean end.
    Released,
    /// The lease was not renewed in time.
    Expired,
    /// The lease was revoked.
    Revoked,
    /// The run reported no progress within `stall_ms`.
    Stalled,
    /// The lease reached its `max_hold_ms`.
    MaxHold,
    /// The run ended, was revoked or expired.
    RunEnded,
    /// An admin took over the scope with a break-glass request.
    BreakGlass,
    /// The cluster was restored from a backup.
    Restored,
}

impl EndReason {
    /// Returns the wire representation.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Released => "released",
            Self::Expired => "expired",
            Self::Revoked => "revoked",
            Self::Stalled => "stalled",
            Self::MaxHold => "max_hold",
            Self::RunEnded => "run_ended",
            Self::BreakGlass => "break_glass",
            Self::Restored => "restored",
        }
    }

    /// Returns whether the holder released the lease.
    #[must_use]
    pub const fn is_clean(self) -> bool {
        matches!(self, Self::Released)
    }
}

impl fmt::Display for EndReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Whether a request that failed with 503 took effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Applied {
    /// The request did not and will not take effect.
    No,
    /// The request may have taken effect, or may still do so.
    Unknown,
}

/// An error response: `application/problem+json` (RFC 9457) with ringfence extension fields.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Problem {
    /// Path of the error's documentation page on the node, `/problems/<error>`.
    #[serde(rename = "type")]
    pub type_uri: String,
    /// Short summary of the error.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// Human-readable explanation of this occurrence.
    pub detail: String,
    /// The stable, machine-readable error code.
    pub error: ErrorCode,
    /// The error category.
    pub category: Category,
    /// Whether the identical request can be retried without rereading state.
    pub retryable: bool,
    /// The party or action that can resolve the error.
    pub resolver: Resolver,
    /// Delay before retrying, in milliseconds. Set if `resolver` is `wait`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// The resource or scope concerned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resource: Option<String>,
    /// Path of the offending field, such as `write_set[0].scope`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// The blocking leases, for `write_set_conflict`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conflicts: Option<Vec<Conflict>>,
    /// Queue position at which the wait ended, starting at 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue_position: Option<u64>,
    /// Whether the wait lost its position because its client had stopped polling, and not because `wait_ms` had passed.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub abandoned: bool,
    /// The wait-for cycle, starting with the requesting run, for `deadlock`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cycle: Option<Vec<WaitsFor>>,
    /// Whether there are more conflicts than listed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conflicts_truncated: Option<bool>,
    /// The affected lease, for errors such as `already_held` and `lease_ended`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseId>,
    /// The run concerned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunId>,
    /// The end reason, for `lease_ended`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<EndReason>,
    /// The affected operation, if it has an ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<OperationId>,
    /// State of the operation that owns the key, for errors such as `fingerprint_conflict`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<OperationState>,
    /// The request's fence, for `stale_fence`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
    /// The highest conflicting fence seen, for `stale_fence`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current_fence: Option<Fence>,
    /// The expected version, for `stale_version`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_etag: Option<String>,
    /// The current version, for `stale_version`. Omitted if the resource does not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current_etag: Option<String>,
    /// Fields that writers reported as changed since the expected version, for `stale_version`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed_fields: Option<Vec<String>>,
    /// The resources to read, if a guard has checked the write against read positions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Vec<String>>,
    /// The changes since the write's read, for a guard's `stale_version`. Only leased resources are listed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes: Option<Vec<ResourceChanges>>,
    /// Whether the request took effect, for status 503.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied: Option<Applied>,
    /// Request ID, for finding the request in logs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_id: Option<String>,
    /// An object with details that a guard or a gateway adds to its response by itself.
    #[cfg(feature = "json")]
    #[doc(hidden)]
    #[serde(skip)]
    pub members: Option<crate::api::Json>,
}

impl Problem {
    /// Creates a problem. `detail` describes this occurrence.
    #[must_use]
    pub fn new(error: ErrorCode, detail: impl Into<String>) -> Self {
        let mut type_uri = "/problems/".to_owned();
        type_uri.push_str(error.as_str());
        Self {
            type_uri,
            title: error.title().to_string(),
            status: error.status(),
            detail: detail.into(),
            error,
            category: error.category(),
            retryable: error.retryable(),
            resolver: error.resolver(),
            retry_after_ms: default_retry_after_ms(error),
            resource: None,
            field: None,
            conflicts: None,
            queue_position: None,
            cycle: None,
            abandoned: false,
            conflicts_truncated: None,
            lease: None,
            run: None,
            reason: None,
            operation: None,
            state: None,
            fence: None,
            current_fence: None,
            expected_etag: None,
            current_etag: None,
            changed_fields: None,
            resources: None,
            changes: None,
            applied: default_applied(error),
            request_id: None,
            #[cfg(feature = "json")]
            members: None,
        }
    }

    /// Creates an `invalid_field` problem for a field.
    #[must_use]
    pub fn invalid_field(field: impl Into<String>, detail: impl Into<String>) -> Self {
        let mut problem = Self::new(ErrorCode::InvalidField, detail);
        problem.field = Some(field.into());
        problem
    }

    /// Sets the affected resource or scope.
    #[must_use]
    pub fn with_resource(mut self, resource: impl Into<String>) -> Self {
        self.resource = Some(resource.into());
        self
    }

    /// Sets whether the request took effect.
    #[must_use]
    pub const fn with_applied(mut self, applied: Applied) -> Self {
        self.applied = Some(applied);
        self
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.error, self.detail)
    }
}

impl core::error::Error for Problem {}

fn default_retry_after_ms(error: ErrorCode) -> Option<u64> {
    matches!(error.resolver(), Resolver::Wait).then_some(1000)
}

/// Returns the default for `applied`. Most 503 errors occur before a proposal, and the others must override
/// it.
fn default_applied(error: ErrorCode) -> Option<Applied> {
    if error.status() != 503 {
        None
    } else if matches!(error, ErrorCode::OutcomeUncertain) {
        Some(Applied::Unknown)
    } else {
        Some(Applied::No)
    }
}

/// One edge of a wait-for cycle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WaitsFor {
    /// The waiting run.
    pub run: RunId,
    /// The blocking run.
    pub waits_for: RunId,
    /// The blocking lease, which is held or ahead in the queue.
    pub lease: LeaseId,
    /// The conflicting scope of that lease.
    pub scope: Scope,
}

/// Formats a [`Conflict`] as the detail of a `write_set_conflict` error.
#[must_use]
pub fn conflict_detail(scope: &Scope, mode: Mode, conflict: &Conflict) -> String {
    let Conflict { held_scope, held_mode, lease, run, .. } = conflict;
    match (conflict.state, conflict.fence) {
        (LeaseState::Held, Some(fence)) => alloc::format!(
            "{scope} ({mode}) conflicts with {held_scope} ({held_mode}), held by {run} under \
             {lease} with fence {fence}"
        ),
        (LeaseState::Ended, _) => alloc::format!(
            "{scope} ({mode}) conflicts with {held_scope} ({held_mode}), previously held by {run} \
             under {lease}, whose lock delay ends in {} ms",
            conflict.expires_in_ms
        ),
        (LeaseState::Held | LeaseState::Waiting, _) => alloc::format!(
            "{scope} ({mode}) conflicts with {held_scope} ({held_mode}), requested by {run} under \
             {lease}, which is ahead in the queue"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_429_503_and_the_flagged_codes_are_retryable() {
        for code in ErrorCode::ALL {
            let flagged = matches!(
                code,
                ErrorCode::WriteSetConflict | ErrorCode::OperationInProgress | ErrorCode::ApprovalPending
            );
            assert_eq!(code.retryable(), matches!(code.status(), 429 | 503) || flagged, "{code}");
        }
    }

    #[test]
    fn error_code_is_the_same_in_text_and_json() {
        for code in ErrorCode::ALL {
            assert_eq!(serde_json::to_string(code).unwrap(), alloc::format!("\"{code}\""));
            assert_eq!(code.as_str().parse(), Ok(*code));
        }
    }

    #[test]
    fn a_problem_with_an_unknown_code_decodes_with_its_other_members() {
        let mut sent = Problem::new(ErrorCode::Overloaded, "try again");
        let mut json = serde_json::to_value(&sent).unwrap();
        json["error"] = "not_invented_yet".into();
        sent.error = ErrorCode::Other;

        assert_eq!(serde_json::from_value::<Problem>(json).unwrap(), sent);
        assert_eq!(serde_json::to_value(&sent).unwrap()["error"], "other");
        assert_eq!("not_invented_yet".parse::<ErrorCode>(), Err(()));
        assert!(serde_json::from_str::<ErrorCode>("null").is_err());
    }

    #[test]
    fn a_code_is_stored_as_its_position() {
        for (position, code) in (0_u8..).zip(ErrorCode::ALL) {
            assert_eq!(postcard::to_vec(code).unwrap(), [position]);
            assert_eq!(postcard::from_bytes(&[position]), Ok(*code));
        }
    }

    #[cfg(feature = "openapi")]
    #[test]
    fn the_schema_lists_only_the_codes_that_a_node_returns() {
        let schema = serde_json::to_value(<ErrorCode as utoipa::PartialSchema>::schema()).unwrap();
        assert_eq!(schema["enum"], serde_json::json!(ErrorCode::ALL));
        assert!(!ErrorCode::ALL.contains(&ErrorCode::Other));
    }

    #[test]
    fn wait_errors_set_retry_after_and_503_errors_set_applied() {
        for code in ErrorCode::ALL {
            let problem = Problem::new(*code, "x");
            assert_eq!(problem.retry_after_ms.is_some(), code.resolver() == Resolver::Wait, "{code}");
            assert_eq!(problem.applied.is_some(), code.status() == 503, "{code}");
        }
    }

    #[test]
    fn a_problem_survives_json() {
        let mut problem = Problem::new(ErrorCode::StaleFence, "seen 1043").with_resource("release/prod-eu");
        problem.current_fence = Fence::new(1043);
        let json = serde_json::to_string(&problem).unwrap();
        assert!(json.contains("\"type\":\"/problems/stale_fence\""));
        assert_eq!(serde_json::from_str::<Problem>(&json).unwrap(), problem);
    }
}
