//! `/v1/gateway`: the calls that a gateway makes on behalf of runs, and the emergency freeze.
pub(crate) mod replicas;
pub(crate) mod transparent;

use super::archive;
use crate::{
    http::{
        extract::{
            body::Json,
            call::{Call, Consistency},
        },
        grant_input::GrantInput,
        middleware::auth,
        response::{ApiError, ApiResponse},
        signing, statements,
    },
    ids,
    raft::Unavailable,
};
use ringfence_core::{
    Actor, GatewayRequest, OperationReply, Reply, RequestKind, StoredOperation, WriteGrant,
};
use ringfence_protocol::{
    ApprovalId, ErrorCode, Fingerprint, OperationId, OperationState, Reason, RunId,
    gateway::{
        DETAILS, ForRun, GatewayBegin, GatewayClaim, GatewayFreeze, GatewayRead, GatewayReport, GatewayStart,
        GatewayStatement, GatewayStatus, MARKER,
    },
    idempotency::IdempotencyKey,
};

/// A report can have the earlier states of 1,000 objects.
const MAX_REPORT_BYTES: usize = 4 << 20;

/// Claim a write on behalf of a run.
#[utoipa::path(post, path = "/v1/gateway/claim", operation_id = "gateway_claim", tag = "gateway",
    request_body = ForRun<GatewayClaim>,
    responses((status = 200, body = GatewayStatus, description = "The current state.")))]
pub(crate) async fn claim(
    call: Call,
    Json(body): Json<ForRun<GatewayClaim>>,
) -> Result<ApiResponse<GatewayStatus>, ApiError> {
    let (run, mut claim) = (run_of(&call, &body.credential).await?, body.request);
    let fingerprint = prepare_claim(&call, run, &mut claim, false).await?;
    let ids = (OperationId::from_bits(ids::ulid_bits()), ApprovalId::from_bits(ids::ulid_bits()));
    let mut response = write(&call, GatewayRequest::Claim(run, claim, fingerprint, ids)).await?;
    redact_reused(&call, run, &mut response.body).await?;
    Ok(response)
}

/// Claim a write on behalf of a run, and start its first attempt if it is new.
///
/// If the response has no fence, only the claim was made.
#[utoipa::path(post, path = "/v1/gateway/begin", operation_id = "gateway_begin", tag = "gateway",
    request_body = ForRun<GatewayBegin>,
    responses((status = 200, body = GatewayStatus, description = "The current state.")))]
pub(crate) async fn begin(
    call: Call,
    Json(body): Json<ForRun<GatewayBegin>>,
) -> Result<ApiResponse<GatewayStatus>, ApiError> {
    let (run, mut begin) = (run_of(&call, &body.credential).await?, Box::new(body.request));
    let (fingerprint, needs_grant) =
        (prepare_claim(&call, run, &mut begin.claim, false).await?, begin.needs_grant);
    let ids = (OperationId::from_bits(ids::ulid_bits()), ApprovalId::from_bits(ids::ulid_bits()));
    let mut response = write(&call, GatewayRequest::Begin(run, begin, fingerprint, ids)).await?;
    if response.body.fence.is_none() {
        redact_reused(&call, run, &mut response.body).await?;
    } else if needs_grant {
        add_grant(&call, &mut response.body).await?;
    }
    Ok(response)
}

