//! Blocking acquire requests and long polls for queued leases.
//!
//! A waiting request releases its request permit. Only its connection keeps its queue position: when the
//! connection closes, the node records in the log that the waiter has left.
use super::leases;
use crate::{
    clock,
    http::{
        extract::call::Call,
        grant_input::GrantInput,
        middleware::tenant_limit::TenantPermit,
        response::{ApiError, ApiResponse},
        signing,
    },
    raft::{GrantReport, OpenWait, Polling, Unavailable, WaitOutcome, WaiterHandle},
};
use ringfence_core::{Now, RequestKind, WaitingLease};
use ringfence_protocol::{
    ErrorCode, LeaseId, Problem,
    api::{Lease, LeaseState},
    problem::Applied,
};
use std::time::Duration;
use tokio::time::timeout;

/// Extra wait beyond `wait_ms`, because log time can pause during an election.
const ELECTION_MARGIN: Duration = Duration::from_millis(4500);

/// The result of waiting for a lease.
pub(crate) struct WaitResult {
    pub(crate) lease: Lease,
    pub(crate) index: u64,
}

/// Waits until a queued lease is granted or leaves the queue. `early` is the registration from before the proposal,
/// which may already hold the leader's report.
pub(crate) async fn for_grant(
    call: &Call,
    waiting: WaitingLease,
    index: u64,
    wait_ms: u64,
    early: Option<WaiterHandle>,
) -> Result<WaitResult, ApiError> {
    let lease = waiting.lease.id;
    let limit = Duration::from_millis(wait_ms) + ELECTION_MARGIN;
    let _place = acquire_permit(call).await?;
    let mut attachment = call.app.consensus.register_waiter(lease);
    let open = call.app.consensus.open_wait(vec![lease], Polling::Single);
    drop(early);
    call.start_waiting(limit);
    tokio::select! {
        // Both are cancel safe.
        biased;
        () = attachment.reported() => {}
        applied = call.app.consensus.wait_applied(index) => {
            // The lease is queued, even if this node has not applied the entry yet.
            applied.map_err(|_| Unavailable::Uncertain)?;
            if let Some(waited) = local_outcome(call, lease, waiting.log_ms).await? {
                return Ok(waited);
            }
        }
    }
    match wait_for_outcome(call, &mut attachment, open, limit).await {
        Some(WaitOutcome::Reported) => reported(call, &attachment, lease, waiting.log_ms).await,
        Some(WaitOutcome::Granted { log_ms }) => {
            granted(call, lease, waiting.log_ms, log_ms.saturating_sub(waiting.log_ms)).await
        }
        Some(WaitOutcome::Recheck) => {
            local_outcome(call, lease, waiting.log_ms).await?.ok_or_else(|| still_queued_error(lease))
        }
        Some(WaitOutcome::Lost) | None => Err(still_queued_error(lease)),
    }
}

/// Waits up to `wait_ms` for a queued lease to be granted or end, then returns its current state.
pub(crate) async fn follow(
    call: &Call,
    seen: &Lease,
    seen_ms: u64,
    wait_ms: u64,
) -> Result<WaitResult, ApiError> {
    let lease = seen.id;
    let _place = acquire_permit(call).await?;
    let mut attachment = call.app.consensus.register_waiter(lease);
    let open = call.app.consensus.open_wait(vec![lease], Polling::Single);
    let limit = Duration::from_millis(wait_ms);
    call.start_waiting(limit);
    // A read returns the lease's state even if the wait failed.
    match local_outcome(call, lease, seen_ms).await {
        Ok(Some(waited)) => return Ok(waited),
        Ok(None) => {}
        Err(error) => return ended_lease(call, lease, error),
    }
    let granted = match wait_for_outcome(call, &mut attachment, open, limit).await {
        Some(WaitOutcome::Reported) => reported(call, &attachment, lease, seen_ms).await.map(Some),
        Some(WaitOutcome::Granted { log_ms }) => {
            granted(call, lease, seen_ms, log_ms.saturating_sub(seen_ms)).await.map(Some)
        }
        Some(WaitOutcome::Recheck | WaitOutcome::Lost) | None => local_outcome(call, lease, seen_ms).await,
    };
    match granted {
        Ok(Some(waited)) => Ok(waited),
        Ok(None) => current_lease(call, lease),
        Err(error) => ended_lease(call, lease, error),
    }
}

/// Returns the state of a lease that has no grant. If only its renewal has failed, the client must ask again instead.
fn ended_lease(call: &Call, lease: LeaseId, error: ApiError) -> Result<WaitResult, ApiError> {
    let current = current_lease(call, lease)?;
    if current.lease.state == LeaseState::Held { Err(error) } else { Ok(current) }
}

/// Keeps a lease that has just been queued in its position until its client's first batched poll.
pub(super) fn expect_batched_poll(call: &Call, lease: LeaseId) {
    call.app.consensus.open_wait(vec![lease], Polling::Batched).note_responded();
}

pub(super) async fn acquire_permit(call: &Call) -> Result<TenantPermit, ApiError> {
    let tenant = call.tenant().await.map_err(|failure| failure.applied(Applied::Unknown))?;
    call.app.waiting.try_acquire(&tenant).ok_or_else(|| {
        let detail = format!(
            "too many waiting requests for this node or tenant (limit: {}, shared by all tenants); \
             retry on another node with the same idempotency key",
            call.app.limits.waiting
        );
        Problem::new(ErrorCode::Overloaded, detail).with_applied(Applied::Unknown).into()
    })
}

