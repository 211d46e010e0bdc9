//! Liveness and readiness probes: `/healthz` and `/readyz`.
//!
//! Liveness does not fail on quorum loss, because a restart would not help and a restart loop would do harm.
use crate::http::{
    app::App,
    response::{ApiError, with_body},
    upgrade,
};
use axum::{
    extract::State,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use ringfence_core::Refusal;
use ringfence_protocol::ErrorCode;
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

/// Timeout for the readiness check, kept short for probes.
const READINESS_TIMEOUT: Duration = Duration::from_secs(1);

/// Check liveness.
///
/// Always returns `ok` if the process can respond.
#[utoipa::path(get, path = "/healthz", operation_id = "get_health", tag = "node",
    responses((status = 200, body = String, content_type = "text/plain", description = "The process is running.")))]
pub(crate) async fn live() -> Response {
    ok()
}

/// Check readiness.
///
/// A node is ready if it knows a leader, has applied all acknowledged writes, has its audit journal and
/// archive, and serves the cluster's feature level.
#[utoipa::path(get, path = "/readyz", operation_id = "get_readiness", tag = "node",
    responses((status = 200, body = String, content_type = "text/plain", description = "The node is ready to serve requests.")))]
pub(crate) async fn ready(State(app): State<Arc<App>>) -> Response {
    if app.draining.is_cancelled() {
        return ApiError::new(ErrorCode::ShuttingDown, "this node is shutting down; use another node")
            .into_response();
    }
    if let Some(reason) =
        app.consensus.exclusion().map(str::to_owned).or_else(|| app.consensus.bootstrap_hint())
    {
        return ApiError::new(ErrorCode::NoLeader, reason).into_response();
    }
    if !app.consensus.has_complete_journals() {
        let detail = "this node is fetching missing audit or archive records; retry or use another node";
        return ApiError::new(ErrorCode::NoLeader, detail).into_response();
    }
    match timeout(READINESS_TIMEOUT + app.consensus.round_trips(2), app.consensus.read_point()).await {
        Ok(Ok(_)) if app.cluster_incarnation().is_some() => {
            upgrade::require_served_level(&app).map_or_else(IntoResponse::into_response, |()| ok())
        }
        Ok(Ok(_)) => ApiError::refused(Refusal::NotReady).into_response(),
        Ok(Err(why)) => ApiError::from(why).into_response(),
        Err(_) => ApiError::new(
            ErrorCode::NoLeader,
            "this node is catching up or has no leader; retry or use another node",
        )
        .into_response(),
    }
}

fn ok() -> Response {
    with_body(StatusCode::OK, "text/plain; charset=utf-8", "ok\n")
}
