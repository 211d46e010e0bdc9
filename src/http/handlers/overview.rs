//! Handlers for the reads that give an overview of a tenant: its summary, scopes and wait queue.
use crate::http::{
    extract::{
        call::{Call, Consistency},
        query::PageRequest,
    },
    response::{
        ApiError, ApiResponse,
        large::{EncodedResponse, write_page},
    },
};
use ringfence_core::ScopeQuery;
use ringfence_protocol::{
    LeaseId, Scope,
    api::{Page, QueuedLease, ScopeEntry, TenantSummary},
};

/// Count the tenant's pending approvals, unknown outcomes, leases and runs.
#[utoipa::path(get, path = "/v1/summary", operation_id = "get_summary", tag = "leases",
    responses((status = 200, body = TenantSummary, description = "The counts.")))]
pub(crate) async fn summary(call: Call) -> Result<ApiResponse<TenantSummary>, ApiError> {
    let read = call.read(Consistency::Linearizable, |state, subject, _| state.read_summary(subject));
    let (summary, index) = read.await?;
    Ok(ApiResponse::ok(summary, index))
}

/// List the scopes that are held or awaited, in byte order.
///
/// Without `contains`, scopes that have a further `/` after the prefix are grouped, like the entries of a
/// directory. A search with `contains` examines at most 20,000 scopes per request, so a page can be short or
/// empty and still have a `next_cursor`.
#[utoipa::path(get, path = "/v1/scopes", operation_id = "list_scopes", tag = "resources", params(
    ("prefix" = Option<String>, Query, description = "Return only scopes that start with this text."),
    ("contains" = Option<String>, Query, description = "Return only scopes that contain this text, in any case."),
    ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000, description = "Maximum number of items to return. Default: 100."),
    ("cursor" = Option<String>, Query, description = "The `next_cursor` value from the previous page.")),
    responses((status = 200, body = Page<ScopeEntry>, description = "A page of results.")))]
pub(crate) async fn scopes(call: Call) -> Result<EncodedResponse, ApiError> {
    let parameters = call.parameters()?;
    let (prefix, contains) = (parameters.get::<String>("prefix")?, parameters.get::<String>("contains")?);
    let page = parameters.page::<Scope>()?;
    let read = call.read_offloaded(Consistency::Linearizable, move |state, subject, now| {
        let query = ScopeQuery {
            prefix: prefix.as_deref().unwrap_or_default(),
            contains: contains.as_deref(),
            from: page.after.as_ref().map_or("", Scope::as_str),
            limit: page.limit,
        };
        state.read_scopes(subject, query, now)
    });
    let ((items, next), index) = read.await?;
    let next_cursor = next.as_ref().map(PageRequest::cursor);
    EncodedResponse::encode_offloaded(Page { items, next_cursor }, index).await
}

/// List the waiting leases and their blockers, oldest first.
#[utoipa::path(get, path = "/v1/queue", operation_id = "list_queue", tag = "leases", params(
    ("scope" = Option<Scope>, Query, description = "Return only leases that overlap this scope."),
    ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000, description = "Maximum number of items to return. Default: 100."),
    ("cursor" = Option<String>, Query, description = "The `next_cursor` value from the previous page.")),
    responses((status = 200, body = Page<QueuedLease>, description = "A page of results.")))]
pub(crate) async fn queue(call: Call) -> Result<EncodedResponse, ApiError> {
    let parameters = call.parameters()?;
    let (scope, page) = (parameters.scope("scope")?, parameters.page::<LeaseId>()?);
    let read = call.read_offloaded(Consistency::Linearizable, move |state, subject, now| {
        let found = state.read_queue(subject, scope.as_ref(), page.after, now)?;
        Ok(write_page(&page, found, |queued| queued.lease.id))
    });
    EncodedResponse::of_read(read.await?)
}
