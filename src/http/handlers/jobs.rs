//! Handlers for `/v1/assignments`: reserving a job's write set, taking it over and finishing the job.
use super::{
    archived_jobs,
    leases::{DEFAULT_TTL_MS, granted_of},
    runs::run_of,
    waiting,
};
use crate::{
    http::{
        extract::{
            body::{Json, OptionalJson},
            call::{Call, Consistency, WriteOutcome},
            path,
        },
        response::{ApiError, ApiResponse, large::EncodedResponse},
        signing, upgrade,
    },
    ids,
    raft::WaiterHandle,
};
use ringfence_core::{
    Continuation, Features, JobQuery, JobRequest, NewJob, OperationRefusal, Reply, RequestKind, Takeover,
    Terms, Unapplied,
};
use ringfence_protocol::{
    ApprovalId, LeaseId, Reason, RunId,
    api::{
        Assignment, ContinueAssignment, CreateAssignment, FinishAssignment, HistoryUpdate, JobDetails, Page,
        PauseAssignment, ResolveStep, Run, TakeAssignment, UpdateHistory,
    },
};

const DEFAULT_EXPIRY_MS: u64 = 600_000;
const DEFAULT_LIFETIME_MS: u64 = 86_400_000;

/// Reserve a job's write set for a worker.
///
/// The request waits for up to `wait_ms`, like one for a lease. It needs no idempotency key: a retry with the same
/// `job` keeps its queue position, and returns the same job ID until that ends. To cancel a job, end the
/// run with its ID.
///
/// With `take`, the caller also takes the job, and the response has its run. Then send an idempotency key, or a retry
/// finds the job held.
#[utoipa::path(post, path = "/v1/assignments", operation_id = "create_assignment", tag = "leases",
    request_body = CreateAssignment,
    responses((status = 200, body = Assignment, description = "The write set is reserved."),
    (status = 202, body = Assignment, description = "Only with `Prefer: batch-poll`: the job is waiting. Poll its `reservation`.")))]
pub(crate) async fn create(
    mut call: Call,
    Json(body): Json<CreateAssignment>,
) -> Result<ApiResponse<Assignment>, ApiError> {
    upgrade::reject_non_strict_assignment(&body)?;
    let (reservation, wait_ms) = (LeaseId::from_bits(ids::ulid_bits()), body.wait_ms.unwrap_or(0));
    let new = NewJob {
        id: RunId::from_bits(ids::ulid_bits()),
        reservation,
        job: body.job.clone(),
        pool: ringfence_core::Pool::of(&body.write_set, &body.pool, body.pool_count),
        write_set: body.write_set,
        workers: body.workers,
        allow: body.allow,
        expires_in_ms: body.expires_in_ms.unwrap_or(DEFAULT_EXPIRY_MS),
        wait_ms,
        lifetime_ms: body.lifetime_ms.unwrap_or(DEFAULT_LIFETIME_MS),
        max_attempts: body.max_attempts,
    };
    let request = JobRequest::CreateStrict { new, redo: body.redo };
    let waiter = (wait_ms > 0).then_some(reservation);
    let Some(terms) = body.take else { return reserve(&mut call, request, waiter, Some(body.job)).await };

    // Invalid terms must reserve nothing.
    let unassigned = take_request(&call, RunId::from_bits(0), terms.clone());
    RequestKind::Job(Box::new(unassigned)).check().map_err(ApiError::refused)?;
    let reserved = reserve(&mut call, request, waiter, Some(body.job)).await?;
    if reserved.pending {
        return Ok(reserved);
    }

    let mut job = reserved.body;
    call.wants_grant = true;
    let (run, index, replayed) =
        Box::pin(take_over(&call, job.id, terms)).await.map_err(ApiError::after_write)?;
    job.run = Some(Box::new(run));
    Ok(ApiResponse::ok(job, index).replayed(replayed))
}

/// Continue a job with its stored write set and options.
///
/// The job's assigner or a listed worker can call this with any of its IDs, and can repeat the call. It returns the ID
/// of an open job, and assigns a paused or expired one again. A job that has reached its `max_attempts` gets them again,
/// unless the caller has a worker's token.
#[utoipa::path(post, path = "/v1/assignments/{assignment}/continue", operation_id = "continue_assignment", tag = "leases",
    params(("assignment" = RunId, Path, description = "Job ID.")),
    request_body = Option<ContinueAssignment>,
    responses((status = 200, body = Assignment, description = "The write set is reserved."),
    (status = 202, body = Assignment, description = "Only with `Prefer: batch-poll`: the job is waiting. Poll its `reservation`.")))]
