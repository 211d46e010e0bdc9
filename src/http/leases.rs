//! `/v1/leases`: what a run may write, and until when.
use super::{
    answer::{Answer, Failure},
    apart::LongAnswer,
    body::Json,
    call::{Call, Consistency, Written},
    grant::{self, Grantable},
    path,
    waiting::{self, Waited},
};
use crate::{ids, raft::Attachment};
use ringfence_core::{EmergencyUse, IntentReply, LeaseFilter, Operation, Reply, Terms};
use ringfence_protocol::{
    LeaseId, Problem, RunId,
    body::{AcquireLease, CancelLease, CancelledLease, Lease, LeaseState, Page, RevokeLease},
    idempotency::IdempotencyKey,
};

/// How long a lease lives without a renewal where its holder doesn't say.
const DEFAULT_TTL_MS: u64 = 10_000;

/// Acquire a lease: the whole write set, or nothing.
///
/// The answer has a signed grant for the targets. Where another lease is in the way, the request waits its turn for
/// `wait_ms`, or is refused and told who holds what. With `Prefer: respond-async` it is answered at once, and the lease
/// is followed with `GET /v1/leases/{lease}?wait_ms=…`.
#[utoipa::path(post, path = "/v1/leases", operation_id = "acquire_lease", tag = "leases", request_body = AcquireLease,
    responses((status = 201, body = Lease, description = "It is held, with a fence of its own."),
    (status = 202, body = Lease, description = "It waits in the queue.")))]
pub(super) async fn acquire(call: Call, Json(body): Json<AcquireLease>) -> Result<Answer<Lease>, Failure> {
    let wait_ms = body.wait_ms.unwrap_or(0);
    let id = LeaseId::from_bits(ids::ulid_bits());
    // Whoever leaves while this is on its way to the queue has left that too.
    let mut attachment = (wait_ms > 0).then(|| call.app.consensus.attach(id));
    let operation = Operation::Acquire {
        id,
        run: body.run,
        write_set: body.write_set,
        terms: Terms {
            ttl_ms: body.ttl_ms.unwrap_or(DEFAULT_TTL_MS),
            wait_ms,
            max_hold_ms: body.max_hold_ms,
            stall_ms: body.stall_ms,
            lock_delay_ms: body.lock_delay_ms.unwrap_or(0),
        },
        purpose: body.purpose,
        break_glass: body.break_glass.map(|emergency| EmergencyUse {
            reason: emergency.reason,
            new_run: RunId::from_bits(ids::ulid_bits()),
        }),
    };
    let written = call.write(operation).await;
    attachment.iter_mut().for_each(Attachment::answered);
    drop(attachment);
    let Written { reply, index, replayed } = written?;
    match grantable(reply) {
        Ok(grantable) => {
            let lease = grant::with_grant(&call, grantable)?;
            Ok(Waited { lease, index }.created(replayed))
        }
        Err(Reply::Waiting(waiting)) if call.prefers_async() => {
            let location = format!("/v1/leases/{}", waiting.lease.id);
            Ok(Answer::ok(waiting.lease, index).pending_at(location).replayed(replayed))
        }
        Err(Reply::Waiting(waiting)) => {
            Ok(Box::pin(waiting::for_grant(&call, *waiting, index, wait_ms)).await?.created(replayed))
        }
        Err(other) => Err(Failure::unexpected(&other)),
    }
}

/// List the tenant's leases, the oldest first.
#[utoipa::path(get, path = "/v1/leases", operation_id = "list_leases", tag = "leases", params(
    ("run" = Option<RunId>, Query, description = "Of this run only."),
    ("scope" = Option<ringfence_protocol::Scope>, Query, description = "That overlap this scope only."),
    ("state" = Option<LeaseState>, Query, description = "In this state only."),
    ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000, description = "The most items; absent: 100."),
    ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before."),
    ("consistency" = Option<String>, Query, description = "`stale`: from this node's own state, at once.")),
    responses((status = 200, body = Page<Lease>, description = "One page.")))]
pub(super) async fn list(call: Call) -> Result<LongAnswer, Failure> {
    let parameters = call.parameters()?;
    let filter = LeaseFilter {
        run: parameters.get("run")?,
        scope: parameters.scope("scope")?,
        state: parameters.get("state")?,
    };
    let page = parameters.page::<LeaseId>()?;
    let read = call.read(parameters.consistency()?, |state, subject, now| {
        state.read_leases(subject, &filter, page.after, page.with_one_more(), now)
    });
    let (found, index) = read.await?;
    LongAnswer::page(page, found, |lease| lease.id, index).await
}

/// Read a lease; one that is over can be read for ten minutes at least, with its `reason`.
///
/// `grant` is `null` but for whoever follows a lease of its own with `wait_ms`, until it is granted or afterwards. A lease that waits
/// stays in the queue as long as its run, or the run's creator, asks after it at least every grace of the cluster, and not with
/// `consistency=stale`.
#[utoipa::path(get, path = "/v1/leases/{lease}", operation_id = "get_lease", tag = "leases", params(
    ("lease" = LeaseId, Path, description = "Which."),
    ("wait_ms" = Option<u64>, Query, maximum = 300_000,
        description = "While it waits: how long to wait for what becomes of it."),
    ("consistency" = Option<String>, Query,
        description = "`stale`: from this node's own state, at once. Not with `wait_ms`, which may give a grant.")),
    responses((status = 200, body = Lease, description = "The lease.")))]
