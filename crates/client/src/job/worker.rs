//! A worker whose requests go through reqwest.
use super::{
    addresses::Moves,
    held::HeldJob,
    step::require_entry,
    step_call::{StepCall, call_of, rerunnable_call},
    write::JobWrite,
};
use crate::{
    Client, Error, Http, LeaseView, Lost, TakenJob,
    clock::millis,
    guarded::{self, convert},
    hold::JobSource,
    job_error::{JobError, invalid},
    reads::RunReads,
    write_set::parse,
};
use futures_util::future::BoxFuture;
use reqwest_middleware::{Middleware, Next, RequestBuilder};
use ringfence_protocol::{ApprovalId, ErrorCode, Problem, RunId, api::TakeAssignment};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    future::pending,
    mem,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio_util::task::TaskTracker;

/// Long enough for the lease of a crashed worker to expire.
const DEFAULT_WAIT: Duration = Duration::from_mins(1);

impl Client {
    /// Prepares to take a job from [`new_job`](Self::new_job). Pass a closure to [`WorkerBuilder::with`], or await the
    /// builder for the job as a value.
    ///
    /// `http` sends the job's reads and writes, and the lookups with which it asks services about earlier writes. So
    /// put a service's credential in its default headers. Its redirects and retries are turned off, because the job
    /// must know what became of each request.
    ///
    /// ```no_run
    /// # use ringfence_client::{Client, RunId, job::JobError, reqwest};
    /// # async fn example(client: Client, id: RunId) -> anyhow::Result<()> {
    /// let url = "https://shop.example/products/7/stock";
    /// let worker = client.work_on(id, reqwest::Client::builder());
    /// worker
    ///     .with(async |job| {
    ///         job.step("reserve", &url, async |write, http| {
    ///             let stock: u32 = http.get(url).send().await?.error_for_status()?.json().await?;
    ///             match write.send(http.put(url).json(&(stock - 1))).await {
    ///                 Ok(_) | Err(JobError::AlreadyWritten(_)) => anyhow::Ok(()),
    ///                 Err(error) => Err(error.into()),
    ///             }
    ///         })
    ///         .await
    ///     })
    ///     .await
    /// # }
    /// ```
    pub fn work_on(&self, id: RunId, http: reqwest::ClientBuilder) -> WorkerBuilder {
        WorkerBuilder::new(self.clone(), Ok(JobSource::Assigned(id)), http)
    }
}

/// A job that is taken when it is awaited. [`Client::work_on`] and [`JobBuilder::work`](super::JobBuilder::work)
/// return it.
///
/// See [`Client::take_job`] for its errors.
///
/// # Cancel safety
/// If the future is dropped, the job can be taken again at once.
#[derive(Debug)]
#[must_use = "the job is not taken until it is awaited"]
pub struct WorkerBuilder {
    client: Client,
    source: Result<JobSource, Error>,
    http: reqwest::ClientBuilder,
    terms: TakeAssignment,
    name: Option<String>,
    wait: Duration,
    routing: Option<Vec<String>>,
    moved: Vec<(String, String)>,
}

impl WorkerBuilder {
    pub(super) fn new(
        client: Client,
        source: Result<JobSource, Error>,
        http: reqwest::ClientBuilder,
    ) -> Self {
        let terms = TakeAssignment::default();
        Self { client, source, http, terms, name: None, wait: DEFAULT_WAIT, routing: None, moved: Vec::new() }
    }

