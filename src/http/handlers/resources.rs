//! Handler for `/v1/resources/{resource}`, which reports a resource's holders.
use crate::http::{
    extract::{call::Call, path::ResourcePath},
    response::{ApiError, large::EncodedResponse},
};
use ringfence_core::{State, Subject};
use ringfence_protocol::{ResourceId, gateway::ResourceReport};

/// Get a resource's holders, the highest fencing token retained for it, and the gateway writes that block it.
#[utoipa::path(get, path = "/v1/resources/{*resource}", operation_id = "get_resource", tag = "resources", params(
    ("resource" = ResourceId, Path, description = "Resource ID, with `/` separators unencoded."),
    ("consistency" = Option<String>, Query, description = "Set to `stale` to read this node's local state without contacting the leader. Default: \
         linearizable.")),
    responses((status = 200, body = ResourceReport, description = "The resource and its holders, if any.")))]
pub(crate) async fn show(
    call: Call,
    ResourcePath(resource): ResourcePath,
) -> Result<EncodedResponse, ApiError> {
    let consistency = call.parameters()?.consistency()?;
    let checked = resource.clone();
    let is_short = |state: &State, subject: &Subject| state.has_short_report(subject, &checked);
    let read = call.read_offloaded_unless(consistency, is_short, move |state, subject, now| {
        let leases = state.read_resource(subject, &resource, now)?;
        Ok(serde_json::to_vec(&ResourceReport {
            leases,
            writes: state.resource_writes(subject, &resource, ringfence_messages::detail),
        }))
    });
    EncodedResponse::of_read(read.await?)
}
