//! Handlers for `/v1/audit` and run journals, which record requests and their outcomes.
use crate::{
    audit::{Export, JournalQuery, RecordFilter, View},
    http::{
        extract::{
            body::Json,
            call::{Call, Consistency},
            path,
        },
        response::{ApiError, ApiResponse, NoContent, ResponseIndex, large::EncodedResponse, with_body},
    },
};
use axum::{body::Body, http::StatusCode, response::Response};
use futures_util::future::join_all;
use ringfence_core::{Refusal, RequestKind, State, Subject};
use ringfence_protocol::{
    ErrorCode, OperationId, Problem, RunId, Scope, Tenant,
    api::{
        AuditBatchResult, AuditHead, AuditReceipt, AuditRecord, MAX_BATCH_RECEIPTS, Page, RejectedReceipt,
    },
    json,
};
use serde::Deserialize;
use serde_json::Value;
use std::io;

/// List the tenant's audit records, oldest first.
///
/// The `resource` filter also matches records of scopes that contain the resource. Renewal records reference
/// only their lease, not a resource.
#[utoipa::path(get, path = "/v1/audit", operation_id = "list_audit", tag = "audit", params(
    ("run" = Option<RunId>, Query, description = "Filter by run ID."),
    ("resource" = Option<Scope>, Query, description = "Filter by resource ID or scope."),
    ("operation" = Option<OperationId>, Query, description = "Filter by operation ID."),
    ("event" = Option<String>, Query, description = "Filter by the name of the event, such as `target.receipt`."),
    ("key" = Option<String>, Query, description = "Return only the operation records and receipts with this idempotency key."),
    ("order" = Option<String>, Query, pattern = "^(asc|desc)$", description = "Set to `desc` to list the newest first. Default: `asc`."),
    ("after" = Option<u64>, Query, description = "Return only records whose `seq` is greater than this value."),
    ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000, description = "Maximum number of items to return. Default: 100."),
    ("cursor" = Option<String>, Query, description = "The `next_cursor` value from the previous page. In ascending order, it takes precedence over `after`.")),
    responses((status = 200, body = Page<AuditRecord>, description = "A page of results.")))]
pub(crate) async fn list(call: Call) -> Result<EncodedResponse, ApiError> {
    let parameters = call.parameters()?;
    let (run, operation) = (parameters.get("run")?, parameters.get("operation")?);
    let (key, event) = (parameters.get("key")?, parameters.get("event")?);
    let about = RecordFilter { run, operation, scope: parameters.scope("resource")?, key, event };
    find(&call, about, |state, subject| state.read_audit(subject)).await
}

/// Add a receipt for a target's decision.
///
/// Each receipt creates one audit record. Receipts are not deduplicated: one that is sent twice is recorded
/// twice, with the same `key_hash` and `request_id`.
///
/// A receipt invalidates approvals for the version that the write replaced. Send the expected version in
/// `precondition` and the new version in `resulting_etag`, or list each resource in `changes`.
#[utoipa::path(post, path = "/v1/audit", operation_id = "add_receipt", tag = "audit", request_body = AuditReceipt,
    responses((status = 204, description = "The receipt is committed and will appear in every node's audit journal.")))]
pub(crate) async fn receive(call: Call, Json(body): Json<AuditReceipt>) -> Result<NoContent, ApiError> {
    let level = call.app.consensus.read(|state, _| state.level());
    let written = call.write(RequestKind::receipt_at(level, body)).await?;
    Ok(NoContent { index: written.index })
}

/// Request body of `POST /v1/audit/batch`.
#[derive(Debug, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AuditBatch {
    /// The receipts, each of which is validated separately.
    #[schema(value_type = Vec<AuditReceipt>, max_items = 256)]
    receipts: Vec<Value>,
}

/// Add several receipts.
///
/// Each is handled as by `POST /v1/audit`, but an invalid one does not fail the request. After an error, some receipts may
/// have been recorded. Send the whole batch again, which records those twice.
#[utoipa::path(post, path = "/v1/audit/batch", operation_id = "add_receipts", tag = "audit", request_body = AuditBatch,
    responses((status = 200, body = AuditBatchResult, description = "The valid receipts are committed.")))]
pub(crate) async fn receive_batch(
    call: Call,
    Json(AuditBatch { receipts }): Json<AuditBatch>,
) -> Result<ApiResponse<AuditBatchResult>, ApiError> {
    if receipts.len() > MAX_BATCH_RECEIPTS {
        let detail = format!(
            "`receipts` has {} items, but the limit is {MAX_BATCH_RECEIPTS}; send smaller batches",
            receipts.len()
        );
        return Err(Problem::invalid_field("receipts", detail).into());
    }

    let (level, mut log_index) = call.app.consensus.read(|state, index| (state.level(), index));
    let (mut writes, mut rejected) = (Vec::new(), Vec::new());
    for (index, receipt) in receipts.iter().enumerate() {
        match receipt_request(level, receipt) {
            Ok(request) => writes.push(call.write(request)),
            Err(Problem { field: Some(field), detail, .. }) => {
                rejected.push(RejectedReceipt { index, detail: format!("`{field}`: {detail}") });
            }
            Err(Problem { detail, .. }) => rejected.push(RejectedReceipt { index, detail }),
        }
    }

    // Proposals that are queued together share one append to the log, and so one sync.
    for written in join_all(writes).await {
        log_index = log_index.max(written.map_err(ApiError::after_write)?.index);
    }
    Ok(ApiResponse::ok(AuditBatchResult { rejected }, log_index))
}

