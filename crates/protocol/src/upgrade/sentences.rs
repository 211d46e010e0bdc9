//! The sentences that feature levels up to 9 store in operations and audit records. **Never edit them.**
//!
//! Replicas compare their states and journals, so a node that stored another word would diverge and stop. To reword
//! a message, edit `ringfence-messages`.
use crate::{
    OperationState, ResourceId,
    api::{Conflict, LeaseState},
    refusal::{
        ApprovalRefusal, BlockingWrite, Cause, Change, Detail, Limit, ObjectKind, OperationRefusal, Refusal,
        Violation, WriteCause, WriteRefusal,
    },
};
use alloc::{
    format,
    string::{String, ToString},
};

/// Returns the sentence for a cause.
#[must_use]
pub fn of_cause(cause: &Cause) -> String {
    match cause {
        Cause::Rejected { refusal, violation } => of_refusal(&refusal.with_violation(violation.as_ref())),
        Cause::VersionChanged => "the resource changed after the version in the request was read".into(),
        Cause::GatewayStoppedWaiting => "the gateway stopped waiting".into(),
        Cause::NoEffect => "the attempt had no effect".into(),
        Cause::Inconclusive(Some(status)) => format!("the upstream responded with status {status}"),
        Cause::Inconclusive(None) => "the upstream did not respond".into(),
        Cause::NoReport => "the gateway reported no outcome by the deadline".into(),
        Cause::LeaseEnded(reason) => format!("its lease ended: {reason}"),
        Cause::CopyMayLand(until) => {
            let end = until.map_or_else(|| "it is resolved".into(), |at| at.to_string());
            format!("another copy may still land, so different writes wait until {end}")
        }
    }
}

/// Returns the sentence for a rejection.
#[must_use]
pub fn of_refusal(refusal: &Refusal) -> String {
    match refusal {
        Refusal::NotReady => "the cluster is still initializing; retry the request".into(),
        Refusal::AlreadyBegun => "the cluster is already initialized".into(),
        Refusal::Unauthenticated => {
            "unknown token or run; check that the credential belongs to this cluster and has not \
             been removed"
                .into()
        }
        Refusal::CredentialExpired => "the run has expired; create a new run".into(),
        Refusal::CredentialRevoked => "the token or run was revoked; obtain a new credential".into(),
        Refusal::RunEnded(run) => format!("{run} has ended; create a new run"),
        Refusal::ScopeTooBroad(scope) => {
            format!("{scope} is too broad; use a scope with at least two segments")
        }
        Refusal::OutsideAllowance(scope) => {
            format!("{scope} is outside the run's `allow` list; use a run that allows it")
        }
        Refusal::Canceled => {
            "the acquire request was canceled and holds no lease; use a new idempotency key to \
             try again"
                .into()
        }
        Refusal::AlreadyWaiting { lease, scope } => format!(
            "the run is already waiting for {scope} under {lease}; wait for that lease or cancel \
             it"
        ),
        Refusal::AlreadyHeld { lease, scope } => {
            format!("the run already holds {scope} under {lease}; use that lease or release it first")
        }
        Refusal::LeaseEnded { lease, reason } => {
            format!("{lease} has ended ({reason}); stop writing and acquire a new lease")
        }
        Refusal::FingerprintConflict => {
            "this Idempotency-Key was already used with a different method, path or body; resend \
             the original request or use a new key"
                .into()
        }
        Refusal::Denied(text) => text.clone(),
        Refusal::Frozen(freeze) => format!("agents are frozen ({})", freeze.reason),
        Refusal::IdTaken => "the generated ID or secret is already in use; retry the request".into(),
        Refusal::RequestRecordsFull => {
            "the table of idempotency keys, or this tenant's share of it, is full; wait for old \
             keys to expire"
                .into()
        }
        Refusal::StaleFence { fence, .. } => {
            format!("fence {fence} does not match the lease; read the lease for its current state")
        }
        Refusal::OutOfScope(resource) => {
            format!("the lease does not cover {resource}; acquire a lease that includes it")
        }
        Refusal::ActionNotPermitted { resource, action } => format!(
            "the lease covers {resource} but does not permit `{action}`; check the lease's mode \
             and actions, and the run's authority"
        ),
        Refusal::Forbidden(detail)
        | Refusal::InvalidTransition(detail)
        | Refusal::InvalidField { detail, .. } => of_detail(detail),
        Refusal::LimitExceeded(detail) => format!("limit reached: {}", of_detail(detail)),
        Refusal::NotFound(kind) => missing(*kind).into(),
        Refusal::Operation(refusal) => of_operation(refusal),
        // Level 9 has no jobs.
        Refusal::Job(..) => String::new(),
        // No gateway write is rejected with these.
        Refusal::Conflict { .. }
        | Refusal::Deadlock(_)
        | Refusal::PoolHeld { .. }
        | Refusal::Abandoned { .. } => String::new(),
    }
}

