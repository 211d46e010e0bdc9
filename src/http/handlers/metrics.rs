//! Handler for `/metrics`, in the Prometheus text format.
//!
//! Labels have bounded cardinality: route templates, methods and statuses, but never a tenant, scope, run,
//! key or fence.
use crate::{
    http::{app::App, response::with_body},
    stages,
};
use axum::{
    extract::State,
    http::{Method, StatusCode},
    response::Response,
};
use metrics::{
    Counter, Histogram, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram,
};
use ringfence_protocol::ApprovalId;
use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::time::Instant;

/// Metric handles by route, method and status, cached to avoid a registry lookup per request.
type RequestMetrics = HashMap<(&'static str, &'static str, StatusCode), (Counter, Histogram)>;

/// Records a completed request and its latency.
pub(crate) fn request(route: &'static str, method: &Method, status: StatusCode, took: Duration) {
    static KINDS: Mutex<Option<RequestMetrics>> = Mutex::new(None);
    let method = label(method);
    let mut kinds = KINDS.lock().unwrap_or_else(PoisonError::into_inner);
    let kind = kinds.get_or_insert_default().entry((route, method, status));
    let (responses, times) = kind.or_insert_with(|| {
        let status = status.as_str().to_owned();
        let responses = counter!("ringfence_http_requests_total", "route" => route, "method" => method, "status" => status);
        (responses, histogram!("ringfence_http_request_seconds", "route" => route))
    });
    responses.increment(1);
    times.record(took.as_secs_f64());
}

/// Counts an idempotent replay, so that replays can be distinguished from new writes.
pub(crate) fn replay(route: &'static str) {
    counter!("ringfence_http_replays_total", "route" => route).increment(1);
}

/// Counts a stream closed by the node.
pub(crate) fn stream_closed(reason: &'static str) {
    counter!("ringfence_streams_cut_total", "reason" => reason).increment(1);
}

/// Returns the label for a method. Uncommon methods map to `other`, because clients can send arbitrary ones.
pub(crate) fn label(method: &Method) -> &'static str {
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

/// Get the node's metrics.
#[utoipa::path(get, path = "/metrics", operation_id = "get_metrics", tag = "node",
    responses((status = 200, body = String, content_type = "text/plain", description = "Prometheus text format.")))]
pub(crate) async fn show(State(app): State<Arc<App>>) -> Response {
    refresh(&app);
    with_body(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", app.metrics.render())
}

/// Updates the gauges at scrape time, so that they cost nothing between scrapes.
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
    for (table, used, limit) in app.consensus.read(|state, _| state.table_usage()) {
        gauge!("ringfence_table_usage_ratio", "table" => table).set(used as f64 / limit as f64);
    }
    set("ringfence_fence_skips", stats.fence_skips);
    set("ringfence_raft_rolled_back", app.consensus.is_rolled_back().into());
    set("ringfence_raft_rolled_back_peers", app.consensus.rolled_back_peers() as u64);
    let status = app.consensus.status();
    set("ringfence_raft_term", status.term);
    set("ringfence_raft_applied_index", status.applied);
    set("ringfence_raft_apply_lag", status.last_log.saturating_sub(status.applied));
    set("ringfence_raft_leader", u64::from(status.leader == Some(status.node)));
    set("ringfence_raft_leader_known", u64::from(status.leader.is_some()));
    let voters = || status.members.iter().filter(|member| member.voter);
    set("ringfence_raft_voters", voters().count() as u64);
    set("ringfence_raft_voter", voters().any(|member| member.id == status.node).into());
    refresh_upkeep(app);
}

/// Updates the gauges of what needs a person.
fn refresh_upkeep(app: &App) {
    let jobs = app.consensus.read(|state, _| state.job_counts());
    for (state, count) in [
        ("waiting", jobs.waiting),
        ("reserved", jobs.reserved),
        ("taken", jobs.taken),
        ("paused", jobs.paused),
    ] {
        gauge!("ringfence_jobs", "state" => state).set(u32::try_from(count).unwrap_or(u32::MAX));
    }
    set("ringfence_jobs_stuck", jobs.stuck);
    refresh_ready_jobs(app);
    set("ringfence_lease_wait_oldest_seconds", app.consensus.read(|state, _| state.longest_wait_ms()) / 1000);

    let backlogs: Vec<_> =
        app.consensus.read(|state, _| state.backlogs().map(|(_, backlog)| backlog).collect());
    set("ringfence_operations_unknown", backlogs.iter().map(|it| it.unknown_operations).sum());
    set("ringfence_approvals_pending", backlogs.iter().map(|it| it.pending_approvals).sum());
    set(
        "ringfence_approval_next_expiry_seconds",
        backlogs.iter().filter_map(|it| it.next_expiry_ms).min().unwrap_or(0).div_ceil(1000),
    );
    let began_ms =
        app.consensus.read(|state, _| state.identity().map_or(0, |genesis| genesis.began_at().unix_ms()));
    set("ringfence_incarnation_timestamp_seconds", began_ms / 1000);
    let (last_backup_ms, is_replaced) = app.consensus.bulletin().upkeep();
    set("ringfence_last_backup_timestamp_seconds", last_backup_ms / 1000);
    set("ringfence_cluster_replaced", is_replaced.into());
}

