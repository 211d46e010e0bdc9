//! Jobs: a write set that stays reserved while it passes from worker to worker.
//!
//! A job that has paused or expired can be assigned again. It then gets a new ID, and keeps its history. The HTTP
//! API calls the time under one ID an *assignment*.
//!
//! The job has a run of its own, whose lease is the reservation. Each worker gets a new run and a new lease, so the
//! credential and the fence of its predecessor both stop working. Those runs act for the principal that assigned the job,
//! because targets keep idempotency keys per principal.
pub(crate) mod archive;
mod attempts;
mod attention;
pub(crate) mod command;
mod continuation;
mod finished_workers;
mod history;
pub(crate) mod identity;
mod kept;
mod lifetime;
mod progress;
pub(crate) mod read;
mod record;
pub(crate) mod state;
mod stopping;
mod takeover;
mod workers;

use crate::{
    access::{RequestContext, Subject, done, runs::RunRequest},
    fields::invalid,
    lease::{
        command::{LeaseAttributes, LeaseRequest, Terms},
        lessor::{blockers::LeaseRequestRef, pools::Availability},
    },
    operation::names::{Name, job_digest},
    outcome::{Refusal, Reply, Success},
    state::{ApplyContext, State, digest::Digest},
    stored::text,
};
use alloc::{boxed::Box, collections::BTreeMap, format, sync::Arc, vec::Vec};
use command::{JobRequest, NewJob, Unapplied};
use ringfence_protocol::{
    ApprovalId, LeaseId, RunId, Scope, Tenant,
    api::{AttemptEnd, Authority, RunState, WriteSetEntry},
    name::Reason,
    problem::EndReason,
    refusal::{HistoryRefusal, JobRefusal},
};
use state::{
    Jobs,
    ids::{IdRecord, Phase},
};

/// The way in which a job is assigned.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Strictness {
    /// Without a history. Only an earlier release proposes this.
    Lenient,
    Strict,
    Redo,
}

