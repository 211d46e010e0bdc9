//! The runs behind an ID, which for a job are those of all its attempts.
use crate::shared::{failure::Failure, output::escape, runs::runs_of};
use ringfence_client::Client;
use ringfence_protocol::{
    ErrorCode, RunId,
    api::{HistoryEntry, HistoryOutcome},
};

/// A run or a job whose writes are listed or undone.
pub(super) struct Writer {
    pub(super) runs: Vec<RunId>,
    pub(super) is_job: bool,
    /// A sentence for each write of a job that went straight to a service, and that no step has undone.
    pub(super) direct_writes: Vec<String>,
}

impl Writer {
    pub(super) async fn read(client: &Client, id: RunId) -> Result<Self, Failure> {
        let mut job = match client.job(id).await {
            Err(error) if error.code() == Some(ErrorCode::NotFound) => {
                return Ok(Self { runs: vec![id], is_job: false, direct_writes: Vec::new() });
            }
            result => result?.body,
        };
        if let Some(latest) = job.continued_by {
            job = client.job(latest).await?.body;
        }

        Ok(Self {
            runs: runs_of(&job),
            is_job: true,
            direct_writes: job.history.iter().filter_map(describe_direct_write).collect(),
        })
    }
}

fn describe_direct_write(entry: &HistoryEntry) -> Option<String> {
    let may_have_effect = matches!(entry.outcome, HistoryOutcome::Done | HistoryOutcome::Unknown);
    if !may_have_effect || entry.operation.is_some() || entry.undone_by.or(entry.undoes).is_some() {
        return None;
    }
    let target = entry.target.as_ref().or(entry.tool.as_ref().map(|tool| &tool.name))?;
    Some(
        escape(&format!("write {} of the job ({target}) did not go through the gateway", entry.number))
            .to_string(),
    )
}
