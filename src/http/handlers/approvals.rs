//! Handlers for `/v1/approvals`: approvals, denials and allowances.
use super::archive;
use crate::{
    audit::{FindError, Search, View},
    clock,
    http::{
        app::App,
        extract::{
            body::Json,
            call::{Call, Consistency, WriteOutcome},
            path,
        },
        response::{ApiError, ApiResponse, large::EncodedResponse},
        statements,
    },
    ids,
};
use ringfence_core::{Actor, Now, OperationRef, OperationReply, OperationRequest, Reply, RequestKind};
use ringfence_protocol::{
    ApprovalId, ResourceId,
    api::{Approval, ApprovalState, ApproveOperation, ApproveRun, DenyApproval, Page},
};
use std::{collections::BTreeSet, slice};

/// Default validity of an approval: 10 minutes.
const DEFAULT_VALID_MS: u64 = 600_000;

/// Create an allowance.
///
/// Approves a number of versioned writes in advance for one run, if policy requires approval once per run.
#[utoipa::path(post, path = "/v1/approvals", operation_id = "approve_run", tag = "approvals",
    request_body = ApproveRun, responses((status = 201, body = Approval, description = "The allowance was created.")))]
pub(crate) async fn create(
    call: Call,
    Json(body): Json<ApproveRun>,
) -> Result<ApiResponse<Approval>, ApiError> {
    let request = OperationRequest::Allow {
        id: ApprovalId::from_bits(ids::ulid_bits()),
        run: body.run,
        scopes: body.scopes,
        actions: body.actions,
        count: body.count,
        valid_for_ms: body.valid_for_ms.unwrap_or(DEFAULT_VALID_MS),
    };
    let response = write(&call, request).await?;
    let location = format!("/v1/approvals/{}", response.body.id);
    Ok(response.created_at(location))
}

/// List the tenant's approvals, oldest first.
///
/// Of the approvals of archived operations, only the cluster's latest 50,000 are listed. Older ones can be read by ID.
#[utoipa::path(get, path = "/v1/approvals", operation_id = "list_approvals", tag = "approvals", params(
    ("state" = Option<ApprovalState>, Query, description = "Filter by state."),
    ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000, description = "Maximum number of items to return. Default: 100."),
    ("cursor" = Option<String>, Query, description = "The `next_cursor` value from the previous page."),
    ("consistency" = Option<String>, Query, description = "Set to `stale` to read this node's local state without contacting the leader. Default: \
         linearizable.")),
    responses((status = 200, body = Page<Approval>, description = "A page of approvals, without statements.")))]
pub(crate) async fn list(call: Call) -> Result<EncodedResponse, ApiError> {
    let parameters = call.parameters()?;
    let wanted = parameters.get::<ApprovalState>("state")?;
    let page = parameters.page::<ApprovalId>()?;
    let read = call.read(parameters.consistency()?, |state, subject, now| {
        state.read_approvals(subject, wanted, page.after, page.fetch_limit(), now)
    });
    let (mut found, index) = read.await?;
    for approval in &mut found {
        archive::complete_approval(&call, approval).await?;
    }
    add_last_writes_to_pending(&call, &mut found, index).await?;
    EncodedResponse::page(page, found, |approval| approval.id, index).await
}

/// Get an approval.
///
/// Includes the proposed effect, the resource's current holders and, once the operation has started, the signed statement.
#[utoipa::path(get, path = "/v1/approvals/{approval}", operation_id = "get_approval", tag = "approvals", params(
    ("approval" = ApprovalId, Path, description = "Approval ID."),
    ("consistency" = Option<String>, Query, description = "Set to `stale` to read this node's local state without contacting the leader. Default: \
         linearizable.")),
    responses((status = 200, body = Approval, description = "The approval.")))]
pub(crate) async fn show(
    call: Call,
    path::Id(approval): path::Id<ApprovalId>,
) -> Result<ApiResponse<Approval>, ApiError> {
    let consistency = call.parameters()?.consistency()?;
    let read = archive::read_state(
        &call,
        consistency,
        Some(OperationRef::Approval(approval)),
        |state, subject, now| state.read_approval(subject, approval, now),
    );
    let (mut approval, index) = read.await?;
    archive::complete_approval(&call, &mut approval).await?;
    add_last_writes_to_pending(&call, slice::from_mut(&mut approval), index).await?;
    let approval = match statements::with_statement(&call, approval.clone()).await {
        // A node without a quorum serves stale reads, but cannot know whether it may still sign.
        Err(_) if consistency == Consistency::Stale => approval,
        signed => signed?,
    };
    Ok(ApiResponse::ok(approval, index))
}

/// Approve an operation.
///
/// The fingerprint must match the one shown in the approval. A principal cannot approve its own request.
#[utoipa::path(post, path = "/v1/approvals/{approval}/approve", operation_id = "approve", tag = "approvals",
    params(("approval" = ApprovalId, Path, description = "Approval ID.")), request_body = ApproveOperation,
    responses((status = 200, body = Approval, description = "The operation is approved and can be started once.")))]