pub(crate) async fn continue_job(
    mut call: Call,
    path::Id(job_id): path::Id<RunId>,
    OptionalJson(body): OptionalJson<ContinueAssignment>,
) -> Result<ApiResponse<Assignment>, ApiError> {
    let (reservation, wait_ms) = (LeaseId::from_bits(ids::ulid_bits()), body.wait_ms.unwrap_or(0));
    let continuation = Continuation { job_id, id: RunId::from_bits(ids::ulid_bits()), reservation, wait_ms };
    reserve(&mut call, JobRequest::Continue(continuation), (wait_ms > 0).then_some(reservation), None).await
}

/// Proposes a request that assigns a job, and waits for its write set. `waiter` is the reservation, if that may wait.
async fn reserve(
    call: &mut Call,
    request: JobRequest,
    waiter: Option<LeaseId>,
    name: Option<Reason>,
) -> Result<ApiResponse<Assignment>, ApiError> {
    call.wants_grant = false;
    let mut attachment = waiter.map(|reservation| call.app.consensus.register_waiter(reservation));
    let written = call.write_without_key(RequestKind::Job(Box::new(request))).await;
    attachment.iter_mut().for_each(WaiterHandle::note_responded);
    let written = written?;
    if let Reply::Waiting(waiting) = written.reply {
        if call.polls_in_batches {
            let (id, lease, index) = (waiting.lease.run, waiting.lease.id, written.index);
            waiting::expect_batched_poll(call, lease);
            let name = if let Some(name) = name { name } else { applied_run(call, id, index).await?.name };
            let mut job = Assignment::new(id, name);
            job.reservation = Some(lease);
            return Ok(ApiResponse::ok(job, index).pending_at(format!("/v1/assignments/{id}")));
        }
        // A retry continues the wait of the first request.
        let wait_ms = waiting.lease.expires_in_ms;
        let granted =
            Box::pin(waiting::for_grant(call, *waiting, written.index, wait_ms, attachment)).await?;
        let (id, index) = (granted.lease.run, granted.index);
        let name = if let Some(name) = name { name } else { applied_run(call, id, index).await?.name };
        return Ok(ApiResponse::ok(Assignment::new(id, name), index));
    }
    let (run, index, _) = run_of(written)?;
    if run.leases.is_none() {
        let refusal = OperationRefusal::NotAdmitted(ApprovalId::from_bits(run.id.bits()));
        return Err(ApiError::refused(refusal.into()).at(index));
    }
    Ok(ApiResponse::ok(Assignment::new(run.id, run.name), index))
}

/// Take a job over.
///
/// This ends the run of any earlier worker. The response is a new run of the principal that assigned the job, with its
/// credential in `token`, and the lease and its grant in `leases`. If the lease or the run ends before the job is
/// finished, the write set is reserved for the next worker.
///
/// The request returns `write_set_conflict` while another worker holds the job, unless `queue_attempt` is higher than
/// that worker's. The new run has the number of its attempt in the label `strict_attempt`.
#[utoipa::path(post, path = "/v1/assignments/{assignment}/take", operation_id = "take_assignment", tag = "leases",
    params(("assignment" = RunId, Path, description = "Job ID.")),
    request_body = Option<TakeAssignment>,
    responses((status = 200, body = Run, description = "The worker's run holds the write set under a new fencing token.")))]
pub(crate) async fn take(
    call: Call,
    path::Id(job_id): path::Id<RunId>,
    OptionalJson(body): OptionalJson<TakeAssignment>,
) -> Result<ApiResponse<Run>, ApiError> {
    let (run, index, replayed) = take_over(&call, job_id, body).await?;
    Ok(ApiResponse::ok(run, index).replayed(replayed))
}

fn take_request(call: &Call, job_id: RunId, terms: TakeAssignment) -> JobRequest {
    let TakeAssignment { ttl_ms, max_hold_ms, stall_ms, strict, queue_attempt, worker_name, .. } = terms;
    let takeover = Takeover {
        job_id,
        run: RunId::from_bits(ids::ulid_bits()),
        lease: LeaseId::from_bits(ids::ulid_bits()),
        reservation: LeaseId::from_bits(ids::ulid_bits()),
        terms: Terms { max_hold_ms, stall_ms, ..Terms::ttl(ttl_ms.unwrap_or(DEFAULT_TTL_MS)) },
    };

    let mut request = match worker_name {
        _ if !strict => JobRequest::Take(takeover),
        Some(name) => JobRequest::TakeNamed(takeover, queue_attempt, name),
        None => JobRequest::TakeStrict(takeover, queue_attempt),
    };
    request.lower_to(call.app.consensus.read(|state, _| state.level()));
    request
}

