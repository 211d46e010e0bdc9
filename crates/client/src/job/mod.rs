//! The worker of a job, which neither skips nor repeats a write when the job is retried.
//!
//! A job either makes each write in a named [step](StrictJob::step), or [resumes](StrictJob::resume) from its history.
//!
//! ```no_run
//! use ringfence_client::job::{JobError, StrictJob};
//!
//! async fn ship(job: StrictJob, order: u64) -> Result<(), Box<dyn std::error::Error>> {
//!     let request = http::Request::post(format!("https://shop.example/orders/{order}/ship")).body("".into())?;
//!     job.step("ship", &order, async |write| match write.to_guard(request).await {
//!         Ok(_) | Err(JobError::AlreadyWritten(_)) => Ok(()),
//!         Err(error) => Err(error),
//!     })
//!     .await?;
//!     Ok(job.finish().await?)
//! }
//! ```
mod adoption;
mod advice;
mod approval;
mod builder;
mod deferral;
mod error;
mod first_write;
mod freeze;
mod history;
mod invocation;
mod known;
mod lookup;
mod manage;
mod moves;
mod pending;
mod probes;
mod refused;
#[cfg(feature = "reqwest")]
mod retry;
pub(crate) mod route;
mod routing;
mod step_reads;
#[cfg(feature = "reqwest")]
mod worker;
mod write;

pub use builder::JobBuilder;
pub(crate) use error::Diagnosis;
pub use error::JobError;
pub use first_write::FirstWrite;
pub use history::{Resumed, describe, describe_with_responses};
pub use pending::PendingApproval;
pub use ringfence_protocol::api::{JobFilter, JobState, StuckBecause};
#[cfg(feature = "reqwest")]
pub use worker::{Job, WorkerBuilder};
pub use write::JobWrite;

