//! The calls of the audit journal, typed.
use crate::{
    answer::{Answer, Reading, read_refusal},
    call::Call,
    client::Client,
    error::Error,
    query::{PageOf, Query},
    transport::Chunks,
};
use bytes::Bytes;
use http_body_util::BodyExt;
use ringfence_protocol::{
    OperationId, RunId, Scope,
    body::{AuditHead, AuditReceipt, AuditRecord, Page},
};
use std::{fmt::Display, time::Duration};
use tokio::time::timeout;

/// How long a node may send nothing of an export.
const SILENCE: Duration = Duration::from_secs(60);

/// The audit journal on its way from a node: as large as the journal, so it comes piece by piece.
#[derive(Debug)]
pub struct AuditExport(Chunks);

impl AuditExport {
    /// The next bytes, which need not end with a line; `None` once it is whole.
    ///
    /// # Errors
    /// [`Error::Unreachable`] where it breaks off, or nothing comes for a minute: what has come is of no use then.
    pub async fn next_piece(&mut self) -> Result<Option<Bytes>, Error> {
        let frame =
            timeout(SILENCE, self.0.frame()).await.map_err(broke_off)?.transpose().map_err(broke_off)?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }
}

fn broke_off(why: impl Display) -> Error {
    Error::Unreachable { tries: 1, last: format!("the export broke off: {why}") }
}

/// Which records of the audit journal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditFilter {
    /// What concerns this run only.
    pub run: Option<RunId>,
    /// What concerns this resource or scope only.
    pub resource: Option<Scope>,
    /// What concerns this operation only.
    pub operation: Option<OperationId>,
    /// Only records with a greater number.
    pub after: Option<u64>,
    /// Which page.
    pub page: PageOf,
}

impl Client {
    /// A page of the tenant's audit journal, the oldest records first.
    ///
    /// # Errors
    /// As [`Client::send`].
    pub async fn audit(&self, filter: &AuditFilter) -> Result<Answer<Page<AuditRecord>>, Error> {
        let (run, after) =
            (filter.run.map(|run| run.to_string()), filter.after.map(|after| after.to_string()));
        let operation = filter.operation.map(|operation| operation.to_string());
        let query = Query::new("/v1/audit")
            .with("run", run.as_deref())
            .with("resource", filter.resource.as_ref().map(Scope::as_str))
            .with("operation", operation.as_deref())
            .with("after", after.as_deref())
            .page(&filter.page);
        self.ask(Call::get(query.build())).await
    }

    /// Adds what a target did with a request that it was sent: with a token of the role `target`.
    ///
    /// One that is sent again, as after a lost answer, is recorded again.
    ///
    /// # Errors
    /// As [`Client::send`].
    pub async fn add_receipt(&self, receipt: &AuditReceipt) -> Result<(), Error> {
        self.send(Call::renewal("/v1/audit", receipt)).await.map(drop)
    }

    /// A page of a run's journal: for the run itself and for who created it.
    ///
    /// # Errors
    /// As [`Client::send`].
    pub async fn run_journal(&self, run: RunId, page: &PageOf) -> Result<Answer<Page<AuditRecord>>, Error> {
        self.ask(Call::get(Query::new(&format!("/v1/runs/{run}/journal")).page(page).build())).await
    }

    /// Where the audit journal stood when it was last signed.
    ///
    /// # Errors
    /// As [`Client::send`].
    pub async fn audit_head(&self) -> Result<Answer<AuditHead>, Error> {
        self.ask(Call::get("/v1/audit/head")).await
    }

    /// The whole audit journal as JSON lines, its records sealed.
    ///
    /// # Errors
    /// As [`Client::send`].
    pub async fn export_audit(&self) -> Result<AuditExport, Error> {
        // This finds a node that answers and has its journal: what is sent for minutes is asked for once.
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

    async fn export_from(&self, path: &str) -> Result<AuditExport, Error> {
        let node = self.link.ring.url(self.link.ring.preferred());
        let exchange = self.link.transport.stream(self.outgoing(Call::get(path))?.at(node));
        let response = timeout(SILENCE, exchange).await.map_err(broke_off)?.map_err(broke_off)?;
        let status = response.status();
        if status.is_success() {
            return Ok(AuditExport(response.into_body()));
        }
        Err(match read_refusal(response, SILENCE).await {
            Some(Reading::Problem(problem)) => Error::Refused { problem, unanswered: None },
            Some(Reading::Foreign { status, detail }) => Error::Unreadable { status, detail },
            Some(Reading::Success(_)) | None => broke_off(status),
        })
    }
}
