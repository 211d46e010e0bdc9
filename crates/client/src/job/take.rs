//! Taking a job, and the other requests about its history that need no worker.
use super::{addresses::Moves, deferral, held::HeldJob, known, refused, step_reads};
use crate::{
    Call, Client, Error, SendError,
    hold::JobSource,
    job_error::{JobError, invalid},
    pending, route,
};
use bytes::Bytes;
use http::{Request, Response};
use ringfence_protocol::{
    RunId,
    api::{HistoryEvent, HistoryUpdate, ResolveStep, TakeAssignment, UpdateHistory},
};
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64},
    },
    time::Duration,
};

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
    ) -> Result<HeldJob, JobError>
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
    ) -> Result<HeldJob, JobError>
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
    ) -> Result<HeldJob, JobError>
    where
        F: Future<Output = Result<Response<Bytes>, SendError>> + Send + 'static,
    {
        self.take_held_job(JobSource::Assigned(id), terms, wait, routing, moved, http).await
    }

    pub(super) async fn take_held_job<F>(
        &self,
        source: JobSource,
        terms: &TakeAssignment,
        wait: Duration,
        routing: Option<&[&str]>,
        moved: &[(&str, &str)],
        http: impl Fn(Request<Bytes>) -> F + Send + Sync + 'static,
    ) -> Result<HeldJob, JobError>
    where
        F: Future<Output = Result<Response<Bytes>, SendError>> + Send + 'static,
    {
        let (is_routing_declared, moves) = (routing.is_some(), Arc::new(Moves::new(moved)?));
        let routing = route::RoutingNames::new(routing.unwrap_or_default()).ok_or_else(|| {
            invalid("`routing` must list names of headers or query parameters, such as `X-Pool`")
        })?;
        let taken = self.take_from(source, terms, wait).await?;
        Box::pin(taken.wait_while_frozen()).await?;

        let mut job = HeldJob {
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
            taker: self.credential.token.as_ref().map(crate::token::Token::header),
            is_resumed: AtomicBool::new(false),
            is_adopting: AtomicBool::new(false),
        };
        if job.taken.attempt() > 1 {
            Box::pin(job.check_moves()).await?;
            // A `begin` clears the flag of a stale step, so it is read here.
            let history = job.settle().await?.history;
            history.iter().for_each(|entry| job.reads.note_end(entry));
            job.refusals = refused::Refusals::of(&history);
        }
        Ok(job)
    }

    /// Records a step as done, or as to be run again.
    ///
    /// # Errors
    /// Returns `invalid_transition` while a worker holds the job, or a send of the step's write can still take effect.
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

    pub(super) async fn send_event(&self, id: RunId, update: &UpdateHistory) -> Result<HistoryUpdate, Error> {
        Ok(self.ask(Call::idempotent_post(format!("/v1/assignments/{id}/history"), update)).await?.body)
    }
}
