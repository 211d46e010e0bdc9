//! Handlers for `/v1/operations`: records of intended actions and their outcomes.
use super::{approvals, archive, visibility::Access};
use crate::{
    http::{
        extract::{
            body::{Json, OptionalJson},
            call::{Call, WriteOutcome},
            path,
        },
        response::{ApiError, ApiResponse, large::EncodedResponse},
        upgrade,
    },
    ids,
};
use ringfence_core::{
    OperationFilter, OperationRef, OperationReply, OperationRequest, Recovery, Reply, RequestKind,
};
use ringfence_protocol::{
    ApprovalId, ErrorCode, Fingerprint, OperationId, OperationState, Problem, RunId, Tenant,
    api::{
        self, ClaimOutcome, CompleteOperation, CreateOperation, DoubtOperation, Page, ResolveOperation,
        StartOperation,
    },
    fingerprint::inexact_number,
    problem::Applied,
};
use ringfence_syntax::credentials::hide_credentials;
use serde_json::Value;
use std::str::FromStr;

/// Create an operation.
///
/// Records an intended action before it has any effect. A retry with the same idempotency key and fingerprint
/// returns the operation's current state, including its `result` if available. A different key with the same
/// `business_key` returns the existing operation unchanged.
#[utoipa::path(post, path = "/v1/operations", operation_id = "create_operation", tag = "operations",
    request_body = CreateOperation, responses(
    (status = 201, body = api::Operation, description = "The operation was created: `outcome` is `created`."),
    (status = 200, body = api::Operation, description = "The operation already exists: `outcome` is `replayed` or `reused`.")))]
pub(crate) async fn create(
    call: Call,
    request: axum::extract::Request,
) -> Result<ApiResponse<api::Operation>, ApiError> {
    let mut spec = CreateOperation::from_json(
        &crate::http::extract::body::read(request, call.app.limits.body_bytes).await?,
    )?;
    upgrade::reject_new_saga(&spec)?;
    let (business_key, undoes) = (spec.business_key.clone(), spec.undoes);
    let key_warning = call.require_key()?.warning();
    let fingerprint = fingerprint(&call.tenant().await?, &spec)?;
    // Only the fingerprint binds the credentials, so they need not enter the log.
    if let Some(hidden) = spec.command.as_ref().and_then(hide_credentials) {
        spec.command = Some(hidden);
    }
    let request = OperationRequest::Claim {
        id: OperationId::from_bits(ids::ulid_bits()),
        approval: ApprovalId::from_bits(ids::ulid_bits()),
        fingerprint,
        spec: Box::new(spec),
    };
    let response = ApiResponse { key_warning, ..write(&call, request).await? };
    // The state machine keeps neither field for an archived operation.
    let known = &response.body;
    if known.outcome == Some(ClaimOutcome::Replayed)
        && (known.business_key != business_key || known.undoes != undoes)
    {
        return Err(ApiError::refused(
            ringfence_core::OperationRefusal::OtherMeaning { operation: known.id, state: known.state }.into(),
        ));
    }
    if response.body.outcome == Some(ClaimOutcome::Created) {
        let location = format!("/v1/operations/{}", response.body.id);
        return Ok(response.created_at(location));
    }
    Ok(response)
}

/// Computes an operation's fingerprint, which does not include the expected version.
fn fingerprint(tenant: &Tenant, request: &CreateOperation) -> Result<Fingerprint, ApiError> {
    let command = request.command.as_ref().map_or(Value::Null, api::Json::value);
    Fingerprint::of(tenant, &request.resource, &request.action, &command).ok_or_else(|| {
        let place = inexact_number(&command).unwrap_or_default();
        let mut problem = Problem::new(
            ErrorCode::InexactNumber,
            "the command contains a number beyond 2^53, which cannot be represented exactly; send \
             it as a string",
        );
        problem.field =
            Some(if place.is_empty() { "command".to_owned() } else { format!("command.{place}") });
        problem.into()
    })
}

/// An operation state parsed from a query parameter.
struct State(OperationState);

