//! The calls that a gateway makes in transparent mode.
use super::{add_grant, prepare_claim, redact_reused, run_of, write as propose};
use crate::{
    http::{
        extract::{
            body::Json,
            call::{Call, Consistency},
        },
        handlers::waiting::acquire_permit,
        response::{ApiError, ApiResponse},
    },
    ids,
};
use ringfence_core::{Actor, GatewayRequest, Refusal, WriteIds, limits};
use ringfence_protocol::{
    ApprovalId, LeaseId, OperationId, RunId,
    gateway::{
        ForRun, GatewayCommits, GatewayDeliveries, GatewayLock, GatewayObservations, GatewaySession,
        GatewayStatus, GatewayWait, GatewayWrite, WriteWait,
    },
    refusal::Violation,
};
use std::time::Duration;
use tokio::time::timeout;

/// The states of objects must not make a batch too large that fits the ordinary limit without them.
const MAX_CHECKED_BYTES: usize = 1 << 20;

/// Claim a write on behalf of a run, take its lease and start an attempt, or queue it.
#[utoipa::path(post, path = "/v1/gateway/write", operation_id = "gateway_write", tag = "gateway",
    request_body = ForRun<GatewayWrite>,
    responses((status = 200, body = GatewayStatus, description = "The current state.")))]
pub(crate) async fn write(
    call: Call,
    Json(body): Json<ForRun<GatewayWrite>, MAX_CHECKED_BYTES>,
) -> Result<ApiResponse<GatewayStatus>, ApiError> {
    let mut write = Box::new(body.request);

    // The write of a command that has ended must still leave the queue.
    let is_withdrawn = write.withdrawal.is_some() && write.operation.is_some();
    let issued =
        || crate::http::middleware::auth::issued_run(&call.app, &body.credential, call.cluster_incarnation());
    let run = match is_withdrawn.then(issued).flatten() {
        Some(run) => run,
        None => run_of(&call, &body.credential).await?,
    };
    let is_preview = write.review == Some(ringfence_protocol::gateway::ReviewDepth::Preview);
    if is_preview {
        // The offer of an allowance depends on the rule that holds the write.
        let tenant = call.tenant().await?;
        write.claim.reach.follows_conflict =
            call.app.consensus.read(|state, _| state.follows_conflict((&tenant, run), &write));
    }
    let ids = WriteIds {
        fingerprint: prepare_claim(&call, run, &mut write.claim, is_preview).await?,
        operation: OperationId::from_bits(ids::ulid_bits()),
        approval: ApprovalId::from_bits(ids::ulid_bits()),
        lease: LeaseId::from_bits(ids::ulid_bits()),
    };
    let needs_grant = write.needs_grant;
    let mut response = propose(&call, GatewayRequest::Write(run, write, ids)).await?;
    response.body.run = Some(run);
    if response.body.fence.is_none() {
        redact_reused(&call, run, &mut response.body).await?;
    } else if needs_grant {
        add_grant(&call, &mut response.body).await?;
    }
    Ok(response)
}

/// Keep the queue position of a blocked write, and wait until it can make progress.
#[utoipa::path(post, path = "/v1/gateway/wait", operation_id = "gateway_wait", tag = "gateway",
    request_body = ForRun<GatewayWait>,
    responses((status = 200, body = GatewayStatus, description = "`wait` is set if the write is still blocked.")))]
pub(crate) async fn wait(
    call: Call,
    Json(body): Json<ForRun<GatewayWait>>,
) -> Result<ApiResponse<GatewayStatus>, ApiError> {
    let (run, request) = (run_of(&call, &body.credential).await?, body.request);
    let read = call.read(Consistency::Linearizable, |state, gateway, now| {
        let subject = state.subject(&Actor::Run(run))?;
        if subject.tenant != gateway.tenant {
            return Err(Refusal::Forbidden(Violation::OtherTenant.into()));
        }
        Ok(GatewayStatus {
            wait: state.write_wait(run, &request, now.log_ms),
            run: Some(run),
            allow: state.allow_list(&subject).filter(|_| request.operation.is_none()).map(<[_]>::to_vec),
            checks_objects: true,
            has_finer_kinds: true,
            tracks_positions: true,
            ..GatewayStatus::default()
        })
    });
    let (mut status, index) = read.await.map_err(ApiError::of_run)?;
    if let Some(blocked) = status.wait {
        status.wait = until_ready(&call, run, &request, blocked).await?;
    }
    Ok(ApiResponse::ok(status, index))
}

