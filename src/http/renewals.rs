//! Renewals: one lease, many, or all of a run. They never create anything.
use super::{
    answer::{Answer, Failure},
    apart::LongAnswer,
    body::{Json, JsonOrNothing, MAX_RENEWALS_BYTES},
    call::Call,
    grant::{self, Grantable},
    leases::granted_of,
    path,
};
use crate::{clock, raft::Unavailable};
use ringfence_core::{Now, Operation, Renewed, Reply};
use ringfence_protocol::{
    LeaseId, Problem, RunId,
    body::{
        EndedLease, Heartbeat, Heartbeats, Lease, RenewLease, RenewLeases, RenewalResult, RenewedLease,
        RenewedLeases,
    },
};
use std::collections::BTreeMap;

/// Renew a lease: it lives for its ttl again, and has a new grant. It never creates one.
#[utoipa::path(post, path = "/v1/leases/{lease}/renew", operation_id = "renew_lease", tag = "leases",
    params(("lease" = LeaseId, Path, description = "Which.")), request_body = Option<RenewLease>,
    responses((status = 200, body = Lease, description = "It lives on.")))]
pub(super) async fn renew(
    call: Call,
    path::Id(lease): path::Id<LeaseId>,
    JsonOrNothing(body): JsonOrNothing<RenewLease>,
) -> Result<Answer<Lease>, Failure> {
    let operation = Operation::Renew { lease, progress: body.progress };
    let (grantable, index, _) = granted_of(call.write(operation).await?)?;
    Ok(Answer::ok(grant::with_grant(&call, grantable)?, index))
}

/// Renew many leases at once: one result each, in the order of the request.
///
/// What can't be done for one does not touch the others.
#[utoipa::path(post, path = "/v1/leases/renew", operation_id = "renew_leases", tag = "leases",
    request_body = RenewLeases,
    responses((status = 200, body = RenewedLeases, description = "One result each, in the order of the request.")))]
pub(super) async fn renew_many(
    call: Call,
    Json(body): Json<RenewLeases, MAX_RENEWALS_BYTES>,
) -> Result<LongAnswer, Failure> {
    let leases = body.leases.into_iter().map(|renewal| (renewal.lease, renewal.progress)).collect();
    let written = call.write(Operation::RenewMany { leases }).await?;
    let Reply::Renewals(renewals) = written.reply else { return Err(Failure::unexpected(&written.reply)) };
    let renewed = renewals.iter().filter(|(_, result)| result.is_ok()).map(|(lease, _)| *lease);
    let mut grants = grants(&call, body.grants, renewed.collect(), written.index).await?;
    let items = (!body.grants).then_some(renewals.len());
    let results = renewals.into_iter().map(|(lease, result)| match result {
        Ok(Renewed { fence, expires_in_ms }) => RenewalResult {
            lease,
            fence: Some(fence),
            expires_in_ms: Some(expires_in_ms),
            grant: grants.remove(&lease),
            error: None,
            reason: None,
        },
        Err(refusal) => {
            let problem = Problem::from(refusal);
            let (error, reason) = (Some(problem.error), problem.reason);
            RenewalResult { lease, fence: None, expires_in_ms: None, grant: None, error, reason }
        }
    });
    LongAnswer::of_items(RenewedLeases { results: results.collect() }, items, written.index).await
}

/// Renew all leases of a run at once.
#[utoipa::path(post, path = "/v1/runs/{run}/heartbeat", operation_id = "heartbeat", tag = "runs",
    params(("run" = RunId, Path, description = "Which.")), request_body = Option<Heartbeat>,
    responses((status = 200, body = Heartbeats, description = "What has become of its leases.")))]
pub(super) async fn heartbeat(
    call: Call,
    path::Id(run): path::Id<RunId>,
    JsonOrNothing(body): JsonOrNothing<Heartbeat, MAX_RENEWALS_BYTES>,
) -> Result<LongAnswer, Failure> {
    let written = call.write(Operation::Heartbeat { run, progress: body.progress }).await?;
    let Reply::Beats(beats) = written.reply else { return Err(Failure::unexpected(&written.reply)) };
    let prolonged = beats.renewed.iter().chain(&beats.stalling).map(|(lease, _)| *lease);
    let mut grants = grants(&call, body.grants, prolonged.collect(), written.index).await?;
    let mut list = |leases: Vec<(LeaseId, Renewed)>| {
        let renewed = |(lease, Renewed { fence, expires_in_ms })| RenewedLease {
            lease,
            fence,
            expires_in_ms,
            grant: grants.remove(&lease),
        };
        leases.into_iter().map(renewed).collect()
    };
    let answer = Heartbeats {
        renewed: list(beats.renewed),
        stalling: list(beats.stalling),
        ended: beats.ended.into_iter().map(|(lease, reason)| EndedLease { lease, reason }).collect(),
    };
    let items = (!body.grants).then_some(answer.renewed.len() + answer.stalling.len() + answer.ended.len());
    LongAnswer::of_items(answer, items, written.index).await
}

/// How many leases are looked up in one turn: the state is not held up for longer.
const CHUNK: usize = 256;

/// New signed grants for leases that were renewed, where they are wanted. Signing is work for another thread: 10,000 of
/// them take a fraction of a second.
async fn grants(
    call: &Call,
    wanted: bool,
    leases: Vec<LeaseId>,
    index: u64,
) -> Result<BTreeMap<LeaseId, String>, Failure> {
    if !wanted || leases.is_empty() {
        return Ok(BTreeMap::new());
    }
    // They are renewed, whatever this node still lacks.
    call.app.consensus.wait_applied(index).await.map_err(|_| Unavailable::Uncertain)?;
    let mut granted = Vec::with_capacity(leases.len());
    for chunk in leases.chunks(CHUNK) {
        let wall = clock::wall();
        call.app.consensus.read(|state, _| {
            let now = Now { log_ms: state.log_ms(), wall };
            granted.extend(chunk.iter().filter_map(|lease| Grantable::read(state, *lease, now)));
        });
        tokio::task::yield_now().await;
    }
    let issuer = call.issuer();
    let sign = move || {
        let sign = |grantable: &Grantable| {
            let lease = grantable.granted.lease.id;
            grant::token_of(&issuer, grantable).map(|token| (lease, token))
        };
        granted.iter().map(sign).collect()
    };
    tokio::task::spawn_blocking(sign).await.map_err(|error| Failure::internal("signing", error))?
}
