//! The route table: permissions, query parameters and error codes. Both request admission and the OpenAPI
//! document use it.
use ringfence_core::{Caller, Permission};
use ringfence_protocol::ErrorCode;

/// The access requirement of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Requires no credential.
    Open,
    /// Requires the operator token if `metrics.require_token` is set.
    Metrics,
    /// Requires a credential with this permission.
    Permission(Permission),
}

/// Whether a route accepts a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SessionUse {
    /// Requires a token or a run credential. A stolen session must not create credentials or open streams that
    /// outlive it.
    Forbidden,
    /// Accepts a session.
    Allowed,
    /// Accepts a one-time sign-in code, but not a session.
    SignInCode,
}

/// An entry in the route table.
#[derive(Debug)]
pub(crate) struct Route {
    /// `GET`, `POST`, `PUT` or `DELETE`.
    pub(crate) method: &'static str,
    /// Path template, with parameters written as `{…}`.
    pub(crate) path: &'static str,
    /// Access requirement.
    pub(crate) access: Access,
    /// Accepted query parameters. All others are rejected.
    pub(crate) query: &'static [&'static str],
    /// Whether the route accepts an `Idempotency-Key`.
    pub(crate) keyed: bool,
    /// Error codes that this route can return in addition to the common ones.
    pub(crate) refusals: &'static [ErrorCode],
    /// Whether the route accepts a session.
    pub(crate) sessions: SessionUse,
    /// Whether the route accepts the ended run of a worker that has finished its job.
    pub(crate) accepts_finished_worker: bool,
}

use ErrorCode::{
    ActionNotPermitted, AlreadyHeld, DuplicateField, FingerprintConflict, IdempotencyKeyInvalid,
    IndexRebuilding, InvalidField, InvalidResource, InvalidTransition, LeaseEnded, LimitExceeded,
    MalformedJson, NotFound, OperationInProgress, OutOfScope, OutsideAllowance, RevisionCompacted, RunEnded,
    ScopeTooBroad, StaleFence, UnknownField, UnsupportedMediaType, WriteSetConflict,
};

const fn route(method: &'static str, path: &'static str, access: Access) -> Route {
    Route {
        method,
        path,
        access,
        query: &[],
        keyed: false,
        refusals: &[],
        sessions: SessionUse::Forbidden,
        accepts_finished_worker: false,
    }
}

const fn read(path: &'static str, permission: Permission) -> Route {
    route("GET", path, Access::Permission(permission))
}

const fn write(method: &'static str, path: &'static str, permission: Permission) -> Route {
    route(method, path, Access::Permission(permission))
}

impl Route {
    const fn query(self, query: &'static [&'static str]) -> Self {
        Self { query, ..self }
    }

    const fn keyed(self) -> Self {
        Self { keyed: true, ..self }
    }

    const fn for_sessions(self) -> Self {
        Self { sessions: SessionUse::Allowed, ..self }
    }

    const fn for_finished_workers(self) -> Self {
        Self { accepts_finished_worker: true, ..self }
    }

    const fn errors(self, refusals: &'static [ErrorCode]) -> Self {
        Self { refusals, ..self }
    }

    /// Returns whether the route is under `/v1/`.
    pub(crate) fn is_versioned_api(&self) -> bool {
        self.path.starts_with("/v1/")
    }

    /// Returns whether the route is under `/v1/` and does not concern the cluster itself, as its members and backups do.
    pub(crate) fn serves_clients(&self) -> bool {
        self.is_versioned_api() && !self.path.starts_with("/v1/cluster")
    }

    /// Returns the permitted kinds of caller, for the OpenAPI document.
    pub(crate) fn callers(&self) -> Vec<Caller> {
        match self.access {
            Access::Open | Access::Metrics => Vec::new(),
            Access::Permission(permission) => {
                Caller::ALL.into_iter().filter(|caller| permission.is_granted_to(*caller)).collect()
            }
        }
    }

    /// Whether the request has a body.
    pub(crate) fn has_body(&self) -> bool {
        matches!(self.method, "POST" | "PUT")
    }
}

/// Error codes of routes that finish an operation or deny an approval.
const TRANSITION_ERRORS: &[ErrorCode] =
    &[OutsideAllowance, FingerprintConflict, IndexRebuilding, InvalidTransition, NotFound];