async fn until_ready(
    call: &Call,
    run: RunId,
    request: &GatewayWait,
    blocked: WriteWait,
) -> Result<Option<WriteWait>, ApiError> {
    let (_permit, consensus) = (acquire_permit(call).await?, &call.app.consensus);
    let limit = Duration::from_millis(request.wait_ms.min(limits::MAX_POLL_MS));
    call.start_waiting(limit);
    // The keepalives also advance log time, which a request without a ticket waits for.
    let ticket = blocked.ticket.unwrap_or_else(|| LeaseId::from_bits(ids::ulid_bits()));
    let mut waiter = consensus.register_waiter(ticket);
    let check = || consensus.read(|state, index| (state.write_wait(run, request, state.log_ms()), index));
    let ready = async {
        // A long lease queue would otherwise wake all its writes for each log entry.
        if consensus.read(|state, _| state.is_waiting(ticket)) {
            waiter.settled().await;
        }
        while let (Some(_), index) = check()
            && consensus.wait_applied(index + 1).await.is_ok()
        {}
    };
    call.app.draining.run_until_cancelled(timeout(limit, ready)).await;
    waiter.note_responded();
    Ok(check().0)
}

/// Record that responses have reached their clients, or have not.
#[utoipa::path(post, path = "/v1/gateway/deliveries", operation_id = "gateway_deliveries", tag = "gateway",
    request_body = GatewayDeliveries,
    responses((status = 200, body = GatewayStatus, description = "The deliveries were recorded.")))]
pub(crate) async fn deliveries(
    call: Call,
    Json(body): Json<GatewayDeliveries>,
) -> Result<ApiResponse<GatewayStatus>, ApiError> {
    propose(&call, GatewayRequest::Deliver(body)).await
}

/// Record the states of objects that a response shows a run.
#[utoipa::path(post, path = "/v1/gateway/observations", operation_id = "gateway_observations", tag = "gateway",
    request_body = GatewayObservations,
    responses((status = 200, body = GatewayStatus, description = "The observations were recorded.")))]
pub(crate) async fn observations(
    call: Call,
    Json(body): Json<GatewayObservations, MAX_CHECKED_BYTES>,
) -> Result<ApiResponse<GatewayStatus>, ApiError> {
    propose(&call, GatewayRequest::Observe(body)).await
}

/// Record that a run has taken or released a Terraform lock, or take one again that has expired.
#[utoipa::path(post, path = "/v1/gateway/lock", operation_id = "gateway_lock", tag = "gateway", request_body = ForRun<GatewayLock>,
    responses((status = 200, body = GatewayStatus, description = "The change was made.")))]
pub(crate) async fn lock(
    call: Call,
    Json(body): Json<ForRun<GatewayLock>>,
) -> Result<ApiResponse<GatewayStatus>, ApiError> {
    let run = run_of(&call, &body.credential).await?;
    propose(&call, GatewayRequest::Lock(run, body.request, LeaseId::from_bits(ids::ulid_bits()))).await
}

/// Read or replace a run's session with an MCP server.
#[utoipa::path(post, path = "/v1/gateway/session", operation_id = "gateway_session", tag = "gateway", request_body = ForRun<GatewaySession>,
    responses((status = 200, body = GatewayStatus, description = "`session` is the current one.")))]
pub(crate) async fn session(
    call: Call,
    Json(body): Json<ForRun<GatewaySession>>,
) -> Result<ApiResponse<GatewayStatus>, ApiError> {
    let (run, request) = (run_of(&call, &body.credential).await?, body.request);
    if request.old != request.new {
        propose(&call, GatewayRequest::Session(run, request.clone())).await?;
    }
    let read = call.read(Consistency::Linearizable, |state, gateway, _| {
        if state.subject(&Actor::Run(run))?.tenant != gateway.tenant {
            return Err(Refusal::Forbidden(Violation::OtherTenant.into()));
        }
        Ok(state.upstream_session(run, &request.upstream).cloned())
    });
    let (session, index) = read.await.map_err(ApiError::of_run)?;
    Ok(ApiResponse::ok(GatewayStatus { session, ..GatewayStatus::default() }, index))
}

/// Find out which commits a run's agent was the first to push.
#[utoipa::path(post, path = "/v1/gateway/commits", operation_id = "gateway_commits", tag = "gateway",
    request_body = ForRun<GatewayCommits>,
    responses((status = 200, body = GatewayStatus, description = "`own_commits` lists them.")))]
pub(crate) async fn commits(
    call: Call,
    Json(body): Json<ForRun<GatewayCommits>>,
) -> Result<ApiResponse<GatewayStatus>, ApiError> {
    let run = run_of(&call, &body.credential).await?;
    let read = call.read(Consistency::Linearizable, |state, gateway, _| {
        if state.subject(&Actor::Run(run))?.tenant != gateway.tenant {
            return Err(Refusal::Forbidden(Violation::OtherTenant.into()));
        }
        Ok(state.own_commits(run, &body.request.commits))
    });
    let (own_commits, index) = read.await.map_err(ApiError::of_run)?;
    Ok(ApiResponse::ok(GatewayStatus { own_commits, ..GatewayStatus::default() }, index))
}
