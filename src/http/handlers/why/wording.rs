//! The sentences that describe waits and past leases.
use super::Waiter;
use ringfence_protocol::{
    Reason, RunId, Scope,
    api::{
        AttentionCause, ChainLink, Conflict, JobAttempt, JobAttention, LeaseSpan, LeaseState, LeaseWait,
        PastBlocker, WaitCause, WaitCauseKind, WaitExplanation,
    },
};
use std::{fmt::Display, time::Duration};

/// Maximum number of scopes that a sentence lists.
const MAX_SCOPES: usize = 5;
/// Maximum number of failed attempts that a cause describes.
const MAX_FAILURES: usize = 5;

/// Fills in every `text` except those of the remedies.
pub(super) fn word_explanation(explanation: &mut WaitExplanation, waiter: Waiter) {
    let name = named(Some(&explanation.run_name), explanation.run);
    let subject = match (waiter, explanation.job) {
        (Waiter::Lease(_), _) => format!("The lease of {name}"),
        (Waiter::Run(_), Some(_)) => format!("The job {name}"),
        (Waiter::Run(_), None) => format!("The run {name}"),
    };
    // A stopped job's state is `reserved` or `expired`, depending on whether it keeps its write set.
    let is_stopped = explanation.causes.iter().any(|cause| cause.kind == WaitCauseKind::Stopped);
    let state = if is_stopped { "stopped" } else { explanation.state.as_str() };
    let verb = if matches!(state, "ended" | "expired" | "finished" | "stopped") { "has" } else { "is" };
    let is_waiting = !(explanation.waits.is_empty() && explanation.causes.is_empty());
    let ending = if is_waiting { "" } else { ", and waits for nothing that the cluster knows of" };
    explanation.text = format!("{subject} {verb} {state}{ending}.");

    for cause in &mut explanation.causes {
        cause.text = of_cause(cause, &name);
    }
    for wait in &mut explanation.waits {
        wait.text = of_wait(wait, &name);
        for link in &mut wait.blockers {
            let name = named(link.run_name.as_ref(), link.conflict.run);
            link.text = of_link(link, &name);
            for cause in &mut link.causes {
                cause.text = of_cause(cause, &name);
            }
        }
    }
}

/// Returns a run's name in backticks, or else its ID.
pub(super) fn named(name: Option<&Reason>, run: RunId) -> String {
    name.map_or_else(|| run.to_string(), |name| format!("`{name}`"))
}

fn duration(ms: u64) -> impl Display {
    let shown_ms = if ms < 1000 { ms } else { ms - ms % 1000 };
    humantime::format_duration(Duration::from_millis(shown_ms))
}

/// Formats a value that a sentence can do without.
fn part<T>(value: Option<T>, format: impl FnOnce(T) -> String) -> String {
    value.map(format).unwrap_or_default()
}

fn list(items: impl ExactSizeIterator<Item = impl Display>) -> String {
    let unlisted = items.len().checked_sub(MAX_SCOPES).filter(|count| *count > 0);
    let listed = Vec::from_iter(items.take(MAX_SCOPES).map(|item| item.to_string())).join(", ");
    listed + &part(unlisted, |count| format!(" and {count} more"))
}

/// `share` is the part of the pool that is needed, such as `one`.
fn request(fixed: &[Scope], share: &str, pool: &[Scope]) -> String {
    match (fixed, pool) {
        (_, []) => list(fixed.iter()),
        ([], _) => format!("{share} of {}", list(pool.iter())),
        _ => format!("{}, and {share} of {}", list(fixed.iter()), list(pool.iter())),
    }
}

