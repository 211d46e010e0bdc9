//! `/v1/freeze`: stopping the writes of a tenant's agents.
use crate::http::{
    extract::{
        body::Json,
        call::{Call, Consistency},
    },
    response::{ApiError, ApiResponse},
};
use ringfence_core::RequestKind;
use ringfence_protocol::api::{FreezeStatus, SetFreeze};

/// Freeze or unfreeze the tenant's agents.
///
/// During a freeze, the grants of a lease that may write a frozen scope permit no write, and no operation on such a
/// scope is claimed or started. Open approvals must be requested again. Lifetimes, stall limits and waits pause.
#[utoipa::path(post, path = "/v1/freeze", operation_id = "set_freeze", tag = "leases", request_body = SetFreeze,
    responses((status = 200, body = FreezeStatus, description = "The freezes that are now in force.")))]
pub(crate) async fn set(
    call: Call,
    Json(body): Json<SetFreeze>,
) -> Result<ApiResponse<FreezeStatus>, ApiError> {
    call.write(RequestKind::Freeze(Box::new(body))).await?;
    show(call).await.map_err(ApiError::after_write)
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
