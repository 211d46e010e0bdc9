//! The gateway's metrics.
use super::{StartError, reload::Active};
use metrics::{Counter, counter, describe_counter, describe_gauge, describe_histogram, gauge};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use ringfence_protocol::ErrorCode;
use std::sync::{Mutex, PoisonError};

/// Returns the metrics recorder, which all gateways of a process share.
pub(super) fn recorder() -> Result<PrometheusHandle, StartError> {
    static INSTALLED: Mutex<Option<PrometheusHandle>> = Mutex::new(None);
    let mut installed = INSTALLED.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(handle) = &*installed {
        return Ok(handle.clone());
    }
    let builder = PrometheusBuilder::new().set_buckets(&[0.005, 0.025, 0.1, 0.5, 2.5, 10.0, 60.0])?;
    let handle = builder.install_recorder()?;
    describe();
    Ok(installed.insert(handle).clone())
}

fn describe() {
    describe_counter!(
        "ringfence_gateway_attempts_total",
        "Attempts to send a write, by upstream and outcome: `succeeded`, `failed`, `no_effect` or `unknown`."
    );
    describe_counter!(
        "ringfence_gateway_requests_total",
        "Requests and tool calls, by upstream, kind (`read` or `write`) and outcome (`ok`, `rejected` or `failed`)."
    );
    describe_histogram!(
        "ringfence_gateway_request_seconds",
        "Time until the response headers, by upstream and status."
    );
    describe_gauge!(
        "ringfence_gateway_config_valid",
        "0 while a changed configuration fails to load, otherwise 1."
    );
    describe_gauge!(
        "ringfence_gateway_tools_disabled",
        "MCP tools that are disabled because their definition has changed, by upstream."
    );
    describe_gauge!(
        "ringfence_gateway_cluster_reachable",
        "1 if a node responds and accepts the gateway's token."
    );
    describe_gauge!(
        "ringfence_gateway_mcp_server_up",
        "0 while the program of an MCP upstream cannot start, by upstream."
    );
    describe_gauge!(
        "ringfence_tls_certificate_expiry_seconds",
        "Expiry time of the listener's certificate, in seconds since the Unix epoch."
    );
}

fn requests(upstream: &str, is_read: bool, status: u16) -> Counter {
    let outcome = match status {
        ..400 => "ok",
        400..500 => "rejected",
        500.. => "failed",
    };
    let (upstream, kind) = (upstream.to_owned(), if is_read { "read" } else { "write" });
    counter!("ringfence_gateway_requests_total", "upstream" => upstream, "kind" => kind, "outcome" => outcome)
}

/// `status` is that of the result itself, which git and MCP carry inside a 200.
pub(super) fn count_request(upstream: &str, is_read: bool, status: u16, code: Option<ErrorCode>) {
    // The upstream did not respond. The status is 409 only so that clients do not retry.
    requests(upstream, is_read, if code == Some(ErrorCode::OutcomeUnknown) { 502 } else { status })
        .increment(1);
}

/// Exports the series of a configuration. Prometheus misses the first event of a counter that does not start at zero.
pub(super) fn publish(active: &Active) {
    for name in active.backends.keys() {
        for (is_read, status) in
            [200, 400, 500].into_iter().flat_map(|status| [(true, status), (false, status)])
        {
            requests(name, is_read, status).increment(0);
        }
        for outcome in ["no_effect", "unknown"] {
            counter!("ringfence_gateway_attempts_total", "upstream" => name.clone(), "outcome" => outcome)
                .increment(0);
        }
    }
    if let Some(certificate) = &active.certificate {
        gauge!("ringfence_tls_certificate_expiry_seconds", "listener" => "gateway").set(certificate.expiry());
    }
}
