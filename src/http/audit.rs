//! `/v1/audit` and the journals of runs: what was asked for and what came of it.
use super::{
    answer::{Answer, AnsweredAt, Done, Failure, with_body},
    apart::LongAnswer,
    body::Json,
    call::{Call, Consistency},
    path,
};
use crate::audit::{About, Export, Question, View};
use axum::{body::Body, http::StatusCode, response::Response};
use ringfence_core::{Operation, Refusal, State, Subject};
use ringfence_protocol::{
    ErrorCode, OperationId, RunId, Scope, Tenant,
    body::{AuditHead, AuditReceipt, AuditRecord, Page},
};
use std::io;

/// Read the journal of the tenant, the oldest records first.
///
/// With `resource` come the records of everything that contains it. Renewals name no resource, only their lease.
#[utoipa::path(get, path = "/v1/audit", operation_id = "list_audit", tag = "audit", params(
    ("run" = Option<RunId>, Query, description = "What concerns this run only."),
    ("resource" = Option<Scope>, Query, description = "What concerns this resource or scope only."),
    ("operation" = Option<OperationId>, Query, description = "What concerns this operation only."),
    ("after" = Option<u64>, Query, description = "Only records with a greater `seq`."),
    ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000, description = "The most items; absent: 100."),
    ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before; wins over `after`.")),
    responses((status = 200, body = Page<AuditRecord>, description = "One page.")))]
pub(super) async fn list(call: Call) -> Result<LongAnswer, Failure> {
    let parameters = call.parameters()?;
    let (run, operation) = (parameters.get("run")?, parameters.get("operation")?);
    let about = About { run, operation, scope: parameters.scope("resource")? };
    find(&call, about, |state, subject| state.read_audit(subject)).await
}

/// Add what a target did with a request that it was sent.
///
/// Each is one record. It takes no key: what is sent twice is recorded twice, with the same `key_hash` and `request_id`.
/// What was approved for a version that this write has replaced is void from then on: it names the version that it asked for
/// in `precondition`, and the one that came of it in `resulting_etag`.
#[utoipa::path(post, path = "/v1/audit", operation_id = "add_receipt", tag = "audit", request_body = AuditReceipt,
    responses((status = 204, description = "It is in the log, and about to be in the journal of every node.")))]
pub(super) async fn receive(call: Call, Json(body): Json<AuditReceipt>) -> Result<Done, Failure> {
    let written = call.write(Operation::Receipt(Box::new(body))).await?;
    Ok(Done { index: written.index })
}

/// Read the session journal of a run, the oldest records first.
#[utoipa::path(get, path = "/v1/runs/{run}/journal", operation_id = "get_run_journal", tag = "audit", params(
    ("run" = RunId, Path, description = "Which."),
    ("after" = Option<u64>, Query, description = "Only records with a greater `seq`."),
    ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000, description = "The most items; absent: 100."),
    ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before; wins over `after`.")),
    responses((status = 200, body = Page<AuditRecord>, description = "One page.")))]
pub(super) async fn of_run(call: Call, path::Id(run): path::Id<RunId>) -> Result<LongAnswer, Failure> {
    find(&call, About { run: Some(run), ..About::default() }, |state, subject| {
        state.read_run_journal(subject, run)
    })
    .await
}

/// Read where the journal stood when it was last signed: what to keep elsewhere.
#[utoipa::path(get, path = "/v1/audit/head", operation_id = "get_audit_head", tag = "audit",
    responses((status = 200, body = AuditHead, description = "At most a minute, and a thousand records, old.")))]
pub(super) async fn head(call: Call) -> Result<Answer<AuditHead>, Failure> {
    let read = call.read(Consistency::Linearizable, |state, subject, _| state.read_audit(subject));
    let (_, index) = read.await?;
    let view = call.app.consensus.journal_at(index).await?;
    let head = view.signed_head().ok_or_else(nothing_signed)?;
    Ok(Answer::ok(head.into_body(), index))
}

/// Export the audit journal up to the last acknowledged request. Other tenants' records are replaced by their hashes.
///
/// JSON lines. The records are sealed; `ringfence audit verify` checks them without the key, `ringfence audit decrypt`
/// opens them with it. Without `audit.key_file` anybody can open them: then it is refused where there are other tenants.
#[utoipa::path(get, path = "/v1/audit/export", operation_id = "export_audit", tag = "audit",
    responses((status = 200, body = String, content_type = "application/jsonl",
        description = "What the records follow and come to, then one record a line.")))]
pub(super) async fn export(call: Call) -> Result<Response, Failure> {
    let read = call.read(Consistency::Linearizable, |state, subject, _| state.read_audit(subject));
    let (_, index) = read.await?;
    let view = call.app.consensus.journal_at(index).await?;
    let is_open = call.app.consensus.journal().is_open();
    // Judged by a state that is at least as far as what is given out.
    let (tenant, _) =
        call.read(Consistency::Stale, |state, subject, _| state.export_audit(subject, is_open)).await?;
    Ok(stream_export(&call, view, tenant, index))
}

/// Export the audit journal with the records of all tenants.
#[utoipa::path(get, path = "/v1/cluster/audit/export", operation_id = "export_cluster_audit", tag = "audit",
    responses((status = 200, body = String, content_type = "application/jsonl", description = "A header line, then one record per line.")))]
pub(super) async fn export_all(call: Call) -> Result<Response, Failure> {
    let index = call.app.confirm().await?.index;
    Ok(stream_export(&call, call.app.consensus.journal_at(index).await?, None, index))
}

fn stream_export(call: &Call, view: View, tenant: Option<Tenant>, index: u64) -> Response {
    let export = Export::new(view, call.app.jwks(), tenant, crate::clock::wall());
    // Each part is read when the connection can take it.
    let parts =
        futures_util::stream::try_unfold((export, call.app.clone()), |(mut export, app)| async move {
            let read =
                move || io::Result::Ok(export.next_part(app.signer())?.map(|part| (part, (export, app))));
            tokio::task::spawn_blocking(read).await.map_err(io::Error::other)?
        });
    let mut response = with_body(StatusCode::OK, "application/jsonl", Body::from_stream(parts));
    response.extensions_mut().insert(AnsweredAt(index));
    response
}

fn nothing_signed() -> Failure {
    let detail = "no head has been signed yet: that takes a moment after the beginning";
    Failure::new(ErrorCode::NotFound, detail)
}

async fn find(
    call: &Call,
    about: About,
    judge: impl FnOnce(&State, &Subject) -> Result<Tenant, Refusal>,
) -> Result<LongAnswer, Failure> {
    let parameters = call.parameters()?;
    let page = parameters.page::<u64>()?;
    let after = page.after.or(parameters.get("after")?).unwrap_or(0);
    let read = call.read(Consistency::Linearizable, |state, subject, _| judge(state, subject));
    let (tenant, index) = read.await?;
    let view = call.app.consensus.journal_at(index).await?;
    let question = Question { tenant, about, after, limit: page.with_one_more() };
    let found = view.search(move |search| search.find(&question)).await?;
    LongAnswer::page(page, found, |record| record.seq, index).await
}
