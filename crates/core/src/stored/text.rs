//! The names and summaries that `apply` composes and stores at every feature level. **Never edit them.**
//!
//! A node that stored another word would diverge from its peers and stop. Store a new explanation as a
//! [`Cause`](ringfence_protocol::refusal::Cause) instead.
use alloc::{format, string::String};
use ringfence_protocol::{
    Action, LeaseId, OperationId, Principal, Reason, ResourceId, Scope, api::CancelReason,
};

pub(crate) const RESTORED: &str = "restored from a backup";
pub(crate) const TAKEN_OVER: &str = "another worker took the assignment";
pub(crate) const JOB_FINISHED: &str = "the job finished";
pub(crate) const WORKER_FINISHED: &str = "finished";
pub(crate) const JOB_PAUSED: &str = "the job was paused";
pub(crate) const JOB_ENDED: &str = "the assignment ended";
pub(crate) const ASSIGNED_LEASE_ENDED: &str = "the lease of the assignment ended";
pub(crate) const RESERVED: &str = "reserved for a worker";
pub(crate) const WORKER_LABELS: [&str; 2] = ["assignment", "worker"];
pub(crate) const STRICT_ATTEMPT_LABEL: &str = "strict_attempt";
pub(crate) const HISTORY_VERSION_LABEL: (&str, &str) = ("history_version", "2");
pub(crate) const GUARD_APPROVALS_LABEL: (&str, &str) = ("guard_approvals", "true");
pub(crate) const JOB_READINESS_LABEL: (&str, &str) = ("job_readiness", "true");
pub(crate) const SUMMARIES_LABEL: (&str, &str) = ("summaries", "true");
pub(crate) const STEP_POSITIONS_LABEL: (&str, &str) = ("step_positions", "true");
pub(crate) const PRIVATE_SCOPE_PREFIX: &str = "ringfence-job/";
pub(crate) const HISTORY_INCOMPLETE_LABEL: (&str, &str) = ("history_incomplete", "true");

pub(crate) fn rule_name(index: usize, scope: &Scope) -> String {
    format!("rules[{index}] ({scope})")
}

pub(crate) fn emergency_run_name(reason: &Reason) -> String {
    format!("break glass: {reason}")
}

pub(crate) fn automatic_lease_purpose(route: &Reason, operation: OperationId) -> Reason {
    Reason::shortened(&format!("{route} as {operation}"))
}

pub(crate) fn cancellation(reason: CancelReason, note: Option<&str>) -> String {
    let description = reason.description();
    note.map_or_else(|| description.into(), |note| format!("{description}: {note}"))
}

pub(crate) fn preemption_note(lease: LeaseId) -> String {
    format!("lease {lease}")
}

pub(crate) fn admission_effect(name: &Reason, creator: &Principal) -> String {
    format!("admit the run \"{name}\" of {creator}")
}

/// Appends a further action to the effect of an approval, such as `, as large_refund (cents: 20000)`.
pub(crate) fn append_further_action<'a>(
    effect: &mut String,
    action: &Action,
    shown: impl Iterator<Item = (&'a str, &'a str)>,
) {
    effect.extend([", as ", action.as_str()]);
    let values = shown.map(|(name, value)| format!("{name}: {value}"));
    effect.extend(values.reduce(|all, next| format!("{all}, {next}")).map(|all| format!(" ({all})")));
}

/// Appends the further scopes that an approval covers, such as `; also covers account/2, port/**`.
pub(crate) fn append_covered_scopes(effect: &mut String, scopes: &[Scope]) {
    for (index, scope) in scopes.iter().enumerate() {
        effect.extend([if index == 0 { "; also covers " } else { ", " }, scope.as_str()]);
    }
}

/// The reason that an approved write was not applied.
#[derive(Clone, Copy)]
pub(crate) enum UnusedApproval {
    Outdated,
    Expired,
    Withdrawn,
    OtherCommand,
}

/// Appends to the effect of an approval why its approver is asked again.
pub(crate) fn append_unused_approval(effect: &mut String, approver: &Principal, cause: UnusedApproval) {
    let cause = match cause {
        UnusedApproval::Outdated => "the data changed, or its database restarted, before the write",
        UnusedApproval::Expired => "that approval expired before it was used",
        UnusedApproval::Withdrawn => "that approval was withdrawn before it was used",
        UnusedApproval::OtherCommand => "that approval was for another command",
    };
    effect.extend(["; ", approver.as_str(), " approved an earlier request, but ", cause]);
}

/// Appends to the effect of an approval that it extends an earlier one.
pub(crate) fn append_extension(effect: &mut String) {
    effect.push_str(
        "; an earlier request was approved, but the write makes further changes that need approval",
    );
}

/// Appends the columns and tables in which a request differs from the approved one.
pub(crate) fn append_differences(effect: &mut String, names: &[String]) {
    const MAX_NAMES: usize = 8;

    for (index, name) in names.iter().take(MAX_NAMES).enumerate() {
        effect.extend([if index == 0 { "; this request differs in " } else { ", " }, name.as_str()]);
    }
    if names.len() > MAX_NAMES {
        effect.extend([format!(" and {} more", names.len() - MAX_NAMES)]);
    }
}

/// Appends to the effect of an approval that an earlier request was denied.
pub(crate) fn append_denial(
    effect: &mut String,
    approver: &Principal,
    is_same: bool,
    reason: Option<&Reason>,
) {
    let request = if is_same { "the same command before" } else { "an earlier request with another command" };
    effect.extend(["; ", approver.as_str(), " denied ", request]);
    effect.extend(reason.map(|reason| format!(": \"{reason}\"")));
}

/// Appends a part to the effect of an approval, such as `deploy release/prod-eu (environment: "prod-eu")`. A
/// compensation has no resource.
pub(crate) fn append_effect<'a>(
    effect: &mut String,
    action: &Action,
    resource: Option<&ResourceId>,
    shown: impl Iterator<Item = (&'a str, &'a str)>,
) {
    effect.push_str(&match resource {
        None => format!(", undone by {action}"),
        Some(resource) if effect.is_empty() => format!("{action} {resource}"),
        Some(resource) => format!(", then {action} {resource}"),
    });
    let values = shown.map(|(name, value)| format!("{name}: {value}"));
    effect.extend(values.reduce(|all, next| format!("{all}, {next}")).map(|all| format!(" ({all})")));
}
