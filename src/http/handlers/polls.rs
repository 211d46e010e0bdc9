//! The handler of `POST /v1/leases/poll`, with which one request waits for many queued leases.
use super::waiting;
use crate::{
    http::{
        extract::{
            body::Json,
            call::{Call, Consistency},
        },
        response::{
            ApiError, explained,
            large::{EncodedResponse, MAX_PAGE_BYTES},
        },
    },
    raft::{Polling, Unavailable, WaitOutcome, WaiterHandle},
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use ringfence_core::{State, Subject, WaitStatus, limits};
use ringfence_protocol::{
    LeaseId, Problem,
    api::{LeaseState, MAX_DESCRIBED_LEASES, MAX_POLLED_LEASES, PollLeases, PolledLease, PolledLeases},
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::timeout;

/// Poll waiting leases.
///
/// The request keeps the leases in the queue, and returns once any of them is granted or has left it, or after
/// `wait_ms`. A run can poll its own leases, and an orchestrator those of the runs it created. An orchestrator or a
/// worker can also poll the reservations of the jobs that are meant for it.
///
/// Queue each lease with `Prefer: batch-poll`, and poll again at once after each response or failure. Renew a lease as
/// soon as it is `held`. A response has one result for a repeated ID, and leaves the results beyond 4 MiB to the next poll.
#[utoipa::path(post, path = "/v1/leases/poll", operation_id = "poll_leases", tag = "leases", request_body = PollLeases,
    responses((status = 200, body = PolledLeases, description = "The leases that no longer wait.")))]
pub(crate) async fn poll(call: Call, Json(body): Json<PollLeases>) -> Result<EncodedResponse, ApiError> {
    check(&body)?;
    let PollLeases { mut leases, wait_ms, describe, .. } = body;
    let mut seen = BTreeSet::new();
    leases.retain(|lease| seen.insert(*lease));

    let _permit = waiting::acquire_permit(&call).await?;
    let read = call.read(Consistency::Linearizable, |state, subject, _| {
        let is_waiting = |lease: &LeaseId| {
            state.is_waiting(*lease) && state.wait_status(subject, *lease) == WaitStatus::Waiting
        };
        Ok(leases.iter().copied().filter(is_waiting).collect::<Vec<_>>())
    });
    let (waiting, _) = read.await?;

    let limit = Duration::from_millis(if waiting.len() == leases.len() { wait_ms } else { 0 });
    wait_for_any(&call, waiting, limit).await?;

    // This state is at least as new as the first read, and a grant or an end in it is final.
    let read = call.read(Consistency::Stale, |state, subject, _| {
        let lists_blockers = describe || leases.iter().any(|lease| state.has_failed_wait(*lease));
        Ok((!lists_blockers).then(|| encode_results(state, subject, &leases, false)))
    });
    if let (Some(json), index) = read.await? {
        return EncodedResponse::of_read((json, index));
    }
    let read = call.read_offloaded(Consistency::Stale, move |state, subject, _| {
        Ok(encode_results(state, subject, &leases, describe))
    });
    EncodedResponse::of_read(read.await?)
}

/// Serializes the results. Once the errors fill a page, it skips further failed waits, but never a granted lease.
fn encode_results(
    state: &State,
    subject: &Subject,
    leases: &[LeaseId],
    describes: bool,
) -> serde_json::Result<Vec<u8>> {
    let (mut polled, mut error_bytes) = (PolledLeases::default(), 0);
    for &lease in leases {
        if error_bytes >= MAX_PAGE_BYTES && state.has_failed_wait(lease) {
            continue;
        }
        let Some(result) = result(state, subject, lease, describes) else { continue };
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

/// Keeps waiters in the queue until one of them leaves it, the limit passes or the node drains.
async fn wait_for_any(call: &Call, leases: Vec<LeaseId>, limit: Duration) -> Result<(), ApiError> {
    let consensus = &call.app.consensus;
    let mut open = consensus.open_wait(leases.clone(), Polling::Batched);
    let mut handles: Vec<_> = leases.iter().map(|lease| consensus.register_waiter(*lease)).collect();
    call.start_waiting(limit);

    // A lease can have left the queue before it was registered.
    let all_wait = consensus.read(|state, _| leases.iter().all(|lease| state.is_waiting(*lease)));
    let mut outcome = None;
    if all_wait && !limit.is_zero() {
        let mut outcomes: FuturesUnordered<_> = handles.iter_mut().map(WaiterHandle::applied).collect();
        tokio::select! {
            // Both are cancel safe.
            first = timeout(limit, outcomes.next()) => outcome = first.ok().flatten(),
            () = call.app.draining.cancelled() => {}
        }
    }
    handles.iter_mut().for_each(WaiterHandle::mark_responded);
    open.mark_responded();

    if outcome == Some(WaitOutcome::Lost) {
        return Err(Unavailable::NoLeader.into());
    }
    Ok(())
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