/// The state does not record when a job became ready, so its age counts from the first scrape that saw it.
fn refresh_ready_jobs(app: &App) {
    static FIRST_SEEN: Mutex<BTreeMap<ApprovalId, Instant>> = Mutex::new(BTreeMap::new());
    let (ready, now) = (app.consensus.read(|state, _| state.ready_jobs()), Instant::now());
    set("ringfence_jobs_ready", ready.len() as u64);

    let mut first_seen = FIRST_SEEN.lock().unwrap_or_else(PoisonError::into_inner);
    *first_seen = ready.into_iter().map(|id| (id, first_seen.get(&id).copied().unwrap_or(now))).collect();
    let oldest = first_seen.values().min().map_or(0, |since| now.duration_since(*since).as_secs());
    set("ringfence_job_ready_oldest_seconds", oldest);
}

#[expect(clippy::cast_precision_loss, reason = "gauges are floats, and precision above 2^53 is not needed")]
fn set(name: &'static str, value: u64) {
    gauge!(name).set(value as f64);
}

/// Registers the metric descriptions. Call once per process.
pub fn describe() {
    describe_requests();
    stages::describe();
    describe_state();
    describe_node();
    describe_journal();
    describe_upkeep();
    describe_jobs();
    // Prometheus misses the first event of a counter that does not start at zero.
    counter!("ringfence_failovers_total").increment(0);
    counter!("ringfence_leases_ended_total", "reason" => "expired").increment(0);
    counter!("ringfence_operation_states_total", "state" => "unknown").increment(0);
}

fn describe_jobs() {
    describe_gauge!("ringfence_jobs", "Jobs that are waiting, reserved, taken or paused, by state.");
    describe_gauge!(
        "ringfence_lease_wait_oldest_seconds",
        "The time for which the oldest request in the queue has waited for a lease or a job's write set."
    );
    describe_gauge!("ringfence_jobs_stuck", "Jobs that have expired half done or need a person.");
    describe_counter!(
        "ringfence_jobs_ended_total",
        "Jobs that were finished, paused, canceled or expired, by state, as applied on this node."
    );
    describe_gauge!(
        "ringfence_jobs_ready",
        "Jobs whose approval has been decided, and that no worker has taken since."
    );
    describe_gauge!(
        "ringfence_job_ready_oldest_seconds",
        "The longest time for which a job has been ready, from the first scrape of this node that saw it."
    );
    describe_counter!(
        "ringfence_jobs_unapplied_total",
        "Jobs that finished with calls undone, as applied on this node."
    );
    describe_counter!("ringfence_job_attempts_total", "Attempts at jobs, as applied on this node.");

    counter!("ringfence_job_attempts_total").increment(0);
    counter!("ringfence_jobs_unapplied_total").increment(0);
    for state in ["finished", "paused", "canceled", "expired"] {
        counter!("ringfence_jobs_ended_total", "state" => state).increment(0);
    }
}

fn describe_upkeep() {
    describe_gauge!(
        "ringfence_operations_unknown",
        "Operations whose unknown outcome a person must resolve, up to 1,000 per tenant."
    );
    describe_gauge!("ringfence_approvals_pending", "Pending approvals, up to 1,000 per tenant.");
    describe_gauge!(
        "ringfence_approval_next_expiry_seconds",
        "Time until the first pending approval expires, or 0 if there is none."
    );
    describe_gauge!(
        "ringfence_incarnation_timestamp_seconds",
        "Time of the last restore, or else of the founding, in seconds since the Unix epoch."
    );
    describe_gauge!(
        "ringfence_last_backup_timestamp_seconds",
        "Time of the last backup that this node sent, in seconds since the Unix epoch, or 0."
    );
    describe_gauge!(
        "ringfence_cluster_replaced",
        "1 if this node lost its data and is now in a newly founded cluster."
    );
    describe_gauge!("ringfence_raft_voter", "1 if this node is a voter.");
    describe_gauge!("ringfence_raft_voters", "Number of voters in the membership.");
    describe_gauge!(
        "ringfence_tls_files_valid",
        "0 while the certificate files of a listener are unusable, by listener."
    );
    describe_counter!(
        "ringfence_failovers_total",
        "Leader changes observed by this node that no leadership transfer caused."
    );
}

