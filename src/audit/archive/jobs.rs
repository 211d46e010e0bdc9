//! Reads of archived jobs.
use super::{
    Archive, ArchiveQuery,
    stored::{self, Content},
};
use crate::audit::FindError;
use ringfence_core::{JobQuery, OperationFilter};
use ringfence_protocol::{OperationId, RunId, Tenant, api::JobDetails};
use std::{ops::Range, sync::Arc, time::Duration};

const INDEX_INTERVAL: Duration = Duration::from_millis(250);

impl Archive {
    /// Reads one of a job's records: the job as a list shows it if the record is the last, and a part of its content.
    pub(crate) async fn read_job(&self, number: u64) -> Result<(Option<JobDetails>, Vec<u8>), FindError> {
        let record = self.view(number).await?.search(move |search| stored::read(search, number)).await?;
        match record.map(|record| record.content) {
            Some(Content::Job { view, bytes }) => Ok((view.map(|view| *view), bytes)),
            // The job has expired meanwhile, which a retry finds out.
            Some(Content::Operation(_)) | None => Err(FindError::Incomplete),
        }
    }

    /// Returns the next job IDs that may match a query, including those whose job was assigned again since.
    pub(crate) async fn find_jobs(
        &self,
        tenant: Tenant,
        query: &JobQuery,
        numbers: Range<u64>,
        after: Option<RunId>,
        limit: usize,
    ) -> Result<Vec<RunId>, FindError> {
        if numbers.is_empty() {
            return Ok(Vec::new());
        }
        let view = self.view(numbers.end - 1).await?;
        if !view.reaches_back_to(numbers.start) {
            return Err(FindError::Incomplete);
        }

        let list = stored::job_list_key(&view.cipher, &tenant, query.job.as_ref(), query.state);
        let filter = OperationFilter { newest_first: query.newest_first, ..OperationFilter::default() };
        let after = after.map(|id| OperationId::from_bits(id.bits()));
        let wanted = ArchiveQuery { tenant, filter, numbers, cutoff_ms: 0, after, limit };

        let index = Arc::clone(&self.index);
        let postings = view.search(move |search| index.find(search, list, &wanted, limit)).await?;
        let mut ids: Vec<_> = postings.iter().map(|posting| RunId::from_bits(posting.id.bits())).collect();
        ids.dedup();
        Ok(ids)
    }

    /// Saves the postings of each segment once it is full. A list would otherwise have to read all results of all jobs.
    pub(crate) async fn index_jobs(self, has_jobs: impl Fn() -> bool) {
        let mut indexed = None;
        loop {
            tokio::time::sleep(INDEX_INTERVAL).await;
            let Some(view) = has_jobs().then(|| self.journal.view()).flatten() else { continue };

            let (active, index) =
                (view.segments.last().map(|segment| segment.number), Arc::clone(&self.index));
            if active != indexed {
                match view.search(move |search| index.ensure_saved(search)).await {
                    Ok(_) => indexed = active,
                    Err(error) => tracing::debug!(%error, "the archived jobs are not indexed yet; retrying"),
                }
            }
        }
    }
}
