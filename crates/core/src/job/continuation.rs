//! Jobs that pause for approvals, become ready, and continue with their stored options.
//!
//! Readiness is derived from the approvals whenever it is read, so a decision that precedes the pause is not missed.
use super::{
    Strictness,
    command::{Continuation, NewJob},
    state::{Jobs, attempt_limit::AttemptLimit, records::JobOptions},
};
use crate::{
    access::{RequestContext, Subject},
    outcome::{Refusal, Success},
    permission::Caller,
    state::{ApplyContext, State},
    upgrade::features::Features,
};
use alloc::{format, sync::Arc, vec::Vec};
use ringfence_protocol::{
    ApprovalId, Role, RunId, Tenant,
    api::{ApprovalState, JobDetails, RunState},
    refusal::JobRefusal,
};

impl State {
    /// Whether a job has paused for approvals, and no worker will get it unless it is continued.
    pub(super) fn awaits_continuation(&self, id: RunId) -> bool {
        // A job that is archived with a wait has paused or expired.
        self.jobs.waits().contains_key(&id)
            && self.lessor.run(id).is_none_or(|run| run.state == RunState::Expired)
    }

    pub(crate) fn is_ready(&self, tenant: &Tenant, id: RunId) -> bool {
        let is_pending = |approval: &ApprovalId| {
            let record = self.operations.approval(*approval);
            record.is_some_and(|record| record.tenant == *tenant && record.state == ApprovalState::Pending)
        };
        self.jobs.waits().get(&id).is_some_and(|wait| {
            (!wait.is_taken || self.awaits_continuation(id)) && !wait.approvals.iter().all(is_pending)
        })
    }

    /// Returns one approval of each ready job. Unlike the job's ID, that stays the same when the job is continued.
    #[must_use]
    pub fn ready_jobs(&self) -> Vec<ApprovalId> {
        let tenant_of = |id: RunId| {
            self.lessor.run(id).map(|run| &run.tenant).or_else(|| self.jobs.index().paused().tenant_of(id))
        };
        let is_ready = |id: RunId| tenant_of(id).is_some_and(|tenant| self.is_ready(tenant, id));
        self.jobs
            .waits()
            .iter()
            .filter(|(id, _)| is_ready(**id))
            .filter_map(|(_, wait)| wait.approvals.first().copied())
            .collect()
    }

    /// Adds what a job waits for to its view. The archive does not store that, because it changes meanwhile.
    #[must_use]
    pub fn with_readiness(&self, tenant: &Tenant, mut job: JobDetails) -> JobDetails {
        job.waits_for =
            self.jobs.waits().get(&job.id).map(|wait| wait.approvals.to_vec()).unwrap_or_default();
        job.is_ready = self.is_ready(tenant, job.id);
        job
    }

    pub(super) fn assign_again(
        &mut self,
        context: &RequestContext,
        continuation: Continuation,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let tenant = context.subject.tenant()?;
        self.check_job_loaded(tenant, continuation.job_id)?;
        let latest = self.jobs.latest_id(tenant, continuation.job_id);
        match self.open_id_record(tenant, latest) {
            Ok(_) | Err(JobRefusal::Paused | JobRefusal::Expired) => {}
            Err(refusal) => return Err(Refusal::Job(latest, refusal)),
        }

        let assigner = self.assigner_of(&context.subject, latest)?;
        // The limit would not bind a worker that can lift it.
        if context.subject.is_worker() {
            self.jobs.check_not_stopped(latest)?;
        }

        let (new, is_stopped) = (self.next_job(latest, continuation)?, self.jobs.is_stopped(latest));
        let context = RequestContext::new(assigner, context.wall, None);
        let assigned = self.assign(&context, &new, Strictness::Strict, apply)?;
        if !is_stopped {
            return Ok(assigned);
        }

        // A job that had released its write set now has a new ID.
        let id = self.jobs.latest_id(tenant, latest);
        self.restart_job(id, new.lifetime_ms);
        Ok(Success { replayed: false, ..assigned })
    }

    /// Returns the subject for which the caller continues a job. A listed worker acts for the assigner, as in its attempts.
    fn assigner_of(&self, caller: &Subject, id: RunId) -> Result<Subject, Refusal> {
        let (tenant, principal) =
            (caller.tenant()?, caller.principal.as_ref().ok_or(Refusal::Unauthenticated)?);
        let run = self.lessor.run(id).ok_or(Refusal::Job(id, JobRefusal::Unknown))?;
        if run.created_by == *principal {
            return Ok(caller.clone());
        }

        if self.assigned_run(caller, id).is_none() {
            return Err(Refusal::Job(id, JobRefusal::NotWorker(principal.clone())));
        }
        if !self.has_valid_token(tenant, &run.created_by) {
            let detail = format!("{} assigned {id}, and has no valid token; cancel the job", run.created_by);
            return Err(Refusal::Forbidden(detail.into()));
        }
        // A worker that is an admin must not exempt the job from admission.
        let principal = Some(run.created_by.clone());
        Ok(Subject { caller: Caller::Role(Role::Orchestrator), principal, ..caller.clone() })
    }

    fn next_job(&self, latest: RunId, continuation: Continuation) -> Result<NewJob, Refusal> {
        let options = self.jobs.history(latest).and_then(|history| history.options.as_ref());
        let (Some(options), Some(record), Some(run)) =
            (options, self.jobs.id_record(latest), self.lessor.run(latest))
        else {
            let detail = format!(
                "{latest} has no stored write set, because it was redone or was assigned by an earlier release; \
                 assign the job again with its write set and options"
            );
            return Err(Refusal::InvalidTransition(detail.into()));
        };

        Ok(NewJob {
            id: continuation.id,
            reservation: continuation.reservation,
            job: run.name.clone(),
            write_set: options.write_set.clone(),
            pool: self.jobs.history(latest).map(|history| history.pool.clone()).unwrap_or_default(),
            workers: record.workers.clone(),
            allow: run.allow.as_ref().map(|scopes| scopes.to_vec()),
            expires_in_ms: record.expires_in_ms,
            wait_ms: continuation.wait_ms,
            lifetime_ms: options.lifetime_ms,
            max_attempts: self.jobs.history(latest).and_then(|it| Some(it.attempt_limit.as_ref()?.max)),
        })
    }
}

impl Jobs {
    pub(super) fn store_options(&mut self, new: &NewJob, features: Features) {
        if features.continues_jobs() && self.history(new.id).is_some() {
            let options = JobOptions::new(new.write_set.clone(), &new.pool, new.lifetime_ms);
            self.update_history(new.id, |history| {
                (history.options, history.pool) = (Some(Arc::new(options)), new.pool.clone());
                // A job that is redone is no longer finished.
                history.unapplied = None;
                // The count outlasts a pause or an expiry, unless the limit changes.
                let kept = history.attempt_limit.take().filter(|limit| Some(limit.max) == new.max_attempts);
                history.attempt_limit = kept.or_else(|| new.max_attempts.map(AttemptLimit::new));
            });
        }
    }

    /// Drops what only a job that can continue needs.
    pub(super) fn close_job(&mut self, id: RunId, features: Features) {
        if features.continues_jobs() {
            self.end_wait(id);
            self.update_history(id, |history| {
                (history.options, history.pool, history.idle_attempts) = Default::default();
                history.attempt_limit = None;
            });
        }
    }
}