const JOB_RELEASE_ERRORS: &[ErrorCode] = &[
    ErrorCode::OutcomeUnknown,
    ErrorCode::ForeignAssignment,
    IndexRebuilding,
    InvalidTransition,
    NotFound,
    RunEnded,
];
const STALE: &[&str] = &["consistency"];
const PAGE: &[&str] = &["state", "limit", "cursor", "consistency"];

/// All routes. An OpenAPI test checks this table against the handlers.
pub(crate) static ROUTES: &[Route] = &[
    write("POST", "/v1/runs", Permission::CreateRun).keyed().errors(&[
        FingerprintConflict,
        InvalidResource,
        LimitExceeded,
        ScopeTooBroad,
    ]),
    read("/v1/runs", Permission::ReadTenant).for_sessions().query(&[
        "state",
        "ids",
        "name",
        "order",
        "limit",
        "cursor",
        "consistency",
    ]),
    read("/v1/runs/{run}", Permission::ReadTenant)
        .for_sessions()
        .query(STALE)
        .errors(&[IndexRebuilding, NotFound]),
    write("POST", "/v1/runs/{run}/end", Permission::EndRun).for_finished_workers().keyed().errors(&[
        IndexRebuilding,
        FingerprintConflict,
        InvalidTransition,
        NotFound,
    ]),
    write("POST", "/v1/runs/{run}/revoke", Permission::RevokeRun).for_sessions().keyed().errors(&[
        IndexRebuilding,
        FingerprintConflict,
        InvalidTransition,
        NotFound,
    ]),
    write("POST", "/v1/runs/{run}/extend", Permission::ExtendRun).keyed().errors(&[
        FingerprintConflict,
        InvalidTransition,
        NotFound,
        RunEnded,
    ]),
    write("POST", "/v1/runs/{run}/accept", Permission::Operate).errors(&[
        InvalidResource,
        InvalidTransition,
        NotFound,
        RunEnded,
    ]),
    write("POST", "/v1/shared-runs", Permission::CreateRun).errors(&[
        InvalidResource,
        InvalidTransition,
        LimitExceeded,
        ScopeTooBroad,
    ]),
    write("POST", "/v1/assignments", Permission::CreateRun).keyed().errors(&[
        IndexRebuilding,
        ErrorCode::KeyRetired,
        ErrorCode::ApprovalPending,
        ErrorCode::AssignmentExpired,
        ErrorCode::AssignmentFinished,
        ErrorCode::Canceled,
        FingerprintConflict,
        InvalidResource,
        InvalidTransition,
        LeaseEnded,
        LimitExceeded,
        ErrorCode::LeaseForbidden,
        OutsideAllowance,
        RunEnded,
        ScopeTooBroad,
        ErrorCode::ScopeUnknown,
        WriteSetConflict,
    ]),
    write("POST", "/v1/assignments/{assignment}/continue", Permission::TakeJob).for_sessions().errors(&[
        IndexRebuilding,
        ErrorCode::ApprovalPending,
        ErrorCode::AssignmentExpired,
        ErrorCode::AssignmentFinished,
        ErrorCode::Canceled,
        ErrorCode::ForeignAssignment,
        InvalidTransition,
        LeaseEnded,
        LimitExceeded,
        ErrorCode::LeaseForbidden,
        NotFound,
        RunEnded,
        ScopeTooBroad,
        ErrorCode::ScopeUnknown,
        WriteSetConflict,
    ]),
    write("POST", "/v1/assignments/{assignment}/take", Permission::TakeJob).keyed().errors(&[
        IndexRebuilding,
        ErrorCode::AssignmentExpired,
        ErrorCode::AssignmentFinished,
        FingerprintConflict,
        ErrorCode::ForeignAssignment,
        InvalidTransition,
        LeaseEnded,
        LimitExceeded,
        ErrorCode::LeaseForbidden,
        NotFound,
        ScopeTooBroad,
        ErrorCode::ScopeUnknown,
        WriteSetConflict,
    ]),
    read("/v1/assignments", Permission::ReadTenant)
        .for_sessions()
        .query(&["state", "job", "order", "limit", "cursor"])
        .errors(&[IndexRebuilding]),
    read("/v1/assignments/{assignment}", Permission::ReadTenant)
        .for_sessions()
        .errors(&[IndexRebuilding, NotFound]),
    write("POST", "/v1/assignments/{assignment}/history", Permission::Operate).errors(&[
        FingerprintConflict,
        ErrorCode::ForeignAssignment,
        InvalidTransition,
        LimitExceeded,
        NotFound,
        ErrorCode::OutcomeUnknown,
        RunEnded,
    ]),
    write("POST", "/v1/assignments/{assignment}/finish", Permission::HoldLease)
        .for_finished_workers()
        .errors(JOB_RELEASE_ERRORS),
    write("POST", "/v1/assignments/{assignment}/pause", Permission::HoldLease).errors(JOB_RELEASE_ERRORS),
    write("POST", "/v1/assignments/{assignment}/resolve", Permission::ResolveStep)
        .for_sessions()
        .keyed()
        .errors(&[
            FingerprintConflict,
            ErrorCode::IdempotencyKeyMissing,
            IndexRebuilding,
            InvalidTransition,
            NotFound,
        ]),
    write("POST", "/v1/runs/{run}/heartbeat", Permission::HoldLease).errors(&[NotFound]),
    write("POST", "/v1/leases", Permission::HoldLease).for_sessions().keyed().errors(&[
        ErrorCode::ApprovalPending,
        AlreadyHeld,
        ErrorCode::Canceled,
        ErrorCode::Deadlock,
        FingerprintConflict,
        InvalidResource,
        InvalidTransition,
        LeaseEnded,
        LimitExceeded,
        ErrorCode::LeaseForbidden,
        NotFound,
        OutsideAllowance,
        RunEnded,
        ScopeTooBroad,
        ErrorCode::ScopeUnknown,
        WriteSetConflict,
    ]),
    read("/v1/leases", Permission::ReadTenant)
        .for_sessions()
        .query(&["run", "scope", "state", "limit", "cursor", "consistency"])
        .errors(&[InvalidResource, NotFound]),
    read("/v1/leases/{lease}", Permission::ReadTenant)
        .for_sessions()
        .query(&["wait_ms", "consistency"])
        .errors(&[ErrorCode::Canceled, LeaseEnded, NotFound, WriteSetConflict]),
    write("DELETE", "/v1/leases/{lease}", Permission::HoldLease).for_sessions().errors(&[NotFound, RunEnded]),
    write("POST", "/v1/leases/{lease}/renew", Permission::HoldLease).errors(&[
        InvalidTransition,
        LeaseEnded,
        NotFound,
        RunEnded,
    ]),
    write("POST", "/v1/leases/renew", Permission::HoldLease),
    write("POST", "/v1/leases/poll", Permission::PollWaits),
    write("POST", "/v1/leases/{lease}/revoke", Permission::RevokeLease)
        .for_sessions()
        .errors(&[NotFound, StaleFence]),
    write("POST", "/v1/leases/cancel", Permission::HoldLease).errors(&[InvalidTransition, NotFound]),
    read("/v1/resources/{*resource}", Permission::ReadTenant)
        .for_sessions()
        .query(&["consistency", "latest_writes"])
        .errors(&[InvalidResource]),
    read("/v1/summary", Permission::ReadTenant).for_sessions(),
    read("/v1/scopes", Permission::ReadTenant)
        .for_sessions()
        .query(&["prefix", "contains", "limit", "cursor"]),
    read("/v1/queue", Permission::ReadTenant)
        .for_sessions()
        .query(&["scope", "limit", "cursor"])
        .errors(&[InvalidResource]),
    read("/v1/why/{id}", Permission::ReadTenant).for_sessions().errors(&[IndexRebuilding, NotFound]),
    read("/v1/history", Permission::ReadRunJournal)
        .for_sessions()
        .query(&["run", "lease", "resource", "at"])
        .errors(&[IndexRebuilding, InvalidResource, NotFound]),
    write("POST", "/v1/plan", Permission::Plan).errors(&[InvalidResource, ScopeTooBroad]),
    write("POST", "/v1/operations", Permission::Operate).keyed().errors(&[
        ErrorCode::ApprovalPending,
        OutsideAllowance,
        ActionNotPermitted,
        ErrorCode::IdempotencyKeyMissing,
        ErrorCode::InexactNumber,
        ErrorCode::KeyRetired,
        ErrorCode::MutableReference,
        ErrorCode::ScopeUnknown,
        FingerprintConflict,
        IndexRebuilding,
        InvalidResource,
        InvalidTransition,
        LeaseEnded,
        NotFound,
        OperationInProgress,
        OutOfScope,
        ScopeTooBroad,
    ]),
    read("/v1/operations", Permission::ReadTenant)
        .for_sessions()
        .query(&[
            "key",
            "business_key",
            "state",
            "run",
            "resource",
            "order",
            "limit",
            "cursor",
            "consistency",
        ])
        .errors(&[IndexRebuilding, InvalidResource, ErrorCode::KeyRetired]),
    read("/v1/operations/{operation}", Permission::ReadTenant).for_sessions().query(STALE).errors(&[
        IndexRebuilding,
        NotFound,
        OutsideAllowance,
    ]),
    write("POST", "/v1/operations/{operation}/start", Permission::Operate).keyed().errors(&[
        OutsideAllowance,
        ActionNotPermitted,
        ErrorCode::ApprovalConsumed,
        ErrorCode::ApprovalDenied,
        ErrorCode::ApprovalExpired,
        ErrorCode::ApprovalPending,
        ErrorCode::ApprovalRequired,
        ErrorCode::InexactNumber,
        ErrorCode::MutableReference,
        ErrorCode::OutcomeUnknown,
        ErrorCode::ScopeUnknown,
        FingerprintConflict,
        IndexRebuilding,
        InvalidTransition,
        LeaseEnded,
        NotFound,
        OperationInProgress,
        OutOfScope,
        ScopeTooBroad,
    ]),
    write("POST", "/v1/operations/{operation}/complete", Permission::Operate)
        .keyed()
        .errors(TRANSITION_ERRORS),
    write("POST", "/v1/operations/{operation}/cancel", Permission::CancelOperation)
        .for_sessions()
        .keyed()
        .errors(TRANSITION_ERRORS),
    write("POST", "/v1/operations/{operation}/unknown", Permission::Operate)
        .keyed()
        .errors(TRANSITION_ERRORS),
    write("POST", "/v1/operations/{operation}/requeue", Permission::Operate).keyed().errors(RECOVERY_ERRORS),
    write("POST", "/v1/operations/{operation}/resume", Permission::Operate).keyed().errors(RECOVERY_ERRORS),
    write("POST", "/v1/operations/{operation}/preempt", Permission::Operate).keyed().errors(RECOVERY_ERRORS),
    write("POST", "/v1/operations/{operation}/resolve", Permission::Resolve)
        .for_sessions()
        .keyed()
        .errors(TRANSITION_ERRORS),
    write("POST", "/v1/approvals", Permission::Approve).for_sessions().keyed().errors(&[
        ErrorCode::SelfApproval,
        FingerprintConflict,
        InvalidResource,
        NotFound,
        ScopeTooBroad,
    ]),
    read("/v1/approvals", Permission::ReadTenant).for_sessions().query(PAGE).errors(&[IndexRebuilding]),
    read("/v1/approvals/{approval}", Permission::ReadTenant).for_sessions().query(STALE).errors(&[
        IndexRebuilding,
        NotFound,
        OutsideAllowance,
    ]),
    write("POST", "/v1/approvals/{approval}/approve", Permission::Approve).for_sessions().keyed().errors(&[
        ErrorCode::ApprovalExpired,
        ErrorCode::ApprovalMismatch,
        ErrorCode::SelfApproval,
        FingerprintConflict,
        IndexRebuilding,
        InvalidTransition,
        NotFound,
    ]),
    write("POST", "/v1/approvals/{approval}/deny", Permission::Approve)
        .for_sessions()
        .keyed()
        .errors(TRANSITION_ERRORS),
    read("/v1/policies", Permission::ReadTenant).for_sessions().query(STALE),
    write("PUT", "/v1/policies", Permission::ManagePolicies).errors(&[
        ErrorCode::InvalidPrecondition,
        ErrorCode::PreconditionRequired,
        ErrorCode::StaleVersion,
        InvalidResource,
        InvalidTransition,
    ]),
    write("POST", "/v1/tokens", Permission::ManageTokens)
        .keyed()
        .errors(&[FingerprintConflict, LimitExceeded]),
    read("/v1/tokens", Permission::ManageTokens).query(&["tenant", "limit", "cursor", "consistency"]),
    write("DELETE", "/v1/tokens/{token}", Permission::ManageTokens).errors(&[NotFound]),
    Route { sessions: SessionUse::SignInCode, ..write("POST", "/v1/sessions", Permission::SignIn) }
        .errors(&[InvalidTransition, LimitExceeded]),
    read("/v1/sessions/current", Permission::SignIn).for_sessions().errors(&[NotFound]),
    write("DELETE", "/v1/sessions/current", Permission::SignIn).for_sessions().errors(&[NotFound]),
    read("/v1/fences", Permission::FollowFences)
        .query(&["after", "withdrawals", "policy"])
        .errors(&[RevisionCompacted]),
    write("POST", "/v1/gateway/claim", Permission::UseGateway).errors(GATEWAY_ERRORS),
    write("POST", "/v1/gateway/start", Permission::UseGateway).errors(GATEWAY_ERRORS),
    write("POST", "/v1/gateway/begin", Permission::UseGateway).errors(GATEWAY_ERRORS),
    write("POST", "/v1/gateway/report", Permission::UseGateway).errors(GATEWAY_ERRORS),
    write("POST", "/v1/gateway/read", Permission::UseGateway).errors(GATEWAY_ERRORS),
    write("POST", "/v1/gateway/write", Permission::UseGateway).errors(GATEWAY_ERRORS),
    write("POST", "/v1/gateway/wait", Permission::UseGateway),
    write("POST", "/v1/gateway/deliveries", Permission::UseGateway)
        .errors(&[InvalidResource, InvalidTransition]),
    write("POST", "/v1/gateway/lock", Permission::UseGateway).errors(GATEWAY_ERRORS),
    write("POST", "/v1/gateway/session", Permission::UseGateway).errors(GATEWAY_ERRORS),
    write("POST", "/v1/gateway/commits", Permission::UseGateway).errors(GATEWAY_ERRORS),
    write("POST", "/v1/gateway/undo", Permission::UseGateway).errors(GATEWAY_ERRORS),
    write("POST", "/v1/gateway/rules", Permission::UseGateway).errors(GATEWAY_ERRORS),
    write("POST", "/v1/gateway/observations", Permission::UseGateway)
        .errors(&[InvalidResource, InvalidTransition]),
    write("POST", "/v1/gateway/statement", Permission::UseGateway).errors(GATEWAY_ERRORS),
    write("POST", "/v1/gateway/freeze", Permission::Freeze)
        .for_sessions()
        .errors(&[InvalidTransition, LimitExceeded]),
    read("/v1/gateway/freeze", Permission::ReadTenant).for_sessions(),
    write("POST", "/v1/freeze", Permission::Freeze).for_sessions().errors(&[
        InvalidResource,
        InvalidTransition,
        LimitExceeded,
    ]),
    read("/v1/freeze", Permission::ReadTenant).for_sessions(),
    write("POST", "/v1/gateways", Permission::UseGateway),
    write("POST", "/v1/gateways/verify", Permission::Operate),
    read("/v1/gateways", Permission::ListGateways).for_sessions(),
    read("/v1/revocations", Permission::ReadTenant),
    read("/v1/watch", Permission::ReadTenant)
        .query(&["scope", "after"])
        .errors(&[InvalidResource, RevisionCompacted]),
    read("/v1/audit", Permission::ReadAudit)
        .for_sessions()
        .query(&["run", "resource", "operation", "event", "key", "order", "after", "limit", "cursor"])
        .errors(&[IndexRebuilding, InvalidResource]),
    write("POST", "/v1/audit", Permission::AddReceipt).errors(&[InvalidResource, InvalidTransition]),
    write("POST", "/v1/audit/batch", Permission::AddReceipt).errors(&[InvalidTransition]),
    read("/v1/audit/head", Permission::ReadAudit).for_sessions().errors(&[NotFound]),
    read("/v1/cluster/audit/export", Permission::ManageCluster).errors(&[IndexRebuilding]),
    read("/v1/audit/export", Permission::ReadAudit).errors(&[NotFound]),
    read("/v1/runs/{run}/journal", Permission::ReadRunJournal)
        .for_sessions()
        .query(&["order", "after", "limit", "cursor"])
        .errors(&[IndexRebuilding, NotFound]),
    read("/v1/runs/{run}/undo", Permission::ReadTenant).for_sessions().query(&["cursor"]).errors(&[
        IndexRebuilding,
        InvalidTransition,
        NotFound,
    ]),
    read("/v1/cluster", Permission::ReadCluster).for_sessions(),
    read("/v1/cluster/health", Permission::ReadCluster).for_sessions(),
    write("POST", "/v1/cluster/members", Permission::ManageCluster)
        .errors(&[InvalidTransition, OperationInProgress]),
    write("DELETE", "/v1/cluster/members/{id}", Permission::ManageCluster).errors(&[
        InvalidTransition,
        LimitExceeded,
        NotFound,
        OperationInProgress,
    ]),
    read("/v1/cluster/backup", Permission::ManageCluster),
    write("POST", "/v1/cluster/leader", Permission::ManageCluster).errors(&[
        InvalidTransition,
        NotFound,
        OperationInProgress,
    ]),
    write("POST", "/v1/verify", Permission::Verify).errors(&[
        ErrorCode::ApprovalExpired,
        ErrorCode::ApprovalMismatch,
        ErrorCode::ApprovalRequired,
        ActionNotPermitted,
        InvalidResource,
        LeaseEnded,
        NotFound,
        OutOfScope,
        StaleFence,
    ]),
    route("GET", "/.well-known/jwks.json", Access::Open),
    route("GET", "/healthz", Access::Open),
    route("GET", "/readyz", Access::Open),
    route("GET", "/metrics", Access::Metrics),
    route("GET", "/openapi.json", Access::Open),
    route("GET", "/problems/{error}", Access::Open).errors(&[NotFound]),
];