/// The way in which a worker gives up a job's write set.
#[derive(Clone, Copy)]
enum Release<'a> {
    Finish { withdraws: bool, unapplied: Option<&'a Unapplied> },
    Pause(&'a [ApprovalId]),
}

fn reservation(id: LeaseId, write_set: Arc<[WriteSetEntry]>, terms: Terms) -> LeaseRequest {
    LeaseRequest {
        id,
        write_set,
        terms,
        attributes: LeaseAttributes {
            purpose: Some(Reason::shortened(text::RESERVED)),
            ..LeaseAttributes::default()
        },
    }
}

impl NewJob {
    /// Returns the request for the write set. A job that has `members` of its pool waits for them as for fixed scopes.
    fn to_reservation(&self, members: &[&Scope]) -> Result<LeaseRequest, Refusal> {
        // A policy can require the last two limits. A reservation is not renewed, so it meets both.
        let limit = Some(self.expires_in_ms);
        let terms = Terms {
            wait_ms: self.wait_ms,
            max_hold_ms: limit,
            stall_ms: limit,
            ..Terms::ttl(self.expires_in_ms)
        };
        let mut request = reservation(self.reservation, self.write_set.as_slice().into(), terms);
        if members.is_empty() || self.pool.is_empty() {
            request.attributes.pool = self.pool.clone();
            return Ok(request);
        }
        if members.len() != self.pool.count() {
            let count = members.len();
            let detail = format!(
                "the job has already worked on {count} of its members; ask for {count}, or give the job a new name"
            );
            return Err(invalid("pool_count", detail));
        }

        let mut write_set = self.write_set.clone();
        for &member in members {
            let Some(entry) = self.pool.iter().find(|entry| entry.scope == *member) else {
                let detail = format!(
                    "the job has already worked on {member}, which the pool lacks; add that member, or give the job a new name"
                );
                return Err(invalid("pool", detail));
            };
            write_set.push(entry.clone());
        }
        request.write_set = write_set.into();
        Ok(request)
    }

    /// Ignores the order of the lists, which a retry in another process may build from a set.
    fn settings(&self) -> Digest {
        fn sorted<T: serde::Serialize>(items: &[T]) -> Vec<Digest> {
            let mut digests: Vec<_> = items.iter().map(Digest::of).collect();
            digests.sort_unstable();
            digests
        }
        let digest =
            Digest::of(&(sorted(&self.write_set), sorted(&self.workers), self.allow.as_deref().map(sorted)));
        let digest = self.pool.explicit_count().map_or(digest, |count| Digest::of(&(digest, count)));
        if self.pool.is_empty() { digest } else { Digest::of(&(digest, sorted(&self.pool))) }
    }
}

impl State {
    pub(crate) fn apply_job_request(
        &mut self,
        context: &RequestContext,
        request: JobRequest,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        match request {
            JobRequest::Create(new) => self.assign(context, &new, Strictness::Lenient, apply),
            JobRequest::CreateStrict { new, redo } => {
                // An orchestrator that resends its jobs must not continue one that has stopped.
                if let Some(id) = self.jobs.current_id(job_digest(&context.subject, &new.job)?) {
                    self.jobs.check_not_stopped(id)?;
                }
                self.assign(context, &new, if redo { Strictness::Redo } else { Strictness::Strict }, apply)
            }
            JobRequest::Take(takeover) => self.take_job(context, takeover, false, None, None, apply),
            JobRequest::TakeStrict(takeover, queue_attempt) => {
                self.take_job(context, takeover, true, queue_attempt, None, apply)
            }
            JobRequest::TakeNamed(takeover, queue_attempt, name) => {
                self.take_job(context, takeover, true, queue_attempt, Some(name), apply)
            }
            JobRequest::Update(id, update) => self.update_history(context, id, &update, apply),
            JobRequest::Finish(id) => {
                self.release_job(context, id, Release::Finish { withdraws: false, unapplied: None }, apply)
            }
            JobRequest::FinishAndWithdraw(id) => {
                self.release_job(context, id, Release::Finish { withdraws: true, unapplied: None }, apply)
            }
            JobRequest::FinishUnapplied { job_id, withdraws, unapplied } => {
                let release = Release::Finish { withdraws, unapplied: Some(&unapplied) };
                self.release_job(context, job_id, release, apply)
            }
            JobRequest::Pause(id) => self.release_job(context, id, Release::Pause(&[]), apply),
            JobRequest::PauseFor(id, approvals) => {
                self.release_job(context, id, Release::Pause(&approvals), apply)
            }
            JobRequest::Continue(continuation) => self.assign_again(context, continuation, apply),
            JobRequest::Resolve(id, resolution) => self.resolve_step(context, id, resolution, apply),
            JobRequest::Load { job, number, bytes } => {
                self.load_job_part(context.subject.tenant()?, job, number, bytes)
            }
        }
    }

    /// Replies with the waiting reservation, or else with the job's run. That has no `leases` until it is admitted.
    fn assign(
        &mut self,
        context: &RequestContext,
        new: &NewJob,
        strictness: Strictness,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let (tenant, is_strict) = (context.subject.tenant()?, strictness != Strictness::Lenient);
        let job = job_digest(&context.subject, &new.job)?;
        let earlier = self.jobs.current_id(job);
        let name = self.check_job_name(&context.subject, new, strictness)?;

        let (id, mut phase) = match earlier.map(|id| (id, self.open_id_record(tenant, id))) {
            Some((id, Err(refusal @ JobRefusal::Finished))) if strictness != Strictness::Redo => {
                return Err(Refusal::Job(id, refusal));
            }
            Some((id, _)) if self.jobs.history(id).is_some() != is_strict => {
                return Err(Refusal::Job(id, JobRefusal::OtherStrictness));
            }
            Some((id, Ok(record))) if record.settings == new.settings() => (id, record.phase),
            Some((id, Ok(_))) => return Err(Refusal::Job(id, JobRefusal::Differs)),
            // An orchestrator that resends its jobs must not revive one that a person has stopped.
            Some((id, Err(refusal @ JobRefusal::Canceled))) if strictness == Strictness::Strict => {
                return Err(Refusal::Job(id, refusal));
            }
            None if is_strict && !self.jobs.has_history_memory(tenant) => {
                return Err(Refusal::Job(new.id, JobRefusal::History(HistoryRefusal::NoMemory)));
            }
            Some((_, Err(_))) | None => {
                if new.max_attempts.is_none() {
                    self.operations
                        .check_unlimited_attempts(tenant, new.write_set.iter().chain(new.pool.iter()))?;
                }
                if earlier.is_none() && is_strict {
                    self.jobs.check_kept_capacity(tenant, self.features())?;
                }
                self.check_reservation(
                    tenant,
                    new.id,
                    &new.to_reservation(&earlier.map(|id| self.jobs.members_of(id)).unwrap_or_default())?,
                )?;
                self.create_job_id(context, job, new, apply)?;
                if let Some(name) = name {
                    self.operations.begin_name(name);
                }
                self.jobs.move_wait(earlier.filter(|_| strictness != Strictness::Redo), new.id);
                self.open_job(tenant, earlier, new.id, is_strict);
                self.jobs.store_options(new, self.features());
                if self.features().links_job_ids()
                    && let Some(earlier) = earlier
                {
                    self.continue_job(earlier, new.id, strictness == Strictness::Redo);
                }
                (new.id, Phase::Created)
            }
        };
        if strictness == Strictness::Redo {
            self.allow_redo(id, earlier.is_some());
            if phase == Phase::Created {
                self.forget_repeated_names(id);
            }
        }

        let replayed = phase != Phase::Created;
        if !replayed && self.check_admitted(Some(id)).is_ok() {
            phase = self.request_reservation(context, id, new, apply)?;
        }
        let mut run = self.lessor.run_view(id, self.log_ms).expect("an open job has a run");
        if let Phase::Reserved(lease) | Phase::Taken { lease, .. } = phase {
            self.keep_waiter_alive(lease, self.log_ms);
            self.lessor.note_reconnected(lease, &mut apply.rechecks);
            if let Some(reply) = self.lessor.waiting_reply(lease, apply.wall, self.log_ms) {
                return Ok(Success { reply, replayed });
            }
            run.leases = Some(Vec::from_iter(self.lease_view(lease, self.log_ms, apply.wall)));
        }
        Ok(Success { reply: Reply::Run(Box::new(run)), replayed })
    }

    /// Checks a name that no job in memory has. Returns the name if the new job is to own it.
    fn check_job_name(
        &self,
        subject: &Subject,
        new: &NewJob,
        strictness: Strictness,
    ) -> Result<Option<Name>, Refusal> {
        let (tenant, job) = (subject.tenant()?, job_digest(subject, &new.job)?);
        let is_kept = strictness != Strictness::Lenient && self.features().keeps_names();
        let name = subject
            .principal
            .as_ref()
            .filter(|_| is_kept)
            .map(|owner| Name::of_job(tenant, owner, &new.job, job));
        if self.jobs.current_id(job).is_some() {
            return Ok(name);
        }

        if self.has_archived_jobs() {
            self.check_name_is_new(tenant, job, new.id, strictness)?;
        }
        if let Some(name) = &name {
            if strictness == Strictness::Strict && self.operations.earlier_use(name).is_some() {
                return Err(Refusal::Job(new.id, JobRefusal::Retired));
            }
            self.operations.check_name_is_free(name)?;
        }
        Ok(name)
    }

    fn request_reservation(
        &mut self,
        context: &RequestContext,
        id: RunId,
        new: &NewJob,
        apply: &mut ApplyContext,
    ) -> Result<Phase, Refusal> {
        let request = new.to_reservation(&self.jobs.members_of(id))?;
        if self.features().starts_lifetime_at_reservation() {
            // After an admission, the request can still be rejected, and must then change nothing.
            self.check_reservation(context.subject.tenant()?, id, &request)?;
            self.lessor.restart_run_lifetime(id, new.lifetime_ms, self.log_ms, &mut self.deadlines);
        }
        self.acquire(context, Some(id), request, apply)?;

        let phase = Phase::Reserved(new.reservation);
        self.jobs.set_phase(id, phase);
        if self.features().starts_lifetime_at_reservation() {
            self.defer_job_lifetime(id);
        }
        Ok(phase)
    }

    /// Makes the checks of `acquire` beforehand, so that a rejected request leaves no run behind.
    fn check_reservation(&self, tenant: &Tenant, id: RunId, request: &LeaseRequest) -> Result<(), Refusal> {
        self.lessor.may_grant(request)?;
        self.lessor.check_lease_quota(tenant, request)?;
        self.operations.check_lease_policy(tenant, request, self.features())?;
        let pool = self.with_skipped_members(tenant, &request.attributes.pool);
        let arriving = LeaseRequestRef::arriving(tenant, id, request).with_pool(&pool);
        match self.lessor.availability(arriving) {
            Availability::Free | Availability::FreeWith(_) => Ok(()),
            Availability::Blocked if request.terms.wait_ms > 0 => self.lessor.may_wait(arriving),
            Availability::Blocked => Err(self.refusal_of_blocked(arriving, None)),
        }
    }

    fn create_job_id(
        &mut self,
        context: &RequestContext,
        job: Digest,
        new: &NewJob,
        apply: &mut ApplyContext,
    ) -> Result<(), Refusal> {
        let NewJob { id, job: name, workers, allow, expires_in_ms, lifetime_ms, .. } = new.clone();
        let request =
            RunRequest { id, name, labels: BTreeMap::new(), allow, authority: Authority::Write, lifetime_ms };
        self.create_run(context, request, apply)?;
        let record = IdRecord {
            job,
            settings: new.settings(),
            workers,
            expires_in_ms,
            phase: Phase::Created,
            writes: Vec::new(),
        };
        self.jobs.insert_id(id, record);
        Ok(())
    }

    fn open_id_record(&self, tenant: &Tenant, id: RunId) -> Result<&IdRecord, JobRefusal> {
        let run = self.lessor.run(id).filter(|run| run.tenant == *tenant);
        let (run, record) =
            run.zip(self.jobs.id_record(id)).ok_or_else(|| self.archived_refusal(tenant, id))?;
        match run.state {
            RunState::Active => Ok(record),
            RunState::Ended if matches!(record.phase, Phase::Finished { .. }) => Err(JobRefusal::Finished),
            RunState::Ended | RunState::Revoked => Err(JobRefusal::Canceled),
            RunState::Expired if self.is_paused(id) => Err(JobRefusal::Paused),
            RunState::Expired => Err(JobRefusal::Expired),
        }
    }

    /// Finishes or pauses a job. The worker can repeat the request after a lost response.
    fn release_job(
        &mut self,
        context: &RequestContext,
        id: RunId,
        release: Release<'_>,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let not_taken = || Refusal::Job(id, JobRefusal::NotTaken);
        let worker =
            context.subject.run.filter(|run| self.jobs.job_of_run(*run).is_some()).ok_or_else(not_taken)?;
        self.check_job_loaded(context.subject.tenant()?, id)?;

        let phase = self.jobs.id_record(id).ok_or_else(not_taken)?.phase;
        let ending = match release {
            Release::Finish { .. } => Phase::Finished { by: worker },
            Release::Pause(_) => Phase::Paused { by: worker },
        };
        let replayed = phase == ending;
        if !replayed {
            let Phase::Taken { run, lease, .. } = phase else { return Err(not_taken()) };
            if run != worker {
                return Err(not_taken());
            }
            let pauses = matches!(ending, Phase::Paused { .. });
            if pauses && self.jobs.history(id).is_none() {
                return Err(Refusal::InvalidTransition(
                    "only a strict job can pause; assign it with `strict`".into(),
                ));
            }
            if matches!(release, Release::Finish { unapplied: Some(_), .. })
                && self.jobs.history(id).is_none()
            {
                return Err(Refusal::InvalidTransition(
                    "only a strict job stores unapplied calls; assign it with `strict`".into(),
                ));
            }
            self.check_history_complete(run, pauses)?;

            match release {
                Release::Finish { withdraws, unapplied } => {
                    if withdraws {
                        self.cancel_operations(id, apply);
                    }
                    if let Some(unapplied) = unapplied {
                        self.store_unapplied(id, unapplied, apply);
                    }
                }
                Release::Pause(approvals) => {
                    self.count_attempt(run, !approvals.is_empty(), apply);
                    self.jobs.wait_for(id, approvals);
                }
            }
            self.note_attempt_end(run, if pauses { AttemptEnd::Paused } else { AttemptEnd::Finished }, apply);
            self.end_attempt(run, apply);
            self.jobs.end_id(id, ending);
            self.end_lease(lease, EndReason::Released, None, apply);
            let (state, reason) = if pauses {
                (RunState::Expired, text::JOB_PAUSED)
            } else {
                (RunState::Ended, text::JOB_FINISHED)
            };
            self.end_if_active(id, state, reason, apply);
        }

        // The first send of a repeated request can be from before the level rose.
        if matches!(release, Release::Finish { .. }) && self.features().ends_run_at_finish() {
            self.end_if_active(worker, RunState::Ended, text::WORKER_FINISHED, apply);
        }
        Ok(Success { replayed, ..done(self.run_reply(id).expect("a job ID is evicted with its run")) })
    }

    fn end_if_active(&mut self, run: RunId, state: RunState, reason: &str, apply: &mut ApplyContext) {
        if self.lessor.run(run).is_some_and(|run| run.state == RunState::Active) {
            self.terminate_run(run, state, Some(&Reason::shortened(reason)), apply);
        }
    }
}

impl Jobs {
    fn members_of(&self, id: RunId) -> Vec<&Scope> {
        self.record(id).into_iter().flat_map(|it| it.member.iter().chain(&it.further_members)).collect()
    }
}