/// Validates a claim, removes what the log does not need, and returns its fingerprint.
async fn prepare_claim(
    call: &Call,
    run: RunId,
    claim: &mut GatewayClaim,
    is_preview: bool,
) -> Result<Fingerprint, ApiError> {
    IdempotencyKey::from_text(&claim.key)
        .map_err(|error| ApiError::new(ErrorCode::IdempotencyKeyInvalid, error.to_string()))?;
    // The shown fields are left out, so that a retry still matches after they are reconfigured.
    let (mut command, tenant) = (claim.command.value(), call.tenant().await?);
    let identity = serde_json::json!({MARKER: command[MARKER]});
    let fingerprint =
        Fingerprint::of(&tenant, &claim.resource, &claim.action, &identity).ok_or_else(inexact)?;
    // The view repeats the body, which enters the log only if a person has to read it.
    let details = command.get_mut(DETAILS).and_then(|details| details.as_object_mut());
    if let Some(mut view) = details.and_then(|details| details.remove("view")) {
        let for_approver = call.read(Consistency::Stale, |state, _, _| {
            let is_needed = is_preview || state.needs_approval((&tenant, run), claim);
            Ok(is_needed.then(|| (state.run_name(run), state.allowance_offer((&tenant, run), claim))))
        });
        if let Some(((name, offer), members)) = for_approver.await?.0.zip(view.as_object_mut()) {
            members.extend(name.map(|name| ("run_name".to_owned(), name.as_str().into())));
            members.extend(offer.map(|offer| ("allowance".to_owned(), serde_json::json!(offer))));
            command[DETAILS]["view"] = view;
        }
        claim.command = (&command).into();
    }
    if let Some(hidden) = ringfence_syntax::credentials::hide_credentials(&claim.command) {
        call.app.consensus.read(|state, _| state.replace_claimed_command(claim, &hidden));
    }
    claim.reach.shown_state = claim.reach.shown_state.map(|state| {
        if state == ringfence_protocol::gateway::WriteReach::UNCHANGED {
            state
        } else {
            call.app.consensus.journal().field_key().digest(state)
        }
    });
    Ok(fingerprint)
}

/// A business key can lead to the operation of another principal.
async fn redact_reused(call: &Call, run: RunId, status: &mut GatewayStatus) -> Result<(), ApiError> {
    if let Some(operation) = status
        .operation
        .as_mut()
        .filter(|operation| operation.outcome == Some(ringfence_protocol::api::ClaimOutcome::Reused))
    {
        let redact = call.read(Consistency::Linearizable, |state, _, _| {
            let reader = state.subject(&Actor::Run(run))?;
            super::visibility::redact_operation(
                state,
                &reader,
                super::visibility::Access::Claimed,
                operation,
            );
            Ok(())
        });
        redact.await.map_err(ApiError::of_run)?;
    }
    Ok(())
}

/// Start one attempt to send a claimed write.
#[utoipa::path(post, path = "/v1/gateway/start", operation_id = "gateway_start", tag = "gateway",
    request_body = ForRun<GatewayStart>,
    responses((status = 200, body = GatewayStatus, description = "The current state.")))]
pub(crate) async fn start(
    call: Call,
    Json(body): Json<ForRun<GatewayStart>>,
) -> Result<ApiResponse<GatewayStatus>, ApiError> {
    let needs_grant = body.request.needs_grant;
    let mut response =
        write(&call, GatewayRequest::Start(run_of(&call, &body.credential).await?, body.request)).await?;
    if needs_grant {
        add_grant(&call, &mut response.body).await?;
    }
    Ok(response)
}

async fn add_grant(call: &Call, status: &mut GatewayStatus) -> Result<(), ApiError> {
    let Some((operation, executor)) = status.operation.as_ref().and_then(|it| Some((it, it.executor?)))
    else {
        return Ok(());
    };
    let guard = status.guard.as_ref();
    let read = call.read(Consistency::Linearizable, |state, _, now| {
        let grant = |changes| Some(GrantInput::read(state, executor.lease, now)?.for_write(changes));
        let of_send = grant(status.fence.map(|_| WriteGrant::of_send(state, operation, guard)));
        let of_lookup = guard.and_then(|guard| grant(Some(WriteGrant::of_lookup(operation, guard)?)));
        Ok(([of_send, of_lookup], state.guarded_attempt(operation.id).is_some()))
    });
    let ((grants, has_say), _) = read.await.map_err(|_| Unavailable::Uncertain)?;

    // A guard that has a say in the approval can read the compact form.
    let mut issuer = call.issuer();
    issuer.compact |= has_say;
    let [of_send, of_lookup] =
        grants.map(|grant| grant.map(|it| signing::sign_grant(&issuer, &it)).transpose());
    (status.token, status.lookup_grant) = (of_send?, of_lookup?);
    Ok(())
}

