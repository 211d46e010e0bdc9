//! Handler for `/v1/resources/{resource}`, which reports a resource's holders and its latest writes.
use crate::{
    audit::FindError,
    http::{
        extract::{
            call::{Call, Consistency},
            path::ResourcePath,
        },
        response::{ApiError, large::EncodedResponse},
    },
};
use ringfence_core::{State, Subject};
use ringfence_protocol::{Problem, ResourceId, api::LatestWrites, gateway::ResourceReport};

const MAX_LATEST_WRITES: usize = 100;

/// Get a resource's holders, the highest fencing token retained for it, and the gateway writes that block it.
#[utoipa::path(get, path = "/v1/resources/{*resource}", operation_id = "get_resource", tag = "resources", params(
    ("resource" = ResourceId, Path, description = "Resource ID, with `/` separators unencoded."),
    ("latest_writes" = Option<u16>, Query, minimum = 1, maximum = 100, description = "Number of completed writes to list. Default: none."),
    ("consistency" = Option<String>, Query, description = "Set to `stale` to read this node's local state without contacting the leader. Default: \
         linearizable.")),
    responses((status = 200, body = ResourceReport, description = "The resource and its holders, if any.")))]
pub(crate) async fn show(
    call: Call,
    ResourcePath(resource): ResourcePath,
) -> Result<EncodedResponse, ApiError> {
    let parameters = call.parameters()?;
    let consistency = parameters.consistency()?;
    let latest_writes = match parameters.get("latest_writes")? {
        Some(limit) => find_writes(&call, resource.clone(), limit, consistency).await?,
        None => None,
    };
    let checked = resource.clone();
    let is_short = |state: &State, subject: &Subject| state.has_short_report(subject, &checked);
    let read = call.read_offloaded_unless(consistency, is_short, move |state, subject, now| {
        let leases = state.read_resource(subject, &resource, now)?;
        Ok(serde_json::to_vec(&ResourceReport {
            leases,
            writes: state.resource_writes(subject, &resource, ringfence_messages::detail),
            latest_writes,
        }))
    });
    EncodedResponse::of_read(read.await?)
}

async fn find_writes(
    call: &Call,
    resource: ResourceId,
    limit: usize,
    consistency: Consistency,
) -> Result<Option<LatestWrites>, ApiError> {
    if !(1..=MAX_LATEST_WRITES).contains(&limit) {
        let detail = format!("expected a number from 1 to {MAX_LATEST_WRITES}");
        return Err(Problem::invalid_field("latest_writes", detail).into());
    }
    let (tenant, index) =
        call.read(consistency, |state, subject, _| state.read_latest_writes(subject)).await?;
    let Some(tenant) = tenant else { return Ok(None) };

    let view = call.app.consensus.journal_at(index).await?;
    match view.search(move |search| search.latest_writes(&tenant, &resource, limit)).await {
        // The holders must stay readable while the journal's indexes are rebuilt.
        Err(FindError::Rebuilding) => {
            let mut unread = LatestWrites::default();
            unread.is_truncated = true;
            Ok(Some(unread))
        }
        found => Ok(Some(found?)),
    }
}