/// Takes a job, and returns the worker's run with its credential and its lease.
async fn take_over(
    call: &Call,
    job_id: RunId,
    terms: TakeAssignment,
) -> Result<(Run, u64, Option<bool>), ApiError> {
    let (grantable, index, replayed) = granted_of(write(call, take_request(call, job_id, terms)).await?)?;
    let lease = signing::with_grant(call, grantable)?;
    let mut run = applied_run(call, lease.run, index).await?;
    run.leases = Some(vec![lease]);
    Ok((signing::with_credential(call, run)?, index, replayed))
}

/// Leaves room for 100 unapplied calls whose text is escaped.
const MAX_FINISH_BYTES: usize = 1 << 20;

/// Finish a job, and release its write set.
///
/// Only the run of the current worker can call this. The call also ends that run, which can repeat it for an hour. If the
/// response lacks `has_ended_run`, end the run yourself.
#[utoipa::path(post, path = "/v1/assignments/{assignment}/finish", operation_id = "finish_assignment", tag = "leases",
    params(("assignment" = RunId, Path, description = "Job ID.")),
    request_body = Option<FinishAssignment>,
    responses((status = 200, body = Assignment, description = "The job cannot be taken again.")))]
pub(crate) async fn finish(
    call: Call,
    path::Id(job_id): path::Id<RunId>,
    OptionalJson(body): OptionalJson<FinishAssignment, MAX_FINISH_BYTES>,
) -> Result<ApiResponse<Assignment>, ApiError> {
    let listed = body.unapplied_calls.iter().filter(|call| !call.is_written_later).count() as u64;
    let unapplied = Unapplied { count: body.unapplied_count.unwrap_or(listed), calls: body.unapplied_calls };
    let request = if unapplied != Unapplied::default() {
        JobRequest::FinishUnapplied { job_id, withdraws: body.withdraw, unapplied }
    } else if body.withdraw {
        JobRequest::FinishAndWithdraw(job_id)
    } else {
        JobRequest::Finish(job_id)
    };

    // The level is read first, because it can rise after the request has been applied.
    let features = Features::at(call.app.consensus.read(|state, _| state.level()));
    let (run, index, _) = run_of(write(&call, request).await?)?;
    let mut job = Assignment::new(run.id, run.name);
    job.has_ended_run = features.ends_run_at_finish();
    Ok(ApiResponse::ok(job, index))
}

/// Pause a job, and release its write set.
///
/// Only the run of the current worker can call this, and it can repeat the call. The job keeps its history until it
/// is continued or assigned again.
#[utoipa::path(post, path = "/v1/assignments/{assignment}/pause", operation_id = "pause_assignment", tag = "leases",
    params(("assignment" = RunId, Path, description = "Job ID.")),
    request_body = Option<PauseAssignment>,
    responses((status = 200, body = Assignment, description = "The job is paused.")))]
pub(crate) async fn pause(
    call: Call,
    path::Id(job_id): path::Id<RunId>,
    OptionalJson(body): OptionalJson<PauseAssignment>,
) -> Result<ApiResponse<Assignment>, ApiError> {
    let request = if body.approvals.is_empty() {
        JobRequest::Pause(job_id)
    } else {
        JobRequest::PauseFor(job_id, body.approvals)
    };
    let (run, index, _) = run_of(write(&call, request).await?)?;
    Ok(ApiResponse::ok(Assignment::new(run.id, run.name), index))
}

/// Record a step as done, or as to be run again.
///
/// The request needs an idempotency key, and is rejected while a worker holds the job. A step can run again only once no
/// send of its write can take effect.
#[utoipa::path(post, path = "/v1/assignments/{assignment}/resolve", operation_id = "resolve_step", tag = "leases",
    params(("assignment" = RunId, Path, description = "Job ID.")),
    request_body = ResolveStep,
    responses((status = 200, body = Assignment, description = "The decision applies from the next attempt.")))]