/// Report the outcome of an attempt, even if its run has ended.
#[utoipa::path(post, path = "/v1/gateway/report", operation_id = "gateway_report", tag = "gateway",
    request_body = GatewayReport,
    responses((status = 200, body = GatewayStatus, description = "The current state.")))]
pub(crate) async fn report(
    call: Call,
    Json(mut body): Json<GatewayReport, MAX_REPORT_BYTES>,
) -> Result<ApiResponse<GatewayStatus>, ApiError> {
    let cipher = call.app.consensus.journal().change_cipher();
    body.changes.iter_mut().for_each(|change| cipher.encrypt(body.operation, change));
    write(&call, GatewayRequest::Report(body)).await
}

/// Authorize and audit a read, and sample the version of its resource.
#[utoipa::path(post, path = "/v1/gateway/read", operation_id = "gateway_read", tag = "gateway",
    request_body = ForRun<GatewayRead>,
    responses((status = 200, body = GatewayStatus, description = "The current state.")))]
pub(crate) async fn read(
    call: Call,
    Json(body): Json<ForRun<GatewayRead>>,
) -> Result<ApiResponse<GatewayStatus>, ApiError> {
    let run = run_of(&call, &body.credential).await?;
    let mut read = body.request;
    read.drops_positions = read.is_tracked && !call.reports_positions;

    let mut response = write(&call, GatewayRequest::Read(run, read)).await?;
    response.body.run = response.body.read_version.and(Some(run));
    response.body.tracks_positions = true;
    Ok(response)
}

/// Sign the approval of a running gateway operation for a guarded upstream.
#[utoipa::path(post, path = "/v1/gateway/statement", operation_id = "gateway_statement", tag = "gateway",
    request_body = ForRun<GatewayStatement>,
    responses((status = 200, body = GatewayStatus, description = "The current state.")))]
pub(crate) async fn statement(
    call: Call,
    Json(body): Json<ForRun<GatewayStatement>>,
) -> Result<ApiResponse<GatewayStatus>, ApiError> {
    let (run, request) = (run_of(&call, &body.credential).await?, body.request);
    let read = call.read(Consistency::Linearizable, |state, gateway, now| {
        let subject = state.subject(&Actor::Run(run))?;
        let StoredOperation::Here(operation) = state.read_operation(&subject, request.operation)? else {
            return Ok(None);
        };
        let is_usable = subject.tenant == gateway.tenant
            && operation.state == OperationState::Running
            && state.is_gateway_call(operation.id);
        operation
            .approval
            .filter(|_| is_usable)
            .map(|id| {
                Ok((state.read_approval(&subject, id, now)?, state.guarded_attempt(operation.id), operation))
            })
            .transpose()
    });
    let (found, index) = read.await.map_err(ApiError::of_run)?;
    let (mut approval, guard, operation) = found.ok_or_else(|| {
        ApiError::new(ErrorCode::InvalidTransition, "the operation is not running under an approval")
    })?;
    approval.idempotency_token = Some(operation.id.to_string());
    let of_command = || {
        Fingerprint::of(&operation.tenant, &operation.resource, &operation.action, &request.command.value())
    };
    approval.fingerprint =
        Some(guard.and_then(|guard| guard.fingerprint).or_else(of_command).ok_or_else(inexact)?);
    let token = statements::with_statement(&call, approval).await?.statement;
    Ok(ApiResponse::ok(GatewayStatus { token, ..GatewayStatus::default() }, index))
}