fn of_wait(wait: &LeaseWait, name: &str) -> String {
    let lease = &wait.lease;
    let [fixed, pool] = [&lease.write_set, &lease.pool]
        .map(|entries| Vec::from_iter(entries.iter().map(|it| it.scope.clone())));
    let share = lease.pool_count.map_or_else(|| "one".to_owned(), |count| count.to_string());
    let start =
        format!("{name} has waited {} for {}", duration(lease.waited_ms), request(&fixed, &share, &pool));
    let skipped = Some(&lease.skipped).filter(|members| !members.is_empty());
    let skips =
        part(skipped, |members| format!("It skips {} as frozen or forbidden. ", list(members.iter())));
    let end = format!("{skips}It gives up in {}.", duration(lease.expires_in_ms));
    match wait.blocker_count {
        _ if lease.lacks_members() => format!("{start}. {skips}Too few members remain until a freeze ends."),
        0 => format!("{start}. Nothing blocks it, and it gets the lease once its client reconnects."),
        1 => format!("{start}, behind 1 lease. {end}"),
        count => format!("{start}, behind {count} leases. {end}"),
    }
}

fn of_link(link: &ChainLink, name: &str) -> String {
    let Conflict { held_scope: scope, held_mode: mode, state, held_since: since, .. } = &link.conflict;
    if *state == LeaseState::Held {
        let purpose =
            part(link.conflict.purpose.as_ref().filter(|_| link.job.is_none()), |it| format!(" for `{it}`"));
        let waits = if link.is_root { "" } else { ", and waits itself" };
        return format!("{name} has held {scope} ({mode}){purpose} since {since}{waits}.");
    }
    if *state == LeaseState::Waiting {
        let away = if link.is_root && link.causes.is_empty() {
            " Its client has disconnected, so it loses its place within seconds."
        } else {
            ""
        };
        return format!("{name} is ahead in the queue for {scope}.{away}");
    }
    format!("{name} has lost {scope}, whose lock delay ends in {}.", duration(link.conflict.expires_in_ms))
}

fn of_cause(cause: &WaitCause, name: &str) -> String {
    let time = duration(cause.for_ms.unwrap_or(0));
    let approval = part(cause.approval, |id| id.to_string());
    let reason = part(cause.reason.as_ref(), |reason| format!(" (`{reason}`)"));
    let approver = cause.denied_by.as_ref().map_or_else(|| "An approver".to_owned(), |by| format!("`{by}`"));
    if let Some(attention) = &cause.attention {
        return of_attention(attention, name);
    }

    match cause.kind {
        WaitCauseKind::Freeze => {
            let origin =
                part(cause.freeze.as_ref(), |freeze| format!(" It is in force {}.", freeze.origin()));
            format!("A freeze{reason} stops the writes of {name}.{origin}")
        }
        WaitCauseKind::Approval => format!("{name} has waited {time} for an approver to decide {approval}."),
        WaitCauseKind::Denied => format!(
            "{approver} has denied {approval}{reason}, and {name} still reserves its write set. A retry gets the same denial."
        ),
        WaitCauseKind::DeniedWhilePaused => {
            format!("{approver} has denied {approval}{reason}, for which {name} has paused.")
        }
        WaitCauseKind::UnknownOutcome => {
            format!(
                "{name} depends on {}, whose outcome is unknown.",
                part(cause.operation, |id| id.to_string())
            )
        }
        WaitCauseKind::Stopped => {
            format!(
                "{name} has reached its `max_attempts`, and waits for a person. {}",
                of_failures(&cause.failures)
            )
        }
        WaitCauseKind::NoWorker if !cause.failures.is_empty() => {
            format!(
                "{name} keeps failing, and has waited {time} for its next worker. {}",
                of_failures(&cause.failures)
            )
        }
        WaitCauseKind::NoWorker => format!("{name} has waited {time} for a worker to take it."),
        WaitCauseKind::HungWorker => {
            format!("The worker of {name} renews its lease, but has recorded no step or write for {time}.")
        }
        WaitCauseKind::Ready => format!("The request for which {name} has paused is no longer pending."),
        WaitCauseKind::Paused => format!("A worker has paused {name}."),
        WaitCauseKind::Expired => format!("No worker has finished {name} in time, or its wait has failed."),
        WaitCauseKind::Attention | WaitCauseKind::Other | _ => format!("{name} needs a person."),
    }
}