/// Validates one receipt of a batch as if it were a request's body.
fn receipt_request(level: u32, receipt: &Value) -> Result<RequestKind, Problem> {
    let request = RequestKind::receipt_at(level, json::from_slice(receipt.to_string().as_bytes())?);
    request.check().map_err(ringfence_messages::problem)?;
    Ok(request)
}

/// List the records in a run's journal, oldest first.
#[utoipa::path(get, path = "/v1/runs/{run}/journal", operation_id = "get_run_journal", tag = "audit", params(
    ("run" = RunId, Path, description = "Run ID."),
    ("order" = Option<String>, Query, pattern = "^(asc|desc)$", description = "Set to `desc` to list the newest first. Default: `asc`."),
    ("after" = Option<u64>, Query, description = "Return only records whose `seq` is greater than this value."),
    ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000, description = "Maximum number of items to return. Default: 100."),
    ("cursor" = Option<String>, Query, description = "The `next_cursor` value from the previous page. In ascending order, it takes precedence over `after`.")),
    responses((status = 200, body = Page<AuditRecord>, description = "A page of results.")))]
pub(crate) async fn of_run(call: Call, path::Id(run): path::Id<RunId>) -> Result<EncodedResponse, ApiError> {
    find(&call, RecordFilter { run: Some(run), ..RecordFilter::default() }, |state, subject| {
        state.read_run_journal(subject, run)
    })
    .await
}

/// Get the latest signed tree head of the audit journal.
///
/// Store it outside the cluster to detect later tampering.
#[utoipa::path(get, path = "/v1/audit/head", operation_id = "get_audit_head", tag = "audit",
    responses((status = 200, body = AuditHead, description = "The signed tree head, at most one minute and 1,000 records behind the journal.")))]
pub(crate) async fn head(call: Call) -> Result<ApiResponse<AuditHead>, ApiError> {
    let read = call.read(Consistency::Linearizable, |state, subject, _| state.read_audit(subject));
    let (_, index) = read.await?;
    let view = call.app.consensus.journal_at(index).await?;
    let head = view.signed_head().ok_or_else(no_signed_head)?;
    Ok(ApiResponse::ok(head.into_body(), index))
}

/// Export the audit journal up to the last acknowledged request. Other tenants' records are replaced by their
/// hashes.
///
/// The format is JSON Lines with encrypted records. `ringfence audit verify` checks them without the key, and
/// `ringfence audit decrypt` decrypts them with it. Without `audit.key_file`, anyone can decrypt the records,
/// so the request is rejected if other tenants exist.
#[utoipa::path(get, path = "/v1/audit/export", operation_id = "export_audit", tag = "audit",
    responses((status = 200, body = String, content_type = "application/jsonl",
        description = "A header line, then one record per line.")))]
pub(crate) async fn export(call: Call) -> Result<Response, ApiError> {
    let read = call.read(Consistency::Linearizable, |state, subject, _| state.read_audit(subject));
    let (_, index) = read.await?;
    let view = call.app.consensus.journal_at(index).await?;
    let is_open = call.app.consensus.journal().is_keyless();
    // Authorize against a state at least as recent as the exported records.
    let (tenant, _) =
        call.read(Consistency::Stale, |state, subject, _| state.export_audit(subject, is_open)).await?;
    Ok(stream_export(&call, view, tenant, index))
}

/// Export the audit journal with the records of all tenants.
#[utoipa::path(get, path = "/v1/cluster/audit/export", operation_id = "export_cluster_audit", tag = "audit",
    responses((status = 200, body = String, content_type = "application/jsonl", description = "A header line, then one record per line.")))]
pub(crate) async fn export_all(call: Call) -> Result<Response, ApiError> {
    let index = call.app.read_barrier().await?.index;
    Ok(stream_export(&call, call.app.consensus.journal_at(index).await?, None, index))
}

fn stream_export(call: &Call, view: View, tenant: Option<Tenant>, index: u64) -> Response {
    let export = Export::new(view, call.app.jwks(), tenant, crate::clock::wall());
    // Read each chunk only when the connection is ready for it.
    let parts =
        futures_util::stream::try_unfold((export, call.app.clone()), |(mut export, app)| async move {
            let read =
                move || io::Result::Ok(export.next_part(app.signer())?.map(|part| (part, (export, app))));
            tokio::task::spawn_blocking(read).await.map_err(io::Error::other)?
        });
    let mut response = with_body(StatusCode::OK, "application/jsonl", Body::from_stream(parts));
    response.extensions_mut().insert(ResponseIndex(index));
    response
}

fn no_signed_head() -> ApiError {
    let detail = "the audit journal has no signed tree head yet; retry shortly";
    ApiError::new(ErrorCode::NotFound, detail)
}

async fn find(
    call: &Call,
    about: RecordFilter,
    judge: impl FnOnce(&State, &Subject) -> Result<Tenant, Refusal>,
) -> Result<EncodedResponse, ApiError> {
    let parameters = call.parameters()?;
    let page = parameters.page::<u64>()?;
    let before = parameters.is_descending()?.then(|| page.after.unwrap_or(u64::MAX));
    let after = page.after.filter(|_| before.is_none()).or(parameters.get("after")?).unwrap_or(0);
    let read = call.read(Consistency::Linearizable, |state, subject, _| judge(state, subject));
    let (tenant, index) = read.await?;
    let view = call.app.consensus.journal_at(index).await?;
    let question = JournalQuery { tenant, about, after, limit: page.fetch_limit() };
    let found = view
        .search(move |search| match before {
            Some(before) => search.find_backwards(&question, before),
            None => search.find(&question),
        })
        .await?;
    EncodedResponse::page(page, found, |record| record.seq, index).await
}
