//! Conversion of rejections to API problems.
use crate::text;
use alloc::{
    format,
    string::{String, ToString},
    vec::Vec,
};
use ringfence_protocol::{
    OperationState, Problem,
    api::Conflict,
    refusal::{ApprovalRefusal, HistoryRefusal, JobRefusal, OperationRefusal, Refusal, WriteCause},
};

/// Minimum and maximum retry delay suggested after a conflict, in milliseconds.
const RETRY_MS: (u64, u64) = (100, 5000);

/// Formats a policy version as an `ETag`.
#[must_use]
pub fn etag(version: u64) -> String {
    format!("\"{version}\"")
}

/// Returns the response to a rejected request.
#[must_use]
pub fn problem(refusal: Refusal) -> Problem {
    let mut problem = Problem::new(refusal.code(), text::of_refusal(&refusal));
    problem.operation = refusal.operation();
    problem.field = refusal.is_denial().then(|| "policy".into());
    match refusal {
        Refusal::RunEnded(run) => problem.run = Some(run),
        Refusal::InvalidField { field, .. } => problem.field = Some(field),
        Refusal::ScopeTooBroad(scope) | Refusal::OutsideAllowance(scope) => {
            problem.resource = Some(scope.as_str().into());
        }
        Refusal::Conflict { conflicts, truncated, queue_position } => {
            add_conflict_members(&mut problem, conflicts, truncated, queue_position);
        }
        Refusal::Abandoned { conflicts, truncated, queue_position } => {
            add_conflict_members(&mut problem, conflicts, truncated, Some(queue_position));
            problem.abandoned = true;
        }
        Refusal::Deadlock(cycle) => {
            problem.resource = cycle.first().map(|step| step.scope.to_string());
            problem.cycle = (!cycle.is_empty()).then_some(cycle);
        }
        Refusal::AlreadyWaiting { lease, scope }
        | Refusal::AlreadyHeld { lease, scope }
        | Refusal::PoolHeld { lease, scope } => {
            (problem.lease, problem.resource) = (Some(lease), Some(scope.as_str().into()));
        }
        Refusal::LeaseEnded { lease, reason } => {
            (problem.lease, problem.reason) = (Some(lease), Some(reason));
        }
        Refusal::Frozen(freeze) => {
            (problem.field, problem.resource) =
                (Some("freeze".into()), freeze.scope.map(|it| it.to_string()));
        }
        Refusal::RequestRecordsFull => describe_full_table(&mut problem),
        Refusal::StaleFence { fence, current } => {
            (problem.fence, problem.current_fence) = (Some(fence), current);
        }
        Refusal::OutOfScope(resource) | Refusal::ActionNotPermitted { resource, .. } => {
            problem.resource = Some(resource.as_str().into());
        }
        Refusal::Operation(refusal) => add_operation_members(&mut problem, *refusal),
        Refusal::Job(_, refusal) => add_job_members(&mut problem, &refusal),
        Refusal::NotReady
        | Refusal::AlreadyBegun
        | Refusal::Unauthenticated
        | Refusal::CredentialExpired
        | Refusal::CredentialRevoked
        | Refusal::Forbidden(_)
        | Refusal::NotFound(_)
        | Refusal::InvalidTransition(_)
        | Refusal::Canceled
        | Refusal::FingerprintConflict
        | Refusal::IdTaken
        | Refusal::Denied(_)
        | Refusal::LimitExceeded(_) => {}
    }
    problem
}

/// Adds what the SDKs need to choose the class of an error.
fn add_job_members(problem: &mut Problem, refusal: &JobRefusal) {
    if *refusal == JobRefusal::Canceled {
        problem.state = Some(OperationState::Canceled);
    }
    // A worker treats both alike: it drops the message, and does not cancel the job.
    if matches!(refusal, JobRefusal::Paused | JobRefusal::Stopped(_)) {
        problem.field = Some("paused".into());
    }
    let JobRefusal::History(refusal) = refusal else { return };

    problem.field = Some("step".into());
    match refusal {
        HistoryRefusal::OutsideWriteSet(scope) => {
            (problem.field, problem.resource) = (Some("write_set".into()), Some(scope.to_string()));
        }
        HistoryRefusal::Lost(_) => problem.field = Some("redo".into()),
        HistoryRefusal::Unsettled(_, operation) => problem.operation = *operation,
        HistoryRefusal::Written(_) => problem.state = Some(OperationState::Succeeded),
        HistoryRefusal::Unnamed
        | HistoryRefusal::Mixed
        | HistoryRefusal::Repeated(_)
        | HistoryRefusal::OtherArguments(_)
        | HistoryRefusal::NoOriginal(_)
        | HistoryRefusal::Running(_)
        | HistoryRefusal::KeyUsed(_)
        | HistoryRefusal::Full(_)
        | HistoryRefusal::RepeatedEarlier(_)
        | HistoryRefusal::Unfinished(_)
        | HistoryRefusal::Ambiguous
        | HistoryRefusal::NoStep(_)
        | HistoryRefusal::InUse(_)
        | HistoryRefusal::MayStillLand(..)
        | HistoryRefusal::NoMemory => {}
    }
}