pub(crate) fn of_detail(detail: &Detail) -> String {
    match detail {
        Detail::Text(text) => text.clone(),
        Detail::Typed(violation) => of_violation(violation),
    }
}

fn of_violation(violation: &Violation) -> String {
    match violation {
        Violation::LevelTooLow(needed, level) => format!(
            "this request requires feature level {needed}, but the cluster is at level {level}; \
             upgrade all members and check `cluster.max_feature_level`"
        ),
        Violation::WrongRole(roles, role) => format!(
            "this request requires the role `{}`, but the credential has the role `{role}`",
            roles.join("` or `")
        ),
        Violation::Denied(rule, None) => {
            format!("{rule} denies this write; do not retry it, or ask an admin to change the policy")
        }
        Violation::Denied(rule, Some(scope)) => format!(
            "{rule} denies this write, which can change {scope}; do not retry it, or ask an admin to change the policy"
        ),
        Violation::OtherTenant => "this gateway serves another tenant".into(),
        Violation::Frozen(reason) => format!(
            "gateway calls are frozen ({reason}); an admin or approver can run `ringfence gateway \
             unfreeze`"
        ),
        Violation::OtherOwner(id, owner) => {
            format!("{id} belongs to {owner}; use a credential of that principal")
        }
        Violation::NotGranted(lease) => format!("{lease} has not been granted; use a lease that is held"),
        Violation::OutOfRange(value, min, max) => {
            format!("{value} is out of range; use a value from {min} to {max}")
        }
        Violation::WrongCount(count, min, max) => format!("found {count} items; expected {min} to {max}"),
        Violation::MissingMarker => "`$gateway` must sort first among the command's members".into(),
        Violation::WildcardAction => "name a single action instead of `*`".into(),
        Violation::MissingField => "policy requires this field; add it to the command".into(),
        Violation::MissingBusinessKey(action, resource) => {
            format!("{action} on {resource} requires a `business_key`")
        }
        Violation::ActionCase(action, spelled, rule) => format!(
            "action `{action}` differs only in case from `{spelled}` in {rule}; use one spelling \
             in both"
        ),
        Violation::InRule(rule, inner) => format!("{rule}: {}", of_violation(inner)),
        Violation::Limit(limit) => of_limit(limit),
    }
}

fn of_limit(limit: &Limit) -> String {
    match limit {
        Limit::LeasesPerRun(max) => format!("{max} held or waiting leases per run; release unused leases"),
        Limit::Leases(max) => format!("{max} held or waiting leases per cluster; release unused leases"),
        Limit::Entries(max) => format!(
            "{max} write set entries across all held and waiting leases; release unused leases or \
             request fewer scopes"
        ),
        Limit::Fences => "the cluster has exhausted its fencing tokens and cannot grant leases".into(),
        Limit::WaitersPerRun(max) => format!("{max} waiting leases per run; cancel some or retry later"),
        Limit::Waiters(max) => format!("{max} waiting leases per cluster; retry later"),
        Limit::WaitersPerScope(max, scope) => format!("{max} leases waiting for {scope}; retry later"),
        Limit::LeaseShare(max, own) => format!(
            "this tenant's share of the cluster's {max} held or waiting leases ({own} in use); \
             release unused leases"
        ),
        Limit::EntryShare(max, own) => format!(
            "this tenant's share of the cluster's {max} write set entries ({own} in use); release \
             unused leases"
        ),
        Limit::WaiterShare(max, own) => format!(
            "this tenant's share of the cluster's {max} waiting leases ({own} in use); cancel \
             some or retry later"
        ),
        Limit::UndeliveredWrites(max) => format!(
            "{max} writes per run without a key or a delivered response; send keys, or use a new \
             run"
        ),
    }
}