impl FromStr for State {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let unknown = "expected awaiting_approval, queued, running, succeeded, failed, canceled or unknown";
        text.parse().map(Self).map_err(|()| unknown)
    }
}

/// List the tenant's operations, oldest first.
#[utoipa::path(get, path = "/v1/operations", operation_id = "list_operations", tag = "operations", params(
    ("key" = Option<String>, Query, description = "Return only the operation that the caller's principal created with this `Idempotency-Key`. \
         The key of a run-once slot that is past its retention gets `key_retired`."),
    ("business_key" = Option<String>, Query, description = "Filter by business key."),
    ("state" = Option<OperationState>, Query, description = "Filter by state."),
    ("run" = Option<RunId>, Query, description = "Filter by run ID."),
    ("resource" = Option<ringfence_protocol::ResourceId>, Query, description = "Filter by resource ID."),
    ("order" = Option<String>, Query, pattern = "^(asc|desc)$", description = "Set to `desc` to list the newest first. Default: `asc`."),
    ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000, description = "Maximum number of items to return. Default: 100."),
    ("cursor" = Option<String>, Query, description = "The `next_cursor` value from the previous page."),
    ("consistency" = Option<String>, Query, description = "Set to `stale` to read this node's local state without contacting the leader. Default: \
         linearizable.")),
    responses((status = 200, body = Page<api::Operation>, description = "A page of results.")))]
pub(crate) async fn list(call: Call) -> Result<EncodedResponse, ApiError> {
    let parameters = call.parameters()?;
    let mut filter = OperationFilter {
        within: None,
        newest_first: parameters.is_descending()?,
        key: parameters.get("key")?,
        business_key: parameters.get("business_key")?,
        state: parameters.get::<State>("state")?.map(|State(state)| state),
        run: parameters.get("run")?,
        resource: parameters.resource("resource")?,
    };
    let page = parameters.page::<OperationId>()?;
    let key = filter.key.clone();
    let read = archive::read_state(
        &call,
        parameters.consistency()?,
        key.as_deref().map(OperationRef::Key),
        |state, subject, _| {
            filter.within = state.allow_list(subject).map(<[_]>::to_vec);
            state.read_operations(subject, &filter, page.after, page.fetch_limit())
        },
    );
    let (found, index) = read.await?;
    let is_narrowed = filter.business_key.is_some()
        || filter.state.is_some()
        || filter.run.is_some()
        || filter.resource.is_some()
        || page.after.is_some();
    let found = archive::merge_archived(&call, found, filter, &page).await?;
    if let Some(key) = key.filter(|_| found.is_empty() && !is_narrowed) {
        archive::check_slot_not_retired(&call, &key).await?;
    }
    EncodedResponse::page(page, found, |operation| operation.id, index).await
}

/// Get an operation.
#[utoipa::path(get, path = "/v1/operations/{operation}", operation_id = "get_operation", tag = "operations", params(
    ("operation" = OperationId, Path, description = "Operation ID."),
    ("consistency" = Option<String>, Query, description = "Set to `stale` to read this node's local state without contacting the leader. Default: \
         linearizable.")),
    responses((status = 200, body = api::Operation, description = "The operation.")))]
pub(crate) async fn show(
    call: Call,
    path::Id(operation): path::Id<OperationId>,
) -> Result<ApiResponse<api::Operation>, ApiError> {
    let consistency = call.parameters()?.consistency()?;
    let read =
        archive::read_state(&call, consistency, Some(OperationRef::Id(operation)), |state, subject, _| {
            state.read_operation(subject, operation)
        });
    let (found, index) = read.await?;
    let mut operation = archive::load_unredacted(&call, found).await?;
    archive::present(&call, Access::Named, &mut operation).await?;
    Ok(ApiResponse::ok(operation, index))
}

/// Start an operation.
///
/// Only one executor can start an operation, which may then take effect. If its lease ends for any reason
/// while it is running, the operation becomes `unknown`.
#[utoipa::path(post, path = "/v1/operations/{operation}/start", operation_id = "start_operation", tag = "operations",
    params(("operation" = OperationId, Path, description = "Operation ID.")), request_body = Option<StartOperation>,
    responses((status = 200, body = api::Operation, description = "The operation is running, with the caller as its executor.")))]
