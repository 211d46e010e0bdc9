//! Jobs whose workers crash, pause and undo a step, that stop and are continued, and whose requests are lost or late.
//!
//! An agent starts its next job only once the cluster reports the last as finished, or an operator has completed it after a
//! restore, so the target's rows alone show which jobs must be complete. Nobody resolves a step, and each attempt has a new
//! token for the target.
use super::{Agent, agent::entry};
use crate::{
    history::{Event, StoppedJob},
    job_target::JobTarget,
};
use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use http::{Request, Response};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use ringfence_client::{Client, ErrorKind, SendError, job::JobWrite};
use ringfence_protocol::{
    ErrorCode, Mode, RunId,
    api::{CreateAssignment, HistoryOutcome, TakeAssignment},
};
use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

/// With the faults below, about every third attempt finishes its job.
const MAX_ATTEMPTS: u32 = 60;
/// The `max_attempts` of every job, which is low so that many stop.
const MAX_FAILURES: u32 = 2;

/// The connection between an agent's workers and the target.
struct Link {
    target: JobTarget,
    /// Also holds a request that is still on its way.
    faults: Mutex<(SmallRng, Option<Request<Bytes>>)>,
}

impl Link {
    async fn send(self: Arc<Self>, request: Request<Bytes>) -> Result<Response<Bytes>, SendError> {
        let lost = || SendError::NoAnswer("the link has lost a message".to_owned());
        let (late, loses_response) = {
            let (random, delayed) = &mut *self.faults.lock().unwrap_or_else(PoisonError::into_inner);
            if random.random_bool(0.08) {
                *delayed = Some(request);
                return Err(lost());
            }
            (delayed.take_if(|_| random.random_bool(0.4)), random.random_bool(0.08))
        };

        if let Some(late) = late {
            self.target.send(late).await;
        }
        let response = self.target.send(request).await;
        if loses_response { Err(lost()) } else { Ok(response) }
    }
}

pub(super) async fn work(mut agent: Agent) {
    let stage = Arc::clone(&agent.stage);
    let faults = Mutex::new((SmallRng::from_rng(&mut agent.random), None));
    let (link, mut job) = (Arc::new(Link { target: stage.job_target.clone(), faults }), 0);

    let mut attempts = 0;
    while let Some(result) =
        stage.over.run_until_cancelled(Box::pin(attempt(&mut agent, job, &link, &mut attempts))).await
    {
        match result {
            Ok(()) => (job, attempts) = (job + 1, 0),
            Err(error) if attempts >= MAX_ATTEMPTS => {
                let what = format!(
                    "job {job} of agent {} does not finish without a person: {error}",
                    agent.number()
                );
                stage.recorder.record(Event::Unexpected { what });
                return;
            }
            Err(_) => {}
        }
        stage.pause(Duration::from_millis(20)).await;
    }
}

/// Records a job that has stopped, and continues it as a person would.
async fn continue_stopped(agent: &Agent, client: &Client, number: u32, name: &str) -> Result<RunId> {
    let listed = client.jobs().name(name).await?;
    let job = client.job(listed.last().context("the stopped job is not listed")?.id).await?.body;

    // A delayed request may have continued it already.
    if job.is_stopped {
        let has_written = job.history.iter().any(|entry| {
            entry.outcome == HistoryOutcome::Done && entry.undoes.is_none() && entry.undone_by.is_none()
        });
        agent.stage.recorder.record(Event::JobStopped(StoppedJob {
            agent: agent.number(),
            job: number,
            incarnation: agent.stage.access.incarnation(),
            attempts: job.attempts.last().map_or(0, |attempt| attempt.number),
            max_attempts: MAX_FAILURES.into(),
            needs_write_set: has_written && !job.is_paused,
            has_write_set: !job.write_set.is_empty(),
        }));
    }
    Ok(client.continue_job(job.id, Duration::ZERO).await?.body.id)
}

/// Returns the request that assigns one of an agent's jobs.
pub(crate) fn job_request(agent: u64, number: u32) -> Result<CreateAssignment> {
    let mode = if agent.is_multiple_of(2) { Mode::Optimistic } else { Mode::Exclusive };
    let write_set = vec![entry(&format!("jobs/{agent}"), mode)];
    let mut request = CreateAssignment::new(format!("{agent}/{number}").parse()?, write_set);
    request.expires_in_ms = Some(2000);
    request.max_attempts = Some(MAX_FAILURES);
    Ok(request)
}

/// Succeeds if the job has finished, in this attempt or an earlier one, or by an operator's hand.
async fn attempt(agent: &mut Agent, number: u32, link: &Arc<Link>, attempts: &mut u32) -> Result<()> {
    let (client, mut request) = (agent.stage.access.orchestrator()?, job_request(agent.number(), number)?);
    let name = request.job.to_string();
    let mut assigned = client.assign_job(&request).await;
    // A cluster that is being upgraded rejects the limit.
    if assigned.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::InvalidTransition)) {
        request.max_attempts = None;
        assigned = client.assign_job(&request).await;
    }
    let id = match assigned {
        Err(error) if error.code() == Some(ErrorCode::AssignmentFinished) => return Ok(()),
        Err(error) if error.kind() == ErrorKind::JobCanceled => {
            let written = link.target.actions(agent.number(), number)?;
            ensure!(written.last().is_some_and(|it| it == "ship"), "the canceled job waits for the operator");
            return Ok(());
        }
        Err(error) if error.kind() == ErrorKind::JobPaused => {
            continue_stopped(agent, &client, number, &name).await?
        }
        assigned => assigned?.body.id,
    };

    let (mut terms, link) = (TakeAssignment::default(), Arc::clone(link));
    terms.ttl_ms = Some(2000);
    let job =
        client.take_job(id, &terms, Duration::ZERO, move |request| Arc::clone(&link).send(request)).await?;
    *attempts += 1;
    let token = format!("Bearer token-{}", agent.random.random::<u64>());
    let view = client.job(id).await?.body;
    let has_payment = view.history.iter().any(|it| it.name.as_ref().is_some_and(|it| it.as_str() == "pay"));

    let append = |action: &'static str, crashes: bool| {
        let request = Request::post(format!("http://shop.test/{name}/{action}"))
            .header("authorization", &token)
            .body(Bytes::new());
        async move |write: &mut JobWrite<'_>| {
            write.to_guard(request?).await?;
            ensure!(!crashes, "the worker has crashed");
            Ok(())
        }
    };

    let random = &mut agent.random;
    job.step("reserve", &(), append("reserve", random.random_bool(0.1))).await?;
    if !has_payment && random.random_bool(0.3) {
        job.undo("release", "reserve", &(), append("release", random.random_bool(0.1))).await?;
        bail!("the job has backed out");
    }

    job.step("pay", &(), append("pay", random.random_bool(0.1))).await?;
    if random.random_bool(0.2) {
        job.pause().await?;
        bail!("the job is paused");
    }

    job.step("ship", &(), append("ship", random.random_bool(0.1))).await?;
    Ok(job.finish().await?)
}