/// Waits for the outcome of a queued lease. Returns `None` on timeout or shutdown.
async fn wait_for_outcome(
    call: &Call,
    attachment: &mut WaiterHandle,
    mut open: OpenWait,
    limit: Duration,
) -> Option<WaitOutcome> {
    let settled = tokio::select! {
        // Cancel safe: the outcome remains readable.
        settled = timeout(limit, attachment.settled()) => settled.ok(),
        () = call.app.draining.cancelled() => None,
    };
    attachment.note_responded();
    open.note_responded();
    settled
}

/// Reads the outcome of a wait from the local state, or `None` if the lease is still queued. See [`granted`]
/// for `seen_ms`.
async fn local_outcome(call: &Call, lease: LeaseId, seen_ms: u64) -> Result<Option<WaitResult>, ApiError> {
    let (waits, refusal, index) =
        call.app.consensus.read(|state, index| (state.is_waiting(lease), state.wait_refusal(lease), index));
    match refusal {
        Some(refusal) => Err(call.refused(refusal).at(index)),
        None if waits => Ok(None),
        // The lease was granted without notifying this request, so no wait time can be attributed to it.
        None => granted(call, lease, seen_ms, 0).await.map(Some),
    }
}

/// Returns the lease with its grant if it is still held.
///
/// `seen_ms` is a log time known to have passed. The state's own time does not advance without writes, so it
/// could overstate the remaining TTL.
async fn granted(call: &Call, lease: LeaseId, seen_ms: u64, waited_ms: u64) -> Result<WaitResult, ApiError> {
    let wall = clock::wall();
    let (grantable, collects, index) = call.app.consensus.read(|state, index| {
        let now = Now { log_ms: state.log_ms().max(seen_ms), wall };
        let collects = if call.takes_early_grant {
            state.must_collect_first(lease)
        } else {
            state.is_uncollected(lease)
        };
        (GrantInput::read(state, lease, now), collects, index)
    });
    if collects {
        return Box::pin(collected(call, lease, waited_ms)).await;
    }

    let mut grantable =
        grantable.ok_or_else(|| ApiError::new(ErrorCode::NotFound, "lease not found").at(index))?;
    let granted = &mut grantable.granted;
    if granted.lease.state == LeaseState::Ended {
        let reason = granted.lease.reason.unwrap_or(ringfence_protocol::problem::EndReason::Expired);
        return Err(call.refused(ringfence_core::Refusal::LeaseEnded { lease, reason }).at(index));
    }
    granted.lease.waited_ms = waited_ms;
    Ok(WaitResult { lease: signing::with_grant(call, grantable)?, index })
}

/// Renews a lease that has only its short first deadline, so that its grant lasts for the whole TTL. That also tells the
/// cluster that the holder may write, and so needs its lock delay.
async fn collected(call: &Call, lease: LeaseId, waited_ms: u64) -> Result<WaitResult, ApiError> {
    let renewal = RequestKind::Renew { lease, progress: None };
    let renewal = call.write_without_key(renewal).await.map_err(ApiError::after_write)?;
    let (mut grantable, index, _) = leases::granted_of(renewal)?;
    grantable.granted.lease.waited_ms = waited_ms;
    Ok(WaitResult { lease: signing::with_grant(call, grantable)?, index })
}

/// Like [`granted`], from the leader's report.
async fn reported(
    call: &Call,
    attachment: &WaiterHandle,
    lease: LeaseId,
    seen_ms: u64,
) -> Result<WaitResult, ApiError> {
    let GrantReport { mut granted, index, log_ms } =
        *attachment.report().ok_or_else(|| still_queued_error(lease))?;
    let waited_ms = log_ms.saturating_sub(seen_ms);

    // Only the state shows whether a short deadline is that of an uncollected lease.
    if granted.lease.expires_in_ms < granted.lease.ttl_ms && !call.takes_early_grant {
        call.app.consensus.wait_applied(index).await.map_err(|_| Unavailable::Uncertain)?;
        return Box::pin(self::granted(call, lease, seen_ms, waited_ms)).await;
    }

    granted.lease.waited_ms = waited_ms;
    granted.lease.expires_in_ms = granted.lease.expires_in_ms.saturating_sub(seen_ms.saturating_sub(log_ms));
    Ok(WaitResult { lease: signing::with_grant(call, GrantInput::new(granted))?, index })
}

fn current_lease(call: &Call, lease: LeaseId) -> Result<WaitResult, ApiError> {
    let wall = clock::wall();
    call.app.consensus.read(|state, index| {
        let view = state.view(lease, Now { log_ms: state.log_ms(), wall });
        let missing = || ApiError::new(ErrorCode::NotFound, "lease not found").at(index);
        view.map(|lease| WaitResult { lease, index }).ok_or_else(missing)
    })
}

fn still_queued_error(lease: LeaseId) -> ApiError {
    let detail = format!(
        "lease {lease} may still be queued; retry with the same idempotency key within the \
             cluster's grace period"
    );
    Problem::new(ErrorCode::OutcomeUncertain, detail).with_applied(Applied::Unknown).into()
}

impl WaitResult {
    /// Builds the `201` response to an acquire request.
    pub(crate) fn created(self, replayed: Option<bool>) -> ApiResponse<Lease> {
        let location = format!("/v1/leases/{}", self.lease.id);
        ApiResponse::ok(self.lease, self.index).created_at(location).replayed(replayed)
    }
}
