//! `/v1/operations`: intended actions, each with its identity.
use super::{
    answer::{Answer, Failure},
    apart::LongAnswer,
    approvals, archive,
    body::{Json, JsonOrNothing},
    call::{Call, Written},
    path,
};
use crate::ids;
use ringfence_core::{Intent, IntentReply, Operation, OperationFilter, Reply};
use ringfence_protocol::{
    ApprovalId, ErrorCode, Fingerprint, OperationId, OperationState, Problem, RunId, Tenant,
    body::{
        self, ClaimOutcome, CompleteOperation, CreateOperation, DoubtOperation, Page, ResolveOperation,
        StartOperation,
    },
    fingerprint::inexact_number,
    problem::Applied,
};
use serde_json::{Value, json};
use std::str::FromStr;

/// Claim an operation: give an intended action its identity, before anything has an effect.
///
/// The same key with the same meaning gives the operation as it is now, with its `result` once there is one. Another key
/// with the same `business_key` gives the first operation and changes nothing.
#[utoipa::path(post, path = "/v1/operations", operation_id = "create_operation", tag = "operations",
    request_body = CreateOperation, responses(
    (status = 201, body = body::Operation, description = "It is new: `outcome` is `created`."),
    (status = 200, body = body::Operation, description = "It was there: `outcome` is `replayed` or `reused`.")))]
pub(super) async fn create(
    call: Call,
    request: axum::extract::Request,
) -> Result<Answer<body::Operation>, Failure> {
    let wish = CreateOperation::from_json(&super::body::read(request, call.app.limits.body_bytes).await?)?;
    let (business_key, undoes) = (wish.business_key.clone(), wish.undoes);
    let key_warning = call.need_key()?.warning();
    let fingerprint = fingerprint(&call.tenant().await?, &wish)?;
    let intent = Intent::Claim {
        id: OperationId::from_bits(ids::ulid_bits()),
        approval: ApprovalId::from_bits(ids::ulid_bits()),
        fingerprint,
        wish: Box::new(wish),
    };
    let answer = Answer { key_warning, ..write(&call, intent).await? };
    // The state machine keeps neither field for an archived operation.
    let known = &answer.body;
    if known.outcome == Some(ClaimOutcome::Replayed)
        && (known.business_key != business_key || known.undoes != undoes)
    {
        return Err(Failure::refused(
            ringfence_core::IntentRefusal::OtherMeaning { operation: known.id, state: known.state }.into(),
        ));
    }
    if answer.body.outcome == Some(ClaimOutcome::Created) {
        let location = format!("/v1/operations/{}", answer.body.id);
        return Ok(answer.created_at(location));
    }
    Ok(answer)
}

/// What is claimed, as a hash. With steps, they are part of what it means; the versions that were seen are not.
fn fingerprint(tenant: &Tenant, wish: &CreateOperation) -> Result<Fingerprint, Failure> {
    let mut command = wish.command.as_ref().map_or(Value::Null, body::Json::value);
    if !wish.steps.is_empty() {
        let step = |step: &body::Step| json!({"resource": step.resource, "action": step.action, "command": step.command, "compensation": step.compensation});
        command = json!({"command": command, "steps": wish.steps.iter().map(step).collect::<Vec<_>>()});
    }
    Fingerprint::of(tenant, &wish.resource, &wish.action, &command).ok_or_else(|| {
        let place = inexact_number(&command).unwrap_or_default();
        let mut problem = Problem::new(
            ErrorCode::InexactNumber,
            "a number beyond 2^53 stands for more than one: send it as text",
        );
        problem.field =
            Some(if place.is_empty() { "command".to_owned() } else { format!("command.{place}") });
        problem.into()
    })
}

/// A state by its word.
struct State(OperationState);

impl FromStr for State {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let unknown = "expected awaiting_approval, queued, running, succeeded, failed, canceled or unknown";
        text.parse().map(Self).map_err(|()| unknown)
    }
}

/// List the tenant's operations, the oldest first.
#[utoipa::path(get, path = "/v1/operations", operation_id = "list_operations", tag = "operations", params(
    ("key" = Option<String>, Query, description = "The one that the caller's principal created with this `Idempotency-Key`."),
    ("business_key" = Option<String>, Query, description = "With this business key only."),
    ("state" = Option<OperationState>, Query, description = "In this state only."),
    ("run" = Option<RunId>, Query, description = "Of this run only."),
    ("resource" = Option<ringfence_protocol::ResourceId>, Query, description = "About this resource only."),
    ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000, description = "The most items; absent: 100."),
    ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before."),
    ("consistency" = Option<String>, Query, description = "`stale`: from this node's own state, at once.")),
    responses((status = 200, body = Page<body::Operation>, description = "One page.")))]
pub(super) async fn list(call: Call) -> Result<LongAnswer, Failure> {
    let parameters = call.parameters()?;
    let mut filter = OperationFilter {
        within: None,
        key: parameters.get("key")?,
        business_key: parameters.get("business_key")?,
        state: parameters.get::<State>("state")?.map(|State(state)| state),
        run: parameters.get("run")?,
        resource: parameters.resource("resource")?,
    };
    let page = parameters.page::<OperationId>()?;
    let read = call.read(parameters.consistency()?, |state, subject, _| {
        filter.within = state.allow_list(subject).map(<[_]>::to_vec);
        state.read_operations(subject, &filter, page.after, page.with_one_more())
    });
    let (found, index) = read.await?;
    let found = archive::complete(&call, found, filter, &page).await?;
    LongAnswer::page(page, found, |operation| operation.id, index).await
}

