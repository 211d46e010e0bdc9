//! Refusals in the words of the contract.
use crate::outcome::{Refusal, Thing};
use alloc::{
    format,
    string::{String, ToString},
    vec::Vec,
};
use ringfence_protocol::{
    Action, ErrorCode, Fence, LeaseId, Problem, ResourceId, RunId, Scope,
    body::Conflict,
    problem::{EndReason, WaitsFor, conflict_detail},
};

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::NotReady => {
                Self::new(ErrorCode::NoLeader, "the cluster has only just begun; send the same again")
            }
            Refusal::AlreadyBegun => Self::new(ErrorCode::Internal, "the cluster has begun already"),
            Refusal::Unauthenticated => Self::new(
                ErrorCode::Unauthenticated,
                "this cluster knows no such token or run; it may have been removed, or belong to another cluster",
            ),
            Refusal::CredentialExpired => {
                Self::new(ErrorCode::CredentialExpired, "the run's lifetime is over")
            }
            Refusal::CredentialRevoked => {
                Self::new(ErrorCode::CredentialRevoked, "the token or run was revoked")
            }
            Refusal::Forbidden(why) => Self::new(ErrorCode::Forbidden, why),
            Refusal::RunEnded(run) => run_ended(run),
            Refusal::NotFound(thing) => Self::new(ErrorCode::NotFound, missing(thing)),
            Refusal::InvalidField { field, detail } => Self::invalid_field(field, detail),
            Refusal::InvalidTransition(detail) => Self::new(ErrorCode::InvalidTransition, detail),
            Refusal::ScopeTooBroad(scope) => {
                about(ErrorCode::ScopeTooBroad, &scope, format!("{scope} names fewer than two segments"))
            }
            Refusal::OutsideAllowance(scope) => about(
                ErrorCode::OutsideAllowance,
                &scope,
                format!("{scope} is not within the `allow` of the run"),
            ),
            Refusal::Conflict { conflicts, truncated, queue_position } => {
                conflict(conflicts, truncated, queue_position)
            }
            Refusal::Deadlock(circle) => deadlock(circle),
            Refusal::Canceled => Self::new(
                ErrorCode::Canceled,
                "it was canceled under its key, or left the queue: nothing is held and nothing will come of it",
            ),
            Refusal::AlreadyWaiting { lease, scope } => {
                let detail = format!("the run itself waits for {scope} under {lease}");
                let mut problem = about(ErrorCode::AlreadyHeld, &scope, detail);
                problem.lease = Some(lease);
                problem
            }
            Refusal::AlreadyHeld { lease, scope } => already_held(lease, &scope),
            Refusal::LeaseEnded { lease, reason } => lease_ended(lease, reason),
            Refusal::FingerprintConflict => Self::new(
                ErrorCode::FingerprintConflict,
                "this Idempotency-Key was used before with another method, path or command; nothing was done now",
            ),
            Refusal::IdTaken => Self::new(
                ErrorCode::Internal,
                "the id or secret that was drawn is taken; send the same again",
            ),
            Refusal::LimitExceeded(limit) => {
                Self::new(ErrorCode::LimitExceeded, format!("the limit is {limit}"))
            }
            Refusal::RequestRecordsFull => table_full("the table of idempotency keys, or this tenant's share of it, is full; wait for old keys to expire".into()),
            Refusal::StaleFence { fence, current } => stale_fence(fence, current),
            Refusal::OutOfScope(resource) => {
                let detail = format!("no scope of the lease covers {resource}");
                Self::new(ErrorCode::OutOfScope, detail).with_resource(resource.as_str())
            }
            Refusal::ActionNotPermitted { resource, action } => action_not_permitted(&resource, &action),
            Refusal::Intent(refusal) => (*refusal).into(),
        }
    }
}

const fn missing(thing: Thing) -> &'static str {
    match thing {
        Thing::Run => "there is no such run; runs are forgotten a day after they ended",
        Thing::Lease => "there is no such lease; leases are forgotten ten minutes after they ended",
        Thing::Token => "there is no such token",
        Thing::Operation => {
            "there is no such operation; they are forgotten some days after they ended (`operations.retention_days`)"
        }
        Thing::Approval => "there is no such approval",
    }
}

/// Keeps the code `overloaded` of 0.1.0, but does not suggest that an immediate retry can help.
pub(crate) fn table_full(detail: String) -> Problem {
    let mut problem = Problem::new(ErrorCode::Overloaded, detail);
    problem.title = "A table of the cluster is full".into();
    problem.retry_after_ms = Some(60_000);
    problem
}

fn about(code: ErrorCode, scope: &Scope, detail: String) -> Problem {
    Problem::new(code, detail).with_resource(scope.as_str())
}

fn run_ended(run: RunId) -> Problem {
    let mut problem = Problem::new(ErrorCode::RunEnded, format!("{run} is over and acts no more"));
    problem.run = Some(run);
    problem
}

fn already_held(lease: LeaseId, scope: &Scope) -> Problem {
    let mut problem =
        about(ErrorCode::AlreadyHeld, scope, format!("the run itself holds {scope} under {lease}"));
    problem.lease = Some(lease);
    problem
}

fn lease_ended(lease: LeaseId, reason: EndReason) -> Problem {
    let mut problem = Problem::new(ErrorCode::LeaseEnded, format!("{lease} is over: {reason}"));
    problem.lease = Some(lease);
    problem.reason = Some(reason);
    problem
}

fn stale_fence(fence: Fence, current: Option<Fence>) -> Problem {
    let mut problem = Problem::new(ErrorCode::StaleFence, format!("{fence} is not the fence of this lease"));
    problem.fence = Some(fence);
    problem.current_fence = current;
    problem
}

fn action_not_permitted(resource: &ResourceId, action: &Action) -> Problem {
    let detail = format!("the lease covers {resource}, but not for `{action}`, or not for writes");
    Problem::new(ErrorCode::ActionNotPermitted, detail).with_resource(resource.as_str())
}

/// The shortest and the longest time after which a conflict is worth another look.
const RETRY_MS: (u64, u64) = (100, 5000);

fn deadlock(circle: Vec<WaitsFor>) -> Problem {
    let mut detail = "this would wait in a circle".to_string();
    for WaitsFor { run, waits_for, lease, scope } in &circle {
        detail.push_str(&format!("; {run} waits for {scope}, which {waits_for} has under {lease}"));
    }
    let mut problem = Problem::new(ErrorCode::Deadlock, detail);
    problem.resource = circle.first().map(|step| step.scope.to_string());
    problem.cycle = Some(circle);
    problem
}

fn conflict(conflicts: Vec<Conflict>, truncated: bool, queue_position: Option<u64>) -> Problem {
    let first = conflicts.first();
    let mut detail = first.map_or_else(
        || "another lease holds part of the write set".to_string(),
        |conflict| conflict_detail(&conflict.scope, conflict.mode, conflict),
    );
    if let Some(place) = queue_position {
        detail.push_str(&format!("; it waited in vain, at place {place}"));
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