pub(crate) async fn start(
    call: Call,
    path::Id(operation): path::Id<OperationId>,
    OptionalJson(body): OptionalJson<StartOperation>,
) -> Result<ApiResponse<api::Operation>, ApiError> {
    upgrade::reject_stored_saga(&call, operation).await?;
    match write(&call, OperationRequest::Start { operation, lease: body.lease }).await {
        Err(failure) => Err(approvals::with_current_version(&call, failure).await),
        begun => begun,
    }
}

/// Report an operation's outcome.
///
/// The run that started the operation can report the outcome, even late. The run's creator can do so only
/// while the operation is `running`.
#[utoipa::path(post, path = "/v1/operations/{operation}/complete", operation_id = "complete_operation",
    tag = "operations", params(("operation" = OperationId, Path, description = "Operation ID.")),
    request_body = CompleteOperation,
    responses((status = 200, body = api::Operation, description = "The outcome was recorded.")))]
pub(crate) async fn complete(
    call: Call,
    path::Id(operation): path::Id<OperationId>,
    Json(body): Json<CompleteOperation>,
) -> Result<ApiResponse<api::Operation>, ApiError> {
    write(&call, OperationRequest::Complete { operation, ending: Box::new(body) }).await
}

/// Cancel an operation that has not started.
#[utoipa::path(post, path = "/v1/operations/{operation}/cancel", operation_id = "cancel_operation",
    tag = "operations", params(("operation" = OperationId, Path, description = "Operation ID.")),
    request_body = Option<api::CancelOperation>,
    responses((status = 200, body = api::Operation, description = "The operation is canceled.")))]
pub(crate) async fn cancel(
    call: Call,
    path::Id(operation): path::Id<OperationId>,
    OptionalJson(body): OptionalJson<api::CancelOperation>,
) -> Result<ApiResponse<api::Operation>, ApiError> {
    if body.replaced {
        return write(&call, OperationRequest::Replace { operation }).await;
    }
    write(&call, OperationRequest::Cancel { operation }).await
}

/// Record an operation's outcome as unknown.
#[utoipa::path(post, path = "/v1/operations/{operation}/unknown", operation_id = "doubt_operation",
    tag = "operations", params(("operation" = OperationId, Path, description = "Operation ID.")),
    request_body = Option<DoubtOperation>,
    responses((status = 200, body = api::Operation, description = "The operation is `unknown` and must be resolved.")))]
pub(crate) async fn doubt(
    call: Call,
    path::Id(operation): path::Id<OperationId>,
    OptionalJson(doubt): OptionalJson<DoubtOperation>,
) -> Result<ApiResponse<api::Operation>, ApiError> {
    write(&call, OperationRequest::Doubt { operation, doubt }).await
}

/// Resolve an `unknown` operation by reporting its outcome with evidence.
#[utoipa::path(post, path = "/v1/operations/{operation}/resolve", operation_id = "resolve_operation",
    tag = "operations", params(("operation" = OperationId, Path, description = "Operation ID.")),
    request_body = ResolveOperation,
    responses((status = 200, body = api::Operation, description = "The outcome was recorded.")))]
pub(crate) async fn resolve(
    call: Call,
    path::Id(operation): path::Id<OperationId>,
    Json(body): Json<ResolveOperation>,
) -> Result<ApiResponse<api::Operation>, ApiError> {
    write(&call, OperationRequest::Resolve { operation, resolution: Box::new(body) }).await
}

/// Return an operation to the queue, because its attempt had no effect.
///
/// Only the run that started the operation can do this, naming the same lease. The operation keeps its key and its
/// approval. Requires `Idempotency-Key`.
#[utoipa::path(post, path = "/v1/operations/{operation}/requeue", operation_id = "requeue_operation",
    tag = "operations", params(("operation" = OperationId, Path, description = "Operation ID.")),
    request_body = api::RecoverOperation,
    responses((status = 200, body = api::Operation, description = "The operation can be started again.")))]