fn describe_requests() {
    describe_counter!("ringfence_http_requests_total", "Completed requests, by route, method and status.");
    describe_counter!(
        "ringfence_http_replays_total",
        "Successful requests that replayed an earlier outcome for the same idempotency key, by route."
    );
    describe_counter!(
        "ringfence_http_connections_cut_total",
        "Connections closed by the node, by reason: `head`, `idle`, `body` or `reader` (client \
         timeouts), or `room` (evicted at the connection limit)."
    );
    describe_histogram!(
        "ringfence_http_request_seconds",
        "Request latency from receiving the headers to producing the response, in seconds, by route."
    );
    describe_gauge!(
        "ringfence_requests_waiting",
        "Number of leases for which requests on this node are waiting."
    );
    describe_gauge!("ringfence_streams", "Number of open fence and watch streams.");
    describe_counter!(
        "ringfence_streams_cut_total",
        "Streams closed by the node, by reason: `slow` (slow client), `compacted` (events no \
         longer retained), `credential` (no longer valid) or `no_quorum`."
    );
    describe_gauge!(
        "ringfence_tls_certificate_expiry_seconds",
        "Expiry time of each listener's certificate, in seconds since the Unix epoch."
    );
    describe_counter!(
        "ringfence_webhook_deliveries_total",
        "Webhook requests, by webhook and outcome: `delivered`, `failed` (will be retried) or `expired`."
    );
    describe_gauge!(
        "ringfence_webhook_pending",
        "Undelivered messages of each webhook on the leader, up to 1,000."
    );
    describe_gauge!(
        "ringfence_webhook_failing",
        "Undelivered messages of each webhook on the leader whose last request failed."
    );
    describe_gauge!(
        "ringfence_shared_settings_hash",
        "Hash of each section of the configuration that must be the same on all nodes, by section."
    );
    describe_counter!("ringfence_tls_reload_failures_total", "Failed certificate reloads, by listener.");
}

fn describe_state() {
    describe_gauge!("ringfence_leases", "Number of leases currently held.");
    describe_gauge!("ringfence_waiters", "Number of leases in the wait queue.");
    describe_gauge!("ringfence_runs", "Number of active runs.");
    describe_gauge!("ringfence_ended_leases", "Number of ended leases retained for reading.");
    describe_gauge!("ringfence_tokens", "Number of tokens, including retained revoked tokens.");
    describe_gauge!("ringfence_request_records", "Number of retained idempotency keys.");
    describe_gauge!("ringfence_fence", "Highest fencing token issued.");
    describe_counter!("ringfence_leases_granted_total", "Leases granted, as applied on this node.");
    describe_counter!(
        "ringfence_leases_queued_total",
        "Leases that joined the wait queue, as applied on this node."
    );
    describe_counter!(
        "ringfence_leases_left_queue_total",
        "Leases that left the wait queue without being granted, by reason, as applied on this node."
    );
    describe_counter!("ringfence_leases_ended_total", "Leases ended, by reason, as applied on this node.");
    describe_counter!(
        "ringfence_operation_states_total",
        "Operation state transitions, by new state, as applied on this node."
    );
    describe_counter!(
        "ringfence_approval_states_total",
        "Approval state transitions, by new state, as applied on this node."
    );
    describe_counter!("ringfence_runs_over_total", "Runs ended, by final state, as applied on this node.");
}