fn of_failures(failures: &[JobAttempt]) -> String {
    let describe = |attempt: &JobAttempt| {
        let worker =
            attempt.worker_name.as_ref().map_or_else(|| attempt.worker.to_string(), Reason::to_string);
        let end = attempt.describe_end().unwrap_or_else(|| "failed".to_owned());
        format!("Attempt {} on `{worker}`: {end}.", attempt.number)
    };
    let (earlier, latest) = failures.split_at(failures.len().saturating_sub(MAX_FAILURES));
    let unlisted = (!earlier.is_empty()).then(|| "`ringfence job show` lists earlier ones.".to_owned());
    Vec::from_iter(latest.iter().map(describe).chain(unlisted)).join(" ")
}

fn of_attention(attention: &JobAttention, name: &str) -> String {
    let step = part(attention.step.as_ref(), |step| format!(" `{step}`"));
    if attention.cause == AttentionCause::UnknownWrite {
        return format!("The step{step} of {name} has a write whose outcome is unknown.");
    }
    format!(
        "The step{step} of {name} needs a person. The runbook lists this as `{}`.",
        attention.cause.as_str()
    )
}

/// Describes the wait and the hold of a lease.
pub(super) fn of_span(span: &LeaseSpan) -> String {
    let name = named(span.run_name.as_ref(), span.run);
    let end = part(span.end_reason.as_ref(), |reason| format!(" ({})", reason.replace('_', " ")));
    let wait = span.queued_at.map(|since| {
        // The journal does not have the number of members.
        let (wanted, behind) = (request(&span.requested, "a part", &span.pool), behind(span));
        let wanted = if wanted.is_empty() { "a pool".to_owned() } else { wanted };
        let Some(waited_ms) = span.waited_ms else {
            return format!("{name} has waited since {since} for {wanted}{behind}.");
        };
        let outcome =
            if span.granted_at.is_some() { String::new() } else { format!(", and got no lease{end}") };
        format!("{name} waited {} from {since} for {wanted}{behind}{outcome}.", duration(waited_ms))
    });

    let hold = span.granted_at.map(|since| {
        let holder = if wait.is_some() { "It" } else { &name };
        let scopes = list(span.held.iter().map(|held| &held.scope));
        match span.ended_at {
            // The job went on to hold them with the lease of its worker, so the end of this one would mislead.
            Some(_) if span.is_of_job && wait.is_some() => format!("It got {scopes} at {since}."),
            Some(until) => format!("{holder} held {scopes} from {since} to {until}{end}."),
            None => format!("{holder} has held {scopes} since {since}."),
        }
    });
    if wait.is_none() && hold.is_none() {
        return format!("A lease of {name} has ended{end}, and the record of its start was not read.");
    }
    let frozen = (span.frozen_ms > 0)
        .then(|| format!("A freeze stopped its writes for {}.", duration(span.frozen_ms)));
    Vec::from_iter(wait.into_iter().chain(hold).chain(frozen)).join(" ")
}

fn behind(span: &LeaseSpan) -> String {
    let describe = |blocker: &PastBlocker| {
        let relation = if blocker.state == LeaseState::Held {
            "holding"
        } else if blocker.state == LeaseState::Waiting {
            "queued for"
        } else {
            "lock delay on"
        };
        format!("{} ({relation} {})", named(blocker.run_name.as_ref(), blocker.run), blocker.scope)
    };
    if span.blockers.is_empty() {
        return String::new();
    }

    let unlisted = span.blocker_count.checked_sub(span.blockers.len() as u64).filter(|count| *count > 0);
    let listed = Vec::from_iter(span.blockers.iter().map(describe)).join(", ");
    format!(", behind {listed}{}", part(unlisted, |count| format!(" and {count} more")))
}
