//! Typed API methods for the audit journal.
use crate::{
    backoff::Backoff,
    call::Call,
    client::Client,
    error::Error,
    query::{PageOf, Query},
    response::{ApiResponse, ParsedResponse, read_error_response},
    transport::Chunks,
};
use bytes::Bytes;
use http_body_util::BodyExt;
use ringfence_protocol::{
    OperationId, RunId, Scope,
    api::{AuditHead, AuditReceipt, AuditRecord, Page},
};
use std::{fmt::Display, time::Duration};
use tokio::time::{Instant, sleep, timeout};

/// Idle timeout for an export.
const EXPORT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A streaming export of the audit journal.
#[derive(Debug)]
pub struct AuditExport(Chunks);

/// A streaming download of a backup.
pub type BackupStream = AuditExport;

impl AuditExport {
    /// Returns the next chunk, or `None` at the end. Chunks are not aligned to lines.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if the stream breaks or is idle for one minute. Discard the partial export.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, Error> {
        let frame = timeout(EXPORT_IDLE_TIMEOUT, self.0.frame())
            .await
            .map_err(export_interrupted)?
            .transpose()
            .map_err(export_interrupted)?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }
}

fn export_interrupted(why: impl Display) -> Error {
    Error::Unreachable { tries: 1, last: format!("the download was interrupted: {why}") }
}

/// Filter for listing audit records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditFilter {
    /// Only records for this run.
    pub run: Option<RunId>,
    /// Only records for this resource or scope.
    pub resource: Option<Scope>,
    /// Only records for this operation.
    pub operation: Option<OperationId>,
    /// Only records of this event, such as `target.receipt`.
    pub event: Option<String>,
    /// Only records with a greater sequence number.
    pub after: Option<u64>,
    /// The page to return.
    pub page: PageOf,
}

impl Client {
    /// Returns a page of the tenant's audit journal, oldest first.
    ///
    /// # Errors
    /// See [`Client::send`].
    pub async fn audit(&self, filter: &AuditFilter) -> Result<ApiResponse<Page<AuditRecord>>, Error> {
        let (run, after) =
            (filter.run.map(|run| run.to_string()), filter.after.map(|after| after.to_string()));
        let operation = filter.operation.map(|operation| operation.to_string());
        let query = Query::new("/v1/audit")
            .with("run", run.as_deref())
            .with("resource", filter.resource.as_ref().map(Scope::as_str))
            .with("operation", operation.as_deref())
            .with("event", filter.event.as_deref())
            .with("after", after.as_deref())
            .page(&filter.page);
        self.ask(Call::get(query.build())).await
    }

    /// Appends a target's receipt to the audit journal. Requires the `target` role.
    ///
    /// Not idempotent: a retry, such as after a lost response, adds another record.
    ///
    /// # Errors
    /// See [`Client::send`].
    pub async fn add_receipt(&self, receipt: &AuditReceipt) -> Result<(), Error> {
        self.send(Call::idempotent_post("/v1/audit", receipt)).await.map(drop)
    }

    /// Returns a page of a run's journal. Available to the run and its creator.
    ///
    /// # Errors
    /// See [`Client::send`].
    pub async fn run_journal(
        &self,
        run: RunId,
        page: &PageOf,
    ) -> Result<ApiResponse<Page<AuditRecord>>, Error> {
        self.ask(Call::get(Query::new(&format!("/v1/runs/{run}/journal")).page(page).build())).await
    }

    /// Returns the latest signed tree head of the audit journal.
    ///
    /// # Errors
    /// See [`Client::send`].
    pub async fn audit_head(&self) -> Result<ApiResponse<AuditHead>, Error> {
        self.ask(Call::get("/v1/audit/head")).await
    }

    /// Exports the whole audit journal as JSON Lines, with encrypted records.
    ///
    /// # Errors
    /// See [`Client::send`].
    pub async fn export_audit(&self) -> Result<AuditExport, Error> {
        // First find a responsive node that has the journal. The export can take minutes and is not retried.
        if let Err(error) = self.audit_head().await
            && error.code() != Some(ringfence_protocol::ErrorCode::NotFound)
        {
            return Err(error);
        }
        self.export_from("/v1/audit/export").await
    }

    /// Exports the audit journal with the records of all tenants. Requires the operator token.
    ///
    /// # Errors
    /// As [`Client::send`].
    pub async fn export_cluster_audit(&self) -> Result<AuditExport, Error> {
        self.cluster().await?;
        self.export_from("/v1/cluster/audit/export").await
    }

    /// Downloads a backup of any size. Unlike [`Client::backup`], it is not retried once it has started.
    ///
    /// # Errors
    /// As [`Client::send`].
    pub async fn stream_backup(&self) -> Result<BackupStream, Error> {
        let (ring, until) = (&self.link.ring, Instant::now() + self.deadline);
        let mut backoff = Backoff::new(ring.len());
        loop {
            // This finds a node that responds. `/readyz` would also fail on one that serves backups during an upgrade.
            self.healthz().await?;
            match self.export_from("/v1/cluster/backup").await {
                Err(error)
                    if error.problem().is_some_and(|it| it.status == 503) && Instant::now() < until =>
                {
                    ring.avoid(ring.preferred());
                    sleep(backoff.after_failure(false)).await;
                }
                result => return result,
            }
        }
    }

    async fn export_from(&self, path: &str) -> Result<AuditExport, Error> {
        let node = self.link.ring.url(self.link.ring.preferred());
        let exchange = self.link.transport.stream(self.credential.prepare(Call::get(path))?.at(node));
        let response = timeout(EXPORT_IDLE_TIMEOUT, exchange)
            .await
            .map_err(export_interrupted)?
            .map_err(export_interrupted)?;
        let status = response.status();
        if status.is_success() {
            return Ok(AuditExport(response.into_body()));
        }
        Err(match read_error_response(response, EXPORT_IDLE_TIMEOUT).await {
            Some(ParsedResponse::Problem(problem)) => Error::Refused { problem, unanswered: None },
            Some(ParsedResponse::Foreign { status, detail }) => Error::Unreadable { status, detail },
            Some(ParsedResponse::Success(_)) | None => export_interrupted(status),
        })
    }
}
