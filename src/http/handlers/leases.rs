//! Handlers for `/v1/leases`: acquiring, reading, releasing, revoking and canceling leases.
use super::waiting::{self, WaitResult};
use crate::{
    http::{
        extract::{
            body::Json,
            call::{Call, Consistency, WriteOutcome},
            path,
        },
        grant_input::GrantInput,
        response::{
            ApiError, ApiResponse,
            large::{EncodedResponse, write_page},
        },
        signing,
    },
    ids,
    raft::WaiterHandle,
};
use ringfence_core::{BreakGlassRequest, LeaseAttributes, LeaseFilter, Reply, RequestKind, Terms};
use ringfence_protocol::{
    LeaseId, Problem, RunId,
    api::{AcquireLease, CancelLease, CancelledLease, Lease, LeaseState, Page, RevokeLease},
    idempotency::IdempotencyKey,
};

/// Default lease TTL: 10 s.
pub(super) const DEFAULT_TTL_MS: u64 = 10_000;

/// Acquire a lease.
///
/// The write set is acquired atomically, and the response includes a signed grant to send to targets. If
/// another lease conflicts, the request waits in the queue for up to `wait_ms`, or fails with a list of the
/// conflicting holders. With `Prefer: respond-async`, a queued request returns immediately. Poll the lease
/// with `GET /v1/leases/{lease}?wait_ms=…`. `Prefer: batch-poll` does the same for `POST /v1/leases/poll`, which
/// suits many or long waits.
///
/// With `Prefer: early-grant`, a lease from the queue comes one round of replication sooner, but its `expires_in_ms` is
/// at most 10,000 until you renew it.
#[utoipa::path(post, path = "/v1/leases", operation_id = "acquire_lease", tag = "leases", request_body = AcquireLease,
    responses((status = 201, body = Lease, description = "The lease was granted with a new fencing token."),
    (status = 202, body = Lease, description = "The lease is waiting in the queue.")))]
pub(crate) async fn acquire(
    mut call: Call,
    Json(body): Json<AcquireLease>,
) -> Result<ApiResponse<Lease>, ApiError> {
    call.wants_grant = body.grant;
    let wait_ms = body.wait_ms.unwrap_or(0);
    let id = LeaseId::from_bits(ids::ulid_bits());
    // Attach before proposing, so that a client that disconnects during the proposal also leaves the queue.
    let mut attachment = (wait_ms > 0).then(|| call.app.consensus.register_waiter(id));
    let operation = RequestKind::Acquire {
        id,
        run: body.run,
        attributes: LeaseAttributes::of(&body),
        write_set: body.write_set,
        terms: Terms {
            ttl_ms: body.ttl_ms.unwrap_or(DEFAULT_TTL_MS),
            wait_ms,
            max_hold_ms: body.max_hold_ms,
            stall_ms: body.stall_ms,
            lock_delay_ms: body.lock_delay_ms.unwrap_or(0),
        },
        break_glass: body.break_glass.map(|emergency| BreakGlassRequest {
            reason: emergency.reason,
            new_run: RunId::from_bits(ids::ulid_bits()),
        }),
    };
    let written = call.write(operation).await;
    attachment.iter_mut().for_each(WaiterHandle::note_responded);
    let WriteOutcome { reply, index, replayed } = written?;

    if let Reply::Lease(granted) = reply {
        let lease = signing::with_grant(&call, GrantInput::new(*granted))?;
        return Ok(WaitResult { lease, index }.created(replayed));
    }

    // The request is in the queue. Either the client polls for its grant, or this response waits for it.
    let Reply::Waiting(waiting) = reply else { return Err(ApiError::unexpected(&reply)) };
    if call.prefers_async() || call.polls_in_batches {
        if call.polls_in_batches {
            waiting::expect_batched_poll(&call, waiting.lease.id);
        }
        let location = format!("/v1/leases/{}", waiting.lease.id);
        return Ok(ApiResponse::ok(waiting.lease, index).pending_at(location).replayed(replayed));
    }
    Ok(Box::pin(waiting::for_grant(&call, *waiting, index, wait_ms, attachment)).await?.created(replayed))
}

/// List the tenant's leases, oldest first.
#[utoipa::path(get, path = "/v1/leases", operation_id = "list_leases", tag = "leases", params(
    ("run" = Option<RunId>, Query, description = "Filter by run ID."),
    ("scope" = Option<ringfence_protocol::Scope>, Query, description = "Return only leases that overlap this scope."),
    ("state" = Option<LeaseState>, Query, description = "Filter by state."),
    ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000, description = "Maximum number of items to return. Default: 100."),
    ("cursor" = Option<String>, Query, description = "The `next_cursor` value from the previous page."),
    ("consistency" = Option<String>, Query, description = "Set to `stale` to read this node's local state without contacting the leader. Default: \
         linearizable.")),
    responses((status = 200, body = Page<Lease>, description = "A page of results.")))]
pub(crate) async fn list(call: Call) -> Result<EncodedResponse, ApiError> {
    let parameters = call.parameters()?;
    let filter = LeaseFilter {
        run: parameters.get("run")?,
        scope: parameters.scope("scope")?,
        state: parameters.get("state")?,
    };
    let page = parameters.page::<LeaseId>()?;
    let read = call.read_offloaded(parameters.consistency()?, move |state, subject, now| {
        let found = state.read_leases(subject, &filter, page.after, now)?;
        Ok(write_page(&page, found, |lease| lease.id))
    });
    EncodedResponse::of_read(read.await?)
}