fn describe_journal() {
    describe_gauge!("ringfence_audit_records", "Total number of records ever appended to the audit journal.");
    describe_counter!(
        "ringfence_audit_stages_total",
        "Audit records written by this node, by event and stage. Replays are counted separately \
         from accepted requests."
    );
    describe_gauge!(
        "ringfence_audit_unsigned_records",
        "Number of audit records not yet covered by a signed tree head."
    );
    describe_gauge!(
        "ringfence_audit_complete",
        "1 if this node's audit journal is complete, 0 while it fetches missing records."
    );
    describe_gauge!(
        "ringfence_audit_held",
        "1 while a retention class keeps records beyond audit.keep_days."
    );
    describe_gauge!("ringfence_audit_differs", "1 if this node's audit journal differs from the leader's.");
    describe_gauge!("ringfence_audit_bytes", "Disk space used by the audit journal, in bytes.");
    describe_gauge!(
        "ringfence_archived_operations",
        "Total number of operations ever moved from memory to the archive."
    );
    describe_gauge!("ringfence_archive_bytes", "Disk space used by archived operations, in bytes.");
    describe_gauge!(
        "ringfence_operations_retention_days",
        "Retention period of finished operations, in days."
    );
}

fn describe_node() {
    describe_gauge!(
        "ringfence_peer_round_trip_seconds",
        "Duration of the last ping to another member. NaN if it failed."
    );
    describe_gauge!("ringfence_feature_level", "Active feature level of the cluster.");
    describe_gauge!(
        "ringfence_signing_key_common",
        "1 if all voters publish one of this node's signing keys."
    );
    describe_counter!(
        "ringfence_state_diverged_total",
        "Times this node's state was found to differ from the cluster's."
    );
    describe_gauge!("ringfence_table_usage_ratio", "Used share of each state table, from 0 to 1.");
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
    describe_gauge!("ringfence_raft_term", "Current Raft term.");
    describe_gauge!("ringfence_raft_applied_index", "Index of the last log entry applied on this node.");
    describe_gauge!("ringfence_raft_apply_lag", "Entries in this node's log that it has not applied yet.");
    describe_gauge!("ringfence_raft_leader", "1 if this node is the leader.");
    describe_gauge!("ringfence_raft_leader_known", "1 if this node knows the current leader.");
    describe_counter!("ringfence_leader_changes_total", "Leader changes observed by this node.");
    describe_counter!("ringfence_operations_total", "Commands proposed to the Raft log by this node.");
    describe_counter!(
        "ringfence_appends_total",
        "Batches of commands proposed to the Raft log by this node."
    );
    describe_counter!(
        "ringfence_read_rounds_total",
        "Leadership confirmations for linearizable reads. Each serves a batch of reads."
    );
    describe_gauge!("ringfence_log_bytes", "Disk space used by the Raft log, in bytes.");
    describe_gauge!("ringfence_snapshot_bytes", "Disk space used by snapshots, in bytes.");
    describe_counter!(
        "ringfence_snapshot_failures_total",
        "Snapshot writes that failed because the disk was full."
    );
    describe_gauge!(
        "ringfence_storage_free_bytes",
        "Free space on the data directory's file system, in bytes."
    );
    describe_gauge!("ringfence_storage_low", "1 if free disk space is too low to accept new work.");
    describe_gauge!("ringfence_storage_slow", "1 if the disk is too slow for this node to be the leader.");
    describe_gauge!(
        "ringfence_storage_stalled",
        "1 if the Raft log is waiting for disk space and cannot acknowledge writes."
    );
    describe_counter!("ringfence_log_records_total", "Records written to the Raft log.");
    describe_histogram!("ringfence_log_fsync_seconds", "Latency of Raft log fsync calls, in seconds.");
}

#[cfg(test)]
mod tests {
    use super::*;
    use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
    use std::{collections::BTreeSet, fs, path::Path, sync::Mutex};

    /// A recorder that collects the names of described metrics.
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

    /// Collects all quoted metric names in the server's source.
    fn used(directory: &Path, names: &mut BTreeSet<String>) {
        for entry in fs::read_dir(directory).unwrap() {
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
    fn every_metric_is_described_and_documented_for_operators() {
        let described = Described::default();
        metrics::with_local_recorder(&described, describe);
        metrics::with_local_recorder(&described, ringfence_process::service::export_metrics);
        let described = described.0.into_inner().unwrap();
        let mut names = BTreeSet::new();
        used(Path::new("src"), &mut names);
        used(Path::new("crates/process/src"), &mut names);
        assert_eq!(names, described);
        let manual = include_str!("../../../docs/reference/metrics.md");
        let missing: Vec<_> = names.iter().filter(|name| !manual.contains(&format!("`{name}`"))).collect();
        assert!(missing.is_empty(), "docs/reference/metrics.md does not name {missing:?}");
    }

    #[test]
    fn custom_methods_do_not_become_labels() {
        assert_eq!(label(&Method::GET), "GET");
        assert_eq!(label(&Method::from_bytes(b"BREW").unwrap()), "other");
    }
}