pub(super) async fn show(call: Call, path::Id(lease): path::Id<LeaseId>) -> Result<Answer<Lease>, Failure> {
    let parameters = call.parameters()?;
    let wait_ms = parameters.wait_ms()?;
    // It may get a grant: a node that is cut off must not sign one for a lease that the others have ended.
    let consistency = if wait_ms == 0 { parameters.consistency()? } else { Consistency::Linearizable };
    let read = call.read(consistency, |state, subject, now| {
        let view = state.read_lease(subject, lease, now)?;
        Ok((view, state.is_for(subject, lease), now.log_ms))
    });
    let ((view, is_own, log_ms), index) = read.await?;
    if !is_own {
        return Ok(Answer::ok(view, index));
    }
    if wait_ms == 0 {
        // This node's own state may be asked where nothing can be said in the log.
        if view.state == LeaseState::Waiting && consistency == Consistency::Linearizable {
            call.app.consensus.attend(vec![lease]).await?;
        }
        return Ok(Answer::ok(view, index));
    }
    let Waited { lease, index } = waiting::follow(&call, &view, log_ms, wait_ms).await?;
    Ok(Answer::ok(lease, index))
}

/// Release a lease: the one clean end. Repeating it answers the same; it never touches a successor.
#[utoipa::path(delete, path = "/v1/leases/{lease}", operation_id = "release_lease", tag = "leases",
    params(("lease" = LeaseId, Path, description = "Which.")),
    responses((status = 200, body = Lease, description = "The lease, with the state and reason that it ended in.")))]
pub(super) async fn release(
    call: Call,
    path::Id(lease): path::Id<LeaseId>,
) -> Result<Answer<Lease>, Failure> {
    let (grantable, index, _) = granted_of(call.write(Operation::Release { lease }).await?)?;
    Ok(Answer::ok(grantable.granted.lease, index))
}

/// Take a lease back: only if the fence is its own. One that is over stays as it ended.
#[utoipa::path(post, path = "/v1/leases/{lease}/revoke", operation_id = "revoke_lease", tag = "leases",
    params(("lease" = LeaseId, Path, description = "Which.")), request_body = RevokeLease,
    responses((status = 200, body = Lease, description = "The lease, with the reason that it ended for.")))]
pub(super) async fn revoke(
    call: Call,
    path::Id(lease): path::Id<LeaseId>,
    Json(body): Json<RevokeLease>,
) -> Result<Answer<Lease>, Failure> {
    let operation = Operation::RevokeLease { lease, fence: body.fence, reason: body.reason };
    let (grantable, index, _) = granted_of(call.write(operation).await?)?;
    Ok(Answer::ok(grantable.granted.lease, index))
}

/// Cancel what was asked for under a key: it leaves the queue, or is released, or will be refused when it arrives.
#[utoipa::path(post, path = "/v1/leases/cancel", operation_id = "cancel_lease", tag = "leases",
    request_body = CancelLease,
    responses((status = 200, body = CancelledLease, description = "What was found.")))]
pub(super) async fn cancel(
    call: Call,
    Json(body): Json<CancelLease>,
) -> Result<Answer<CancelledLease>, Failure> {
    let key = IdempotencyKey::from_text(&body.key)
        .map_err(|error| Problem::invalid_field("key", error.to_string()))?;
    let operation = Operation::Cancel { run: body.run, key: key.as_str().to_owned() };
    let written = call.write(operation).await?;
    let Reply::Cancelled(outcome, lease) = written.reply else {
        return Err(Failure::unexpected(&written.reply));
    };
    Ok(Answer::ok(CancelledLease { outcome, lease }, written.index))
}

pub(super) fn granted_of(written: Written) -> Result<(Grantable, u64, Option<bool>), Failure> {
    let Written { reply, index, replayed } = written;
    grantable(reply)
        .map(|grantable| (grantable, index, replayed))
        .map_err(|other| Failure::unexpected(&other))
}

/// A lease in an answer of the core; the answer itself where it is another one.
fn grantable(reply: Reply) -> Result<Grantable, Reply> {
    match reply {
        Reply::Lease(granted) => Ok(Grantable { granted: *granted, wanted: Vec::new() }),
        Reply::Intent(reply) => match *reply {
            IntentReply::Lease(granted, wanted) => Ok(Grantable { granted, wanted }),
            other @ (IntentReply::Operation(_)
            | IntentReply::Archived(_)
            | IntentReply::Approval(_)
            | IntentReply::Policies(..)) => Err(Reply::Intent(Box::new(other))),
        },
        other @ (Reply::Nothing
        | Reply::Run(_)
        | Reply::Waiting(_)
        | Reply::Renewals(_)
        | Reply::Beats(_)
        | Reply::Cancelled(..)
        | Reply::Token(_)) => Err(other),
    }
}
