//! Handlers for `/v1/runs`: creating, reading, ending and revoking runs.
use crate::{
    http::{
        extract::{
            body::Json,
            call::{Call, WriteOutcome},
            path,
        },
        response::{ApiError, ApiResponse, large::EncodedResponse},
        signing,
    },
    ids,
};
use ringfence_core::{GatewayRequest, Reply, RequestKind};
use ringfence_protocol::{
    RunId,
    api::{AcceptChanges, CreateRun, EndRun, ExtendRun, JoinRun, Page, Run, RunState},
};

/// Default lifetime of a run: 1 hour.
const DEFAULT_LIFETIME_MS: u64 = 3_600_000;

/// Create a run.
///
/// The response contains the run credential in `token`. A retry with the same idempotency key returns a
/// credential for the same run. End the run when its work is done, which also ends its leases.
#[utoipa::path(post, path = "/v1/runs", operation_id = "create_run", tag = "runs", request_body = CreateRun,
    responses((status = 201, body = Run, description = "The run was created.")))]
pub(crate) async fn create(call: Call, Json(body): Json<CreateRun>) -> Result<ApiResponse<Run>, ApiError> {
    let operation = RequestKind::CreateRun {
        id: RunId::from_bits(ids::ulid_bits()),
        name: body.name,
        labels: body.labels,
        allow: body.allow,
        authority: body.authority,
        lifetime_ms: body.lifetime_ms.unwrap_or(DEFAULT_LIFETIME_MS),
    };
    let (run, index, replayed) = run_of(call.write(operation).await?)?;
    // A retry after the run has ended returns its state without a credential.
    let run = if run.state == RunState::Active { signing::with_credential(&call, run)? } else { run };
    let location = format!("/v1/runs/{}", run.id);
    Ok(ApiResponse::ok(run, index).created_at(location).replayed(replayed))
}

/// List the tenant's runs, oldest first.
#[utoipa::path(get, path = "/v1/runs", operation_id = "list_runs", tag = "runs", params(
    ("state" = Option<RunState>, Query, description = "Filter by state."),
    ("ids" = Option<String>, Query, pattern = "^run_[0-7][0-9A-HJKMNP-TV-Z]{25}(,run_[0-7][0-9A-HJKMNP-TV-Z]{25}){0,99}$", description = "Return only these runs: up to 100 IDs, comma-separated."),
    ("name" = Option<String>, Query, description = "Return only runs whose name contains this text, in any case."),
    ("order" = Option<String>, Query, pattern = "^(asc|desc)$", description = "Set to `desc` to list the newest first. Default: `asc`."),
    ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000, description = "Maximum number of items to return. Default: 100."),
    ("cursor" = Option<String>, Query, description = "The `next_cursor` value from the previous page."),
    ("consistency" = Option<String>, Query, description = "Set to `stale` to read this node's local state without contacting the leader. Default: \
         linearizable.")),
    responses((status = 200, body = Page<Run>, description = "A page of results.")))]
pub(crate) async fn list(call: Call) -> Result<EncodedResponse, ApiError> {
    let parameters = call.parameters()?;
    let query = ringfence_core::RunQuery {
        state: parameters.get("state")?,
        ids: parameters.list("ids", 100)?,
        name: parameters.get("name")?,
        newest_first: parameters.is_descending()?,
    };
    let page = parameters.page::<RunId>()?;
    let (found, index) =
        super::archived_jobs::list_runs(&call, parameters.consistency()?, &query, &page).await?;
    EncodedResponse::page(page, found, |run| run.id, index).await
}

/// Get a run and its active leases.
///
/// A long list of leases is truncated. Use `GET /v1/leases?run=…` to list them all.
#[utoipa::path(get, path = "/v1/runs/{run}", operation_id = "get_run", tag = "runs", params(
    ("run" = RunId, Path, description = "Run ID."),
    ("consistency" = Option<String>, Query, description = "Set to `stale` to read this node's local state without contacting the leader. Default: \
         linearizable.")),
    responses((status = 200, body = Run, description = "The run.")))]
pub(crate) async fn show(call: Call, path::Id(run): path::Id<RunId>) -> Result<EncodedResponse, ApiError> {
    let consistency = call.parameters()?.consistency()?;
    let (run, index) = super::archived_jobs::read_state(&call, consistency, run, |state, subject, now| {
        state.read_run(subject, run, now)
    })
    .await?;
    EncodedResponse::encode_offloaded(run, index).await
}

