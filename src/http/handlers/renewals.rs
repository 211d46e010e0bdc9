//! Handlers that renew one lease, a batch of leases or all leases of a run. Renewal never creates a lease.
use super::leases::granted_of;
use crate::{
    clock,
    http::{
        extract::{
            body::{Json, MAX_RENEWALS_BYTES, OptionalJson},
            call::Call,
            path,
        },
        grant_input::GrantInput,
        response::{ApiError, ApiResponse, large::EncodedResponse},
        signing,
    },
    raft::Unavailable,
};
use ringfence_core::{Now, Renewed, Reply, RequestKind};
use ringfence_protocol::{
    LeaseId, Reason, RunId,
    api::{
        EndedLease, Heartbeat, Heartbeats, Lease, RenewLease, RenewLeases, RenewalResult, RenewedLease,
        RenewedLeases,
    },
};
use std::collections::BTreeMap;

/// Renew a lease.
///
/// Resets the TTL and returns a new grant, unless `grant` is `false`. Renewal never creates a lease.
#[utoipa::path(post, path = "/v1/leases/{lease}/renew", operation_id = "renew_lease", tag = "leases",
    params(("lease" = LeaseId, Path, description = "Lease ID.")), request_body = Option<RenewLease>,
    responses((status = 200, body = Lease, description = "The lease was renewed.")))]
pub(crate) async fn renew(
    mut call: Call,
    path::Id(lease): path::Id<LeaseId>,
    OptionalJson(body): OptionalJson<RenewLease>,
) -> Result<ApiResponse<Lease>, ApiError> {
    call.wants_grant = body.grant;
    let operation = RequestKind::Renew { lease, progress: body.progress };
    let (grantable, index, _) = granted_of(call.write(operation).await?)?;
    Ok(ApiResponse::ok(signing::with_grant(&call, grantable)?, index))
}

/// Renew a batch of leases.
///
/// Each renewal succeeds or fails independently.
#[utoipa::path(post, path = "/v1/leases/renew", operation_id = "renew_leases", tag = "leases",
    request_body = RenewLeases,
    responses((status = 200, body = RenewedLeases, description = "One result per lease, in request order.")))]
pub(crate) async fn renew_many(
    call: Call,
    Json(body): Json<RenewLeases, MAX_RENEWALS_BYTES>,
) -> Result<EncodedResponse, ApiError> {
    let leases = body.leases.into_iter().map(|renewal| (renewal.lease, renewal.progress)).collect();
    let written = call.write(RequestKind::RenewMany { leases }).await?;
    let Reply::Renewals(renewals) = written.reply else { return Err(ApiError::unexpected(&written.reply)) };
    let renewed = renewals.iter().filter(|(_, result)| result.is_ok()).map(|(lease, _)| *lease);
    let renewed: Vec<_> = renewed.collect();
    let mut frozen = freeze_reasons(&call, &renewed, written.index).await?;
    let mut grants = grants(&call, body.grants, renewed).await?;
    let items = (!body.grants).then_some(renewals.len());
    let results = renewals.into_iter().map(|(lease, result)| match result {
        Ok(Renewed { fence, expires_in_ms }) => RenewalResult {
            lease,
            fence: Some(fence),
            expires_in_ms: Some(expires_in_ms),
            grant: grants.remove(&lease),
            error: None,
            reason: None,
            frozen: frozen.remove(&lease),
        },
        Err(refusal) => {
            let problem = ringfence_messages::problem(refusal);
            let (error, reason) = (Some(problem.error), problem.reason);
            RenewalResult {
                lease,
                fence: None,
                expires_in_ms: None,
                grant: None,
                error,
                reason,
                frozen: None,
            }
        }
    });
    EncodedResponse::encode_items(RenewedLeases { results: results.collect() }, items, written.index).await
}

/// Renew all leases of a run.
#[utoipa::path(post, path = "/v1/runs/{run}/heartbeat", operation_id = "heartbeat", tag = "runs",
    params(("run" = RunId, Path, description = "Run ID.")), request_body = Option<Heartbeat>,
    responses((status = 200, body = Heartbeats, description = "The run's renewed, stalling and ended leases.")))]
