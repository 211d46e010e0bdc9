//! The plan for undoing a run, from the records of its writes.
mod search;

use super::gateway::run_of;
use crate::http::{
    extract::{
        body::Json,
        call::{Call, Consistency},
        path::Id,
    },
    response::{ApiError, ApiResponse},
};
use ringfence_core::{Actor, Caller, Refusal, State, Subject, operation_request};
use ringfence_protocol::{
    ErrorCode, Role, RunId, Tenant,
    api::{Actions, CreateOperation, Page, RuleCondition, UndoItem, UndoVerdict},
    gateway::{
        ForRun, GatewayClaim, GatewayUndo, ObjectHistory, Reversal, RuleDecision, WriteReach, WriteTarget,
    },
    refusal::Violation,
};
use search::Search;

/// Plan the undo of a run.
///
/// The plan rests on the cluster's records. `ringfence run undo` also finds the changes that were made outside the
/// gateway. Only approvers get diffs. A page can be empty and still have a successor.
#[utoipa::path(get, path = "/v1/runs/{run}/undo", operation_id = "plan_undo", tag = "runs",
    params(("run" = RunId, Path, description = "Run ID."),
        ("cursor" = Option<String>, Query, description = "The `next_cursor` value from the previous page.")),
    responses((status = 200, body = Page<UndoItem>, description = "The next objects that the run has written.")))]
pub(crate) async fn plan(call: Call, Id(run): Id<RunId>) -> Result<ApiResponse<Page<UndoItem>>, ApiError> {
    let read = call.read(Consistency::Linearizable, |state, subject, now| {
        let session = call.session().and_then(|hash| state.session(&hash, now.wall).ok());
        let may_approve = subject.caller == Caller::Role(Role::Approver)
            || session.is_some_and(|session| session.view.roles.contains(&Role::Approver));
        Ok((subject.clone(), may_approve))
    });
    let ((subject, may_approve), index) = read.await?;
    let (tenant, cursor) = (call.tenant().await?, call.parameters()?.get("cursor")?);
    let page = Search::new(&call, &subject, run).await?.page(cursor, &[]).await?;

    let items = page.items.into_iter().map(|mut history| {
        if let Some(denial) = call.app.consensus.read(|state, _| denial(state, &tenant, &history)) {
            history.item.leave(UndoVerdict::Irreversible, denial);
        }
        if !may_approve {
            history.item.diff.clear();
        }
        history.into_item()
    });
    Ok(ApiResponse::ok(Page { items: items.collect(), next_cursor: page.next_cursor }, index))
}

/// Applies the rules on the object itself. Only a gateway knows what else the write would reach.
fn denial(state: &State, tenant: &Tenant, history: &ObjectHistory) -> Option<String> {
    let (item, records) =
        (&history.item, history.records.as_ref().filter(|_| history.item.verdict.writes())?);
    let Reversal::Action(action) = records.reversal() else { return None };
    let mut target = WriteTarget::new(item.resource.scope(), Actions::new(vec![action.clone()])?);
    if item.verdict == UndoVerdict::Delete {
        target.conditions.push(RuleCondition::Delete);
    } else if records.last().is_forced {
        target.conditions.push(RuleCondition::Force);
    }

    let request = CreateOperation::new(item.resource.clone(), action.clone(), None);
    let reach = WriteReach { targets: vec![target], ..WriteReach::default() };
    let refusal = state.may_need_approval(tenant, &request, &reach).err()?;
    matches!(refusal, Refusal::Forbidden(_)).then(|| ringfence_messages::text::of_refusal(&refusal))
}

/// List the histories of the objects that an ended run has written, with their earlier states.
#[utoipa::path(post, path = "/v1/gateway/undo", operation_id = "gateway_undo", tag = "gateway",
    request_body = ForRun<GatewayUndo>,
    responses((status = 200, body = Page<ObjectHistory>, description = "The next objects that the caller's run may read.")))]
pub(crate) async fn histories(
    call: Call,
    Json(body): Json<ForRun<GatewayUndo>>,
) -> Result<ApiResponse<Page<ObjectHistory>>, ApiError> {
    let (caller, GatewayUndo { run, scopes, cursor }) =
        (run_of(&call, &body.credential).await?, body.request);
    let read = call.read(Consistency::Linearizable, |state, gateway, _| subject_of(state, gateway, caller));
    let (subject, index) = read.await.map_err(ApiError::of_run)?;
    let search = Search::new(&call, &subject, run).await?;
    if search.is_active {
        let detail = format!(
            "{run} is still active, or is a job that can continue; wait until it ends, or run `ringfence run revoke {run} --reason undo`"
        );
        return Err(ApiError::new(ErrorCode::InvalidTransition, detail));
    }

    let cursor = cursor.map(|cursor| cursor.parse()).transpose();
    let cursor = cursor.map_err(|problem| ApiError::new(ErrorCode::InvalidField, problem))?;
    Ok(ApiResponse::ok(search.page(cursor, &scopes).await?, index))
}

fn subject_of(state: &State, gateway: &Subject, run: RunId) -> Result<Subject, Refusal> {
    let subject = state.subject(&Actor::Run(run))?;
    if subject.tenant == gateway.tenant {
        Ok(subject)
    } else {
        Err(Refusal::Forbidden(Violation::OtherTenant.into()))
    }
}

/// Evaluate the policy for a write without claiming it.
#[utoipa::path(post, path = "/v1/gateway/rules", operation_id = "gateway_rules", tag = "gateway",
    request_body = GatewayClaim,
    responses((status = 200, body = RuleDecision, description = "The decision.")))]
pub(crate) async fn rules(
    call: Call,
    Json(claim): Json<GatewayClaim>,
) -> Result<ApiResponse<RuleDecision>, ApiError> {
    let (tenant, reach, is_held) = (call.tenant().await?, claim.reach.clone(), claim.needs_approval);
    // The claim itself is decided in the log, so a stale policy can only make the plan inexact.
    let read = call.read(Consistency::Stale, |state, _, _| {
        // No run has this ID, so it has spent nothing.
        let is_immediate = state.needs_approval((&tenant, RunId::from_bits(0)), &claim);
        Ok((state.may_need_approval(&tenant, &operation_request(claim), &reach), is_immediate))
    });
    let ((result, is_immediate), index) = read.await?;
    let decision = RuleDecision {
        may_need_approval: is_held || result == Ok(true),
        has_budget: result == Ok(true) && !is_immediate,
        denial: result.err().as_ref().map(ringfence_messages::text::of_refusal),
    };
    Ok(ApiResponse::ok(decision, index))
}