use crate::{
    Call, Client, Error, Exchange, LeaseView, SendError, TakenJob, hold::JobSource, reads::TaskReads,
    retry::check_outside,
};
use bytes::Bytes;
use http::{HeaderValue, Request, Response};
use ringfence_protocol::{
    ApprovalId, ErrorCode, Fingerprint, Problem, Reason, RunId,
    api::{
        AssignedJob, BeginStep, EndStep, FindingKind, HistoryEntry, HistoryEvent, HistoryOutcome,
        HistoryUpdate, Json, ResolveStep, TakeAssignment, UpdateHistory,
    },
    idempotency::IdempotencyKey,
};
use serde::{Serialize, de::DeserializeOwned};
use sha2::{Digest, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

const MAX_RESULT_BYTES: usize = 32 << 10;

tokio::task_local! {
    /// The run whose step's function is being polled.
    static STEPPING: RunId;
}

fn invalid(error: impl fmt::Display) -> JobError {
    Error::Invalid(error.to_string()).into()
}

/// A job that this process holds. Dropping it leaves the job to the next worker.
#[must_use = "the job is not finished unless `finish` is called"]
pub struct StrictJob {
    id: RunId,
    taken: TakenJob,
    http: Box<dyn Fn(Request<Bytes>) -> Exchange + Send + Sync>,
    sequence: AtomicU64,
    routing: route::RoutingNames,
    /// Whether the worker has listed the routing names, so that no probe looks for others.
    is_routing_declared: bool,
    probes: Mutex<probes::Probes>,
    moves: Arc<moves::Moves>,
    /// The headers and parameters of this attempt's writes, by key. They include credentials, so they stay in memory.
    sent_parts: Mutex<BTreeMap<String, Vec<route::Part>>>,
    /// The steps that this attempt is running, or that have returned.
    called: Mutex<BTreeSet<Reason>>,
    begins: deferral::DeferredBegins,
    known: known::KnownEntries,
    reads: step_reads::JobReads,
    refusals: refused::Refusals,
    pending: pending::PendingApprovals,
    /// The number of reads that the job's own HTTP clients have made.
    reads_sent: Arc<AtomicU64>,
    /// The `Authorization` with which the job was taken.
    taker: Option<HeaderValue>,
    is_resumed: AtomicBool,
    /// Whether another client can make a step's write, which only the cluster then sees.
    is_adopting: AtomicBool,
}

impl Client {
    /// Takes a job from [`Client::assign_job`], after waiting for up to `wait` while another worker holds it.
    ///
    /// `http` sends the job's writes, and the lookups with which it asks guarded services about earlier ones. Add a
    /// service's own credentials there, and neither retry nor follow redirects.
    ///
    /// # Errors
    /// The error's [kind](JobError::kind) is `Conflict` if another worker still holds the job, and `JobFinished`,
    /// `JobPaused`, `JobCanceled` or `JobExpired` if it must not run. Returns `foreign_assignment` if the job is not for
    /// this token, and `invalid_transition` for a stored job that has no history. See also [`Client::send`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the job can be taken again at once.
    pub async fn take_job<F>(
        &self,
        id: RunId,
        terms: &TakeAssignment,
        wait: Duration,
        http: impl Fn(Request<Bytes>) -> F + Send + Sync + 'static,
    ) -> Result<StrictJob, JobError>
    where
        F: Future<Output = Result<Response<Bytes>, SendError>> + Send + 'static,
    {
        self.take_job_with_moved(id, terms, wait, None, &[], http).await
    }

    /// Like [`Client::take_job`], but makes no routing checks to find out what selects a service's database.
    ///
    /// `routing` lists the credentials and the unusual names of headers or query parameters that do, and can be empty.
    /// Set their values on each write's request, where the job sees them.
    ///
    /// # Errors
    /// See [`Client::take_job`].
    pub async fn take_job_with_routing<F>(
        &self,
        id: RunId,
        terms: &TakeAssignment,
        wait: Duration,
        routing: &[&str],
        http: impl Fn(Request<Bytes>) -> F + Send + Sync + 'static,
    ) -> Result<StrictJob, JobError>
    where
        F: Future<Output = Result<Response<Bytes>, SendError>> + Send + 'static,
    {
        self.take_job_with_moved(id, terms, wait, Some(routing), &[], http).await
    }

    /// Like [`Client::take_job`], or with `routing` like [`Client::take_job_with_routing`], if a guarded service has a
    /// new address.
    ///
    /// `moved` has the old and the new origin of each such service, as in `("https://old.example", "https://new.example")`.
    /// The job continues at the new one, and refuses to send a write to the old one.
    ///
    /// # Errors
    /// The error's [kind](JobError::kind) is `Unavailable` if a new address cannot be shown to have the database of the
    /// job's earlier writes. See also [`Client::take_job`].
    pub async fn take_job_with_moved<F>(
        &self,
        id: RunId,
        terms: &TakeAssignment,
        wait: Duration,
        routing: Option<&[&str]>,
        moved: &[(&str, &str)],
        http: impl Fn(Request<Bytes>) -> F + Send + Sync + 'static,
    ) -> Result<StrictJob, JobError>
    where
        F: Future<Output = Result<Response<Bytes>, SendError>> + Send + 'static,
    {
        self.take_strict_job(JobSource::Assigned(id), terms, wait, routing, moved, http).await
    }

    async fn take_strict_job<F>(
        &self,
        source: JobSource,
        terms: &TakeAssignment,
        wait: Duration,
        routing: Option<&[&str]>,
        moved: &[(&str, &str)],
        http: impl Fn(Request<Bytes>) -> F + Send + Sync + 'static,
    ) -> Result<StrictJob, JobError>
    where
        F: Future<Output = Result<Response<Bytes>, SendError>> + Send + 'static,
    {
        let (is_routing_declared, moves) = (routing.is_some(), Arc::new(moves::Moves::new(moved)?));
        let routing = route::RoutingNames::new(routing.unwrap_or_default()).ok_or_else(|| {
            invalid("`routing` must list names of headers or query parameters, such as `X-Pool`")
        })?;
        let taken = self.take_from(source, terms, wait).await?;
        Box::pin(taken.wait_while_frozen()).await?;

        let mut job = StrictJob {
            id: taken.job_id(),
            known: known::KnownEntries::of(&taken),
            taken,
            http: Box::new(move |request| Box::pin(http(request))),
            sequence: AtomicU64::new(1),
            routing,
            is_routing_declared,
            probes: Mutex::default(),
            moves,
            sent_parts: Mutex::default(),
            called: Mutex::default(),
            begins: deferral::DeferredBegins::default(),
            reads: step_reads::JobReads::default(),
            refusals: refused::Refusals::default(),
            pending: pending::PendingApprovals::default(),
            reads_sent: Arc::default(),
            taker: self.token.as_ref().map(crate::token::Token::header),
            is_resumed: AtomicBool::new(false),
            is_adopting: AtomicBool::new(false),
        };
        if job.taken.attempt() > 1 {
            Box::pin(job.check_moves()).await?;
            // A `begin` clears the mark of a stale step, so it is read here.
            let history = job.settle().await?.history;
            history.iter().for_each(|entry| job.reads.note_end(entry));
            job.refusals = refused::Refusals::of(&history);
        }
        Ok(job)
    }

    /// Marks a step as done, or as to be run again.
    ///
    /// # Errors
    /// Returns `invalid_transition` while a worker holds the job, or a copy of the step's write can still take effect.
    /// See also [`Client::send`].
    pub async fn resolve_step(&self, id: RunId, resolution: &ResolveStep) -> Result<(), Error> {
        self.send(Call::post(format!("/v1/assignments/{id}/resolve"), resolution)).await.map(drop)
    }

    #[doc(hidden)]
    pub async fn update_history(
        &self,
        id: RunId,
        sequence: u64,
        event: HistoryEvent,
    ) -> Result<HistoryUpdate, Error> {
        self.send_event(id, &UpdateHistory { sequence, event, begin: None }).await
    }

    async fn send_event(&self, id: RunId, update: &UpdateHistory) -> Result<HistoryUpdate, Error> {
        Ok(self.ask(Call::renewal(format!("/v1/assignments/{id}/history"), update)).await?.body)
    }
}

impl StrictJob {
    /// Returns the worker's lease and run, for reads and to notice a loss. The history does not see a write that you
    /// send with this grant yourself.
    pub const fn lease(&self) -> &TakenJob {
        &self.taken
    }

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

    async fn run_step<T: Serialize + DeserializeOwned, E: From<JobError>>(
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

    async fn request_pause(&self, approvals: &[ApprovalId]) -> Result<(), JobError> {
        self.settle_at_end().await?;
        let mut body = ringfence_protocol::api::PauseAssignment::default();
        body.approvals = approvals.to_vec();
        Ok(self.taken.end_with("pause", serde_json::json!(body)).await?)
    }

    fn name(&self) -> &str {
        self.taken.run().name.as_str()
    }

    fn called(&self) -> MutexGuard<'_, BTreeSet<Reason>> {
        self.called.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn next_sequence(&self) -> u64 {
        self.sequence.fetch_add(1, Ordering::Relaxed)
    }

    /// Sends an event, with the `begin` of its step if that is deferred.
    async fn record(&self, event: HistoryEvent) -> Result<HistoryUpdate, Error> {
        let begin = self.begins.of_event(&event).map(|deferred| deferred.begin);
        self.send_update(UpdateHistory { sequence: self.next_sequence(), event, begin }).await
    }

    /// Records an event that does not come from a deferred step, but for which the cluster must know of it.
    async fn record_with_begin(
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

        // The cluster recognizes the sequence number, so a second copy shows what became of the first.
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

    async fn read(&self) -> Result<AssignedJob, Error> {
        Ok(self.observe(self.taken.client().job(self.id).await?.body))
    }

    /// Takes note of the job as the cluster has returned it.
    fn observe(&self, job: AssignedJob) -> AssignedJob {
        self.begins.observe(&job);
        self.known.invalidate();
        self.moves.translate_job(job)
    }

    /// Records an event that the cluster may reject until the outcome of an unknown write has been determined.
    async fn record_settled(&self, event: HistoryEvent) -> Result<HistoryUpdate, JobError> {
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

fn step_name(name: &str) -> Result<Reason, Error> {
    name.parse().map_err(|error| {
        let problem = Problem::invalid_field("step", format!("the step's name {name:?} is invalid: {error}"));
        Error::Refused { problem: Box::new(problem), unanswered: None }
    })
}

fn empty_step(step: &Reason, command: &str) -> JobError {
    invalid(format!(
        "the outcome of the step `{step}` is unknown, because it has neither read nor written through the SDK; if it has \
         no effect, run it with `rerunnable_step`. Otherwise send its request with the step's `write`, to a guard or the \
         gateway, check what it has done, and run {command}"
    ))
}

/// Only an undoing step can be without an entry.
fn require_entry<T, E: From<JobError>>(result: Option<T>) -> Result<T, E> {
    result.ok_or_else(|| invalid("the cluster returned no entry for the step").into())
}

fn sha256_hex(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

fn digest_of(arguments: &str) -> Result<Fingerprint, JobError> {
    format!("sha256:{}", sha256_hex(arguments.as_bytes())).parse().map_err(invalid)
}

/// The call of a step, with the arguments of which the cluster gets only the digest.
struct StepCall {
    begin: BeginStep,
    arguments: Json,
}

fn check_not_nested(run: RunId, step: &impl fmt::Display) -> Result<(), JobError> {
    check_outside(run, "a step was called", "call `retry_on_conflict` inside the step")?;
    if STEPPING.try_with(|outer| *outer == run).unwrap_or(false) {
        return Err(invalid(format!("the step `{step}` was called inside another step; call them in turn")));
    }
    Ok(())
}

fn call_of(name: &str, undoes: Option<&str>, arguments: &impl Serialize) -> Result<StepCall, JobError> {
    let arguments = Json::from(&serde_json::to_value(arguments).map_err(invalid)?);
    let begin =
        BeginStep::new(step_name(name)?, digest_of(arguments.as_str())?, undoes.map(step_name).transpose()?);
    Ok(StepCall { begin, arguments })
}

fn rerunnable_call(name: &str, arguments: &impl Serialize) -> Result<StepCall, JobError> {
    let mut call = call_of(name, None, arguments)?;
    call.begin.rerunnable = true;
    Ok(call)
}

impl fmt::Debug for StrictJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StrictJob")
            .field("id", &self.id)
            .field("attempt", &self.taken.attempt())
            .finish_non_exhaustive()
    }
}