/// Keeps the code `overloaded`, but does not suggest that an immediate retry can help.
fn describe_full_table(problem: &mut Problem) {
    problem.title = "A table of the cluster is full".into();
    problem.retry_after_ms = Some(60_000);
}

fn add_conflict_members(
    problem: &mut Problem,
    conflicts: Vec<Conflict>,
    truncated: bool,
    queue_position: Option<u64>,
) {
    problem.resource = conflicts.first().map(|conflict| conflict.scope.to_string());
    let soonest = conflicts.iter().map(|conflict| conflict.expires_in_ms).min();
    problem.retry_after_ms = Some(soonest.unwrap_or(0).clamp(RETRY_MS.0, RETRY_MS.1));
    problem.conflicts = Some(conflicts);
    problem.queue_position = queue_position;
    problem.conflicts_truncated = truncated.then_some(true);
}

fn add_operation_members(problem: &mut Problem, refusal: OperationRefusal) {
    match refusal {
        OperationRefusal::OtherMeaning { state, .. } => problem.state = Some(state),
        OperationRefusal::InProgress { state, resource, .. } => {
            (problem.state, problem.resource) = (Some(state), Some(resource.as_str().into()));
        }
        OperationRefusal::OutcomeUnknown(_) => problem.state = Some(OperationState::Unknown),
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
            problem.resource = Some(seen.resource.as_str().into());
            problem.expected_etag = seen.version.map(|version| version.as_str().into());
        }
        OperationRefusal::Full => describe_full_table(problem),
        OperationRefusal::Rule(_, cause) => add_operation_members(problem, *cause),
        OperationRefusal::StaleVersion(resource) | OperationRefusal::VersionRequired(resource) => {
            problem.resource = Some(resource.as_str().into());
        }
        OperationRefusal::Write(refusal) => {
            problem.resource = Some(refusal.resource.as_str().into());
            // The fields of a change that MCP tools have shown are their calls.
            let change = refusal.cause.unseen_change().filter(|change| change.tools.is_empty());
            let fields =
                change.map(|change| text::named_fields(change).map(String::from).collect::<Vec<_>>());
            problem.changed_fields = fields.filter(|fields| !fields.is_empty());
            match refusal.cause {
                WriteCause::OfCall(_, conflict) => {
                    problem.field = conflict.is_final().then(|| ringfence_protocol::CALL_HEADER.into());
                }
                WriteCause::Draft(_) => problem.field = Some(ringfence_protocol::CALL_HEADER.into()),
                WriteCause::LeaseLost(lease, reason) => {
                    (problem.lease, problem.reason) = (Some(lease), Some(reason));
                }
                WriteCause::Lease(conflict, _) => problem.conflicts = Some(Vec::from([*conflict])),
                WriteCause::Write(blocker) => problem.state = Some(blocker.state),
                WriteCause::StaleRead(..)
                | WriteCause::Unseen(_)
                | WriteCause::Unread
                | WriteCause::NotAsApproved
                | WriteCause::NeverRead(..)
                | WriteCause::OwnChange(_)
                | WriteCause::OtherResponse(_)
                | WriteCause::EarlierCopy(_)
                | WriteCause::EarlierCommand(_)
                | WriteCause::SameBody(_)
                | WriteCause::Identical(_) => {}
            }
        }
        OperationRefusal::NotAdmitted(_)
        | OperationRefusal::KeyMissing
        | OperationRefusal::LookupOutdated
        | OperationRefusal::KeyRetired
        | OperationRefusal::NameRetired { .. }
        | OperationRefusal::OtherOwner(_)
        | OperationRefusal::Approval(_) => {}
    }
}
