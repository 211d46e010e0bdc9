//! Conversion of state machine errors to API problems.
use super::{ObjectKind, Refusal};
use alloc::{
    format,
    string::{String, ToString},
    vec::Vec,
};
use ringfence_protocol::{
    Action, ErrorCode, Fence, LeaseId, Problem, ResourceId, RunId, Scope,
    api::Conflict,
    problem::{EndReason, WaitsFor, conflict_detail},
};

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::NotReady => {
                Self::new(ErrorCode::NoLeader, "the cluster is still initializing; retry the request")
            }
            Refusal::AlreadyBegun => Self::new(ErrorCode::Internal, "the cluster is already initialized"),
            Refusal::Unauthenticated => Self::new(
                ErrorCode::Unauthenticated,
                "unknown token or run; check that the credential belongs to this cluster and has \
                 not been removed",
            ),
            Refusal::CredentialExpired => {
                Self::new(ErrorCode::CredentialExpired, "the run has expired; create a new run")
            }
            Refusal::CredentialRevoked => {
                Self::new(ErrorCode::CredentialRevoked, "the token or run was revoked; obtain a new credential")
            }
            Refusal::Forbidden(why) => Self::new(ErrorCode::Forbidden, why),
            Refusal::RunEnded(run) => run_ended(run),
            Refusal::NotFound(thing) => Self::new(ErrorCode::NotFound, missing(thing)),
            Refusal::InvalidField { field, detail } => Self::invalid_field(field, detail),
            Refusal::InvalidTransition(detail) => Self::new(ErrorCode::InvalidTransition, detail),
            Refusal::ScopeTooBroad(scope) => {
                scope_problem(ErrorCode::ScopeTooBroad, &scope, format!("{scope} is too broad; use a scope with at least two segments"))
            }
            Refusal::OutsideAllowance(scope) => scope_problem(
                ErrorCode::OutsideAllowance,
                &scope,
                format!("{scope} is outside the run's `allow` list; use a run that allows it"),
            ),
            Refusal::Conflict { conflicts, truncated, queue_position } => {
                conflict(conflicts, truncated, queue_position)
            }
            Refusal::Deadlock(cycle) => deadlock(cycle),
            Refusal::Canceled => Self::new(
                ErrorCode::Canceled,
                "the acquire request was canceled and holds no lease; use a new idempotency key to \
                 try again",
            ),
            Refusal::AlreadyWaiting { lease, scope } => {
                let detail = format!("the run is already waiting for {scope} under {lease}; wait for that lease or cancel it");
                let mut problem = scope_problem(ErrorCode::AlreadyHeld, &scope, detail);
                problem.lease = Some(lease);
                problem
            }
            Refusal::AlreadyHeld { lease, scope } => already_held(lease, &scope),
            Refusal::LeaseEnded { lease, reason } => lease_ended(lease, reason),
            Refusal::FingerprintConflict => Self::new(
                ErrorCode::FingerprintConflict,
                "this Idempotency-Key was already used with a different method, path or body; \
                 resend the original request or use a new key",
            ),
            Refusal::IdTaken => Self::new(
                ErrorCode::Internal,
                "the generated ID or secret is already in use; retry the request",
            ),
            Refusal::LimitExceeded(limit) => {
                Self::new(ErrorCode::LimitExceeded, format!("limit reached: {limit}"))
            }
            Refusal::RequestRecordsFull => table_full("the table of idempotency keys, or this tenant's share of it, is full; wait for old keys to expire".into()),
            Refusal::StaleFence { fence, current } => stale_fence(fence, current),
            Refusal::OutOfScope(resource) => {
                let detail = format!("the lease does not cover {resource}; acquire a lease that includes it");
                Self::new(ErrorCode::OutOfScope, detail).with_resource(resource.as_str())
            }
            Refusal::ActionNotPermitted { resource, action } => action_not_permitted(&resource, &action),
            Refusal::Intent(refusal) => (*refusal).into(),
        }
    }
}