/// Error codes that any API request can return.
pub(crate) const COMMON_ERRORS: &[ErrorCode] = &[
    ErrorCode::Unauthenticated,
    ErrorCode::CredentialExpired,
    ErrorCode::CredentialRevoked,
    ErrorCode::Forbidden,
    RunEnded,
    InvalidField,
    ErrorCode::HeadersTooLarge,
    ErrorCode::Internal,
    ErrorCode::NoLeader,
    ErrorCode::Overloaded,
    ErrorCode::RateLimited,
    ErrorCode::ShuttingDown,
];

const RECOVERY_ERRORS: &[ErrorCode] = &[
    ActionNotPermitted,
    ErrorCode::ApprovalRequired,
    FingerprintConflict,
    ErrorCode::IdempotencyKeyMissing,
    IndexRebuilding,
    InvalidTransition,
    LeaseEnded,
    ErrorCode::MutableReference,
    NotFound,
    OutOfScope,
    OutsideAllowance,
    ErrorCode::ScopeUnknown,
];

/// Error codes for requests with a body.
pub(crate) const BODY_ERRORS: &[ErrorCode] = &[
    MalformedJson,
    UnknownField,
    DuplicateField,
    InvalidField,
    ErrorCode::BodyTooLarge,
    UnsupportedMediaType,
];