    /// Sets how long to wait while another worker holds the job. Default: a minute.
    pub const fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// Sets the time after this worker's crash at which another can take over. Default:
    /// [`DEFAULT_TTL`](crate::DEFAULT_TTL).
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.terms.ttl_ms = Some(millis(ttl));
        self
    }

    /// Gives the job to the next worker if this one makes no progress for this long, from a second to an hour. A
    /// finished step is progress, and so is a call of [`Job::progress`] or [`JobWrite::progress`]. Default: no limit.
    pub fn stall(mut self, stall: Duration) -> Self {
        self.terms.stall_ms = Some(millis(stall));
        self
    }

    /// Gives the job to the next worker after this time, whatever its progress. Default: the job's lifetime.
    pub fn max_hold(mut self, max_hold: Duration) -> Self {
        self.terms.max_hold_ms = Some(millis(max_hold));
        self
    }

    /// Sets the name that the job's attempts show for this worker. Default: `RINGFENCE_WORKER_NAME`, or else the host
    /// and the process ID.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Lists the names that select a service's database. See [`Client::take_job_with_routing`].
    pub fn routing(mut self, names: &[&str]) -> Self {
        self.routing = Some(names.iter().map(|&name| name.to_owned()).collect());
        self
    }

    /// States that a guarded service has moved from the origin `old`, such as `https://old.example`, to `new`.
    ///
    /// The job continues there if the database is the same, and refuses to send a request to the old address. See
    /// [`Client::take_job_with_moved`].
    pub fn moved(mut self, old: impl Into<String>, new: impl Into<String>) -> Self {
        self.moved.push((old.into(), new.into()));
        self
    }

    /// Takes the job, calls `work` with it, and finishes it. After an error, it frees the job for the next worker
    /// before it returns.
    ///
    /// If `work` returns [`JobError::ApprovalPending`], also inside another error, the job pauses for that approval and
    /// frees its write set. If `work` has [paused](Job::pause_for) the job itself, it stays paused.
    ///
    /// With [`stall`](Self::stall) or [`max_hold`](Self::max_hold), the future of `work` is dropped once the lease is
    /// lost, so a call that hangs does not occupy the worker either.
    ///
    /// # Errors
    /// Returns the error of `work`, of [`Client::take_job`], of [`Job::finish`] or of a pause, or [`JobError::Lost`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the job is left to the next worker in the background.
    pub async fn with<T, E: From<JobError>>(
        mut self,
        work: impl AsyncFnOnce(&mut Job) -> Result<T, E>,
    ) -> Result<T, E> {
        // The attempt's tasks get a tracker of their own, because the client's also has those of other jobs.
        let tasks = TaskTracker::new();
        let working = tasks.token();
        tasks.close();
        let of_client = mem::replace(&mut self.client.tasks, tasks.clone());
        let settled = of_client.spawn(async move { tasks.wait().await });

        let result = self.attempt(work).await;
        drop(working);
        settled.await.ok();
        result
    }

    async fn attempt<T, E: From<JobError>>(
        self,
        work: impl AsyncFnOnce(&mut Job) -> Result<T, E>,
    ) -> Result<T, E> {
        let has_limit = self.terms.stall_ms.or(self.terms.max_hold_ms).is_some();
        let mut job = self.into_future().await?;
        let lease = LeaseView::clone(job.lease());
        let result = tokio::select! {
            biased;
            result = work(&mut job) => result,
            lost = loss_of(&lease), if has_limit => Err(JobError::from(lost).into()),
        };

        // A pause has ended the attempt, even if it has failed. A normal return must not hide that failure.
        if let Some(paused) = job.pause.clone() {
            return result
                .and_then(|value| paused.map(|()| value).map_err(|error| JobError::from(error).into()));
        }
        let error = match result {
            Ok(value) => return Ok(job.finish().await.map(|()| value)?),
            Err(error) => error,
        };

        let approvals = job.strict.pending.unhandled();
        if !approvals.is_empty() {
            // If this fails, the caller must not get an error that says that the job has paused.
            job.pause_for(&approvals).await?;
        }
        // A clone in another task would otherwise keep the job.
        job.strict.taken.give_up();
        Err(error)
    }

    async fn take(mut self) -> Result<Job, JobError> {
        self.terms.worker_name = self.name.map(|name| parse("worker name", &name)).transpose()?;
        let http = Http::new(
            self.http.retry(reqwest::retry::never()),
            None,
            &RunReads::default(),
            guarded::WriteKeys::default(),
        )?;
        let sender = http.inner().clone();
        let send = move |request| convert::exchange(sender.clone(), request);

        let routing: Option<Vec<&str>> =
            self.routing.as_ref().map(|it| it.iter().map(String::as_str).collect());
        let moved: Vec<_> = self.moved.iter().map(|(old, new)| (old.as_str(), new.as_str())).collect();
        let strict = self
            .client
            .take_held_job(self.source?, &self.terms, self.wait, routing.as_deref(), &moved, send)
            .await?;
        let http = http.with(RefuseOldAddresses(Arc::clone(&strict.moves)));
        let http = http.with(CountReads(Arc::clone(&strict.reads_sent)));
        let token = strict.taken.run().token.as_deref().unwrap_or_default();
        let http = http.with(TagGatewayReads(format!("Bearer {token}")));
        Ok(Job { strict: Arc::new(strict), http, pause: None })
    }
}

/// Waits until the lease is lost, unless the worker itself ends it.
async fn loss_of(lease: &LeaseView) -> Lost {
    lease.cancelled().await;
    match lease.lost() {
        Some(Lost::Released) | None => pending().await,
        Some(lost) => lost,
    }
}

