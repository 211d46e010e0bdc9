//! Runs and replays the steps of a job.
use super::{
    held::HeldJob,
    step_call::{StepCall, call_of, rerunnable_call},
    step_reads,
    write::{self, JobWrite},
};
use crate::{
    LeaseView,
    job_error::{JobError, invalid},
    reads::TaskReads,
    retry::check_outside,
};
use bytes::Bytes;
use http::Response;
use ringfence_protocol::{
    ErrorCode, Reason, RunId,
    api::{BeginStep, EndStep, FindingKind, HistoryEntry, HistoryEvent, HistoryOutcome, HistoryUpdate},
    idempotency::IdempotencyKey,
};
use serde::{Serialize, de::DeserializeOwned};
use std::{fmt, sync::atomic::Ordering};

const MAX_RESULT_BYTES: usize = 32 << 10;

tokio::task_local! {
    /// The run whose step's function is being polled.
    static STEPPING: RunId;
}

impl HeldJob {
    /// Runs a function that may make one write, unless an attempt has finished this step. Then it returns that result.
    ///
    /// `arguments` identify the effect, and must be the same in every attempt. The cluster stores the result, which
    /// must not contain a secret.
    ///
    /// If the service rejects the write and a later step then writes, a retry gets [`JobError::Status`] with that status
    /// and does not run the function. A write that was stale, was throttled or needed approval is sent again.
    ///
    /// # Errors
    /// Returns the function's error, after which the step can run again under the same key. Fails without running it
    /// inside another step, if this attempt has already finished a step of this name, or if the step has run with other
    /// arguments. If the function ignores the error of its write, the step returns that error. The step also fails
    /// after running it if it has neither written nor read through the job, because its own request could have failed
    /// unseen. Its outcome is then unknown, so it runs again only after a person has resolved it, or with
    /// [`Self::rerunnable_step`], which is for a function without an effect.
    ///
    /// # Cancel safety
    /// If the future is dropped, only a later attempt can finish the job.
    pub async fn step<T: Serialize + DeserializeOwned, E: From<JobError>>(
        &self,
        name: &str,
        arguments: &impl Serialize,
        function: impl AsyncFnOnce(&mut JobWrite<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.run_step(call_of(name, None, arguments)?, None, function).await.and_then(require_entry)
    }

    /// Like [`Self::step`], for a function that is safe to run again, such as one that reads an object and drafts a change.
    ///
    /// If a later write is rejected as stale, the step loses its result, unless it has written.
    ///
    /// # Errors
    /// See [`Self::step`].
    pub async fn rerunnable_step<T: Serialize + DeserializeOwned, E: From<JobError>>(
        &self,
        name: &str,
        arguments: &impl Serialize,
        function: impl AsyncFnOnce(&mut JobWrite<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.run_step(rerunnable_call(name, arguments)?, None, function).await.and_then(require_entry)
    }

    /// Runs a step that undoes the step `original`, after which both can run again under new keys. Returns `None`
    /// without running if the original has had no effect.
    ///
    /// # Errors
    /// Returns `outcome_unknown` if the original's outcome cannot be determined. See also [`Self::step`].
    pub async fn undo<T: Serialize + DeserializeOwned, E: From<JobError>>(
        &self,
        name: &str,
        original: &str,
        arguments: &impl Serialize,
        function: impl AsyncFnOnce(&mut JobWrite<'_>) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        self.run_step(call_of(name, Some(original), arguments)?, None, function).await
    }

    pub(super) async fn run_step<T: Serialize + DeserializeOwned, E: From<JobError>>(
        &self,
        call: StepCall,
        task: Option<TaskReads>,
        function: impl AsyncFnOnce(&mut JobWrite<'_>) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        let begin = call.begin.clone();
        let (step, is_rerunnable) = (begin.step.clone(), begin.rerunnable);
        let run = LeaseView::run(&self.taken);
        check_not_nested(run, &step)?;
        // The function can have an effect that no guard sees.
        if self.taken.is_frozen() {
            Box::pin(self.taken.wait_while_frozen()).await.map_err(JobError::from)?;
        }
        self.refusals.note_call(&step);
        let HistoryUpdate { entry, result, read_positions, .. } = self.begin_step(call).await?;
        let Some(entry) = entry else {
            tracing::debug!(%step, "the step has nothing to undo");
            return Ok(None);
        };
        if let Some(result) = result {
            tracing::debug!(%step, "the step is replayed");
            if let Some(task) = &task {
                step_reads::replay_requests(task, &entry, read_positions.as_deref());
            }
            if let Some(task) = task.as_ref().filter(|_| step_reads::can_be_draft(&result)) {
                self.reads.note_replay(task, &entry, is_rerunnable, read_positions.as_deref());
            }
            return Ok(Some(serde_json::from_str(&result).map_err(invalid)?));
        }

        tracing::debug!(%step, outcome = ?entry.outcome, "the step runs");
        let reads = task.as_ref().map(|task| task.begin_step(self.reads.redone(&entry, is_rerunnable)));
        let mut write = JobWrite::of_step(self, step.clone(), entry, task.clone());
        let reads_before = self.reads_sent.load(Ordering::Relaxed);
        let returned = match Box::pin(self.replay_refusal(&step)).await {
            Ok(()) => STEPPING.scope(run, function(&mut write)).await,
            Err(refusal) => Err(refusal.into()),
        };
        let has_read = self.reads_sent.load(Ordering::Relaxed) > reads_before;
        let is_exempt = is_rerunnable || self.is_adopting.load(Ordering::Relaxed);
        let is_empty = returned.is_ok() && !(is_exempt || has_read || write.is_used());
        if is_empty {
            write.spend_key();
        }
        let result = returned.and_then(|value| {
            if is_empty {
                let command = self.resolve_command(step.as_str(), "--done|--again");
                return Err(empty_step(&step, &command).into());
            }

            // The first attempt gets the result as later ones will, so a value that cannot be replayed fails now.
            let text = serde_json::to_string(&value).map_err(invalid)?;
            self.check_result(&text)?;
            Ok((serde_json::from_str(&text).map_err(invalid)?, text))
        });

        let (value, text) = match result {
            Ok((value, text)) => (Ok(value), Some(text)),
            Err(error) => (Err(error), None),
        };
        let is_draft = reads.is_some() && text.as_deref().is_some_and(step_reads::can_be_draft);
        let positions = reads.filter(|_| text.is_some()).and_then(|it| step_reads::stored(&it, is_draft));

        let ended = self.end_step(step.clone(), write, text, positions.clone()).await;
        if let (Ok(entry), true) = (&ended, is_draft) {
            self.reads.note_result(entry, is_rerunnable, positions.as_deref());
        }
        // A step whose end was recorded without a result no longer counts as called.
        let may_be_open = ended.is_err() && self.called().contains(&step);
        if may_be_open && matches!(ended, Err(JobError::Cluster(_) | JobError::Send(_))) {
            self.interrupt(&step).await;
        }
        if is_empty {
            Box::pin(self.record_unknown(begin)).await;
        }
        value.and_then(|value| ended.map(|_| Some(value)).map_err(E::from))
    }

    /// Keeps a step that has ended from repeating an effect that the job did not see. The cluster counts an unguarded call
    /// without a result as unknown.
    async fn record_unknown(&self, mut begin: BeginStep) {
        let step = begin.step.clone();
        begin.unguarded = true;
        if let Err(error) = self.record(HistoryEvent::Begin(begin)).await {
            tracing::warn!(%step, %error, "failed to record the step as unknown, so a retry can run it again");
        }
        self.interrupt(&step).await;
    }

    fn check_result(&self, text: &str) -> Result<(), JobError> {
        if text.len() > MAX_RESULT_BYTES {
            return Err(invalid(
                "the step's result exceeds 32 KiB; store it elsewhere, and return a reference",
            ));
        }

        // A renewal replaces the grant, but all grants have the same header.
        let grant = self.taken.authority()?.grant;
        let taker = self.taker.as_ref().and_then(|header| header.to_str().ok()?.strip_prefix("Bearer "));
        let secrets = [grant.split('.').next(), self.taken.run().token.as_deref(), taker];
        if secrets.into_iter().flatten().any(|secret| text.contains(secret)) {
            return Err(invalid(
                "the step's result contains a credential, which the cluster would store; leave it out",
            ));
        }
        Ok(())
    }

    /// Lets a step be called again after a request that the cluster may or may not have recorded.
    async fn interrupt(&self, step: &Reason) {
        self.called().remove(step);
        // This fails if the step is not running.
        self.record(HistoryEvent::End(EndStep::new(step.clone(), None, None))).await.ok();
        self.begins.remove(step);
    }

    async fn begin_step(&self, call: StepCall) -> Result<HistoryUpdate, JobError> {
        let step = call.begin.step.clone();
        let is_first_call = self.called().insert(step.clone());
        let result = match self.begins.defer(&call.begin, self.next_sequence()) {
            Ok(true) => self.unrecorded_entry(&step),
            Ok(false) => self.record_begin(call).await,
            Err(error) => Err(error.into()),
        };

        let problem = if let Err(JobError::Cluster(error)) = &result { error.problem() } else { None };
        let is_rejected = problem.is_some_and(|it| {
            it.error == ErrorCode::InvalidTransition && it.field.as_deref() == Some("step")
        });
        if is_first_call && result.is_err() && problem.is_none_or(|it| it.status >= 500) {
            self.interrupt(&step).await;
        } else if is_first_call && result.is_err() {
            self.called().remove(&step);
        } else if is_rejected {
            // A retry from a checkpoint would otherwise take the second use of the name for a replay.
            let deferred = self.begins.get(&step);
            self.record_with_begin(HistoryEvent::Repeat(step), deferred).await?;
        }
        result
    }

    /// Stands for the response to a deferred `begin`, which the cluster would reject if the lease were lost.
    fn unrecorded_entry(&self, step: &Reason) -> Result<HistoryUpdate, JobError> {
        self.taken.authority()?;
        let mut entry = HistoryEntry::default();
        // No request is sent under this key. It has the length of the real one, for the check of a request's size.
        (entry.name, entry.key) =
            (Some(step.clone()), IdempotencyKey::derived(&["step"]).as_str().to_owned());
        Ok(HistoryUpdate { entry: Some(entry), ..HistoryUpdate::default() })
    }

    async fn end_step(
        &self,
        step: Reason,
        mut write: JobWrite<'_>,
        mut result: Option<String>,
        read_positions: Option<String>,
    ) -> Result<HistoryEntry, JobError> {
        write.note_failure().await;

        // The function may have ignored an error, or have seen the effect of a write whose response was lost.
        if result.is_some() && write.is_unconfirmed {
            write.report().await?;
            let history = self.settle().await?.history;
            let is_done = history
                .iter()
                .any(|it| it.number == write.entry.number && it.outcome == HistoryOutcome::Done);
            result = result.filter(|_| is_done);
        }

        let stale = write.stale.take().filter(|_| result.is_none());
        let read_positions = read_positions.filter(|_| result.is_some());
        let end =
            EndStep { stale, read_positions, ..EndStep::new(step.clone(), result, write.finding.take()) };
        let update = self.record(HistoryEvent::End(end)).await?;
        let advice = self.stale_advice(&update).inspect(|advice| tracing::warn!("{advice}"));

        let entry = update.entry.ok_or_else(|| invalid("the cluster returned no entry for the step"))?;
        self.reads.note_end(&entry);
        tracing::debug!(%step, entry.is_finished, "the step has ended");
        if entry.is_finished {
            return Ok(entry);
        }
        self.called().remove(&step);
        Err(self.unconfirmed(&step, &entry, write, advice))
    }

    /// Returns the error for a function that has returned although its write is not done.
    fn unconfirmed(
        &self,
        step: &Reason,
        entry: &HistoryEntry,
        write: JobWrite<'_>,
        advice: Option<String>,
    ) -> JobError {
        if let Some(error) = write.approval_error {
            return error;
        }

        // Only the cluster sees the rejection of another client's request.
        let is_rejected = matches!(write.last_evidence, Some(FindingKind::Rejected | FindingKind::Spent))
            || (entry.is_rejected && !write.is_in_doubt);
        if !is_rejected || matches!(entry.outcome, HistoryOutcome::Unknown | HistoryOutcome::Failed) {
            return write
                .refusal
                .map_or_else(|| write::outcome_unknown(&self.unknown_advice(entry)), JobError::from);
        }
        write.rejection.map_or_else(
            || JobError::Unconfirmed(step.to_string()),
            |response| JobError::with_advice(response, advice),
        )
    }
}

fn empty_step(step: &Reason, command: &str) -> JobError {
    invalid(format!(
        "the outcome of the step `{step}` is unknown, because it has neither read nor written through the SDK; if it has \
         no effect, run it with `rerunnable_step`. Otherwise send its request with the step's `write`, to a guard or the \
         gateway, check what it has done, and run {command}"
    ))
}

/// Only an undoing step can be without an entry.
pub(super) fn require_entry<T, E: From<JobError>>(result: Option<T>) -> Result<T, E> {
    result.ok_or_else(|| invalid("the cluster returned no entry for the step").into())
}

fn check_not_nested(run: RunId, step: &impl fmt::Display) -> Result<(), JobError> {
    check_outside(run, "a step was called", "call `retry_on_conflict` inside the step")?;
    if STEPPING.try_with(|outer| *outer == run).unwrap_or(false) {
        return Err(invalid(format!("the step `{step}` was called inside another step; call them in turn")));
    }
    Ok(())
}

impl HeldJob {
    /// Fails with the recorded refusal of a step, if it has one.
    pub(super) async fn replay_refusal(&self, step: &Reason) -> Result<(), JobError> {
        let Some((entry, fallback)) = self.refusals.find(step) else { return Ok(()) };
        let advice = format!(
            "the step `{step}` was rejected in attempt {}, and the step `{fallback}` has written since, so it does not \
             run again; handle its error, or run {}",
            entry.attempt,
            self.resolve_command(step.as_str(), "--again")
        );
        tracing::warn!("{advice}");

        let stored = if entry.operation.is_some() { self.first_write(entry).await?.response } else { None };
        let bare = || Response::builder().status(entry.status.unwrap_or_default()).body(Bytes::new());
        Err(JobError::with_advice(Box::new(stored.map_or_else(bare, Ok).map_err(invalid)?), Some(advice)))
    }
}
