//! `/v1/revocations`: prompt notice for lease holders.
//!
//! Every holder subscribes, so this stream has its own concurrency limit and wakes only for revocations.
use super::{
    StreamRequest,
    filter::json,
    sender::EventSender,
    subscriber::{authorize, keep_alive_interval},
};
use crate::http::{app::App, extract::call::Call, response::ApiError};
use axum::response::Response;
use ringfence_core::{Actor, Permission};
use ringfence_protocol::{ErrorCode, Tenant, api::Revocation, sse};

/// Follow the leases that are revoked, taken by break-glass or ended with their run.
///
/// Server-sent events, starting with the most recent revocations. Delivery is best effort: a holder that misses one
/// finds out at its next renewal.
#[utoipa::path(get, path = "/v1/revocations", operation_id = "follow_revocations", tag = "leases",
    responses((status = 200, body = Vec<Revocation>, content_type = "text/event-stream",
        description = "One list per message, and an empty list every 15 s.")))]
pub(crate) async fn follow(call: Call, opening: StreamRequest) -> Result<Response, ApiError> {
    let (index, tenant) = (call.app.read_barrier().await?.index, call.tenant().await?);
    let permit = call.app.holders.try_acquire(&tenant).ok_or_else(|| {
        ApiError::new(
            ErrorCode::Overloaded,
            "this node has reached its limit of revocation streams; use another node",
        )
    })?;
    let (outlet, response) = opening.open(&call.app, index);
    let (app, actor) = (call.app.clone(), call.actor());
    opening.link.spawn("revocations", async move {
        tokio::select! {
            () = app.draining.cancelled() => {}
            () = app.quorum.lost() => {}
            () = outlet.disconnected() => {}
            () = send_all(&app, actor, &tenant, &outlet) => {}
        }
        outlet.close().await;
        drop(permit);
    });
    Ok(response)
}

async fn send_all(app: &App, actor: Actor, tenant: &Tenant, outlet: &EventSender) {
    let mut subscription = app.consensus.revocations().subscribe();
    let mut keep_alive = keep_alive_interval();
    // The credential is checked after sending, so that a revoked run still receives the end of its own leases.
    loop {
        let revocations = tokio::select! {
            revocations = subscription.next(tenant) => revocations,
            _ = keep_alive.tick() => Vec::new(),
        };
        if outlet.send(sse::write(None, &json(&revocations))).await.is_err()
            || authorize(app, &actor, Permission::ReadTenant).is_err()
        {
            return;
        }
    }
}