/// End a run and its leases.
#[utoipa::path(post, path = "/v1/runs/{run}/end", operation_id = "end_run", tag = "runs",
    params(("run" = RunId, Path, description = "Run ID.")), request_body = EndRun,
    responses((status = 200, body = Run, description = "The run and its leases have ended.")))]
pub(crate) async fn end(
    call: Call,
    path::Id(run): path::Id<RunId>,
    Json(body): Json<EndRun>,
) -> Result<ApiResponse<Run>, ApiError> {
    finish(&call, RequestKind::EndRun { run, revoke: false, reason: body.reason }).await
}

/// Revoke a run's credential and end its leases.
#[utoipa::path(post, path = "/v1/runs/{run}/revoke", operation_id = "revoke_run", tag = "runs",
    params(("run" = RunId, Path, description = "Run ID.")), request_body = EndRun,
    responses((status = 200, body = Run, description = "The run's credential is revoked.")))]
pub(crate) async fn revoke(
    call: Call,
    path::Id(run): path::Id<RunId>,
    Json(body): Json<EndRun>,
) -> Result<ApiResponse<Run>, ApiError> {
    finish(&call, RequestKind::EndRun { run, revoke: true, reason: body.reason }).await
}

/// Extend a run or a job.
///
/// The run's creator or an admin can add to its lifetime, up to 30 days in all. Its credential stays valid. For a job,
/// this also extends its worker's run and its reservation. A lease's `max_hold_ms` does not change.
#[utoipa::path(post, path = "/v1/runs/{run}/extend", operation_id = "extend_run", tag = "runs",
    params(("run" = RunId, Path, description = "Run ID, or any ID of a job.")), request_body = ExtendRun,
    responses((status = 200, body = Run, description = "The run, with its new expiry.")))]
pub(crate) async fn extend(
    call: Call,
    path::Id(run): path::Id<RunId>,
    Json(body): Json<ExtendRun>,
) -> Result<ApiResponse<Run>, ApiError> {
    finish(&call, RequestKind::ExtendRun { run, by_ms: body.by_ms }).await
}

/// Let a run overwrite the changes in a scope that it has not seen.
///
/// The run or its creator can call this. Later changes by other runs still conflict, and the next write of each object
/// is flagged.
#[utoipa::path(post, path = "/v1/runs/{run}/accept", operation_id = "accept_changes", tag = "runs",
    params(("run" = RunId, Path, description = "Run ID.")), request_body = AcceptChanges,
    responses((status = 200, body = Run, description = "The changes are accepted.")))]
pub(crate) async fn accept(
    call: Call,
    path::Id(run): path::Id<RunId>,
    Json(body): Json<AcceptChanges>,
) -> Result<ApiResponse<Run>, ApiError> {
    finish(&call, RequestKind::Gateway(Box::new(GatewayRequest::Accept(run, body.scope)))).await
}

/// Join the caller's shared run with a name, or create it.
///
/// The response contains a run credential in `token`, which for a `command` is valid only while that has the run.
/// The run expires 12 hours after the last call, and after 30 days at the latest.
#[utoipa::path(post, path = "/v1/shared-runs", operation_id = "join_run", tag = "runs", request_body = JoinRun,
    responses((status = 200, body = Run, description = "The run.")))]
pub(crate) async fn join(call: Call, Json(body): Json<JoinRun>) -> Result<ApiResponse<Run>, ApiError> {
    let command = body.command.as_ref().map(ToString::to_string);
    let request = GatewayRequest::Join(RunId::from_bits(ids::ulid_bits()), body);
    let (run, index, _) = run_of(call.write(RequestKind::Gateway(Box::new(request))).await?)?;
    Ok(ApiResponse::ok(signing::with_command_credential(&call, run, command)?, index))
}

async fn finish(call: &Call, operation: RequestKind) -> Result<ApiResponse<Run>, ApiError> {
    let (run, index, replayed) = run_of(call.write(operation).await?)?;
    Ok(ApiResponse::ok(run, index).replayed(replayed))
}

pub(super) fn run_of(written: WriteOutcome) -> Result<(Run, u64, Option<bool>), ApiError> {
    let Reply::Run(run) = written.reply else { return Err(ApiError::unexpected(&written.reply)) };
    Ok((*run, written.index, written.replayed))
}
