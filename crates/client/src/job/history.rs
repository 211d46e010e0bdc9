//! Resuming: the history as data and as text, for an agent that plans afresh.
use super::{held::HeldJob, write::JobWrite};
use crate::{
    Client, Error,
    job_error::{JobError, invalid},
};
use bytes::Bytes;
use http::Response;
use ringfence_protocol::{
    ErrorCode, RunId,
    api::{HistoryEntry, HistoryEvent, HistoryOutcome, JobDetails, ResumeJob, StepResolution},
};
use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};
use tokio::time::{Instant, sleep};

/// Time that a gateway gets to report a write that was in flight during the takeover.
const REPORT_WAIT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const MAX_RESPONSES: usize = 200;
const MAX_EXCERPT_CHARS: usize = 200;

/// An attempt that has the job's history, and whose writes are all new.
#[derive(Debug)]
pub struct Resumed<'a> {
    worker: &'a HeldJob,
    /// The job, with the history of the earlier attempts. [`describe`] turns it into text for a prompt.
    pub job: JobDetails,
}

impl HeldJob {
    /// Returns the history, in which unknown outcomes have been determined where that is possible.
    ///
    /// # Errors
    /// Fails if this attempt has called a step, or if a guarded service that has writes of the job is unreachable.
    pub async fn resume(&self) -> Result<Resumed<'_>, JobError> {
        self.begins.stop("a job uses either steps or `resume`, so remove one of them")?;
        self.record(HistoryEvent::Resume(ResumeJob::default())).await?;
        self.is_resumed.store(true, Ordering::Relaxed);
        Ok(Resumed { worker: self, job: self.settle().await? })
    }
}

impl<'a> Resumed<'a> {
    /// Prepares a new write, which later attempts see under `name`. Use the same value for its retries.
    ///
    /// # Errors
    /// Fails if the name is not one line of at most 256 bytes.
    pub fn write(&self, name: &str) -> Result<JobWrite<'a>, JobError> {
        Ok(JobWrite::resumed(self.worker, name.parse().map_err(invalid)?, &self.job.history))
    }

    /// Returns the responses that the targets still have for the last 200 writes that are done, by their numbers.
    ///
    /// # Errors
    /// Fails if a guarded service or the cluster is unreachable.
    pub async fn responses(&self) -> Result<BTreeMap<u64, Response<Bytes>>, JobError> {
        let done =
            self.job.history.iter().filter(|it| it.outcome == HistoryOutcome::Done && it.target.is_some());
        let mut responses = BTreeMap::new();
        for entry in done.rev().take(MAX_RESPONSES) {
            match self.worker.first_write(entry).await {
                Ok(first) => responses.extend(first.response.map(|response| (entry.number, response))),
                // The operation has been evicted, or belongs to another worker's token.
                Err(JobError::Cluster(error))
                    if matches!(
                        error.code(),
                        Some(ErrorCode::NotFound | ErrorCode::KeyRetired | ErrorCode::Forbidden)
                    ) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(responses)
    }
}

impl Client {
    /// Returns a job once the gateways have reported its writes, or have had time to.
    #[doc(hidden)]
    pub async fn job_after_reports(&self, id: RunId) -> Result<JobDetails, Error> {
        let deadline = Instant::now() + REPORT_WAIT;
        loop {
            let job = self.job(id).await?.body;
            if Instant::now() >= deadline || !job.history.iter().any(|entry| entry.is_in_flight) {
                return Ok(job);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Lists a job's writes with their outcomes, one on each line.
#[must_use]
pub fn describe(job: &JobDetails) -> String {
    describe_with_responses(job, &BTreeMap::new())
}

/// Like [`describe`], with the start of each response from [`Resumed::responses`].
#[must_use]
pub fn describe_with_responses(job: &JobDetails, responses: &BTreeMap<u64, Response<Bytes>>) -> String {
    let line = |entry: &HistoryEntry| {
        let line = describe_entry(entry)?;
        let Some(body) = responses.get(&entry.number).map(Response::body).filter(|body| !body.is_empty())
        else {
            return Some(line);
        };
        let excerpt: String = String::from_utf8_lossy(body).chars().take(MAX_EXCERPT_CHARS).collect();
        // A response must not pass for a further line.
        let quoted =
            serde_json::json!(excerpt).to_string().replace(['\u{85}', '\u{2028}', '\u{2029}'], "\\n");
        Some(format!("{line}; response: {quoted}"))
    };
    let mut lines: Vec<_> = job.history.iter().filter_map(line).collect();
    let heading =
        if lines.is_empty() { "This job has no recorded writes." } else { "Writes of this job so far:" };
    lines.insert(0, heading.to_owned());

    if job.may_be_incomplete {
        lines.push(
            "The job may have made other writes that were not recorded. Check before you repeat any."
                .to_owned(),
        );
    }
    lines.join("\n")
}

fn describe_entry(entry: &HistoryEntry) -> Option<String> {
    let outcome = match (entry.undone_by, entry.outcome) {
        (Some(undo), _) => &format!("done, and then undone by write {undo}"),
        (_, HistoryOutcome::Done) => "done",
        (_, HistoryOutcome::NotDone) => "not done",
        (_, HistoryOutcome::Unknown) => "unknown; it may have taken effect, so check before you repeat it",
        (_, HistoryOutcome::Failed) => "failed, and may have done part of its work",
        (_, HistoryOutcome::Lost) => "lost in a database restore",
    };
    let resolution = match entry.resolution {
        Some(StepResolution::Done) => ", as a person has confirmed",
        Some(StepResolution::Again) => "; a person has asked for it to be made again",
        None => "",
    };
    let name = entry.name.as_ref().map(|name| format!("{} ", serde_json::json!(name))).unwrap_or_default();
    let resource = entry.resource.as_ref().map(|resource| format!(" on {resource}")).unwrap_or_default();
    Some(format!(
        "{}. {name}{}{resource} (attempt {}): {outcome}{resolution}",
        entry.number,
        entry.target.as_ref().or(entry.tool.as_ref().map(|tool| &tool.name))?,
        entry.attempt
    ))
}
