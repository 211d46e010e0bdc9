//! Jobs: an orchestrator reserves a job's write set, and a worker in another process takes it over.
use super::{
    held::{Ending, HeldLease},
    keeper::Keeper,
    task,
    timing::{KeepAlive, Timing},
    view::LeaseView,
};
use crate::{
    ApiResponse, Call, Client, Error,
    clock::{BootInstant, millis},
    lost::Lost,
    response::decode,
};
use ringfence_protocol::{
    ErrorCode, Problem, RunId,
    api::{AcquireLease, Assignment, CreateAssignment, Run, TakeAssignment},
    name::Reason,
};
use std::{
    env, fmt,
    ops::Deref,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// The shortest and longest pause before asking again for a job that another worker holds.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));

/// The reason with which an attempt ends its run, or `None` if the cluster has ended that. It is unset unless the attempt
/// has finished or paused its job.
type Outcome = Arc<OnceLock<Option<&'static str>>>;
const FAILED: &str = "failed";

/// The job that a worker is to take.
#[derive(Debug)]
pub(crate) enum JobSource {
    Assigned(RunId),
    /// The worker assigns the job itself.
    #[cfg_attr(not(feature = "reqwest"), expect(dead_code, reason = "only `JobBuilder::work` creates it"))]
    New(Box<CreateAssignment>),
}

/// A job whose lease this process holds and renews. It [derefs](Deref) to a [`LeaseView`].
///
/// Call [`finish`](Self::finish) when the job is done. Dropping it instead fences this worker out, and reserves the
/// write set for the next one.
#[must_use = "the job is not finished unless `finish` is called"]
pub struct TakenJob {
    id: RunId,
    attempt: u64,
    run: Run,
    client: Client,
    lease: HeldLease,
    outcome: Outcome,
}

impl Client {
    /// Reserves a job's write set. Pass the `id` of the response to a worker, for [`Client::take_job`].
    ///
    /// The ID is not a credential. The job always writes in steps, whatever `request.strict` says.
    /// Repeating the call returns the same job ID. To cancel it, call [`Client::cancel_job`].
    ///
    /// # Errors
    /// Returns `write_set_conflict` if the write set is not free within `wait_ms`, and `assignment_finished` if the
    /// job is already done. See also [`Client::send`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the job leaves the queue within seconds. It can still be reserved in that time.
    pub async fn assign_job(&self, request: &CreateAssignment) -> Result<ApiResponse<Assignment>, Error> {
        let call = |wait_ms: Option<u64>, redo: bool| {
            let mut request = request.clone();
            (request.strict, request.wait_ms, request.redo) = (true, wait_ms, redo);
            Call::idempotent_post("/v1/assignments", &request)
        };
        if !request.redo || request.wait_ms.unwrap_or(0) == 0 {
            return self.reserve(request.wait_ms, |wait_ms| call(wait_ms, request.redo)).await;
        }

        // A resend with `redo` would revive a job that was canceled during the wait. So that request waits only as long
        // as it must to reopen the job, and the next one continues without `redo`.
        match self.ask(call(Some(1), true)).await {
            Err(error)
                if matches!(error.code(), Some(ErrorCode::WriteSetConflict | ErrorCode::ApprovalPending)) =>
            {
                self.reserve(request.wait_ms, |wait_ms| call(wait_ms, false)).await
            }
            result => result,
        }
    }

    /// Continues a job by any of its IDs, with its stored write set and options, waiting up to `wait` for the write set.
    ///
    /// Repeating the call is safe: it returns the ID of an open job, and assigns a paused or expired one again. A job
    /// that has reached its `max_attempts` gets them again, unless the client has a worker's token.
    ///
    /// # Errors
    /// Returns `foreign_assignment` unless the caller is the assigner or a listed worker. See also [`Client::assign_job`].
    pub async fn continue_job(&self, id: RunId, wait: Duration) -> Result<ApiResponse<Assignment>, Error> {
        let path = format!("/v1/assignments/{id}/continue");
        let call = |wait_ms: Option<u64>| {
            Call::idempotent_post(path.as_str(), &serde_json::json!({"wait_ms": wait_ms}))
        };
        self.reserve(Some(millis(wait)), call).await
    }

    /// Takes a job, for a caller that records its writes itself. See [`Client::take_job`] for the errors.
    #[doc(hidden)]
    pub async fn take_when_free(
        &self,
        id: RunId,
        terms: &TakeAssignment,
        keep: KeepAlive,
        wait: Duration,
    ) -> Result<TakenJob, Error> {
        let (started, mut pause, terms) = (Instant::now(), PAUSES.0, worker_terms(terms));
        loop {
            let result = self.take(id, &terms, keep).await;
            match result.as_ref().err().and_then(Error::code) {
                Some(ErrorCode::WriteSetConflict) if started.elapsed() < wait => {
                    sleep(pause.min(wait.saturating_sub(started.elapsed()))).await;
                    pause = (pause * 2).min(PAUSES.1);
                }
                _ => return result,
            }
        }
    }

    /// Like [`Self::take_when_free`]. A new job takes one request, unless it must wait.
    pub(crate) async fn take_from(
        &self,
        source: JobSource,
        terms: &TakeAssignment,
        wait: Duration,
    ) -> Result<TakenJob, Error> {
        let id = match source {
            JobSource::Assigned(id) => id,
            JobSource::New(request) => match Box::pin(self.assign_and_take(&request, terms)).await {
                // Each of the two requests has its own way to wait.
                Err(error) if error.code() == Some(ErrorCode::WriteSetConflict) => {
                    Box::pin(self.assign_job(&request)).await?.body.id
                }
                result => return result,
            },
        };
        self.take_when_free(id, terms, KeepAlive::default(), wait).await
    }

    async fn assign_and_take(
        &self,
        request: &CreateAssignment,
        terms: &TakeAssignment,
    ) -> Result<TakenJob, Error> {
        let timing = timing_of(terms, KeepAlive::default())?;
        let mut request = request.clone();
        (request.wait_ms, request.take) = (None, Some(worker_terms(terms)));

        let reply = self.exchange(Call::post("/v1/assignments", &request)).await?;
        let Assignment { id, run, .. } = decode(reply.response)?.body;
        drop(self.failed_takes.begin(id));
        let run =
            run.ok_or_else(|| Error::Unreadable { status: 200, detail: "the job has no run".to_owned() })?;
        self.keep_job(id, *run, reply.sent, terms, timing).await
    }

    /// Takes over a job, and fences out any earlier worker. If the future is dropped, the job can be taken again at once.
    async fn take(&self, id: RunId, terms: &TakeAssignment, keep: KeepAlive) -> Result<TakenJob, Error> {
        let timing = timing_of(terms, keep)?;
        let take = self.failed_takes.begin(id);
        let reply = match self.exchange(Call::post(format!("/v1/assignments/{id}/take"), terms)).await {
            Ok(reply) => reply,
            Err(error) => {
                Box::pin(self.excuse_duplicate(take, &error)).await;
                return Err(error);
            }
        };
        drop(take);

        self.keep_job(id, decode(reply.response)?.body, reply.sent, terms, timing).await
    }

    /// Starts to renew the lease of a job that a request has taken.
    async fn keep_job(
        &self,
        id: RunId,
        run: Run,
        sent: BootInstant,
        terms: &TakeAssignment,
        timing: Timing,
    ) -> Result<TakenJob, Error> {
        let view = run.leases.as_ref().and_then(|leases| leases.last()).and_then(|lease| {
            let stall = terms.stall_ms.map(Duration::from_millis);
            let timed = (sent, Duration::from_millis(lease.waited_ms));
            LeaseView::granted(lease, stall, timed, timing.margin, None, self.link.clock.clone())
        });
        let client = run.token.as_deref().and_then(|token| self.with_token(token).ok());
        let (view, client) = view.zip(client).ok_or_else(|| Error::Unreadable {
            status: 200,
            detail: "the run has no grant or credential".to_owned(),
        })?;
        let Some(attempt) = attempt_of(&run) else {
            end_attempt(&client, run.id, FAILED).await;
            return Err(has_no_history(id));
        };

        let (owner, outcome) = (CancellationToken::new(), Outcome::default());
        let task = self.tasks.spawn(keep_run(
            client.clone(),
            run.id,
            view.clone(),
            timing,
            owner.clone(),
            Arc::clone(&outcome),
        ));
        let lease = HeldLease::new(view, owner, task);
        lease.authority().map_err(|_| Error::TooLate { lease: lease.id() })?;
        Ok(TakenJob { id, attempt, run, client, lease, outcome })
    }
}

fn worker_terms(terms: &TakeAssignment) -> TakeAssignment {
    let mut terms = terms.clone();
    terms.strict = true;
    terms.worker_name.get_or_insert_with(worker_name);
    terms
}

fn timing_of(terms: &TakeAssignment, keep: KeepAlive) -> Result<Timing, Error> {
    let mut limits = AcquireLease::new(Vec::new());
    (limits.ttl_ms, limits.max_hold_ms, limits.stall_ms) = (terms.ttl_ms, terms.max_hold_ms, terms.stall_ms);
    Timing::new(&limits, keep).map_err(|error| Error::Invalid(error.to_string()))
}

fn worker_name() -> Reason {
    let given = env::var("RINGFENCE_WORKER_NAME").ok().filter(|name| !name.trim().is_empty());
    let name = given.unwrap_or_else(|| format!("{}:{}", ringfence_platform::host_name(), std::process::id()));
    Reason::shortened(name.trim())
}

/// Returns the number of a worker's attempt. A stored job without a history has none.
fn attempt_of(run: &Run) -> Option<u64> {
    run.labels.iter().find(|(key, _)| key.as_str() == "strict_attempt")?.1.as_str().parse().ok()
}

fn has_no_history(id: RunId) -> Error {
    let detail = format!(
        "{id} is a non-strict assignment, which has no history, so this worker could repeat its writes; let a worker \
         that has not been upgraded finish it, or cancel it and assign a job under a new name"
    );
    let problem = Box::new(Problem::new(ErrorCode::InvalidTransition, detail.as_str()));
    Error::Refused { problem, unanswered: None }
}

/// Ends a worker's run. Unlike a release, that tells targets and the next worker that a job stopped midway.
async fn end_attempt(client: &Client, run: RunId, reason: &str) {
    if let Err(error) = client.api().end_run(run, Reason::shortened(reason), None).await {
        tracing::debug!(%run, %error, "failed to end the worker's run");
    }
}

/// Renews the lease, and then ends its run.
async fn keep_run(
    client: Client,
    run: RunId,
    view: LeaseView,
    timing: Timing,
    owner: CancellationToken,
    outcome: Outcome,
) -> Option<Result<Ending, Error>> {
    task::renew_until_dropped(&client, &view, timing, &owner, &Keeper::new(&client).changes()).await;
    // The local deadline comes first, so the cluster would not see that a limit has ended the attempt.
    let failure = match view.lost() {
        Some(Lost::NoProgress) => "stalled",
        Some(Lost::LimitReached) => "reached its time limit",
        Some(_) | None => FAILED,
    };
    if let Some(reason) = outcome.get().copied().unwrap_or(Some(failure)) {
        end_attempt(&client, run, reason).await;
    }
    None
}

impl TakenJob {
    /// Returns the worker's run, which has the job's name and its own credential.
    #[must_use]
    pub const fn run(&self) -> &Run {
        &self.run
    }

    pub(crate) const fn job_id(&self) -> RunId {
        self.id
    }

    /// Returns the number of this attempt, counted from 1.
    #[must_use]
    pub const fn attempt(&self) -> u64 {
        self.attempt
    }

    /// Returns a client with the run's credential, for operations and further leases.
    #[must_use]
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// Records the job as finished, and releases its write set. Stop the work first.
    ///
    /// # Errors
    /// Returns `run_ended` if this worker has lost the job. See also [`Client::send`].
    pub async fn finish(self) -> Result<(), Error> {
        let finished = self.end_with("finish", serde_json::json!({})).await;
        self.close().await;
        finished
    }

    /// Leaves the job to the next worker, as dropping does.
    #[cfg(feature = "reqwest")]
    pub(crate) fn give_up(&self) {
        self.lease.give_up();
    }

    /// Finishes or pauses the job. The attempt ends even if that fails.
    pub(crate) async fn end_with(&self, action: &str, body: serde_json::Value) -> Result<(), Error> {
        self.lease.end(Lost::Released);
        let call = Call::idempotent_post(format!("/v1/assignments/{}/{action}", self.id), &body);
        let finished = self.client.ask::<Assignment>(call).await;
        if let Ok(response) = &finished {
            self.client.failed_takes.remove(self.id);
            let reason = if action == "pause" { "paused" } else { "finished" };
            self.outcome.get_or_init(|| (!response.body.has_ended_run).then_some(reason));
        }
        self.lease.give_up();
        finished.map(drop)
    }

    /// Ends the worker's run, and waits for that.
    pub(crate) async fn close(self) {
        drop(self.lease.release().await);
    }
}

impl Deref for TakenJob {
    type Target = LeaseView;

    fn deref(&self) -> &LeaseView {
        &self.lease
    }
}

impl fmt::Debug for TakenJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TakenJob").field("id", &self.id).field("run", &self.run.id).finish_non_exhaustive()
    }
}
