//! Execution of an operation at its target, with retries only when they are safe.
use super::{
    Agent, AgentError,
    record::IntentRecord,
    steps::{self, NextAction, StepWrite},
};
use crate::backoff::Backoff;
use ringfence_protocol::{
    LeaseId, OperationState, Reason,
    body::{CompleteOperation, DoubtOperation, Ending, OperationResult},
    idempotency::IdempotencyKey,
};

/// Maximum attempts per write in one call. The caller can call again to continue.
const MAX_WRITE_ATTEMPTS: u32 = 5;

/// Behaviour of a target route when it receives a duplicate write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// The route supports `Idempotency-Key` and replays the first result.
    TakesKeys,
    /// The route executes duplicates, so a write that may have arrived is never retried.
    DoesItTwice,
}

/// One write attempt at the target.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WriteAttempt {
    /// Idempotency key to send, stable across attempts and processes.
    pub key: IdempotencyKey,
    /// Attempt number, starting at 1 and including earlier processes. Use it for logging, never in the key.
    pub number: u32,
    /// The step or compensation to write. `None` means the operation's own command.
    pub step: Option<StepWrite>,
}

/// Outcome of a write attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The target applied the write, in this attempt or an earlier one.
    Done(OperationResult),
    /// The target rejected the write. If the target is still processing an earlier attempt, use
    /// [`NoAnswer`](Self::NoAnswer) instead.
    Refused(OperationResult),
    /// No part of the request can have reached the target.
    Never(String),
    /// The write may have been applied: a timeout, a broken connection or an inconclusive status.
    NoAnswer(String),
}

impl Agent {
    /// Starts an operation, writes to the target through `send`, and reports the outcome to the cluster.
    ///
    /// A later call, even from another process, resumes the operation. A write that may have arrived is
    /// retried only with its original key, and only if the route supports keys. Otherwise the operation stays
    /// `running`, because another process may still be executing it. It becomes `unknown` when the lease ends
    /// and must then be resolved. If the outcome is already known, it is only reported. If no attempt was
    /// sent, the operation stays `running` and another call can execute it.
    ///
    /// Steps run in order, each with its own key and only after the previous step is known to have succeeded.
    /// If a step is rejected, earlier steps are compensated in reverse order and the operation fails. If a
    /// compensation is also rejected, the operation becomes `unknown` and records which steps remain applied,
    /// for a person to resolve.
    ///
    /// # Errors
    /// See [`start`](Self::start) and [`finish`](Self::finish). Call again to resume.
    pub async fn execute<W: Future<Output = WriteOutcome>>(
        &self,
        key: &IdempotencyKey,
        lease: Option<LeaseId>,
        route: Route,
        mut send: impl FnMut(WriteAttempt) -> W,
    ) -> Result<IntentRecord, AgentError> {
        let (mut backoff, mut tries) = (Backoff::new(1), 0);
        let mut silence = None;
        loop {
            let mut record = self.load_record(key).await?;
            if let Some(reported) = self.report_if_finished(&record).await? {
                return Ok(reported);
            }
            // The lease may have ended since the last write. Replaying the start returns the current state.
            if tries == 0 || !record.in_doubt {
                record = self.start(key, lease).await?;
            }
            let Some(NextAction::Write(write_key, step)) = next(&record).filter(|_| may_send(&record)) else {
                return Ok(record);
            };
            let at = record.written.len();
            let begun =
                if tries < MAX_WRITE_ATTEMPTS { self.begin_write(key, route, at).await? } else { None };
            let Some((number, was_in_doubt)) = begun else {
                // Another call that sent the write may still be in progress. Only the end of the lease rules
                // that out.
                return match silence.as_deref().filter(|_| record.in_doubt) {
                    Some(why) => self.mark_unknown(key, why).await,
                    None => Ok(record),
                };
            };
            let sent = send(WriteAttempt { key: write_key, number, step }).await;
            silence = self.record_write_outcome(key, at, was_in_doubt, sent).await?;
            tries = if silence.is_some() { tries + 1 } else { 0 };
            if silence.is_some() {
                tokio::time::sleep(backoff.after_failure(false)).await;
            }
        }
    }