pub(crate) async fn approve(
    call: Call,
    path::Id(approval): path::Id<ApprovalId>,
    Json(body): Json<ApproveOperation>,
) -> Result<ApiResponse<Approval>, ApiError> {
    let valid_for_ms = body.valid_for_ms.unwrap_or(DEFAULT_VALID_MS);
    match write(&call, OperationRequest::Approve { approval, fingerprint: body.fingerprint, valid_for_ms })
        .await
    {
        Err(failure) => Err(with_current_version(&call, failure).await),
        approved => approved,
    }
}

/// Deny an operation, which cancels it.
#[utoipa::path(post, path = "/v1/approvals/{approval}/deny", operation_id = "deny", tag = "approvals",
    params(("approval" = ApprovalId, Path, description = "Approval ID.")), request_body = DenyApproval,
    responses((status = 200, body = Approval, description = "The operation is canceled.")))]
pub(crate) async fn deny(
    call: Call,
    path::Id(approval): path::Id<ApprovalId>,
    Json(body): Json<DenyApproval>,
) -> Result<ApiResponse<Approval>, ApiError> {
    write(&call, OperationRequest::Deny { approval, reason: body.reason }).await
}

/// Returns the details of a pending approval for a watch event, or `None` if it is no longer pending or this
/// node lacks some of the details.
pub(crate) async fn pending_details(app: &App, actor: &Actor, approval: ApprovalId) -> Option<Approval> {
    let wall = clock::wall();
    let (found, index) = app.consensus.read(|state, index| {
        let now = Now { log_ms: state.log_ms(), wall };
        let read = |subject| {
            let mut found = state.read_approval(&subject, approval, now)?;
            super::visibility::redact_approval(state, &subject, &mut found);
            Ok(found)
        };
        (state.subject(actor).and_then(read), index)
    });
    let mut found = found.ok().filter(|approval| approval.state == ApprovalState::Pending)?;
    // Wait for a journal that lags briefly, but not for one that is being fetched or is out of disk space.
    app.consensus.has_journal().then_some(())?;
    let view = app.consensus.journal_at(index).await.ok()?;
    add_last_writes(view, &mut [&mut found]).await.ok()?;
    Some(found)
}

/// Adds the latest writes reported by targets to the pending approvals.
async fn add_last_writes_to_pending(
    call: &Call,
    approvals: &mut [Approval],
    index: u64,
) -> Result<(), ApiError> {
    let pending = approvals.iter_mut().filter(|approval| approval.state == ApprovalState::Pending);
    let mut pending: Vec<_> = pending.collect();
    if pending.is_empty() {
        return Ok(());
    }
    let view = call.app.consensus.journal_at(index).await?;
    Ok(add_last_writes(view, &mut pending).await?)
}

/// Adds the latest write to each resource in `approvals`, which must belong to one tenant.
async fn add_last_writes(view: View, approvals: &mut [&mut Approval]) -> Result<(), FindError> {
    let resources = |approval: &Approval| -> BTreeSet<ResourceId> {
        let steps = approval.steps.iter().map(|step| step.resource.clone());
        approval.resource.iter().cloned().chain(steps).collect()
    };
    let Some(tenant) = approvals.first().map(|approval| approval.tenant.clone()) else { return Ok(()) };
    let wanted: BTreeSet<_> = approvals.iter().flat_map(|approval| resources(approval)).collect();
    let writes = view.search(move |search: &Search| search.last_writes(&tenant, &wanted)).await?;
    for approval in approvals {
        approval.last_writes =
            resources(approval).iter().filter_map(|resource| writes.get(resource).cloned()).collect();
    }
    Ok(())
}

/// Adds the current version and changed fields, as reported by targets, to an error caused by a superseded
/// version.
pub(crate) async fn with_current_version(call: &Call, failure: ApiError) -> ApiError {
    let Some((resource, index)) = failure.superseded_resource() else { return failure };
    let found = async {
        let (tenant, view) = (call.tenant().await?, call.app.consensus.journal_at(index).await?);
        let wanted = BTreeSet::from([resource]);
        let mut writes = view.search(move |search: &Search| search.last_writes(&tenant, &wanted)).await?;
        Ok::<_, ApiError>(writes.pop_first().map(|(_, write)| write))
    };
    // The details are optional, so return the original error if the lookup fails.
    match found.await {
        Ok(Some(write)) => failure.with_last_write(&write),
        Ok(None) | Err(_) => failure,
    }
}

async fn write(call: &Call, request: OperationRequest) -> Result<ApiResponse<Approval>, ApiError> {
    let WriteOutcome { reply, index, replayed } =
        call.write(RequestKind::Operation(Box::new(request))).await?;
    let Reply::Operation(reply) = reply else { return Err(ApiError::unexpected(&reply)) };
    let OperationReply::Approval(mut approval) = *reply else {
        return Err(ApiError::unexpected(&Reply::Operation(reply)));
    };
    archive::complete_approval(call, &mut approval).await?;
    let signed = statements::with_statement(call, approval).await;
    Ok(ApiResponse::ok(
        signed.map_err(|failure| failure.applied(ringfence_protocol::problem::Applied::Unknown))?,
        index,
    )
    .replayed(replayed))
}