/// Read an operation.
#[utoipa::path(get, path = "/v1/operations/{operation}", operation_id = "get_operation", tag = "operations", params(
    ("operation" = OperationId, Path, description = "Which."),
    ("consistency" = Option<String>, Query, description = "`stale`: from this node's own state, at once.")),
    responses((status = 200, body = body::Operation, description = "The operation.")))]
pub(super) async fn show(
    call: Call,
    path::Id(operation): path::Id<OperationId>,
) -> Result<Answer<body::Operation>, Failure> {
    let consistency = call.parameters()?.consistency()?;
    let read = call.read(consistency, |state, subject, _| state.read_operation(subject, operation));
    let (found, index) = read.await?;
    Ok(Answer::ok(archive::whole(&call, found).await?, index))
}

/// Begin an operation: one executor does, everybody else is refused.
///
/// From here on it may have an effect. Once its lease ends, in whatever way, it is `unknown`.
#[utoipa::path(post, path = "/v1/operations/{operation}/start", operation_id = "start_operation", tag = "operations",
    params(("operation" = OperationId, Path, description = "Which.")), request_body = Option<StartOperation>,
    responses((status = 200, body = body::Operation, description = "The caller is its executor.")))]
pub(super) async fn start(
    call: Call,
    path::Id(operation): path::Id<OperationId>,
    JsonOrNothing(body): JsonOrNothing<StartOperation>,
) -> Result<Answer<body::Operation>, Failure> {
    match write(&call, Intent::Start { operation, lease: body.lease }).await {
        Err(failure) => Err(approvals::with_what_is_there(&call, failure).await),
        begun => begun,
    }
}

/// Say what came of an operation. Whoever began it does, and may do so late; the creator of that run only while it is `running`.
#[utoipa::path(post, path = "/v1/operations/{operation}/complete", operation_id = "complete_operation",
    tag = "operations", params(("operation" = OperationId, Path, description = "Which.")),
    request_body = CompleteOperation,
    responses((status = 200, body = body::Operation, description = "It is over.")))]
pub(super) async fn complete(
    call: Call,
    path::Id(operation): path::Id<OperationId>,
    Json(body): Json<CompleteOperation>,
) -> Result<Answer<body::Operation>, Failure> {
    write(&call, Intent::Complete { operation, ending: Box::new(body) }).await
}

/// Call an operation off before it begins.
#[utoipa::path(post, path = "/v1/operations/{operation}/cancel", operation_id = "cancel_operation",
    tag = "operations", params(("operation" = OperationId, Path, description = "Which.")),
    request_body = Option<body::Nothing>,
    responses((status = 200, body = body::Operation, description = "It will never begin.")))]
pub(super) async fn cancel(
    call: Call,
    path::Id(operation): path::Id<OperationId>,
    JsonOrNothing(body::Nothing {}): JsonOrNothing<body::Nothing>,
) -> Result<Answer<body::Operation>, Failure> {
    write(&call, Intent::Cancel { operation }).await
}

/// Say that nobody knows what came of an operation.
#[utoipa::path(post, path = "/v1/operations/{operation}/unknown", operation_id = "doubt_operation",
    tag = "operations", params(("operation" = OperationId, Path, description = "Which.")),
    request_body = Option<DoubtOperation>,
    responses((status = 200, body = body::Operation, description = "Somebody has to find out.")))]
pub(super) async fn doubt(
    call: Call,
    path::Id(operation): path::Id<OperationId>,
    JsonOrNothing(doubt): JsonOrNothing<DoubtOperation>,
) -> Result<Answer<body::Operation>, Failure> {
    write(&call, Intent::Doubt { operation, doubt }).await
}

/// Say, with evidence, what came of an operation that was `unknown`.
#[utoipa::path(post, path = "/v1/operations/{operation}/resolve", operation_id = "resolve_operation",
    tag = "operations", params(("operation" = OperationId, Path, description = "Which.")),
    request_body = ResolveOperation,
    responses((status = 200, body = body::Operation, description = "It is over.")))]
pub(super) async fn resolve(
    call: Call,
    path::Id(operation): path::Id<OperationId>,
    Json(body): Json<ResolveOperation>,
) -> Result<Answer<body::Operation>, Failure> {
    write(&call, Intent::Resolve { operation, resolution: Box::new(body) }).await
}

async fn write(call: &Call, intent: Intent) -> Result<Answer<body::Operation>, Failure> {
    let Written { reply, index, replayed } = call.write(Operation::Intent(Box::new(intent))).await?;
    let Reply::Intent(reply) = reply else { return Err(Failure::unexpected(&reply)) };
    let is_archived = matches!(*reply, IntentReply::Archived(_));
    let operation = match *reply {
        IntentReply::Operation(operation) => operation,
        // Whatever this node can't find just now: it is done.
        IntentReply::Archived(place) => {
            archive::read(call, place).await.map_err(|failure| failure.applied(Applied::Unknown))?
        }
        other @ (IntentReply::Approval(_) | IntentReply::Policies(..) | IntentReply::Lease(..)) => {
            return Err(Failure::unexpected(&Reply::Intent(Box::new(other))));
        }
    };
    if replayed == Some(true) || operation.outcome == Some(ClaimOutcome::Reused) || is_archived {
        archive::check_allowed(call, &operation).await?;
    }
    Ok(Answer::ok(operation, index).replayed(replayed))
}