const fn missing(kind: ObjectKind) -> &'static str {
    match kind {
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

fn of_operation(refusal: &OperationRefusal) -> String {
    match refusal {
        OperationRefusal::KeyMissing => {
            "this request requires an Idempotency-Key header; use one key per action \
             and reuse it on every retry"
                .into()
        }
        OperationRefusal::KeyRetired => {
            "this key belongs to an operation that is no longer retained and cannot be reused; \
             check the target before using a new key"
                .into()
        }
        OperationRefusal::OtherMeaning { operation, state } => format!(
            "this idempotency key belongs to {operation} ({state}), which was created by a \
             different request; resend that request or use a new key"
        ),
        OperationRefusal::InProgress { operation, state, resource } => {
            format!("{operation} on {resource} is {state}; wait for it to finish")
        }
        OperationRefusal::OutcomeUnknown(operation) => {
            format!("the outcome of {operation} is unknown; check the target, then resolve the operation")
        }
        OperationRefusal::LookupOutdated => {
            "this node's archive index is behind; retry or use another node".into()
        }
        OperationRefusal::Full => {
            "the table of operations, or this tenant's share of it, is full; finish or cancel open \
             operations"
                .into()
        }
        OperationRefusal::MutableReference { field } => format!(
            "policy requires an immutable reference in `{field}`; use a digest, full commit ID \
             or exact version"
        ),
        OperationRefusal::InexactNumber { field } => format!(
            "policy requires an exact number in `{field}`; use a decimal string or an integer \
             of magnitude below 2^53"
        ),
        OperationRefusal::LeaseForbidden(scope) => {
            format!("policy forbids exclusive and shared leases on {scope}; use mode `optimistic`")
        }
        OperationRefusal::ScopeUnknown(scope) => format!(
            "{scope} is not within a registered scope; check its spelling or add it to the \
             policy's `registered` list"
        ),
        OperationRefusal::TooBroad { scope, least } => {
            format!("{scope} is too broad: policy requires at least {least} segments; use a narrower scope")
        }
        OperationRefusal::StalePolicies { current, .. } => {
            format!("the policies are now at version {current}; read them again and retry")
        }
        OperationRefusal::Approval(refusal) => of_approval(refusal),
        OperationRefusal::Write(refusal) => of_write(refusal),
        OperationRefusal::NameRetired { .. } | OperationRefusal::OtherOwner(_) => String::new(),
        OperationRefusal::StaleVersion(resource) => {
            format!("{resource} does not have the expected version; read it again")
        }
        OperationRefusal::VersionRequired(resource) => format!(
            "the lease on {resource} is not exclusive; read the resource and send its version, \
             or acquire an exclusive lease"
        ),
        OperationRefusal::NotAdmitted(approval) => {
            format!("the run is waiting for admission; ask an approver to decide {approval}")
        }
        OperationRefusal::Rule(rule, cause) => format!("{rule}: {}", of_operation(cause)),
    }
}

fn of_approval(refusal: &ApprovalRefusal) -> String {
    match refusal {
        ApprovalRefusal::OfOneself(by) => {
            format!("{by} cannot approve a request made under the same name; ask another approver")
        }
        ApprovalRefusal::Required => {
            "the operation has no valid approval; resend the claim with the same key to request one".into()
        }
        ApprovalRefusal::Pending => "the approval is pending; wait for an approver to decide".into(),
        ApprovalRefusal::Denied => "the approval was denied; read the approval for the reason".into(),
        ApprovalRefusal::Expired => {
            "the approval has expired; create a new operation to request another".into()
        }
        ApprovalRefusal::Consumed => {
            "the approval was already used; read the operation for its outcome".into()
        }
        ApprovalRefusal::OtherFingerprint => {
            "the fingerprint does not match the operation; read the approval again and use its \
             fingerprint"
                .into()
        }
        ApprovalRefusal::Superseded(_) => {
            "the approval was superseded because the resource or the request changed; the \
             client must request a new approval"
                .into()
        }
        ApprovalRefusal::Overtaken(_) => {
            "the approval no longer applies: the resource, the request or the policy changed, or \
             the approver was removed; read the resource again, and resend the claim with the \
             same key to request a new approval"
                .into()
        }
    }
}

fn of_write(refusal: &WriteRefusal) -> String {
    const REREAD: &str = "read it again and redo the change";
    let resource = &refusal.resource;
    match &refusal.cause {
        WriteCause::StaleRead(Some(Change { operation, run, at }), written) => {
            let (written, read) = match written {
                Some(written) if written == resource => (written.to_string(), "it"),
                Some(written) => (written.to_string(), resource.as_str()),
                None => (format!("{resource} or a parent or child"), "it"),
            };
            format!("{run} wrote {written} at {at} ({operation}), after this run read {read}; {REREAD}")
        }
        // Level 9 has only the first of these.
        WriteCause::StaleRead(None, _)
        | WriteCause::Unseen(_)
        | WriteCause::NeverRead(..)
        | WriteCause::OwnChange(_)
        | WriteCause::OtherResponse(_)
        | WriteCause::EarlierCopy(_)
        | WriteCause::EarlierCommand(_)
        | WriteCause::OfCall(..)
        | WriteCause::Draft(_)
        | WriteCause::SameBody(_) => {
            format!("{resource} may have changed since this run read it, if it did; {REREAD}")
        }
        WriteCause::NotAsApproved => format!(
            "{resource} has changed since this write was shown for approval; read it, and send the write for a new approval"
        ),
        WriteCause::Unread => {
            format!("this run has not read {resource}; read it through the gateway before writing it")
        }
        WriteCause::LeaseLost(lease, reason) => {
            format!("this run lost its lease {lease} ({reason}); acquire a lease on {resource}, {REREAD}")
        }
        WriteCause::Lease(conflict, name) => {
            let Conflict { run, lease, held_scope, held_since, .. } = &**conflict;
            let name = name.as_ref().map(|name| format!(" \"{name}\"")).unwrap_or_default();
            let purpose = conflict.purpose.as_ref().map(|text| format!(": {text}")).unwrap_or_default();
            let relation = match conflict.state {
                LeaseState::Waiting => "has waited for",
                LeaseState::Ended => "has a lock delay after holding",
                LeaseState::Held => "has held",
            };
            format!("{run}{name} {relation} {held_scope} since {held_since} ({lease}{purpose}); retry later")
        }
        WriteCause::Write(blocker) => of_blocker(blocker, resource),
        WriteCause::Identical(operation) => {
            format!("an identical request is in progress as {operation}; retry later")
        }
    }
}

fn of_blocker(blocker: &BlockingWrite, resource: &ResourceId) -> String {
    let BlockingWrite { operation, state, action, requested_at, .. } = blocker;
    let run = blocker.run.map(|run| format!(" by {run}")).unwrap_or_default();
    let write = format!("{operation} ({action}{run} at {requested_at})");
    match (state, blocker.is_bounded) {
        (OperationState::Unknown | OperationState::Succeeded, false) => format!(
            "{write} may still take effect on {resource}; check the upstream and run `ringfence op resolve`, \
             and set `settle_ms` to end such blocks without a person"
        ),
        (OperationState::Unknown | OperationState::Succeeded, true) => {
            format!("{write} may still take effect on {resource}; retry once it has settled")
        }
        _ => format!("{write} is {state} on {resource}; retry later"),
    }
}