const fn missing(thing: ObjectKind) -> &'static str {
    match thing {
        ObjectKind::Run => "run not found; check the ID (ended runs are retained for one day)",
        ObjectKind::Lease => {
            "lease not found; check the ID (ended leases are normally retained for 10 minutes)"
        }
        ObjectKind::Token => "token not found; check the ID",
        ObjectKind::Operation => {
            "operation not found; check the ID (finished operations are retained for \
             `operations.retention_days`)"
        }
        ObjectKind::Approval => "approval not found; check the ID",
    }
}

/// Keeps the code `overloaded` of 0.1.0, but does not suggest that an immediate retry can help.
pub(crate) fn table_full(detail: String) -> Problem {
    let mut problem = Problem::new(ErrorCode::Overloaded, detail);
    problem.title = "A table of the cluster is full".into();
    problem.retry_after_ms = Some(60_000);
    problem
}

fn scope_problem(code: ErrorCode, scope: &Scope, detail: String) -> Problem {
    Problem::new(code, detail).with_resource(scope.as_str())
}

fn run_ended(run: RunId) -> Problem {
    let mut problem = Problem::new(ErrorCode::RunEnded, format!("{run} has ended; create a new run"));
    problem.run = Some(run);
    problem
}

fn already_held(lease: LeaseId, scope: &Scope) -> Problem {
    let mut problem = scope_problem(
        ErrorCode::AlreadyHeld,
        scope,
        format!("the run already holds {scope} under {lease}; use that lease or release it first"),
    );
    problem.lease = Some(lease);
    problem
}

fn lease_ended(lease: LeaseId, reason: EndReason) -> Problem {
    let mut problem = Problem::new(
        ErrorCode::LeaseEnded,
        format!("{lease} has ended ({reason}); stop writing and acquire a new lease"),
    );
    problem.lease = Some(lease);
    problem.reason = Some(reason);
    problem
}

fn stale_fence(fence: Fence, current: Option<Fence>) -> Problem {
    let mut problem = Problem::new(
        ErrorCode::StaleFence,
        format!("fence {fence} does not match the lease; read the lease for its current state"),
    );
    problem.fence = Some(fence);
    problem.current_fence = current;
    problem
}

fn action_not_permitted(resource: &ResourceId, action: &Action) -> Problem {
    let detail = format!(
        "the lease covers {resource} but does not permit `{action}`; check the lease's mode and \
         actions, and the run's authority"
    );
    Problem::new(ErrorCode::ActionNotPermitted, detail).with_resource(resource.as_str())
}

/// Minimum and maximum retry delay suggested after a conflict, in milliseconds.
const RETRY_MS: (u64, u64) = (100, 5000);

fn deadlock(cycle: Vec<WaitsFor>) -> Problem {
    let mut detail =
        "waiting would cause a deadlock (release the run's leases and acquire all scopes in one request)"
            .to_string();
    for WaitsFor { run, waits_for, lease, scope } in &cycle {
        detail.push_str(&format!("; {run} waits for {scope}, blocked by {waits_for} under {lease}"));
    }
    let mut problem = Problem::new(ErrorCode::Deadlock, detail);
    problem.resource = cycle.first().map(|step| step.scope.to_string());
    problem.cycle = Some(cycle);
    problem
}

fn conflict(conflicts: Vec<Conflict>, truncated: bool, queue_position: Option<u64>) -> Problem {
    let first = conflicts.first();
    let mut detail = first.map_or_else(
        || "another lease holds part of the write set".to_string(),
        |conflict| conflict_detail(&conflict.scope, conflict.mode, conflict),
    );
    if let Some(place) = queue_position {
        detail.push_str(&format!("; timed out at queue position {place}"));
    }
    let mut problem = Problem::new(ErrorCode::WriteSetConflict, detail);
    problem.resource = first.map(|conflict| conflict.scope.to_string());
    let soonest = conflicts.iter().map(|conflict| conflict.expires_in_ms).min();
    problem.retry_after_ms = Some(soonest.unwrap_or(0).clamp(RETRY_MS.0, RETRY_MS.1));
    problem.conflicts = Some(conflicts);
    problem.queue_position = queue_position;
    problem.conflicts_truncated = truncated.then_some(true);
    problem
}
