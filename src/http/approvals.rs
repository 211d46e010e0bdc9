//! `/v1/approvals`: who says yes to what.
use super::{
    answer::{Answer, Failure},
    apart::LongAnswer,
    app::App,
    archive,
    body::Json,
    call::{Call, Consistency, Written},
    grant, path,
};
use crate::{
    audit::{FindError, Search, View},
    clock, ids,
};
use ringfence_core::{Actor, Intent, IntentReply, Now, Operation, Reply};
use ringfence_protocol::{
    ApprovalId, ResourceId,
    body::{Approval, ApprovalState, ApproveOperation, ApproveRun, DenyApproval, Page},
};
use std::{collections::BTreeSet, slice};

/// How long an approval may be used where whoever gives it doesn't say: ten minutes.
const DEFAULT_VALID_MS: u64 = 600_000;

/// Allow a run beforehand so many versioned writes, where policy asks once for a run.
#[utoipa::path(post, path = "/v1/approvals", operation_id = "approve_run", tag = "approvals",
    request_body = ApproveRun, responses((status = 201, body = Approval, description = "The run may begin so many.")))]
pub(super) async fn create(call: Call, Json(body): Json<ApproveRun>) -> Result<Answer<Approval>, Failure> {
    let intent = Intent::Allow {
        id: ApprovalId::from_bits(ids::ulid_bits()),
        run: body.run,
        scopes: body.scopes,
        actions: body.actions,
        count: body.count,
        valid_for_ms: body.valid_for_ms.unwrap_or(DEFAULT_VALID_MS),
    };
    let answer = write(&call, intent).await?;
    let location = format!("/v1/approvals/{}", answer.body.id);
    Ok(answer.created_at(location))
}

/// List the tenant's approvals, the oldest first.
#[utoipa::path(get, path = "/v1/approvals", operation_id = "list_approvals", tag = "approvals", params(
    ("state" = Option<ApprovalState>, Query, description = "In this state only."),
    ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000, description = "The most items; absent: 100."),
    ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before."),
    ("consistency" = Option<String>, Query, description = "`stale`: from this node's own state, at once.")),
    responses((status = 200, body = Page<Approval>, description = "One page, without statements.")))]
pub(super) async fn list(call: Call) -> Result<LongAnswer, Failure> {
    let parameters = call.parameters()?;
    let wanted = parameters.get::<ApprovalState>("state")?;
    let page = parameters.page::<ApprovalId>()?;
    let read = call.read(parameters.consistency()?, |state, subject, now| {
        state.read_approvals(subject, wanted, page.after, page.with_one_more(), now)
    });
    let (mut found, index) = read.await?;
    for approval in &mut found {
        archive::complete_approval(&call, approval).await?;
    }
    tell_last_writes(&call, &mut found, index).await?;
    LongAnswer::page(page, found, |approval| approval.id, index).await
}

/// Read an approval: what would happen, who holds the resource at this moment, and, once it is given, its statement.
#[utoipa::path(get, path = "/v1/approvals/{approval}", operation_id = "get_approval", tag = "approvals", params(
    ("approval" = ApprovalId, Path, description = "Which."),
    ("consistency" = Option<String>, Query, description = "`stale`: from this node's own state, at once.")),
    responses((status = 200, body = Approval, description = "The approval.")))]
pub(super) async fn show(
    call: Call,
    path::Id(approval): path::Id<ApprovalId>,
) -> Result<Answer<Approval>, Failure> {
    let consistency = call.parameters()?.consistency()?;
    let read = call.read(consistency, |state, subject, now| state.read_approval(subject, approval, now));
    let (mut approval, index) = read.await?;
    archive::complete_approval(&call, &mut approval).await?;
    tell_last_writes(&call, slice::from_mut(&mut approval), index).await?;
    let approval = match grant::with_statement(&call, approval.clone()).await {
        // A node without a quorum serves stale reads, but cannot know whether it may still sign.
        Err(_) if consistency == Consistency::Stale => approval,
        signed => signed?,
    };
    Ok(Answer::ok(approval, index))
}

/// Approve an operation, for the fingerprint that was shown. Nobody approves what they asked for.
#[utoipa::path(post, path = "/v1/approvals/{approval}/approve", operation_id = "approve", tag = "approvals",
    params(("approval" = ApprovalId, Path, description = "Which.")), request_body = ApproveOperation,
    responses((status = 200, body = Approval, description = "The operation may begin once.")))]