pub(crate) async fn heartbeat(
    call: Call,
    path::Id(run): path::Id<RunId>,
    OptionalJson(body): OptionalJson<Heartbeat, MAX_RENEWALS_BYTES>,
) -> Result<EncodedResponse, ApiError> {
    let written = call.write(RequestKind::Heartbeat { run, progress: body.progress }).await?;
    let Reply::Beats(beats) = written.reply else { return Err(ApiError::unexpected(&written.reply)) };
    let prolonged = beats.renewed.iter().chain(&beats.stalling).map(|(lease, _)| *lease);
    let prolonged: Vec<_> = prolonged.collect();
    let mut frozen = freeze_reasons(&call, &prolonged, written.index).await?;
    let mut grants = grants(&call, body.grants, prolonged).await?;
    let mut list = |leases: Vec<(LeaseId, Renewed)>| {
        let renewed = |(lease, Renewed { fence, expires_in_ms })| RenewedLease {
            lease,
            fence,
            expires_in_ms,
            grant: grants.remove(&lease),
            frozen: frozen.remove(&lease),
        };
        leases.into_iter().map(renewed).collect()
    };
    let response = Heartbeats {
        renewed: list(beats.renewed),
        stalling: list(beats.stalling),
        ended: beats.ended.into_iter().map(|(lease, reason)| EndedLease { lease, reason }).collect(),
    };
    let items =
        (!body.grants).then_some(response.renewed.len() + response.stalling.len() + response.ended.len());
    EncodedResponse::encode_items(response, items, written.index).await
}

/// Number of leases looked up per batch, which limits how long the state is locked.
const CHUNK: usize = 256;

/// Waits until this node has applied the renewals, and returns the reason for the freeze of each lease that has one. A
/// holder without grants learns of a freeze only in this way.
async fn freeze_reasons(
    call: &Call,
    leases: &[LeaseId],
    index: u64,
) -> Result<BTreeMap<LeaseId, Reason>, ApiError> {
    let mut reasons = BTreeMap::new();
    if leases.is_empty() {
        return Ok(reasons);
    }
    // The renewals are committed, even if this node has not applied them yet.
    call.app.consensus.wait_applied(index).await.map_err(|_| Unavailable::Uncertain)?;
    if call.app.consensus.read(|state, _| state.all_freezes().next().is_none()) {
        return Ok(reasons);
    }

    for chunk in leases.chunks(CHUNK) {
        call.app.consensus.read(|state, _| {
            let frozen = |lease: &LeaseId| Some((*lease, state.freeze_of_lease(*lease)?.reason.clone()));
            reasons.extend(chunk.iter().filter_map(frozen));
        });
        tokio::task::yield_now().await;
    }
    Ok(reasons)
}

/// Signs new grants for the renewed leases, if requested. Signing runs on the blocking pool, because 10,000
/// grants take a fraction of a second. This node must have applied the renewals.
async fn grants(
    call: &Call,
    wanted: bool,
    leases: Vec<LeaseId>,
) -> Result<BTreeMap<LeaseId, String>, ApiError> {
    if !wanted || leases.is_empty() {
        return Ok(BTreeMap::new());
    }
    let mut granted = Vec::with_capacity(leases.len());
    for chunk in leases.chunks(CHUNK) {
        let wall = clock::wall();
        call.app.consensus.read(|state, _| {
            let now = Now { log_ms: state.log_ms(), wall };
            granted.extend(chunk.iter().filter_map(|lease| GrantInput::read(state, *lease, now)));
        });
        tokio::task::yield_now().await;
    }
    let issuer = call.issuer();
    let sign = move || {
        let sign = |grantable: &GrantInput| {
            let lease = grantable.granted.lease.id;
            signing::sign_grant(&issuer, grantable).map(|token| (lease, token))
        };
        granted.iter().map(sign).collect()
    };
    tokio::task::spawn_blocking(sign).await.map_err(|error| ApiError::internal("signing", error))?
}
