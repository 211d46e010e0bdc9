//! Handlers for `/v1/why` and `/v1/history`: what a job, a run or a lease waits for, and what it has held.
//!
//! The CLI and every page of the console show these responses, so that they cannot disagree.
mod remedies;
mod wording;

use super::archived_jobs;
use crate::{
    clock,
    http::{
        extract::{
            call::{Call, Consistency},
            path,
        },
        response::{ApiError, large::EncodedResponse},
    },
};
use ringfence_core::{Now, Refusal, State, Subject};
use ringfence_protocol::{
    ErrorCode, LeaseId, ResourceId, RunId, Timestamp,
    api::{LeaseHistory, WaitExplanation},
};
use std::{collections::BTreeSet, str::FromStr};

/// The time by which a caller's clock may be ahead of this node's.
const MAX_CLOCK_LEAD_MS: u64 = 5000;

/// The ID of a lease, a run or a job.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Waiter {
    Lease(LeaseId),
    Run(RunId),
}

impl FromStr for Waiter {
    type Err = <RunId as FromStr>::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self::Lease).or_else(|_| text.parse().map(Self::Run))
    }
}

/// A time in a query.
struct Time(Timestamp);

impl FromStr for Time {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let time = serde_json::from_value(text.into());
        time.map(Self).map_err(|_| "expected an RFC 3339 time with its offset, such as 2027-01-05T12:00:00Z")
    }
}

/// Explain what a job, a run or a lease waits for now.
///
/// The response has the chains of holders and earlier waiters down to their roots, any other cause such as an approval,
/// and the commands that would end the wait.
#[utoipa::path(get, path = "/v1/why/{id}", operation_id = "explain_wait", tag = "leases",
    params(("id" = String, Path, description = "ID of a lease, a run or a job. A worker's run stands for its job.")),
    responses((status = 200, body = WaitExplanation, description = "The explanation.")))]
pub(crate) async fn explain(
    call: Call,
    path::Id(waiter): path::Id<Waiter>,
) -> Result<EncodedResponse, ApiError> {
    let copy = |state: &State, subject: &Subject, now: Now| {
        Ok::<_, Refusal>((Box::new(state.clone()), subject.clone(), now))
    };
    let ((state, subject, now), index) = match waiter {
        Waiter::Lease(_) => call.read(Consistency::Linearizable, copy).await?,
        Waiter::Run(run) => archived_jobs::read_state(&call, Consistency::Linearizable, run, copy).await?,
    };

    // The work grows with the queue, so it runs on the blocking pool.
    let explained = tokio::task::spawn_blocking(move || match waiter {
        Waiter::Lease(lease) => state.explain_lease(&subject, lease, now),
        Waiter::Run(run) => state.explain_run(&subject, run, now),
    });
    let explained = explained.await.map_err(|error| ApiError::internal("failed to read the state", error))?;
    let mut explanation = explained.map_err(|refusal| ApiError::refused(refusal).at(index))?;

    wording::word_explanation(&mut explanation, waiter);
    explanation.remedies = remedies::of(&explanation);
    EncodedResponse::encode_offloaded(explanation, index).await
}

/// List past and present leases with their waits, from the audit journal.
///
/// Pass `run`, `lease`, or `resource` with `at`. The first two have the same readers as a run's journal. Only an auditor
/// can ask for a resource, or for a lease or a run that the cluster has evicted.
#[utoipa::path(get, path = "/v1/history", operation_id = "get_lease_history", tag = "audit", params(
    ("run" = Option<RunId>, Query, description = "Return the leases of this run, or of all attempts at this job."),
    ("lease" = Option<LeaseId>, Query, description = "Return this lease."),
    ("resource" = Option<ResourceId>, Query, description = "Return the leases that covered this resource at the time `at`."),
    ("at" = Option<Timestamp>, Query, description = "A past time, by the leader's clock.")),
    responses((status = 200, body = LeaseHistory, description = "The leases.")))]
pub(crate) async fn history(call: Call) -> Result<EncodedResponse, ApiError> {
    let parameters = call.parameters()?;
    let (run, lease) = (parameters.get::<RunId>("run")?, parameters.get::<LeaseId>("lease")?);
    let (mut history, index) =
        match (run, lease, parameters.resource("resource")?, parameters.get::<Time>("at")?) {
            (Some(run), None, None, None) => Box::pin(of_run(&call, run)).await?,
            (None, Some(lease), None, None) => of_lease(&call, lease).await?,
            (None, None, Some(resource), Some(Time(at))) => of_resource(&call, resource, at).await?,
            _ => {
                return Err(ApiError::new(
                    ErrorCode::InvalidField,
                    "pass `run`, `lease`, or `resource` with `at`",
                ));
            }
        };

    for span in history.leases.iter_mut().chain(&mut history.previous) {
        // The records of an earlier release have no names.
        if span.run_name.is_none() {
            span.run_name = call.app.consensus.read(|state, _| state.run_name(span.run));
        }
        span.text = wording::of_span(span);
    }
    EncodedResponse::encode_offloaded(history, index).await
}

async fn of_run(call: &Call, run: RunId) -> Result<(LeaseHistory, u64), ApiError> {
    let read = archived_jobs::read_state(call, Consistency::Linearizable, run, |state, subject, _| {
        state.runs_in_history(subject, run)
    });
    let ((tenant, runs), index) = read.await?;
    let view = call.app.consensus.journal_at(index).await?;
    Ok((view.search(move |search| search.leases_of(&tenant, &runs, None)).await?, index))
}

async fn of_lease(call: &Call, lease: LeaseId) -> Result<(LeaseHistory, u64), ApiError> {
    let read = call.read(Consistency::Linearizable, |state, subject, now| {
        match state.read_lease(subject, lease, now) {
            Ok(view) => Ok((state.read_run_journal(subject, view.run)?, Some(view.run))),
            // Without its run, the cluster cannot tell whether the lease was the caller's.
            Err(refusal) => Ok((state.read_audit(subject).map_err(|_| refusal)?, None)),
        }
    });
    let ((tenant, run), index) = read.await?;

    let view = call.app.consensus.journal_at(index).await?;
    let found = view.search(move |search| {
        let run = if run.is_some() { run } else { search.run_of_lease(&tenant, lease)? };
        search.leases_of(&tenant, &BTreeSet::from_iter(run), Some(lease))
    });
    Ok((found.await?, index))
}

async fn of_resource(
    call: &Call,
    resource: ResourceId,
    at: Timestamp,
) -> Result<(LeaseHistory, u64), ApiError> {
    let read = call.read(Consistency::Linearizable, |state, subject, _| state.read_audit(subject));
    let (tenant, index) = read.await?;
    let now = clock::wall();
    if at > now.plus_ms(MAX_CLOCK_LEAD_MS) {
        let detail =
            format!("the time {at} is in the future, because it is now {now}; check its date and offset");
        return Err(ApiError::new(ErrorCode::InvalidField, detail));
    }

    let view = call.app.consensus.journal_at(index).await?;
    Ok((view.search(move |search| search.holders_at(&tenant, &resource, at)).await?, index))
}