pub(crate) async fn requeue(
    call: Call,
    path::Id(operation): path::Id<OperationId>,
    Json(body): Json<api::RecoverOperation>,
) -> Result<ApiResponse<api::Operation>, ApiError> {
    write(&call, OperationRequest::Recover { operation, lease: body.lease, recovery: Recovery::Requeue })
        .await
}

/// Become the executor of an `unknown` operation, to send its write again.
///
/// Use this only if the target deduplicates by the operation's key. The caller's run can then read the approval
/// statement and complete the operation. Requires `Idempotency-Key`.
#[utoipa::path(post, path = "/v1/operations/{operation}/resume", operation_id = "resume_operation",
    tag = "operations", params(("operation" = OperationId, Path, description = "Operation ID.")),
    request_body = api::RecoverOperation,
    responses((status = 200, body = api::Operation, description = "The operation is still `unknown`, with the caller as its executor.")))]
pub(crate) async fn resume(
    call: Call,
    path::Id(operation): path::Id<OperationId>,
    Json(body): Json<api::RecoverOperation>,
) -> Result<ApiResponse<api::Operation>, ApiError> {
    upgrade::reject_stored_saga(&call, operation).await?;
    write(&call, OperationRequest::Recover { operation, lease: body.lease, recovery: Recovery::Resume }).await
}

/// Cancel an abandoned operation, to free its business key.
///
/// The operation must be `queued`, and can belong to any principal. The lease must be exclusive. Requires
/// `Idempotency-Key`.
#[utoipa::path(post, path = "/v1/operations/{operation}/preempt", operation_id = "preempt_operation",
    tag = "operations", params(("operation" = OperationId, Path, description = "Operation ID.")),
    request_body = api::RecoverOperation,
    responses((status = 200, body = api::Operation, description = "The operation is canceled.")))]
pub(crate) async fn preempt(
    call: Call,
    path::Id(operation): path::Id<OperationId>,
    Json(body): Json<api::RecoverOperation>,
) -> Result<ApiResponse<api::Operation>, ApiError> {
    write(&call, OperationRequest::Recover { operation, lease: body.lease, recovery: Recovery::Preempt })
        .await
}

async fn write(call: &Call, request: OperationRequest) -> Result<ApiResponse<api::Operation>, ApiError> {
    let access =
        if matches!(request, OperationRequest::Claim { .. }) { Access::Claimed } else { Access::Named };
    let WriteOutcome { reply, index, replayed } =
        call.write(RequestKind::Operation(Box::new(request))).await?;
    let Reply::Operation(reply) = reply else { return Err(ApiError::unexpected(&reply)) };
    let is_archived = matches!(*reply, OperationReply::Archived(_));
    let mut operation = match *reply {
        OperationReply::Operation(operation) => operation,
        // The request has been applied, even if this node cannot read the archive now.
        OperationReply::Archived(place) => {
            archive::read(call, place).await.map_err(|failure| failure.applied(Applied::Unknown))?
        }
        other @ (OperationReply::Approval(_) | OperationReply::Policies(..)) => {
            return Err(ApiError::unexpected(&Reply::Operation(Box::new(other))));
        }
    };
    if replayed == Some(true) || operation.outcome == Some(ClaimOutcome::Reused) || is_archived {
        archive::check_allowed(call, &operation).await?;
    }

    // The caller's own new operation needs no read of this node's state, which may lag behind the caller's run.
    if operation.outcome == Some(ClaimOutcome::Created) || call.is_executor_of(&operation) {
        operation.set_detail(ringfence_messages::detail(&operation));
    } else {
        let present = async {
            call.app.consensus.wait_applied(index).await?;
            archive::present(call, access, &mut operation).await
        };
        present.await.map_err(|failure: ApiError| failure.applied(Applied::Unknown))?;
    }
    Ok(ApiResponse::ok(operation, index).replayed(replayed))
}
