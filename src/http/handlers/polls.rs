//! The handler of `POST /v1/leases/poll`, with which one request waits for many queued leases.
use super::waiting;
use crate::{
    http::{
        extract::{
            body::Json,
            call::{Call, Consistency},
        },
        grant_input::GrantInput,
        response::{
            ApiError, explained,
            large::{EncodedResponse, MAX_PAGE_BYTES},
        },
        signing,
    },
    raft::{Polling, Unavailable, WaitOutcome, WaiterHandle},
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use ringfence_core::{GrantedLease, State, Subject, WaitStatus, limits};
use ringfence_protocol::{
    LeaseId, Problem,
    api::{
        Lease, LeaseState, MAX_DESCRIBED_LEASES, MAX_POLLED_LEASES, PollLeases, PolledLease, PolledLeases,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// Time after which a poll confirms that its node is in contact with the leader. An outcome before that shows it too.
const CONFIRM_AFTER: Duration = Duration::from_millis(250);
/// Maximum number of grants in one response, which limits its size and the time spent signing.
const MAX_EARLY_GRANTS: usize = 32;

/// The polled leases, as the poll has found them.
struct Found {
    waiting: Vec<LeaseId>,
    /// The leases whose grant the response can have.
    grantable: BTreeSet<LeaseId>,
    /// Whether the leader has confirmed the state that was read.
    is_confirmed: bool,
}

/// Poll waiting leases.
///
/// The request keeps the leases in the queue, and returns once any of them is granted or has left it, or after
/// `wait_ms`. A run can poll its own leases, and an orchestrator those of the runs it created. An orchestrator or a
/// worker can also poll the reservations of the jobs that are meant for it.
///
/// Queue each lease with `Prefer: batch-poll`, and poll again at once after each response or failure. Renew a lease as
/// soon as it is `held`. With `Prefer: early-grant`, its result can have it in `granted`, so that you can start before
/// that renewal. A response has one result for a repeated ID, and leaves the results beyond 4 MiB to the next poll.
#[utoipa::path(post, path = "/v1/leases/poll", operation_id = "poll_leases", tag = "leases", request_body = PollLeases,
    responses((status = 200, body = PolledLeases, description = "The leases that no longer wait.")))]
pub(crate) async fn poll(call: Call, Json(body): Json<PollLeases>) -> Result<EncodedResponse, ApiError> {
    check(&body)?;
    let PollLeases { mut leases, wait_ms, describe, .. } = body;
    let mut seen = BTreeSet::new();
    leases.retain(|lease| seen.insert(*lease));

    let _permit = waiting::acquire_permit(&call).await?;
    let wait = Duration::from_millis(wait_ms);
    let found = find(&call, &leases, wait > CONFIRM_AFTER && !describe).await?;

    let limit = if found.waiting.len() == leases.len() { wait } else { Duration::ZERO };
    let reported = wait_for_any(&call, &found, limit).await?;
    let mut grants = early_grants(&call, &found.grantable, reported).await?;

    // This state is at least as new as the first read, and a grant or an end in it is final.
    let read = call.read(Consistency::Stale, |state, subject, _| {
        let lists_blockers = describe || leases.iter().any(|lease| state.has_failed_wait(*lease));
        Ok((!lists_blockers).then(|| encode_results(state, subject, &leases, false, &mut grants)))
    });
    if let (Some(json), index) = read.await? {
        return EncodedResponse::of_read((json, index));
    }
    let read = call.read_offloaded(Consistency::Stale, move |state, subject, _| {
        Ok(encode_results(state, subject, &leases, describe, &mut grants))
    });
    EncodedResponse::of_read(read.await?)
}

/// Reads the leases. If all of them still wait on this node and `may_lag`, that takes no round of confirmation, because
/// the node then waits for their outcomes anyway.
async fn find(call: &Call, leases: &[LeaseId], may_lag: bool) -> Result<Found, ApiError> {
    let read = |consistency: Consistency| {
        call.read(consistency, move |state, subject, _| {
            let is_waiting = |lease: &LeaseId| {
                state.is_waiting(*lease) && state.wait_status(subject, *lease) == WaitStatus::Waiting
            };
            let is_grantable =
                |lease: &LeaseId| call.takes_early_grant && state.may_poll_grant(subject, *lease);
            Ok(Found {
                waiting: leases.iter().copied().filter(is_waiting).collect(),
                grantable: leases.iter().copied().filter(is_grantable).collect(),
                is_confirmed: consistency == Consistency::Linearizable,
            })
        })
    };

    if may_lag
        && let Ok((found, _)) = read(Consistency::Stale).await
        && found.waiting.len() == leases.len()
    {
        return Ok(found);
    }
    Ok(read(Consistency::Linearizable).await?.0)
}

/// Signs the grants of the leases that are held, or that the leader has reported as held.
async fn early_grants(
    call: &Call,
    grantable: &BTreeSet<LeaseId>,
    mut reported: BTreeMap<LeaseId, GrantedLease>,
) -> Result<BTreeMap<LeaseId, Lease>, ApiError> {
    let read = call.read(Consistency::Stale, |state, _, now| {
        let held = grantable.iter().filter_map(|lease| {
            if state.is_waiting(*lease) {
                return reported.remove(lease);
            }
            let granted = state.granted(*lease, now)?;
            (granted.lease.state == LeaseState::Held && !state.must_collect_first(*lease)).then_some(granted)
        });
        Ok(held.take(MAX_EARLY_GRANTS).collect::<Vec<_>>())
    });
    let (held, _) = read.await?;

    let sign = |granted: GrantedLease| {
        signing::with_grant(call, GrantInput::since_granted(granted)).map(|lease| (lease.id, lease))
    };
    held.into_iter().map(sign).collect()
}

/// Serializes the results. Once the errors fill a page, it skips further failed waits, but never a granted lease.
fn encode_results(
    state: &State,
    subject: &Subject,
    leases: &[LeaseId],
    describes: bool,
    grants: &mut BTreeMap<LeaseId, Lease>,
) -> serde_json::Result<Vec<u8>> {
    let (mut polled, mut error_bytes) = (PolledLeases::default(), 0);
    for &lease in leases {
        if error_bytes >= MAX_PAGE_BYTES && state.has_failed_wait(lease) {
            continue;
        }
        let granted = grants.remove(&lease).map(granted_result);
        let Some(result) = granted.or_else(|| result(state, subject, lease, describes)) else { continue };
        if let Some(error) = &result.error {
            error_bytes += serde_json::to_vec(error)?.len();
        }
        polled.results.push(result);
    }
    serde_json::to_vec(&polled)
}

fn check(body: &PollLeases) -> Result<(), ApiError> {
    let (count, max) =
        (body.leases.len(), if body.describe { MAX_DESCRIBED_LEASES } else { MAX_POLLED_LEASES });
    if !(1..=max).contains(&count) {
        let detail =
            format!("found {count} leases; expected 1 to {max}, so poll any others in a further request");
        return Err(Problem::invalid_field("leases", detail).into());
    }
    if body.wait_ms > limits::MAX_POLL_MS {
        let detail =
            format!("a poll waits for at most {} ms; poll again to wait longer", limits::MAX_POLL_MS);
        return Err(Problem::invalid_field("wait_ms", detail).into());
    }
    Ok(())
}

/// Keeps waiters in the queue until one of them leaves it, the limit passes or the node drains. Returns the leases that
/// the leader has reported as held.
async fn wait_for_any(
    call: &Call,
    found: &Found,
    limit: Duration,
) -> Result<BTreeMap<LeaseId, GrantedLease>, ApiError> {
    let (consensus, leases) = (&call.app.consensus, &found.waiting);
    let mut open = consensus.open_wait(leases.clone(), Polling::Batched);
    let mut handles: Vec<_> = leases.iter().map(|lease| consensus.register_waiter(*lease)).collect();
    call.start_waiting(limit);

    // A lease can have left the queue before it was registered.
    let all_wait = consensus.read(|state, _| leases.iter().all(|lease| state.is_waiting(*lease)));
    let mut outcome = Ok(None);
    if all_wait && !limit.is_zero() {
        let mut outcomes = FuturesUnordered::new();
        for (handle, lease) in handles.iter_mut().zip(leases) {
            outcomes.push(outcome_of(handle, found.grantable.contains(lease)));
        }
        tokio::select! {
            // All are cancel safe.
            first = timeout(limit, outcomes.next()) => outcome = Ok(first.ok().flatten()),
            error = lost_contact(call), if !found.is_confirmed => outcome = Err(error),
            () = call.app.draining.cancelled() => {}
        }
    }
    handles.iter_mut().for_each(WaiterHandle::note_responded);
    open.note_responded();

    if outcome? == Some(WaitOutcome::Lost) {
        return Err(Unavailable::NoLeader.into());
    }
    let reports = handles.iter().filter_map(WaiterHandle::report);
    Ok(reports.map(|report| (report.granted.lease.id, report.granted)).collect())
}

/// A result without a grant comes from this node's state, so the leader's report does not help it.
async fn outcome_of(handle: &mut WaiterHandle, is_grantable: bool) -> WaitOutcome {
    if is_grantable { handle.settled().await } else { handle.applied().await }
}

/// Returns only if the leader does not confirm a read, so that the client moves to another node in time.
async fn lost_contact(call: &Call) -> ApiError {
    sleep(CONFIRM_AFTER).await;
    match Box::pin(call.read(Consistency::Linearizable, |_, _, _| Ok(()))).await {
        Ok(_) => pending().await,
        Err(error) => error,
    }
}

fn granted_result(lease: Lease) -> PolledLease {
    let mut result = PolledLease::new(lease.id, LeaseState::Held);
    result.granted = Some(Box::new(lease));
    result
}

fn result(state: &State, subject: &Subject, lease: LeaseId, describes: bool) -> Option<PolledLease> {
    match state.wait_status(subject, lease) {
        WaitStatus::Waiting if !describes => None,
        WaitStatus::Waiting => {
            let mut result = PolledLease::new(lease, LeaseState::Waiting);
            (result.queue_position, result.blocker) =
                (Some(state.queue_position(lease)), state.first_blocker(lease));
            result.is_extended = state.is_wait_extended(lease);
            Some(result)
        }
        WaitStatus::Held => Some(PolledLease::new(lease, LeaseState::Held)),
        WaitStatus::Failed(refusal) => {
            let mut result = PolledLease::new(lease, LeaseState::Ended);
            result.error = Some(explained(state, refusal));
            Some(result)
        }
    }
}
