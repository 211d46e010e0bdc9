//! `/metrics`: what is counted, in the text format of Prometheus.
//!
//! Labels are bounded: routes by their template, methods and statuses; never a tenant, scope, run, key or fence.
use super::{answer::with_body, app::App};
use crate::stages;
use axum::{
    extract::State,
    http::{Method, StatusCode},
    response::Response,
};
use metrics::{
    Counter, Histogram, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram,
};
use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

/// What answers of one kind are counted with: looked up once, as there are few kinds and many answers.
type Kinds = HashMap<(&'static str, &'static str, StatusCode), (Counter, Histogram)>;

/// Counts one answered request.
pub(super) fn request(route: &'static str, method: &Method, status: StatusCode, took: Duration) {
    static KINDS: Mutex<Option<Kinds>> = Mutex::new(None);
    let method = label(method);
    let mut kinds = KINDS.lock().unwrap_or_else(PoisonError::into_inner);
    let kind = kinds.get_or_insert_default().entry((route, method, status));
    let (answers, times) = kind.or_insert_with(|| {
        let status = status.as_str().to_owned();
        let answers = counter!("ringfence_http_requests_total", "route" => route, "method" => method, "status" => status);
        (answers, histogram!("ringfence_http_request_seconds", "route" => route))
    });
    answers.increment(1);
    times.record(took.as_secs_f64());
}

/// Counts a success that repeats an earlier outcome: what was created and what was replayed are told apart.
pub(super) fn replay(route: &'static str) {
    counter!("ringfence_http_replays_total", "route" => route).increment(1);
}

/// Counts a stream that the node ended because of its reader.
pub(super) fn stream_cut(reason: &'static str) {
    counter!("ringfence_streams_cut_total", "reason" => reason).increment(1);
}

/// Methods are the caller's words: only those of the standard become labels.
fn label(method: &Method) -> &'static str {
    match *method {
        Method::GET => "GET",
        Method::POST => "POST",
        Method::DELETE => "DELETE",
        Method::HEAD => "HEAD",
        Method::PUT => "PUT",
        Method::PATCH => "PATCH",
        Method::OPTIONS => "OPTIONS",
        _ => "other",
    }
}

/// Read what the node counts.
#[utoipa::path(get, path = "/metrics", operation_id = "get_metrics", tag = "node",
    responses((status = 200, body = String, content_type = "text/plain", description = "Prometheus text format.")))]
