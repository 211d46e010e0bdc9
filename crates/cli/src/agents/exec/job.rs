//! `--assignment`: the command as the worker of an assigned job.
use super::{
    args::Job,
    once::CONFLICT,
    session::{Session, is_still_running, keep_alive},
};
use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    output,
    signals::{Signals, signal_exit_code},
};
use ringfence_client::{Client, Error, TakenJob, job::describe};
use ringfence_exec::{process::supervisor::OwnRun, workspace::Workspace};
use ringfence_protocol::{
    ErrorCode, RunId,
    api::{HistoryEvent, HistoryOutcome, JobDetails, ResumeJob},
};
use std::{collections::BTreeMap, mem, path::PathBuf, process::ExitCode, time::Duration};

/// Default time to wait while another worker holds the job.
const DEFAULT_WAIT: Duration = Duration::from_secs(60);

/// Finishes the job if the command succeeds. Otherwise its write set is reserved for the next worker.
pub(super) async fn run(
    id: RunId,
    job: &Job,
    target: &ConnectionArgs,
    caller: &Client,
    mut signals: Signals,
) -> Result<ExitCode, Failure> {
    let taken = tokio::select! {
        signal = signals.next() => return Ok(signal_exit_code(signal)),
        taken = take(id, job, caller) => taken,
    };
    let taken = match taken {
        // A queue must acknowledge a second delivery, and not retry it.
        Err(error) if error.code() == Some(ErrorCode::AssignmentFinished) => {
            output::note(&format!(
                "ringfence: the command was not run: the job of {id} has already finished"
            ));
            return Ok(ExitCode::SUCCESS);
        }
        taken => taken?,
    };
    let (run, holder) = (taken.run(), taken.client());
    let history = match holder.job_after_reports(id).await {
        Ok(history) if has_started(&history) && !job.retry.resume => Err(Ok(decline(&history))),
        result => result.map_err(|error| Err(error.into())),
    };
    let history = match history {
        Ok(history) => history,
        Err(exit) => {
            drop(taken);
            caller.settled().await;
            return exit;
        }
    };

    let session = Session {
        job,
        target,
        caller,
        holder,
        credential: run.token.as_deref(),
        own_run: Some(OwnRun { id: run.id, is_shared: false }),
        taken: Some(&taken),
        history: Some(&history),
    };
    let code = Box::pin(session.run(signals)).await;
    if is_still_running(&code) {
        mem::forget(taken);
    } else if matches!(code, Ok(code) if code == ExitCode::SUCCESS) {
        if let Ok(job) = holder.job(id).await {
            warn_of_missing_writes(&job.body);
        }
        match taken.finish().await {
            Err(error) if error.code() == Some(ErrorCode::RunEnded) => {
                output::note(&format!(
                    "ringfence: the command succeeded, but had lost {id}; the job is not finished"
                ));
                return Ok(ExitCode::from(CONFLICT));
            }
            finished => finished?,
        }
    } else {
        drop(taken);
        caller.settled().await;
    }
    code
}

async fn take(id: RunId, job: &Job, caller: &Client) -> Result<TakenJob, Error> {
    let (mut terms, wait) = (job.terms.to_takeover(), job.terms.wait().unwrap_or(DEFAULT_WAIT));
    terms.queue_attempt = job.retry.attempt;

    match caller.take_when_free(id, &terms, keep_alive(job), Duration::ZERO).await {
        Err(error) if error.code() == Some(ErrorCode::WriteSetConflict) && !wait.is_zero() => {
            output::note("note: waiting for the worker that holds the job");
            caller.take_when_free(id, &terms, keep_alive(job), wait).await
        }
        result => result,
    }
}

/// A script that reads 10 and writes 9 would write 8 the second time, and only its author knows whether that is meant.
fn decline(job: &JobDetails) -> ExitCode {
    output::note(&format!(
        "ringfence: the command was not run, because an earlier attempt has started this job.\n{}\n\
         To continue, pass --resume with a command that leaves out what is done. To give up, run `ringfence job cancel {}`.",
        describe(job),
        job.id
    ));
    ExitCode::from(CONFLICT)
}

/// A command such as `curl` without `--fail` exits with 0 after a rejection.
fn warn_of_missing_writes(job: &JobDetails) {
    let last_outcomes: BTreeMap<_, _> =
        job.history.iter().filter_map(|entry| Some((entry.target.as_ref()?, entry.outcome))).collect();

    if last_outcomes.values().any(|outcome| *outcome != HistoryOutcome::Done) {
        output::note(&format!(
            "warning: the command exited with 0, which finishes the job, but not every write is done.\n{}\n\
             If the job needs them, assign it again with --redo.",
            describe(job)
        ));
    }
}

fn has_started(job: &JobDetails) -> bool {
    job.may_be_incomplete
        || job.history.iter().any(|entry| entry.is_finished || entry.outcome != HistoryOutcome::NotDone)
}

/// Writes the job as the API returns it, with its history also as `text`.
pub(super) fn write_history(job: &JobDetails, workspace: &Workspace) -> Result<PathBuf, Failure> {
    let mut document = serde_json::json!(job);
    document["text"] = describe(job).into();
    Ok(workspace.write("history.json", document.to_string())?)
}

impl Session<'_> {
    /// Records that the command of a job is about to start, or has failed to.
    pub(super) async fn record_command(&self, starts: bool) -> Result<(), Error> {
        let Some(job) = self.history else { return Ok(()) };
        self.holder
            .update_history(job.id, 0, HistoryEvent::Resume(ResumeJob { command: Some(starts) }))
            .await
            .map(drop)
    }
}