pub(crate) async fn resolve(
    call: Call,
    path::Id(job_id): path::Id<RunId>,
    Json(body): Json<ResolveStep>,
) -> Result<ApiResponse<Assignment>, ApiError> {
    let (run, index, replayed) = run_of(write(&call, JobRequest::Resolve(job_id, body)).await?)?;
    Ok(ApiResponse::ok(Assignment::new(run.id, run.name), index).replayed(replayed))
}

/// Record a step or a write in the history of a job.
///
/// Only the run of the current worker can call this. The SDKs do so for each step, and before each write.
#[utoipa::path(post, path = "/v1/assignments/{assignment}/history", operation_id = "update_history", tag = "leases",
    params(("assignment" = RunId, Path, description = "Job ID.")),
    request_body = UpdateHistory,
    responses((status = 200, body = HistoryUpdate, description = "The event is recorded.")))]
pub(crate) async fn update_history(
    call: Call,
    path::Id(job_id): path::Id<RunId>,
    Json(body): Json<UpdateHistory>,
) -> Result<ApiResponse<HistoryUpdate>, ApiError> {
    let written = write(&call, JobRequest::Update(job_id, body)).await?;
    let Reply::History(update) = written.reply else { return Err(ApiError::unexpected(&written.reply)) };
    Ok(ApiResponse::ok(*update, written.index))
}

/// Get a job with its attempts and its history.
///
/// A run sees only the history of its own job, and a worker those of the jobs that are meant for it.
#[utoipa::path(get, path = "/v1/assignments/{assignment}", operation_id = "get_assignment", tag = "leases",
    params(("assignment" = RunId, Path, description = "Job ID.")),
    responses((status = 200, body = JobDetails, description = "The job.")))]
pub(crate) async fn show(call: Call, path::Id(job_id): path::Id<RunId>) -> Result<EncodedResponse, ApiError> {
    let read = archived_jobs::read_state(&call, Consistency::Linearizable, job_id, |state, subject, now| {
        let mut job = state.read_job(subject, job_id)?;
        job.stuck_because = state.stuck_because(job.continued_by.unwrap_or(job.id), now);
        Ok(job)
    });
    let (job, index) = read.await?;
    EncodedResponse::encode_offloaded(job, index).await
}

/// The schema of the parameter `state`.
struct StateFilter;

impl utoipa::ToSchema for StateFilter {}

impl utoipa::PartialSchema for StateFilter {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        let states =
            ["waiting", "reserved", "taken", "paused", "ready", "stuck", "finished", "canceled", "expired"];
        utoipa::openapi::ObjectBuilder::new()
            .schema_type(utoipa::openapi::Type::String)
            .enum_values(Some(states))
            .into()
    }
}

/// List the jobs, each under its latest ID, oldest first.
#[utoipa::path(get, path = "/v1/assignments", operation_id = "list_assignments", tag = "leases", params(
    ("state" = inline(Option<StateFilter>), Query, description = "Filter by state. `ready` selects the jobs that can continue after an approval, and `stuck` those that need a person or make no progress."),
    ("job" = Option<Reason>, Query, description = "Filter by the job's exact name."),
    ("order" = Option<String>, Query, pattern = "^(asc|desc)$", description = "Set to `desc` to list the newest first. Default: `asc`."),
    ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000, description = "Maximum number of items to return. Default: 100."),
    ("cursor" = Option<String>, Query, description = "The `next_cursor` value from the previous page.")),
    responses((status = 200, body = Page<JobDetails>, description = "A page of results.")))]
pub(crate) async fn list(call: Call) -> Result<EncodedResponse, ApiError> {
    let parameters = call.parameters()?;
    let query = JobQuery {
        state: parameters.get("state")?,
        job: parameters.get("job")?,
        newest_first: parameters.is_descending()?,
    };
    let page = parameters.page::<RunId>()?;

    let (found, index) = archived_jobs::list(&call, &query, &page).await?;
    EncodedResponse::page(page, found, |job| job.id, index).await
}

/// Reads a run once this node has applied the entry that created it.
async fn applied_run(call: &Call, id: RunId, index: u64) -> Result<Run, ApiError> {
    call.app.consensus.wait_applied(index).await.map_err(|_| crate::raft::Unavailable::Uncertain)?;
    Ok(call.read(Consistency::Stale, |state, subject, now| state.read_run(subject, id, now)).await?.0)
}

async fn write(call: &Call, request: JobRequest) -> Result<WriteOutcome, ApiError> {
    call.write(RequestKind::Job(Box::new(request))).await
}
