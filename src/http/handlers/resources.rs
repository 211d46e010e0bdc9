//! Handler for `/v1/resources/{resource}`, which reports a resource's holders.
use crate::http::{
    extract::{call::Call, path::ResourcePath},
    response::{ApiError, ApiResponse},
};
use ringfence_protocol::{ResourceId, api::Resource};

/// Get a resource's holders and the highest fencing token retained for it.
#[utoipa::path(get, path = "/v1/resources/{*resource}", operation_id = "get_resource", tag = "resources", params(
    ("resource" = ResourceId, Path, description = "Resource ID, with `/` separators unencoded."),
    ("consistency" = Option<String>, Query, description = "Set to `stale` to read this node's local state without contacting the leader. Default: \
         linearizable.")),
    responses((status = 200, body = Resource, description = "The resource and its holders, if any.")))]
pub(crate) async fn show(
    call: Call,
    ResourcePath(resource): ResourcePath,
) -> Result<ApiResponse<Resource>, ApiError> {
    let consistency = call.parameters()?.consistency()?;
    let read = call.read(consistency, |state, subject, now| state.read_resource(subject, &resource, now));
    let (resource, index) = read.await?;
    Ok(ApiResponse::ok(resource, index))
}
