//! The current wording. None of it is stored, so it can change in any release.
use alloc::{
    format,
    string::{String, ToString},
    vec::Vec,
};
use ringfence_protocol::{
    LeaseId, OperationState, Reason, ResourceId, RunId, Scope,
    api::{ChangeOrigin, UnseenChange},
    api::{Conflict, LeaseState},
    problem::{WaitsFor, conflict_detail},
    refusal::{
        ApprovalRefusal, BlockingWrite, CallConflict, Cause, Change, Detail, JobRefusal, Limit, ObjectKind,
        OperationRefusal, Refusal, Violation, WriteCause, WriteRefusal,
    },
};

/// Returns the sentence for a cause.
#[must_use]
pub fn of_cause(cause: &Cause) -> String {
    match cause {
        Cause::Rejected { refusal, violation, .. } => of_refusal(&refusal.with_violation(violation.as_ref())),
        Cause::VersionChanged => "the resource changed after the version in the request was read".into(),
        Cause::GatewayStoppedWaiting => "the gateway stopped waiting".into(),
        Cause::NoEffect => "the attempt had no effect".into(),
        Cause::Inconclusive(Some(status)) => format!("the upstream responded with status {status}"),
        Cause::Inconclusive(None) => "the upstream did not respond".into(),
        Cause::NoReport => "the gateway reported no outcome by the deadline".into(),
        Cause::LeaseEnded(reason) => format!("its lease ended: {reason}"),
        Cause::CopyMayLand(until) => {
            let end = until.map_or_else(|| "it is resolved".into(), |at| at.to_string());
            format!("the upstream may still apply it, so different writes wait until {end}")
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
        Refusal::CredentialExpired => {
            "the run has expired; create a new run, and give it a longer lifetime or extend it before it ends"
                .into()
        }
        Refusal::CredentialRevoked => "the token or run was revoked; obtain a new credential".into(),
        Refusal::RunEnded(run) => of_ended_run(*run),
        Refusal::ScopeTooBroad(scope) => of_broad_scope(scope),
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
        Refusal::Frozen(freeze) => of_freeze(freeze),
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
        Refusal::Job(id, refusal) => format!("the job {id} {}", of_job(refusal)),
        Refusal::Conflict { conflicts, queue_position, .. } => {
            of_conflict(conflicts.first(), *queue_position)
        }
        Refusal::Abandoned { conflicts, queue_position, .. } => of_abandoned(conflicts, *queue_position),
        Refusal::PoolHeld { lease, scope } => of_held_pool(*lease, scope),
        Refusal::Deadlock(cycle) => of_deadlock(cycle),
    }
}

fn of_freeze(freeze: &ringfence_protocol::api::Freeze) -> String {
    let (origin, remedy) = (freeze.origin(), freeze.remedy());
    format!("agents are frozen ({}) {origin}; an admin or approver can run `{remedy}`", freeze.reason)
}

fn of_ended_run(run: RunId) -> String {
    format!(
        "{run} has ended; create a new run, with a longer lifetime if this one has expired, or continue its job"
    )
}

fn of_broad_scope(scope: &Scope) -> String {
    if scope.is_subtree() {
        format!(
            "{scope} is too broad; use a scope with at least two segments, or lease it in optimistic mode"
        )
    } else {
        format!("{scope} is too broad; use a scope with at least two segments, such as `locks/{scope}`")
    }
}

/// Returns the sentence for the detail of a rejection.
#[must_use]
pub fn of_detail(detail: &Detail) -> String {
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

fn of_retired_name(state: OperationState, is_same_command: bool) -> String {
    let command = if is_same_command { "the same" } else { "another" };
    format!(
        "this slot or key belongs to an operation with {command} command that ended as {state}, and whose result is no \
         longer retained; give a new effect a new name"
    )
}

fn of_other_owner(owner: &ringfence_protocol::Principal) -> String {
    format!(
        "this slot, key or job name belongs to {owner}, so this call could repeat its effect; use a token of that name \
         or choose another name, or share a slot through `business_key` and a job through `workers`"
    )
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
        OperationRefusal::NameRetired { state, is_same_command } => of_retired_name(*state, *is_same_command),
        OperationRefusal::OtherOwner(owner) => of_other_owner(owner),
        OperationRefusal::OtherMeaning { operation, state } => format!(
            "this idempotency key belongs to {operation} ({state}), which was created by a \
             different request; resend that request or use a new key"
        ),
        OperationRefusal::InProgress { operation, state, resource } => {
            format!("{operation} on {resource} is {state}; wait for it to finish")
        }
        OperationRefusal::OutcomeUnknown(operation) => {
            format!(
                "the outcome of {operation} is unknown; ask a person to check the target and record the outcome with `ringfence op resolve {operation}`"
            )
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

/// States who changed an object, when and in which fields.
#[must_use]
pub fn of_unseen(change: &UnseenChange) -> String {
    of_change(change, "this run has not seen that change")
}

/// Returns the fields of a change. A name in parentheses stands for the whole object, and is left out.
pub(crate) fn named_fields(change: &UnseenChange) -> impl Iterator<Item = &str> {
    change.fields.iter().map(String::as_str).filter(|name| !name.starts_with('('))
}

/// `relation` states what the writer knows of the change.
fn of_change(change: &UnseenChange, relation: &str) -> String {
    let UnseenChange { resource, origin, written, .. } = change;
    let at = change.at.map(|at| format!(" at {at}")).unwrap_or_default();
    let mut text = match change.run.zip(change.operation) {
        Some((run, operation)) => {
            let name = change.run_name.as_ref().map(|name| format!(" \"{name}\"")).unwrap_or_default();
            let verb = if *origin == ChangeOrigin::FailedCall { "may have written" } else { "wrote" };
            let part = written.as_ref().map(|_| format!(" to {resource}")).unwrap_or_default();
            let written = written.as_ref().unwrap_or(resource);
            format!("{run}{name} {verb} {written}{at} ({operation}), and {relation}{part}")
        }
        None if *origin == ChangeOrigin::Outside => {
            format!("{resource} was changed outside ringfence{at}, and {relation}")
        }
        None => format!("{resource} may have changed since this run read it, if it did"),
    };
    // The names are an upstream's text, which a model must not take for a part of the advice.
    let fields = Vec::from_iter(named_fields(change).map(|name| format!("{name:?}")));
    if !fields.is_empty() {
        text += &format!(" (fields: {})", fields.join(", "));
    }
    if change.further_objects > 0 {
        text += &format!(" (also changed: {} more of this request's objects)", change.further_objects);
    }
    text
}

/// The other edit may forbid this one, so no advice says to make the same change again.
const DECIDE: &str = "decide again";
const REREAD: &str = "read it again and decide again";
const REDRAFT: &str = "an earlier step's draft is outdated, so a read in this step cannot help; make that step \
                       `rerunnable`, let it read the changed resource and retry the job";

/// Returns the 412 for an HTTP write that a draft binds. The change comes last, because an operation's `detail` has
/// room only for the advice.
#[must_use]
pub fn of_outdated_draft(change: &str) -> String {
    format!(
        "{REDRAFT}. If this step needs no draft, use `retry_on_conflict` with `uses_drafts` set to false. {change}"
    )
}

fn reread(change: &UnseenChange) -> String {
    match &change.tools[..] {
        [] => REREAD.into(),
        tools => format!("call `{}` again and {DECIDE}", tools.join("` and `")),
    }
}

/// Names the setting for a response that differs from one read to the next.
fn advise_on_noise(change: &UnseenChange) -> String {
    let advice = "If JSON members change by themselves, as a request ID or a clock does, list them in \
                  `ignore_members` of the GET route";
    match named_fields(change).next() {
        Some(_) => advice.into(),
        None => {
            format!("{advice}; for other such content, set `stale_check = false` on the route of this write")
        }
    }
}

fn of_call(change: &UnseenChange, conflict: CallConflict) -> String {
    const AGAIN: &str = "call the function again, so that it reads and decides again";
    let resource = &change.resource;
    let unseen = || of_change(change, "this call has not seen that change");
    match conflict {
        CallConflict::Changed => format!("{}; {AGAIN}", unseen()),
        CallConflict::OtherResponse => format!("{}; {AGAIN}. {}", unseen(), advise_on_noise(change)),
        CallConflict::Evicted => {
            format!("later calls of this run have displaced this call's reads of {resource}; {AGAIN}")
        }
        CallConflict::Unread => format!(
            "{}. The function has not read {resource}, so another call cannot help; read it at its own URL inside the \
             function",
            of_unseen(change)
        ),
        CallConflict::Draft => format!(
            "{}. Another call cannot help; declare the drafting step `rerunnable`, or set `uses_drafts` to false if this \
             step does not use its result",
            of_change(change, "the draft of an earlier step does not have that change")
        ),
        CallConflict::TooManyReads => format!(
            "the write of {resource} was not sent, because its call has made more direct reads than a guard can check; \
             read at most 64 resources at their own URLs, and the others with a list"
        ),
    }
}

fn of_write(refusal: &WriteRefusal) -> String {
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
        WriteCause::StaleRead(None, _) => {
            format!("{resource} may have changed since this run read it, if it did; {REREAD}")
        }
        WriteCause::Unseen(change) => format!("{}; {}", of_unseen(change), reread(change)),
        WriteCause::EarlierCopy(change) => format!(
            "{}. Its later read does not count, but one after this rejection does; {}",
            of_change(change, "this run may be writing from a read without that change"),
            reread(change)
        ),
        WriteCause::EarlierCommand(change) => format!(
            "{}. This command's own read does not count, but one after this rejection does; {}. If each execution \
             reads before it saves, give each its own run with a new `exec --name`, such as `--name sync-$(date +%s)`",
            of_change(change, "an earlier command of this run read it before that change"),
            reread(change)
        ),
        WriteCause::OfCall(change, conflict) => of_call(change, *conflict),
        WriteCause::Draft(change) => of_draft(change),
        WriteCause::OtherResponse(change) if !change.tools.is_empty() => format!(
            "{resource} has changed since this run read it; repeat exactly these calls, and {DECIDE}: {}. If a \
             tool's result changes by itself, the operator must set `unseen_changes = \"warn\"` for the server",
            change.fields.join(", ").replace(char::is_control, " ")
        ),
        WriteCause::OtherResponse(change) => {
            format!("{}; {REREAD}. {}", of_unseen(change), advise_on_noise(change))
        }
        WriteCause::NeverRead(change, run) => format!(
            "{}; read it and {DECIDE}. If you mean to overwrite it unread, run `ringfence run accept {resource} --run {run}`",
            of_unseen(change)
        ),
        WriteCause::OwnChange(Change { operation, at, .. }) => format!(
            "this run changed {resource} at {at} ({operation}), and this write may come from an earlier read; {REREAD}. \
             Tasks that edit one object in parallel need `retry_on_conflict`, or their own runs"
        ),
        WriteCause::SameBody(run) => format!(
            "this body was rejected before the run had seen a change of {resource}, and could still overwrite that, so \
             another read does not help; decide again from the current content. If you mean to send this body, use \
             `retry_on_conflict`, send `If-Match` with the ETag of your latest read, or run \
             `ringfence run accept {resource} --run {run}`"
        ),
        WriteCause::NotAsApproved => format!(
            "{resource} has changed since this write was shown for approval; {REREAD}. The write then needs a new approval"
        ),
        WriteCause::Unread => {
            format!(
                "this run has not read {resource}; read it through the gateway before writing it, and {DECIDE}"
            )
        }
        WriteCause::LeaseLost(lease, reason) => {
            format!("this run lost its lease {lease} ({reason}); acquire a lease on {resource}, {REREAD}")
        }
        WriteCause::Lease(conflict, name) => of_blocking_lease(conflict, name.as_ref()),
        WriteCause::Write(blocker) => of_blocker(blocker, resource),
        WriteCause::Identical(operation) => {
            format!("an identical request is in progress as {operation}; retry later")
        }
    }
}

fn of_draft(change: &UnseenChange) -> String {
    let described = of_change(change, "the draft does not have that change");
    // An MCP tool cannot be called with `uses_drafts`.
    if change.tools.is_empty() { of_outdated_draft(&described) } else { format!("{REDRAFT}. {described}") }
}

fn of_blocking_lease(conflict: &Conflict, name: Option<&Reason>) -> String {
    let Conflict { run, lease, held_scope, held_since, .. } = conflict;
    let name = name.map(|name| format!(" \"{name}\"")).unwrap_or_default();
    let purpose = conflict.purpose.as_ref().map(|text| format!(": {text}")).unwrap_or_default();
    let relation = match conflict.state {
        LeaseState::Waiting => "has waited for",
        LeaseState::Ended => "has a lock delay after holding",
        LeaseState::Held | _ => "has held",
    };
    format!("{run}{name} {relation} {held_scope} since {held_since} ({lease}{purpose}); retry later")
}

fn of_blocker(blocker: &BlockingWrite, resource: &ResourceId) -> String {
    let BlockingWrite { operation, state, action, requested_at, .. } = blocker;
    let run = blocker.run.map(|run| format!(" by {run}")).unwrap_or_default();
    let write = format!("{operation} ({action}{run} at {requested_at})");
    match (state, blocker.is_bounded) {
        (OperationState::Unknown | OperationState::Succeeded, false) => format!(
            "{write} may still take effect on {resource}; ask a person to check the upstream and record the outcome \
             with `ringfence op resolve {operation}`. An operator can set `settle_ms` to end such blocks without one"
        ),
        (OperationState::Unknown | OperationState::Succeeded, true) => {
            format!("{write} may still take effect on {resource}; retry once it has settled")
        }
        _ => format!("{write} is {state} on {resource}; retry later"),
    }
}

fn of_deadlock(cycle: &[WaitsFor]) -> String {
    let mut detail =
        "waiting would cause a deadlock (release the run's leases and acquire all scopes in one request)"
            .to_string();
    for WaitsFor { run, waits_for, lease, scope } in cycle {
        detail.push_str(&format!("; {run} waits for {scope}, blocked by {waits_for} under {lease}"));
    }
    detail
}

fn of_held_pool(lease: LeaseId, scope: &Scope) -> String {
    format!(
        "the pool has too few members besides those that the run already holds or awaits, such as {scope} under \
         {lease}, and a run cannot wait for itself; give each concurrent task its own run"
    )
}

fn of_abandoned(conflicts: &[Conflict], queue_position: u64) -> String {
    let lost = format!(
        "the request lost queue position {queue_position}, because its client had stopped polling or was \
         disconnected; send it again to queue at the back"
    );
    match conflicts.first() {
        Some(conflict) => format!("{lost}; {}", conflict_detail(&conflict.scope, conflict.mode, conflict)),
        None => lost,
    }
}

fn of_conflict(first: Option<&Conflict>, queue_position: Option<u64>) -> String {
    let mut detail = first.map_or_else(
        || "another lease holds part of the write set".to_string(),
        |conflict| conflict_detail(&conflict.scope, conflict.mode, conflict),
    );
    if let Some(position) = queue_position {
        detail.push_str(&format!("; timed out at queue position {position}"));
    }
    if let Some(Conflict { run, .. }) = first.filter(|conflict| is_reservation(conflict)) {
        detail.push_str(&format!(
            "; that is a job, which keeps its write set for the next worker, also after one has failed; \
             take that job, or free its write set with `ringfence job cancel {run}`"
        ));
    }
    detail
}

/// Returns the end of a conflict's sentence, which names the blocker's run and the purpose of its lease.
#[must_use]
pub fn of_blocking_run(conflict: &Conflict, run_name: &Reason) -> String {
    let named = format!("; {} is named {:?}", conflict.run, run_name.as_str());
    match conflict.purpose.as_ref().filter(|_| !is_reservation(conflict)) {
        Some(purpose) => format!("{named}, and its purpose is {:?}", purpose.as_str()),
        None => named,
    }
}

/// Returns the sentence for a lease that has ended with its run's lifetime.
#[must_use]
pub fn of_lifetime_end(lease: LeaseId) -> String {
    format!(
        "{lease} has ended (run_ended), because its run reached the end of its lifetime; stop writing, create a new \
         run, and give it a longer lifetime or extend it before it ends"
    )
}

/// A conflict has no other sign of a job than this purpose, which the cluster stores and so never changes.
fn is_reservation(conflict: &Conflict) -> bool {
    conflict.state == LeaseState::Held
        && conflict.purpose.as_ref().is_some_and(|purpose| purpose.as_str() == "reserved for a worker")
}

fn of_job(refusal: &JobRefusal) -> String {
    let text = match refusal {
        JobRefusal::NotWorker(principal) => {
            return format!(
                "is not for {principal}; list this token's name in `workers` when you assign the job"
            );
        }
        JobRefusal::Unknown => {
            "is from another cluster or tenant, or ended long ago; check the worker's URL and token"
        }
        JobRefusal::Finished => "has finished, so there is nothing to do; give a new job a new name",
        JobRefusal::Paused => "is paused; assign the job again to continue it",
        JobRefusal::Stopped(max) => {
            return format!(
                "has stopped, because it reached its `max_attempts` of {max}; see the failures with `ringfence why`, and \
                 run `ringfence job continue` with an orchestrator's token"
            );
        }
        JobRefusal::Retired => {
            "has the name of a job whose history is no longer retained; give a new job a new name, or check that job's writes and assign it with `redo`"
        }
        JobRefusal::Archived(..) => "is being loaded from the archive; retry the request",
        JobRefusal::Expired => "has expired; assign the job again",
        JobRefusal::Canceled => {
            "was canceled, so do not retry it; to reopen it on purpose, assign it with `redo`"
        }
        JobRefusal::NeedsStrict => {
            "needs a worker that records its writes; upgrade the worker's SDK or CLI, or send `strict: true`"
        }
        JobRefusal::Held(attempt) => {
            return format!(
                "is held by attempt {attempt}, whose worker still renews it; deliver the job again later, or have each \
                 worker pass the queue's attempt number, so that a later one replaces it"
            );
        }
        JobRefusal::OtherStrictness => {
            "was assigned without `strict`, so it has no history and its name stays taken; check what it has written, \
             and assign the remaining work under a new name"
        }
        JobRefusal::History(refusal) => return crate::history::text(refusal),
        JobRefusal::Differs => {
            "was assigned with another `write_set`, `workers` or `allow`; use another name, or end that run"
        }
        JobRefusal::NotReserved => "is still waiting; take it once the request to assign it has succeeded",
        JobRefusal::NotTaken => "was not taken by this caller; use the run credential from the takeover",
    };
    text.to_string()
}