/// Shows a step that its function has used the job's client, which refuses to send a write.
struct CountReads(Arc<AtomicU64>);

#[async_trait::async_trait]
impl Middleware for CountReads {
    async fn handle(
        &self,
        request: reqwest::Request,
        extensions: &mut http::Extensions,
        next: Next<'_>,
    ) -> reqwest_middleware::Result<reqwest::Response> {
        self.0.fetch_add(u64::from(guarded::is_read(&request, extensions)), Ordering::Relaxed);
        next.run(request, extensions).await
    }
}

/// Has the run's credential, which only a request to the gateway carries.
struct TagGatewayReads(String);

#[async_trait::async_trait]
impl Middleware for TagGatewayReads {
    async fn handle(
        &self,
        request: reqwest::Request,
        extensions: &mut http::Extensions,
        next: Next<'_>,
    ) -> reqwest_middleware::Result<reqwest::Response> {
        if request.headers().get(http::header::AUTHORIZATION).is_some_and(|value| value == self.0.as_str()) {
            extensions.insert(guarded::ToGateway);
        }
        next.run(request, extensions).await
    }
}

struct RefuseOldAddresses(Arc<Moves>);

#[async_trait::async_trait]
impl Middleware for RefuseOldAddresses {
    async fn handle(
        &self,
        request: reqwest::Request,
        extensions: &mut http::Extensions,
        next: Next<'_>,
    ) -> reqwest_middleware::Result<reqwest::Response> {
        let origin = request.url().origin().ascii_serialization();
        self.0.check_origin(&origin).map_err(reqwest_middleware::Error::middleware)?;
        next.run(request, extensions).await
    }
}

impl IntoFuture for WorkerBuilder {
    type Output = Result<Job, JobError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.take())
    }
}

/// A job that this process holds, with an HTTP client that remembers its reads.
///
/// The steps are those of [`HeldJob`]. Their functions also get that client, to read and to build the request for
/// [`JobWrite::send`]. A step's result is stored with its read positions, so a write that is built on a replayed result
/// is checked against the reads of the attempt that made it.
///
/// For steps that run side by side, give each task a clone, as with [`Http`]. Dropping all of them leaves the job to the
/// next worker.
///
/// ```no_run
/// # use ringfence_client::{Client, Http, job::JobWrite, reqwest};
/// # async fn add_channel(_: &mut JobWrite<'_>, _: &mut Http, _: &str) -> anyhow::Result<()> { Ok(()) }
/// # async fn example(client: Client, name: &str) -> anyhow::Result<()> {
/// let job_id = client.new_job(name, "notification-policy/prod").await?;
///
/// client.work_on(job_id, reqwest::Client::builder()).with(async |job| {
///     for channel in ["mail", "chat", "pager"] {
///         job.step(channel, &channel, async |write, http| add_channel(write, http, channel).await).await?;
///     }
///     anyhow::Ok(())
/// }).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use = "the job is not finished unless `finish` is called"]
pub struct Job {
    strict: Arc<HeldJob>,
    http: Http,
    /// The outcome of this attempt's pause. There is no clone at that time.
    pause: Option<Result<(), Error>>,
}

impl Job {
    /// Returns the worker's lease and run, for a pool's chosen member and to notice a loss.
    pub fn lease(&self) -> &TakenJob {
        self.strict.lease()
    }

    /// Reports progress between steps, for a worker with a [stall limit](WorkerBuilder::stall).
    pub fn progress(&self) {
        self.strict.taken.increment_progress();
    }

    /// Returns the variables with which another client makes the write of the running step.
    ///
    /// # Errors
    /// See [`HeldJob::env`].
    pub async fn env(&self) -> Result<Vec<(&'static str, String)>, JobError> {
        self.strict.env().await
    }

    /// Returns the client for reads outside a step. It refuses to send a write.
    pub const fn http(&mut self) -> &mut Http {
        &mut self.http
    }