pub(super) async fn approve(
    call: Call,
    path::Id(approval): path::Id<ApprovalId>,
    Json(body): Json<ApproveOperation>,
) -> Result<Answer<Approval>, Failure> {
    let valid_for_ms = body.valid_for_ms.unwrap_or(DEFAULT_VALID_MS);
    match write(&call, Intent::Approve { approval, fingerprint: body.fingerprint, valid_for_ms }).await {
        Err(failure) => Err(with_what_is_there(&call, failure).await),
        approved => approved,
    }
}

/// Deny an operation: it will never begin.
#[utoipa::path(post, path = "/v1/approvals/{approval}/deny", operation_id = "deny", tag = "approvals",
    params(("approval" = ApprovalId, Path, description = "Which.")), request_body = DenyApproval,
    responses((status = 200, body = Approval, description = "The operation is canceled.")))]
pub(super) async fn deny(
    call: Call,
    path::Id(approval): path::Id<ApprovalId>,
    Json(body): Json<DenyApproval>,
) -> Result<Answer<Approval>, Failure> {
    write(&call, Intent::Deny { approval, reason: body.reason }).await
}

/// What an approver has to see of an approval, for whoever watches; nothing where there is nothing to decide any more, or this node
/// can't say all of it.
pub(super) async fn to_decide(app: &App, actor: &Actor, approval: ApprovalId) -> Option<Approval> {
    let wall = clock::wall();
    let (found, index) = app.consensus.read(|state, index| {
        let now = Now { log_ms: state.log_ms(), wall };
        (state.subject(actor).and_then(|subject| state.read_approval(&subject, approval, now)), index)
    });
    let mut found = found.ok().filter(|approval| approval.state == ApprovalState::Pending)?;
    // Nobody waits for a journal that is being fetched or has no space, only for one that is a moment behind.
    app.consensus.has_journal().then_some(())?;
    let view = app.consensus.journal_at(index).await.ok()?;
    add_last_writes(view, &mut [&mut found]).await.ok()?;
    Some(found)
}

/// Adds to those that can still be decided what is there by now, as far as targets have told.
async fn tell_last_writes(call: &Call, approvals: &mut [Approval], index: u64) -> Result<(), Failure> {
    let pending = approvals.iter_mut().filter(|approval| approval.state == ApprovalState::Pending);
    let mut pending: Vec<_> = pending.collect();
    if pending.is_empty() {
        return Ok(());
    }
    let view = call.app.consensus.journal_at(index).await?;
    Ok(add_last_writes(view, &mut pending).await?)
}

/// Adds the last writes to what approvals of one tenant are about.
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

/// Adds to the refusal of what was overtaken which version is there by now and what was changed, as far as targets have told.
pub(super) async fn with_what_is_there(call: &Call, failure: Failure) -> Failure {
    let Some((resource, index)) = failure.overtaken() else { return failure };
    let found = async {
        let (tenant, view) = (call.tenant().await?, call.app.consensus.journal_at(index).await?);
        let wanted = BTreeSet::from([resource]);
        let mut writes = view.search(move |search: &Search| search.last_writes(&tenant, &wanted)).await?;
        Ok::<_, Failure>(writes.pop_first().map(|(_, write)| write))
    };
    // Without it, the refusal is as good as it was.
    match found.await {
        Ok(Some(write)) => failure.now(&write),
        Ok(None) | Err(_) => failure,
    }
}

async fn write(call: &Call, intent: Intent) -> Result<Answer<Approval>, Failure> {
    let Written { reply, index, replayed } = call.write(Operation::Intent(Box::new(intent))).await?;
    let Reply::Intent(reply) = reply else { return Err(Failure::unexpected(&reply)) };
    let IntentReply::Approval(mut approval) = *reply else {
        return Err(Failure::unexpected(&Reply::Intent(reply)));
    };
    archive::complete_approval(call, &mut approval).await?;
    let signed = grant::with_statement(call, approval).await;
    Ok(Answer::ok(
        signed.map_err(|failure| failure.applied(ringfence_protocol::problem::Applied::Unknown))?,
        index,
    )
    .replayed(replayed))
}