/// Error codes for requests that write to the log.
pub(crate) const WRITE_ERRORS: &[ErrorCode] = &[ErrorCode::OutcomeUncertain, ErrorCode::StorageFull];

/// Error codes for requests with an idempotency key.
pub(crate) const KEY_ERRORS: &[ErrorCode] = &[IdempotencyKeyInvalid];

const GATEWAY_ERRORS: &[ErrorCode] = &[
    ActionNotPermitted,
    ErrorCode::ApprovalPending,
    ErrorCode::ApprovalRequired,
    FingerprintConflict,
    IdempotencyKeyInvalid,
    IndexRebuilding,
    ErrorCode::InexactNumber,
    InvalidResource,
    InvalidTransition,
    ErrorCode::KeyRetired,
    LeaseEnded,
    ErrorCode::LeaseForbidden,
    LimitExceeded,
    ErrorCode::MutableReference,
    NotFound,
    OperationInProgress,
    OutOfScope,
    ErrorCode::OutcomeUnknown,
    OutsideAllowance,
    ErrorCode::PreconditionRequired,
    ScopeTooBroad,
    ErrorCode::ScopeUnknown,
    ErrorCode::StaleVersion,
    WriteSetConflict,
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_are_unique() {
        for (at, route) in ROUTES.iter().enumerate() {
            let same =
                ROUTES[..at].iter().any(|other| (other.method, other.path) == (route.method, route.path));
            assert!(!same, "{} {}", route.method, route.path);
        }
    }

    #[test]
    fn exactly_the_v1_routes_require_a_permission() {
        for route in ROUTES {
            assert_eq!(
                matches!(route.access, Access::Permission(_)),
                route.is_versioned_api(),
                "{}",
                route.path
            );
        }
    }

    #[test]
    fn only_reads_take_a_consistency_and_only_posts_take_a_key() {
        for route in ROUTES {
            assert!(route.method == "GET" || route.query.is_empty(), "{}", route.path);
            assert!(route.method == "POST" || !route.keyed, "{}", route.path);
        }
    }
}
