//! `/v1/freeze`: stopping the writes of a tenant's agents.
use crate::http::{
    extract::{
        body::Json,
        call::{Call, Consistency},
    },
    response::{ApiError, ApiResponse},
};
use ringfence_core::{FreezeExtent, FreezeRequest, Refusal, RequestKind, UnfreezeRequest};
use ringfence_protocol::{
    Reason, Scope,
    api::{FreezeStatus, MAX_FREEZES, SetFreeze},
};

/// Freeze or unfreeze the tenant's agents.
///
/// During a freeze, the grants of a lease that may write a frozen scope permit no write, and no operation on such a
/// scope is claimed or started. Open approvals must be requested again. Lifetimes, stall limits and waits pause.
///
/// A scope that is frozen by another principal or for another reason gets a further freeze. Lift freezes by their
/// `numbers`, so that one which you have not seen stays in force.
#[utoipa::path(post, path = "/v1/freeze", operation_id = "set_freeze", tag = "leases", request_body = SetFreeze,
    responses((status = 200, body = FreezeStatus, description = "The freezes that are now in force.")))]
pub(crate) async fn set(
    call: Call,
    Json(body): Json<SetFreeze>,
) -> Result<ApiResponse<FreezeStatus>, ApiError> {
    let SetFreeze { frozen, reason, scopes, numbers, .. } = body;
    if scopes.len() > MAX_FREEZES {
        return Err(invalid("scopes", format!("a request can name at most {MAX_FREEZES} scopes")));
    }
    let scopes: Vec<_> = scopes.iter().map(Scope::to_subtree).collect();

    if let Some(numbers) = numbers {
        if frozen || !scopes.is_empty() {
            let detail = "`numbers` names the freezes to lift; set `frozen` to false, and remove `scopes`";
            return Err(invalid("numbers", detail.to_owned()));
        }
        lift(&call, &reason, |request| numbers.contains(&request.number)).await?;
    } else if frozen || scopes.is_empty() {
        call.write(RequestKind::Freeze(Box::new(FreezeRequest { frozen, reason, scopes }))).await?;
    } else {
        // A stored freeze can have a scope without `/**`.
        let is_named = |request: &UnfreezeRequest| matches!(&request.extent, FreezeExtent::Scope(scope) if scopes.contains(&scope.to_subtree()));
        lift(&call, &reason, is_named).await?;
    }
    show(call).await.map_err(ApiError::after_write)
}

fn invalid(field: &str, detail: String) -> ApiError {
    ApiError::refused(Refusal::InvalidField { field: field.to_owned(), detail: detail.into() })
}

/// Lifts each of the named freezes with a request of its own, so that each gets an audit record.
async fn lift(
    call: &Call,
    reason: &Reason,
    is_named: impl Fn(&UnfreezeRequest) -> bool,
) -> Result<(), ApiError> {
    let tenant = call.tenant().await?;
    let ((status, level), _) = call
        .read(Consistency::Linearizable, |state, _, _| Ok((state.freeze_status(&tenant), state.level())))
        .await?;

    let mut requests = Vec::new();
    for freeze in status.freezes {
        let extent = freeze.scope.map_or(FreezeExtent::Tenant, FreezeExtent::Scope);
        requests.push(UnfreezeRequest { number: freeze.number, reason: reason.clone(), extent });
    }
    for freeze in status.gateway_freezes {
        requests.push(UnfreezeRequest {
            number: freeze.number,
            reason: reason.clone(),
            extent: FreezeExtent::Gateway,
        });
    }
    let count = requests.len();
    requests.retain(is_named);
    let lifts_all = requests.len() == count;

    for (position, request) in requests.into_iter().enumerate() {
        let written = call.write(RequestKind::unfreeze_at(level, request, lifts_all)).await;
        written.map_err(|error| if position == 0 { error } else { error.after_write() })?;
    }
    Ok(())
}

/// List the tenant's freezes.
#[utoipa::path(get, path = "/v1/freeze", operation_id = "show_freeze", tag = "leases",
    responses((status = 200, body = FreezeStatus, description = "The freezes in force.")))]
pub(crate) async fn show(call: Call) -> Result<ApiResponse<FreezeStatus>, ApiError> {
    let tenant = call.tenant().await?;
    let (status, index) =
        call.read(Consistency::Linearizable, |state, _, _| Ok(state.freeze_status(&tenant))).await?;
    Ok(ApiResponse::ok(status, index))
}