    /// Reports the outcome to the cluster if no writes remain.
    async fn report_if_finished(&self, record: &IntentRecord) -> Result<Option<IntentRecord>, AgentError> {
        match record
            .ending
            .clone()
            .map(NextAction::End)
            .or_else(|| next(record))
            .filter(|_| !record.has_ended())
        {
            Some(NextAction::End(ending)) => self.finish(&record.key, &ending).await.map(Some),
            Some(NextAction::Stuck(why)) => self.mark_unknown(&record.key, &why).await.map(Some),
            Some(NextAction::Write(..)) | None => Ok(None),
        }
    }

    async fn mark_unknown(&self, key: &IdempotencyKey, why: &str) -> Result<IntentRecord, AgentError> {
        self.doubt(key, &DoubtOperation { detail: Some(truncate_reason(why)), reference: None }).await
    }

    /// Records that the write was handed to a caller that sends it directly.
    ///
    /// Returns `true` the first time. Otherwise the write may already have been applied.
    ///
    /// # Errors
    /// [`AgentError::Notebook`]. The write must not be sent in that case.
    pub async fn mark_dispatched(&self, key: &IdempotencyKey) -> Result<bool, AgentError> {
        Ok(self.begin_write(key, Route::TakesKeys, 0).await?.is_some_and(|(_, was_in_doubt)| !was_in_doubt))
    }

    /// Records a write attempt, and returns its number and whether an earlier attempt was in doubt.
    ///
    /// Returns `None` if an attempt from any process may have reached a non-idempotent route, or if another
    /// process has advanced past write `at`.
    async fn begin_write(
        &self,
        key: &IdempotencyKey,
        route: Route,
        at: usize,
    ) -> Result<Option<(u32, bool)>, AgentError> {
        let begin = move |record: &mut IntentRecord| {
            if (record.in_doubt && route == Route::DoesItTwice) || at != record.written.len() {
                return None;
            }
            record.sendings = record.sendings.saturating_add(1);
            Some((record.sendings, std::mem::replace(&mut record.in_doubt, true)))
        };
        Ok(self.change(key, begin).await?.1)
    }

    /// Records the outcome of an attempt at write `at`. If there was no response, returns the reason.
    async fn record_write_outcome(
        &self,
        key: &IdempotencyKey,
        at: usize,
        was_in_doubt: bool,
        sent: WriteOutcome,
    ) -> Result<Option<String>, AgentError> {
        let response = |state, result| Some(CompleteOperation { state, result: Some(result) });
        let (response, in_doubt, silence) = match sent {
            WriteOutcome::Done(result) => (response(Ending::Succeeded, result), false, None),
            WriteOutcome::Refused(result) => (response(Ending::Failed, result), false, None),
            WriteOutcome::Never(why) => (None, was_in_doubt, Some(why)),
            WriteOutcome::NoAnswer(why) => return Ok(Some(why)),
        };
        let note_down = move |record: &mut IntentRecord| {
            // Another process may have received its response first and moved on to the next write.
            if record.written.len() == at {
                record.written.extend(response);
                record.in_doubt = in_doubt;
            }
        };
        self.change(key, note_down).await.map(|_| silence)
    }
}

fn next(record: &IntentRecord) -> Option<NextAction> {
    record.operation().map(|operation| steps::next(&record.key, operation, &record.written))
}

/// Returns whether the write may be sent.
///
/// The lease of an `unknown` operation may have passed to another holder, so only a write that may already
/// have arrived is retried, to learn its outcome.
fn may_send(record: &IntentRecord) -> bool {
    record.operation().is_some_and(|operation| {
        let is_asked_after = operation.state == OperationState::Unknown && record.in_doubt;
        operation.state == OperationState::Running || is_asked_after
    })
}

/// Removes control characters and truncates the text to 256 bytes.
fn truncate_reason(text: &str) -> Reason {
    let mut line = String::new();
    for character in text.chars().filter(|character| !character.is_control()) {
        if line.len() + character.len_utf8() > 256 {
            break;
        }
        line.push(character);
    }
    line.parse().expect("a line of at most 256 bytes")
}