/// Freeze or unfreeze the tenant's gateway calls. A freeze also voids all open approvals.
///
/// `GET /v1/freeze` lists each of these freezes. An unfreeze here lifts all of them, and `POST /v1/freeze` the ones
/// that it names.
#[utoipa::path(post, path = "/v1/gateway/freeze", operation_id = "gateway_freeze", tag = "gateway",
    request_body = GatewayFreeze,
    responses((status = 200, body = GatewayFreeze, description = "The current state.")))]
pub(crate) async fn freeze(
    call: Call,
    Json(body): Json<GatewayFreeze>,
) -> Result<ApiResponse<GatewayFreeze>, ApiError> {
    let written = call.write(RequestKind::Gateway(Box::new(GatewayRequest::Freeze(body.clone())))).await?;
    Ok(ApiResponse::ok(body, written.index))
}

/// Read whether the tenant's gateway calls are frozen.
#[utoipa::path(get, path = "/v1/gateway/freeze", operation_id = "gateway_show_freeze", tag = "gateway",
    responses((status = 200, body = GatewayFreeze, description = "The current state.")))]
pub(crate) async fn show_freeze(call: Call) -> Result<ApiResponse<GatewayFreeze>, ApiError> {
    let tenant = call.tenant().await?;
    let (reason, index) =
        call.read(Consistency::Linearizable, |state, _, _| Ok(state.freeze_reason(&tenant).cloned())).await?;
    Ok(ApiResponse::ok(
        GatewayFreeze { frozen: reason.is_some(), reason: reason.unwrap_or_else(|| Reason::shortened("")) },
        index,
    ))
}

fn inexact() -> ApiError {
    ApiError::new(ErrorCode::InexactNumber, "the command contains a number beyond 2^53; send it as a string")
}

pub(super) async fn run_of(call: &Call, credential: &str) -> Result<RunId, ApiError> {
    let Actor::Run(run) =
        auth::actor(&call.app, credential, call.cluster_incarnation()).await.map_err(ApiError::of_run)?
    else {
        return Err(ApiError::new(
            ErrorCode::Forbidden,
            "the gateway requires a run credential; get one from `ringfence run create`",
        )
        .of_run());
    };
    Ok(run)
}

/// Adds to the rejection of a version the run that has last written the resource, which a version does not record.
async fn name_latest_writer(call: &Call, error: ApiError) -> ApiError {
    let Some(resource) = error.stale_resource() else { return error };
    let Ok(tenant) = call.tenant().await else { return error };
    let latest = call.app.consensus.read(|state, _| state.latest_write(&tenant, &resource));
    latest.into_iter().fold(error, ApiError::with_latest_write)
}

async fn write(call: &Call, mut request: GatewayRequest) -> Result<ApiResponse<GatewayStatus>, ApiError> {
    request.lower_to(call.app.consensus.read(|state, _| state.level()));

    // A field can be a short password, which a plain hash in the log or in a backup would reveal.
    for digest in request.digests_mut() {
        *digest = call.app.consensus.journal().field_key().digest(*digest);
    }
    let is_explicit = matches!(request, GatewayRequest::Begin(..) | GatewayRequest::Start(..));
    let written = match call.write(RequestKind::Gateway(Box::new(request))).await.map_err(ApiError::of_run) {
        Err(error) if is_explicit => return Err(name_latest_writer(call, error).await),
        result => result?,
    };
    let mut status = if let Reply::Operation(reply) = &written.reply
        && let OperationReply::Archived(location) = **reply
    {
        GatewayStatus { operation: Some(archive::read(call, location).await?), ..GatewayStatus::default() }
    } else if let Reply::Gateway(status) = written.reply {
        *status
    } else {
        return Err(ApiError::unexpected(&written.reply));
    };
    if let Some(operation) = &mut status.operation {
        operation.set_detail(ringfence_messages::detail(operation));
        let unseen = operation.check.as_ref().and_then(|check| check.unseen_change.as_ref());
        status.warning = unseen.map(ringfence_messages::text::of_unseen);
    }
    Ok(ApiResponse::ok(status, written.index))
}
