//! Metrics and logs for state machine events.
//!
//! Metric labels have bounded cardinality: routes, statuses and reasons. Scopes, runs, keys and fences appear
//! only as log fields.
use metrics::Counter;
use ringfence_core::{Event, JobChange};
use ringfence_protocol::{
    OperationState,
    api::{AuditRecord, Stage},
    problem::EndReason,
};
use std::{
    collections::HashMap,
    sync::{
        LazyLock,
        atomic::{AtomicBool, Ordering},
    },
};

/// Whether this node is the leader. Only the leader logs events, to avoid a duplicate line from every node.
static LEADING: AtomicBool = AtomicBool::new(false);

/// Records whether this node is the leader.
pub(crate) fn set_leading(leading: bool) {
    LEADING.store(leading, Ordering::Relaxed);
}

/// Maximum number of events logged per entry, since thousands of leases can end at once.
const MAX_LOGGED_EVENTS: usize = 100;

/// Counts and logs events in the order of the log.
pub(crate) fn events(term: u64, events: &[Event]) {
    // A mass expiry has thousands of equal events, and each count costs a registry lookup.
    let is_alike = |one: &Event, next: &Event| matches!((one, next), (Event::Ended { reason, .. }, Event::Ended { reason: other, .. }) if reason == other);
    events.chunk_by(is_alike).for_each(|alike| count(&alike[0], alike.len() as u64));
    if !LEADING.load(Ordering::Relaxed) {
        return;
    }
    for event in events.iter().take(MAX_LOGGED_EVENTS) {
        log(term, event);
    }
    if let Some(more) = events.len().checked_sub(MAX_LOGGED_EVENTS).filter(|more| *more > 0) {
        tracing::info!(more, term, "further events in this log entry were omitted; see the audit journal");
    }
}

fn count(event: &Event, times: u64) {
    // Every lease cycle counts these two, so they are looked up once.
    static GRANTED: LazyLock<Counter> = LazyLock::new(|| metrics::counter!("ringfence_leases_granted_total"));
    static RELEASED: LazyLock<Counter> =
        LazyLock::new(|| metrics::counter!("ringfence_leases_ended_total", "reason" => "released"));

    match event {
        Event::Granted { .. } => GRANTED.increment(times),
        Event::Ended { reason: EndReason::Released, .. } => RELEASED.increment(times),
        Event::Ended { reason, .. } => {
            metrics::counter!("ringfence_leases_ended_total", "reason" => reason.as_str()).increment(times);
        }
        Event::Queued { .. } => metrics::counter!("ringfence_leases_queued_total").increment(times),
        Event::LeftQueue { why, .. } => {
            metrics::counter!("ringfence_leases_left_queue_total", "why" => why.as_str()).increment(times);
        }
        Event::RunOver { state, .. } => {
            metrics::counter!("ringfence_runs_over_total", "state" => state.as_str()).increment(times);
        }
        Event::Operation { to, .. } => {
            metrics::counter!("ringfence_operation_states_total", "state" => to.as_str()).increment(times);
        }
        Event::Job { change: JobChange::Attempted, .. } => {
            metrics::counter!("ringfence_job_attempts_total").increment(times);
        }
        Event::Job { change: JobChange::Paused, .. } => {
            metrics::counter!("ringfence_jobs_ended_total", "state" => "paused").increment(times);
        }
        Event::Job { change: JobChange::Ended(state), .. } => {
            metrics::counter!("ringfence_jobs_ended_total", "state" => state.as_str()).increment(times);
        }
        Event::Job { change: JobChange::Unapplied(_), .. } => {
            metrics::counter!("ringfence_jobs_unapplied_total").increment(times);
        }
        Event::Job { change: JobChange::Stuck(_) | JobChange::Idle | JobChange::Stopped, .. }
        | Event::Withdrawn { .. }
        | Event::PoliciesChanged { .. } => {}
        Event::Approval { state, .. } => {
            metrics::counter!("ringfence_approval_states_total", "state" => state.as_str()).increment(times);
        }
    }
}

/// Counts audit records by event and stage, which distinguishes new writes from replays. Counter handles are
/// cached to avoid a registry lookup per record.
#[derive(Default)]
pub(crate) struct AuditCounters(HashMap<Stage, HashMap<String, Counter>>);

impl AuditCounters {
    pub(crate) fn count(&mut self, record: &AuditRecord) {
        let of_stage = self.0.entry(record.stage).or_default();
        if let Some(counter) = of_stage.get(&record.event) {
            return counter.increment(1);
        }
        let look_up = || {
            let (event, stage) = (record.event.clone(), record.stage.as_str());
            metrics::counter!("ringfence_audit_stages_total", "event" => event, "stage" => stage)
        };
        of_stage.entry(record.event.clone()).or_insert_with(look_up).increment(1);
    }
}

fn log(term: u64, event: &Event) {
    match event {
        Event::Granted { tenant, lease, run, fence, .. } => {
            tracing::debug!(%tenant, %lease, %run, %fence, term, "lease granted");
        }
        Event::Queued { tenant, lease, run, .. } => {
            tracing::debug!(%tenant, %lease, %run, term, "lease queued");
        }
        Event::LeftQueue { tenant, lease, run, why, .. } => {
            tracing::debug!(%tenant, %lease, %run, why = why.as_str(), term, "lease left the queue");
        }
        Event::Ended { tenant, lease, run, fence, reason, end_fence, .. } if reason.is_clean() => {
            tracing::debug!(%tenant, %lease, %run, %fence, %reason, ?end_fence, term, "lease ended");
        }
        Event::Ended { tenant, lease, run, fence, reason, end_fence, note, .. } => {
            let end_fence = end_fence.map(ringfence_protocol::Fence::get);
            let note = note.as_ref().map(ringfence_protocol::Reason::as_str);
            tracing::info!(%tenant, %lease, %run, %fence, %reason, end_fence, note, term, "lease ended");
        }
        Event::RunOver { tenant, run, state } => tracing::info!(%tenant, %run, %state, term, "run ended"),
        Event::Operation { tenant, operation, run, action, to, .. } => {
            let run = run.map(|run| run.to_string());
            if *to == OperationState::Unknown {
                tracing::warn!(%tenant, %operation, run, %action, term, "operation outcome is unknown; check the target and resolve the operation");
            } else {
                tracing::debug!(%tenant, %operation, run, %action, state = %to, term, "operation");
            }
        }
        Event::Job { tenant, job_id, change: JobChange::Stuck(attention) } => {
            tracing::warn!(%tenant, %job_id, cause = attention.cause.as_str(), term, "a job needs a person; see `ringfence job show`");
        }
        Event::Job { tenant, job_id, change: JobChange::Idle } => {
            tracing::warn!(%tenant, %job_id, cause = "no_progress", term, "a job needs a person; see `ringfence job show`");
        }
        Event::Job { tenant, job_id, change: JobChange::Stopped } => {
            tracing::warn!(%tenant, %job_id, cause = "max_attempts", term, "a job needs a person; see `ringfence why`");
        }
        Event::Job { tenant, job_id, change } => {
            tracing::debug!(%tenant, %job_id, ?change, term, "job");
        }
        Event::Withdrawn { .. } | Event::PoliciesChanged { .. } => {}
        Event::Approval { tenant, approval, operation, state, .. } => {
            let operation = operation.map(|operation| operation.to_string());
            tracing::info!(%tenant, %approval, operation, %state, term, "approval");
        }
    }
}