pub(super) async fn show(State(app): State<Arc<App>>) -> Response {
    refresh(&app);
    with_body(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", app.metrics.render())
}

/// Gauges are set when they are asked for: nothing is spent on them in between.
fn refresh(app: &App) {
    let stats = app.consensus.read(|state, _| state.stats());
    set("ringfence_leases", stats.live_leases);
    set("ringfence_runs", stats.active_runs);
    set("ringfence_ended_leases", stats.ended_leases as u64);
    set("ringfence_tokens", stats.tokens as u64);
    set("ringfence_waiters", stats.waiters as u64);
    set("ringfence_request_records", stats.request_records as u64);
    set("ringfence_fence", stats.last_fence);
    set("ringfence_streams", app.streams.in_use());
    let (level, retention) = app.consensus.read(|state, _| (state.level(), state.retention()));
    set("ringfence_feature_level", level.into());
    set("ringfence_operations_retention_days", retention.days().into());
    let journal = *app.consensus.journal().progress().borrow();
    set("ringfence_audit_records", journal.size);
    set("ringfence_audit_unsigned_records", journal.uncovered);
    set("ringfence_audit_complete", u64::from(journal.lacks_through.is_none()));
    set("ringfence_archived_operations", app.consensus.archive().journal().progress().borrow().size);
    set("ringfence_fence_skips", stats.fence_skips);
    set("ringfence_raft_rolled_back", app.consensus.is_rolled_back().into());
    set("ringfence_raft_rolled_back_peers", app.consensus.rolled_back_peers() as u64);
    let status = app.consensus.status();
    set("ringfence_raft_term", status.term);
    set("ringfence_raft_applied_index", status.applied);
    set("ringfence_raft_apply_lag", status.last_log.saturating_sub(status.applied));
    set("ringfence_raft_leader", u64::from(status.leader == Some(status.node)));
    set("ringfence_raft_leader_known", u64::from(status.leader.is_some()));
}

#[expect(clippy::cast_precision_loss, reason = "a gauge is a float; what is beyond 2^53 is read by nobody")]
fn set(name: &'static str, value: u64) {
    gauge!(name).set(value as f64);
}

/// Tells the recorder what its numbers mean; once a process.
pub fn describe() {
    describe_requests();
    stages::describe();
    describe_state();
    describe_node();
    describe_journal();
}

fn describe_requests() {
    describe_counter!("ringfence_http_requests_total", "Requests answered, by route, method and status.");
    describe_counter!(
        "ringfence_http_replays_total",
        "Successes that repeated the outcome of an earlier request."
    );
    describe_counter!(
        "ringfence_http_connections_cut_total",
        "Connections cut, by what their client was waited for: head, idle, body, reader; room: they made room."
    );
    describe_histogram!("ringfence_http_request_seconds", "Time from the head of a request to its answer.");
    describe_gauge!("ringfence_requests_waiting", "Leases that requests on this node wait for.");
    describe_gauge!("ringfence_streams", "Streams that are open.");
    describe_counter!(
        "ringfence_streams_cut_total",
        "Streams that the node ended: `slow` readers, those that came too late, those whose credential ended."
    );
    describe_gauge!(
        "ringfence_tls_certificate_expiry_seconds",
        "Until when the certificate of a listener is good, in seconds since 1970."
    );
    describe_counter!("ringfence_tls_reload_failures_total", "Changed certificates that could not be used.");
}

fn describe_state() {
    describe_gauge!("ringfence_leases", "Leases that are held.");
    describe_gauge!("ringfence_waiters", "Leases that wait in the queue.");
    describe_gauge!("ringfence_runs", "Runs that may act.");
    describe_gauge!("ringfence_ended_leases", "Leases that are over and can still be read.");
    describe_gauge!("ringfence_tokens", "Tokens, revoked ones that are remembered included.");
    describe_gauge!("ringfence_request_records", "Idempotency keys that are remembered.");
    describe_gauge!("ringfence_fence", "The greatest fence given so far.");
    describe_counter!("ringfence_leases_granted_total", "Leases granted, as this node applied them.");
    describe_counter!(
        "ringfence_leases_queued_total",
        "Leases that joined the queue, as this node applied them."
    );
    describe_counter!(
        "ringfence_leases_left_queue_total",
        "Leases that left the queue without being granted, by what for, as this node applied them."
    );
    describe_counter!("ringfence_leases_ended_total", "Leases ended, by reason, as this node applied them.");
    describe_counter!(
        "ringfence_operation_states_total",
        "States that operations came into, by state, as this node applied them."
    );
    describe_counter!(
        "ringfence_approval_states_total",
        "States that approvals came into, by state, as this node applied them."
    );
    describe_counter!("ringfence_runs_over_total", "Runs over, by state, as this node applied them.");
}

fn describe_journal() {
    describe_gauge!("ringfence_audit_records", "Records of the audit journal, from its first on.");
    describe_counter!(
        "ringfence_audit_stages_total",
        "Records that this node wrote to its journal, by event and stage: a replay is not an acceptance."
    );
    describe_gauge!("ringfence_audit_unsigned_records", "Records that no signed head covers yet.");
    describe_gauge!(
        "ringfence_audit_complete",
        "0 while this node fetches a part of the journal that it lacks."
    );
    describe_gauge!(
        "ringfence_audit_held",
        "1 while a retention class keeps records beyond audit.keep_days."
    );
    describe_gauge!("ringfence_audit_differs", "1 where this node's journal is not the leader's.");
    describe_gauge!("ringfence_audit_bytes", "What the audit journal takes on the disk.");
    describe_gauge!("ringfence_archived_operations", "Operations that have left memory, from the first on.");
    describe_gauge!("ringfence_archive_bytes", "What operations that are over take on the disk.");
    describe_gauge!("ringfence_operations_retention_days", "For how many days they are kept.");
}

fn describe_node() {
    describe_gauge!("ringfence_feature_level", "The level of rules that the cluster goes by.");
    describe_gauge!(
        "ringfence_signing_key_common",
        "Whether a signing key of this node is published by all that vote."
    );
    describe_counter!("ringfence_state_diverged_total", "States of this node that were not the cluster's.");
    describe_gauge!(
        "ringfence_fence_skips",
        "Jumps of the fence counter after a sole voter truncated its log."
    );
    describe_gauge!(
        "ringfence_raft_rolled_back",
        "1 if this node runs on an older copy of its data directory."
    );
    describe_gauge!(
        "ringfence_raft_rolled_back_peers",
        "Members that lost entries they acknowledged to this node."
    );
    describe_gauge!("ringfence_raft_term", "The term of Raft.");
    describe_gauge!("ringfence_raft_applied_index", "The last log entry that this node has applied.");
    describe_gauge!("ringfence_raft_apply_lag", "Entries in this node's log that it has not applied yet.");
    describe_gauge!("ringfence_raft_leader", "Whether this node leads.");
    describe_gauge!("ringfence_raft_leader_known", "Whether this node knows a leader.");
    describe_counter!("ringfence_leader_changes_total", "Changes of leader that this node saw.");
    describe_counter!("ringfence_operations_total", "Commands that this node put into the log.");
    describe_counter!(
        "ringfence_appends_total",
        "Proposals that this node put into the log, many commands each."
    );
    describe_counter!(
        "ringfence_read_rounds_total",
        "Confirmations of leadership for reads, many reads each."
    );
    describe_gauge!("ringfence_log_bytes", "What the log takes on the disk.");
    describe_gauge!("ringfence_snapshot_bytes", "What the snapshots take on the disk.");
    describe_counter!(
        "ringfence_snapshot_failures_total",
        "Snapshots that could not be written for lack of space."
    );
    describe_gauge!("ringfence_storage_free_bytes", "What the disk of the data folder has left.");
    describe_gauge!(
        "ringfence_storage_low",
        "Whether the disk has so little left that nothing new is begun."
    );
    describe_gauge!("ringfence_storage_slow", "Whether the disk is so slow that this node should not lead.");
    describe_gauge!(
        "ringfence_storage_stalled",
        "Whether the log waits for space, and acknowledges nothing."
    );
    describe_counter!("ringfence_log_records_total", "Records written to the log.");
    describe_histogram!("ringfence_log_fsync_seconds", "Time of one fsync of the log.");
}

#[cfg(test)]
mod tests {
    use super::*;
    use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
    use std::{collections::BTreeSet, fs, path::Path, sync::Mutex};

    /// Notes what is described.
    #[derive(Debug, Default)]
    struct Described(Mutex<BTreeSet<String>>);

    impl Described {
        fn note(&self, name: &KeyName) {
            self.0.lock().unwrap().insert(name.as_str().to_owned());
        }
    }

    impl Recorder for Described {
        fn describe_counter(&self, name: KeyName, _: Option<Unit>, _: SharedString) {
            self.note(&name);
        }
        fn describe_gauge(&self, name: KeyName, _: Option<Unit>, _: SharedString) {
            self.note(&name);
        }
        fn describe_histogram(&self, name: KeyName, _: Option<Unit>, _: SharedString) {
            self.note(&name);
        }
        fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
            Counter::noop()
        }
        fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
            Gauge::noop()
        }
        fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
            Histogram::noop()
        }
    }

    /// Every quoted name of a metric in the sources of the server.
    fn used(folder: &Path, names: &mut BTreeSet<String>) {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                used(&path, names);
            } else {
                let text = fs::read_to_string(&path).unwrap();
                let quoted = text.split('"').filter(|name| {
                    let rest = name.strip_prefix("ringfence_").unwrap_or_default();
                    !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_')
                });
                names.extend(quoted.map(str::to_owned));
            }
        }
    }

    #[test]
    fn every_metric_is_described_and_the_operators_are_told_what_to_do_when_it_moves() {
        let described = Described::default();
        metrics::with_local_recorder(&described, describe);
        let described = described.0.into_inner().unwrap();
        let mut names = BTreeSet::new();
        used(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut names);
        assert_eq!(names, described);
        let manual = include_str!("../../docs/operating/monitoring.md");
        let missing: Vec<_> = names.iter().filter(|name| !manual.contains(&format!("`{name}`"))).collect();
        assert!(missing.is_empty(), "docs/operating/monitoring.md does not name {missing:?}");
    }

    #[test]
    fn a_method_that_somebody_made_up_does_not_become_a_label() {
        assert_eq!(label(&Method::GET), "GET");
        assert_eq!(label(&Method::from_bytes(b"BREW").unwrap()), "other");
    }
}
