//! The job that this process holds, the events that it records, and its end.
use super::{addresses::Moves, deferral, known, probe_results::Probes, refused, step_reads};
use crate::{Error, Exchange, TakenJob, job_error::JobError, pending, route};
use bytes::Bytes;
use http::{HeaderValue, Request};
use ringfence_protocol::{
    ApprovalId, ErrorCode, Reason, RunId,
    api::{HistoryEvent, HistoryUpdate, JobDetails, UpdateHistory},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

/// A job that this process holds. Dropping it leaves the job to the next worker.
#[must_use = "the job is not finished unless `finish` is called"]
pub struct HeldJob {
    pub(super) id: RunId,
    pub(super) taken: TakenJob,
    pub(super) http: Box<dyn Fn(Request<Bytes>) -> Exchange + Send + Sync>,
    pub(super) sequence: AtomicU64,
    pub(super) routing: route::RoutingNames,
    /// Whether the worker has listed the routing names, so that no probe looks for others.
    pub(super) is_routing_declared: bool,
    pub(super) probes: Mutex<Probes>,
    pub(super) moves: Arc<Moves>,
    /// The headers and parameters of this attempt's writes, by key. They include credentials, so they stay in memory.
    pub(super) sent_parts: Mutex<BTreeMap<String, Vec<route::Part>>>,
    /// The steps that this attempt is running, or that have returned.
    pub(super) called: Mutex<BTreeSet<Reason>>,
    pub(super) begins: deferral::DeferredBegins,
    pub(super) known: known::KnownEntries,
    pub(super) reads: step_reads::JobReads,
    pub(super) refusals: refused::Refusals,
    pub(super) pending: pending::PendingApprovals,
    /// The number of reads that the job's own HTTP clients have made.
    pub(super) reads_sent: Arc<AtomicU64>,
    /// The `Authorization` with which the job was taken.
    pub(super) taker: Option<HeaderValue>,
    pub(super) is_resumed: AtomicBool,
    /// Whether another client can make a step's write, which only the cluster then sees.
    pub(super) is_adopting: AtomicBool,
}

impl HeldJob {
    /// Returns the worker's lease and run, for reads and to notice a loss. The history does not see a write that you
    /// send with this grant yourself.
    pub const fn lease(&self) -> &TakenJob {
        &self.taken
    }

    /// Checks that the guarded services still have the job's writes, and finishes it.
    ///
    /// # Errors
    /// Returns `outcome_unknown` if a step's write is still unknown, and `invalid_transition` with the field `redo` if a
    /// restore has lost a write. See also [`TakenJob::finish`].
    pub async fn finish(self) -> Result<(), JobError> {
        if let Some(job) = self.settle_at_end().await.map_err(advise_to_stop)?
            && !job.attempts.last().is_some_and(|attempt| attempt.is_resumed)
        {
            self.warn_of_leftovers(&job);
        }
        self.taken.finish().await.map_err(|error| advise_to_stop(error.into()))
    }

    /// Frees the job's write set, and keeps its history. The job continues when it is assigned again.
    ///
    /// # Errors
    /// See [`Self::finish`]. The attempt ends even then.
    pub async fn pause(self) -> Result<(), JobError> {
        self.pause_for(&[]).await
    }

    /// Like [`Self::pause`]. The job is ready for [`Client::continue_job`](crate::Client::continue_job) once any of these
    /// approvals is no longer pending.
    ///
    /// # Errors
    /// See [`Self::pause`].
    pub async fn pause_for(self, approvals: &[ApprovalId]) -> Result<(), JobError> {
        let paused = self.request_pause(approvals).await;
        self.taken.close().await;
        paused
    }

    pub(super) async fn request_pause(&self, approvals: &[ApprovalId]) -> Result<(), JobError> {
        self.settle_at_end().await?;
        let mut body = ringfence_protocol::api::PauseAssignment::default();
        body.approvals = approvals.to_vec();
        Ok(self.taken.end_with("pause", serde_json::json!(body)).await?)
    }

    pub(super) fn name(&self) -> &str {
        self.taken.run().name.as_str()
    }

    pub(super) fn called(&self) -> MutexGuard<'_, BTreeSet<Reason>> {
        self.called.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn next_sequence(&self) -> u64 {
        self.sequence.fetch_add(1, Ordering::Relaxed)
    }

    /// Sends an event, with the `begin` of its step if that is deferred.
    pub(super) async fn record(&self, event: HistoryEvent) -> Result<HistoryUpdate, Error> {
        let begin = self.begins.of_event(&event).map(|deferred| deferred.begin);
        self.send_update(UpdateHistory { sequence: self.next_sequence(), event, begin }).await
    }

    /// Records an event that does not come from a deferred step, but for which the cluster must know of it.
    pub(super) async fn record_with_begin(
        &self,
        event: HistoryEvent,
        deferred: Option<deferral::Deferred>,
    ) -> Result<HistoryUpdate, Error> {
        let sequence = deferred.as_ref().map_or_else(|| self.next_sequence(), |deferred| deferred.sequence);
        self.send_update(UpdateHistory { sequence, event, begin: deferred.map(|deferred| deferred.begin) })
            .await
    }

    async fn send_update(&self, request: UpdateHistory) -> Result<HistoryUpdate, Error> {
        let send = || self.taken.client().send_event(self.id, &request);

        // The cluster recognizes the sequence number, so a resend shows what became of the first.
        let update = match send().await {
            Err(error) if error.problem().is_none_or(|problem| problem.status >= 500) => send().await,
            result => result,
        };
        let update = update.map(|update| self.moves.translate_update(update));

        self.known.note(update.as_ref().ok());
        if let (Ok(_), Some(begin)) = (&update, &request.begin) {
            self.begins.remove(&begin.step);
        }
        update
    }

    pub(super) async fn read(&self) -> Result<JobDetails, Error> {
        Ok(self.observe(self.taken.client().job(self.id).await?.body))
    }

    /// Takes note of the job as the cluster has returned it.
    pub(super) fn observe(&self, job: JobDetails) -> JobDetails {
        self.begins.observe(&job);
        self.known.invalidate();
        self.moves.translate_job(job)
    }

    /// Records an event that the cluster may reject until the outcome of an unknown write has been determined.
    pub(super) async fn record_settled(&self, event: HistoryEvent) -> Result<HistoryUpdate, JobError> {
        match self.record(event.clone()).await {
            Err(error) if error.code() == Some(ErrorCode::OutcomeUnknown) => {
                self.settle().await?;
                Ok(self.record(event).await.map_err(|error| self.moves.with_advice(error))?)
            }
            result => Ok(result?),
        }
    }
}

/// Adds the next step to an error that shows that another worker has the job, or that it has ended.
fn advise_to_stop(mut error: JobError) -> JobError {
    if let JobError::Cluster(Error::Refused { problem, .. }) = &mut error
        && matches!(problem.error, ErrorCode::RunEnded | ErrorCode::CredentialRevoked)
    {
        problem.detail += "; stop this attempt, because it no longer holds the job";
    }
    error
}

impl fmt::Debug for HeldJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HeldJob")
            .field("id", &self.id)
            .field("attempt", &self.taken.attempt())
            .finish_non_exhaustive()
    }
}