    /// Runs a function that may make one write, unless an attempt has finished this step. Then it returns that result.
    ///
    /// # Errors
    /// See [`HeldJob::step`].
    ///
    /// # Cancel safety
    /// If the future is dropped, only a later attempt can finish the job.
    pub async fn step<T: Serialize + DeserializeOwned, E: From<JobError>>(
        &mut self,
        name: &str,
        arguments: &impl Serialize,
        function: impl AsyncFnOnce(&mut JobWrite<'_>, &mut Http) -> Result<T, E>,
    ) -> Result<T, E> {
        self.run_step(call_of(name, None, arguments)?, function).await.and_then(require_entry)
    }

    /// Like [`Self::step`], for a function that is safe to run again. See [`HeldJob::rerunnable_step`].
    ///
    /// # Errors
    /// See [`HeldJob::step`].
    pub async fn rerunnable_step<T: Serialize + DeserializeOwned, E: From<JobError>>(
        &mut self,
        name: &str,
        arguments: &impl Serialize,
        function: impl AsyncFnOnce(&mut JobWrite<'_>, &mut Http) -> Result<T, E>,
    ) -> Result<T, E> {
        self.run_step(rerunnable_call(name, arguments)?, function).await.and_then(require_entry)
    }

    /// Like [`Self::step`], for a step that undoes the step `original`. Returns `None` without running if that has had
    /// no effect.
    ///
    /// # Errors
    /// See [`HeldJob::undo`].
    pub async fn undo<T: Serialize + DeserializeOwned, E: From<JobError>>(
        &mut self,
        name: &str,
        original: &str,
        arguments: &impl Serialize,
        function: impl AsyncFnOnce(&mut JobWrite<'_>, &mut Http) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        self.run_step(call_of(name, Some(original), arguments)?, function).await
    }

    async fn run_step<T: Serialize + DeserializeOwned, E: From<JobError>>(
        &mut self,
        call: StepCall,
        function: impl AsyncFnOnce(&mut JobWrite<'_>, &mut Http) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        self.check_not_paused()?;
        let Self { strict, http, .. } = self;
        let task = http.reads().clone();
        strict.run_step(call, Some(task), async move |write| function(write, http).await).await
    }

    /// Checks that the guarded services still have the job's writes, and finishes it.
    ///
    /// # Errors
    /// Fails, and leaves the job to the next worker, if a clone still exists. See also [`HeldJob::finish`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the job is either finished or left to the next worker.
    pub async fn finish(self) -> Result<(), JobError> {
        self.check_not_paused()?;
        Arc::try_unwrap(self.strict).map_err(|shared| give_up_shared(&shared))?.finish().await
    }

    /// Frees the job's write set, and keeps its history. See [`HeldJob::pause_for`] for `approvals`, which can be
    /// empty. Any later step fails with [`ErrorKind::JobPaused`](crate::ErrorKind::JobPaused).
    ///
    /// # Errors
    /// See [`Self::finish`]. The attempt ends even then.
    ///
    /// # Cancel safety
    /// If the future is dropped, the job is either paused or left to the next worker.
    pub async fn pause_for(&mut self, approvals: &[ApprovalId]) -> Result<(), JobError> {
        if let Some(paused) = self.pause.clone() {
            return Ok(paused?);
        }
        self.pause = Some(Err(Error::Invalid("the job's pause has failed; retry the job".to_owned())));
        if Arc::strong_count(&self.strict) > 1 {
            return Err(give_up_shared(&self.strict));
        }

        let paused = self.strict.request_pause(approvals).await;
        self.strict.taken.give_up();
        match &paused {
            Ok(()) => self.pause = Some(Ok(())),
            Err(JobError::Cluster(error)) => self.pause = Some(Err(error.clone())),
            Err(error) => tracing::debug!(%error, "failed to pause the job"),
        }
        paused
    }

    fn check_not_paused(&self) -> Result<(), JobError> {
        let Some(paused) = self.pause.clone() else { return Ok(()) };
        paused?;

        // The next worker gets the same problem from the cluster.
        let mut problem =
            Problem::new(ErrorCode::AssignmentExpired, "this attempt has paused the job; return from it");
        problem.field = Some("paused".to_owned());
        Err(Error::Refused { problem: Box::new(problem), unanswered: None }.into())
    }
}

fn give_up_shared(job: &HeldJob) -> JobError {
    job.taken.give_up();
    invalid("a clone of the job may still run a step; drop every clone before the job ends")
}

impl JobWrite<'_> {
    /// Like [`Self::to_guard`], for a request from the step's [`Http`]. A streaming body is buffered.
    ///
    /// # Errors
    /// See [`Self::to_guard`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may have taken effect. Send the same request again, or let the step fail.
    pub async fn send(&mut self, request: RequestBuilder) -> Result<reqwest::Response, JobError> {
        let request = request.build().map_err(invalid)?;
        let url = request.url().clone();
        let request = convert::buffered(request).await.map_err(invalid)?;
        Ok(convert::response_of(self.to_guard(request).await?, url))
    }
}