/// Get a lease.
///
/// An ended lease and its `reason` normally remain readable for 10 minutes.
///
/// `grant` is `null` unless the caller polls its own lease with `wait_ms` and the lease is granted before or
/// during the poll. A waiting lease stays in the queue as long as its run, or the run's creator, polls it at
/// least once per cluster grace period. Reads with `consistency=stale` do not count.
#[utoipa::path(get, path = "/v1/leases/{lease}", operation_id = "get_lease", tag = "leases", params(
    ("lease" = LeaseId, Path, description = "Lease ID."),
    ("wait_ms" = Option<u64>, Query, maximum = 300_000,
        description = "Maximum time to wait for a queued lease to be granted or end, in milliseconds. Default: 0."),
    ("consistency" = Option<String>, Query,
        description = "Set to `stale` to read this node's local state without contacting the leader. Ignored if \
             `wait_ms` is positive, because the response may include a grant. Default: linearizable.")),
    responses((status = 200, body = Lease, description = "The lease.")))]
pub(crate) async fn show(
    call: Call,
    path::Id(lease): path::Id<LeaseId>,
) -> Result<ApiResponse<Lease>, ApiError> {
    let parameters = call.parameters()?;
    let wait_ms = parameters.wait_ms()?;
    // A long poll may return a grant, and a partitioned node must not sign one for a lease that has ended.
    let consistency = if wait_ms == 0 { parameters.consistency()? } else { Consistency::Linearizable };
    let read = call.read(consistency, |state, subject, now| {
        let view = state.read_lease(subject, lease, now)?;
        Ok((view, state.owns_lease(subject, lease), now.log_ms))
    });
    let ((view, is_own, log_ms), index) = read.await?;
    if !is_own {
        return Ok(ApiResponse::ok(view, index));
    }
    if wait_ms == 0 {
        // Stale reads must work without a quorum, so they do not write to the log.
        if view.state == LeaseState::Waiting && consistency == Consistency::Linearizable {
            call.app.consensus.keep_waiters_alive(vec![lease]).await?;
        }
        return Ok(ApiResponse::ok(view, index));
    }
    let WaitResult { lease, index } = waiting::follow(&call, &view, log_ms, wait_ms).await?;
    Ok(ApiResponse::ok(lease, index))
}

/// Release a lease.
///
/// This is the only clean way to end a lease. The request is idempotent and never affects a later lease on
/// the same scopes.
#[utoipa::path(delete, path = "/v1/leases/{lease}", operation_id = "release_lease", tag = "leases",
    params(("lease" = LeaseId, Path, description = "Lease ID.")),
    responses((status = 200, body = Lease, description = "The lease, with its final state and end reason.")))]
pub(crate) async fn release(
    call: Call,
    path::Id(lease): path::Id<LeaseId>,
) -> Result<ApiResponse<Lease>, ApiError> {
    let (grantable, index, _) = granted_of(call.write(RequestKind::Release { lease }).await?)?;
    Ok(ApiResponse::ok(grantable.into_lease(), index))
}

/// Revoke a lease.
///
/// The fencing token must match the lease. A lease that has already ended is unchanged.
#[utoipa::path(post, path = "/v1/leases/{lease}/revoke", operation_id = "revoke_lease", tag = "leases",
    params(("lease" = LeaseId, Path, description = "Lease ID.")), request_body = RevokeLease,
    responses((status = 200, body = Lease, description = "The lease, with its end reason.")))]
pub(crate) async fn revoke(
    call: Call,
    path::Id(lease): path::Id<LeaseId>,
    Json(body): Json<RevokeLease>,
) -> Result<ApiResponse<Lease>, ApiError> {
    let operation = RequestKind::RevokeLease { lease, fence: body.fence, reason: body.reason };
    let (grantable, index, _) = granted_of(call.write(operation).await?)?;
    Ok(ApiResponse::ok(grantable.into_lease(), index))
}

/// Cancel an acquire request by its idempotency key.
///
/// A queued lease leaves the queue, a granted lease is released, and a request that has not arrived yet will
/// be rejected.
#[utoipa::path(post, path = "/v1/leases/cancel", operation_id = "cancel_lease", tag = "leases",
    request_body = CancelLease,
    responses((status = 200, body = CancelledLease, description = "The outcome of the cancellation.")))]
pub(crate) async fn cancel(
    call: Call,
    Json(body): Json<CancelLease>,
) -> Result<ApiResponse<CancelledLease>, ApiError> {
    let key = IdempotencyKey::from_text(&body.key)
        .map_err(|error| Problem::invalid_field("key", error.to_string()))?;
    let operation = RequestKind::Cancel { run: body.run, key: key.as_str().to_owned() };
    let written = call.write(operation).await?;
    let Reply::Cancelled(outcome, lease) = written.reply else {
        return Err(ApiError::unexpected(&written.reply));
    };
    Ok(ApiResponse::ok(CancelledLease { outcome, lease }, written.index))
}

pub(crate) fn granted_of(written: WriteOutcome) -> Result<(GrantInput, u64, Option<bool>), ApiError> {
    let WriteOutcome { reply, index, replayed } = written;
    let Reply::Lease(granted) = reply else { return Err(ApiError::unexpected(&reply)) };
    Ok((GrantInput::new(*granted), index, replayed))
}
