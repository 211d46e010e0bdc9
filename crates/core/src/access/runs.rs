//! The run lifecycle: creation, ending, revocation and expiry.
use super::{
    RequestContext, done, owner_of,
    state::records::{Owner, RecordedResult},
};
use crate::{
    collections::OrdSet,
    lease::lessor::{records::RunRecord, work::Budget},
    limits,
    outcome::{Event, Refusal, Reply, Success, WaitEnd},
    state::{ApplyContext, State},
};
use alloc::{boxed::Box, collections::BTreeMap, format, vec::Vec};
use ringfence_protocol::{
    Principal, Reason, RunId, Scope, Tenant, Timestamp,
    api::{Authority, RunState},
    name::LabelKey,
    problem::EndReason,
};

/// A request to create a run.
pub(crate) struct RunRequest {
    pub(crate) id: RunId,
    pub(crate) name: Reason,
    pub(crate) labels: BTreeMap<LabelKey, Reason>,
    pub(crate) allow: Option<Vec<Scope>>,
    pub(crate) authority: Authority,
    pub(crate) lifetime_ms: u64,
}

impl State {
    pub(crate) fn create_run(
        &mut self,
        context: &RequestContext,
        request: RunRequest,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let owner = owner_of(&context.subject);
        if let Some(done) = self.replay(context, &owner)? {
            return Ok(done);
        }
        let tenant = context.subject.tenant()?.clone();
        let Some(created_by) = context.subject.principal.clone() else {
            return Err(Refusal::Unauthenticated);
        };
        let id = request.id;
        self.lessor.may_create_run(&tenant, id)?;
        // An admin creates a run only for break-glass, which must not wait.
        let admission =
            if context.subject.caller == crate::permission::Caller::Role(ringfence_protocol::Role::Admin) {
                None
            } else {
                self.operations.admission_timeout_ms(&tenant, &created_by, id, self.features())?
            };
        self.insert_run((tenant, created_by), request, admission.is_some(), context.wall);
        if let Some(timeout_ms) = admission {
            self.hold_for_admission(id, timeout_ms, apply);
        }
        self.record_key(context, &owner, RecordedResult::Run(id));
        Ok(self.run_reply(id).map(done).expect("the run was just created"))
    }

    pub(crate) fn insert_run(
        &mut self,
        (tenant, created_by): (Tenant, Principal),
        request: RunRequest,
        awaits_admission: bool,
        wall: Timestamp,
    ) {
        let deadline_ms = self.log_ms.saturating_add(request.lifetime_ms);
        let record = RunRecord {
            tenant,
            name: request.name,
            labels: request.labels,
            allow: request.allow.map(Vec::into_boxed_slice),
            authority: request.authority,
            created_by,
            created_at: wall,
            expires_at: wall.plus_ms(request.lifetime_ms),
            deadline_ms,
            state: RunState::Active,
            reason: None,
            leases: OrdSet::default(),
            waiting: OrdSet::default(),
            ended: OrdSet::default(),
            awaits_admission,
        };
        self.lessor.start_run(request.id, record, &mut self.deadlines);
        self.pause_frozen_run(request.id);
    }

    /// Ends or revokes a run. Repeating the request succeeds, but changing a run's final state is rejected.
    pub(crate) fn end_run(
        &mut self,
        context: &RequestContext,
        run: RunId,
        revoke: bool,
        reason: &Reason,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let run = match context.subject.run {
            None => self.run_to_end(context.subject.tenant()?, run, revoke)?,
            Some(_) => run,
        };
        let assigned = self.assigned_run(&context.subject, run);
        let before = assigned.map_or_else(|| self.accessible_run(&context.subject, run), Ok)?.state;
        if let Some(done) = self.replay(context, &Owner::Run(run))? {
            return Ok(done);
        }
        let wanted = if revoke { RunState::Revoked } else { RunState::Ended };
        if before == RunState::Active {
            self.terminate_run(run, wanted, Some(reason), apply);
        } else if (revoke || self.is_paused(run))
            && before == RunState::Expired
            && self.jobs.history(run).is_some()
        {
            // Its orchestrator would otherwise assign the expired job again.
            self.lessor.close_expired_run(run, wanted, reason.clone());
            self.note_job_end(run, apply);
        } else if before != wanted {
            return Err(Refusal::InvalidTransition(
                format!("{run} is already {before} and cannot be changed").into(),
            ));
        }

        // A retry succeeds without its key, which would otherwise take memory for a day after every attempt.
        if !self.is_run_with_history(run) {
            self.record_key(context, &Owner::Run(run), RecordedResult::Run(run));
        }
        Ok(self.run_reply(run).map(done).expect("the run was just looked up"))
    }

    /// Terminates a run, dequeues its waiters and ends its leases in ID order.
    pub(crate) fn terminate_run(
        &mut self,
        run: RunId,
        state: RunState,
        reason: Option<&Reason>,
        apply: &mut ApplyContext,
    ) {
        let Some(ended) = self.lessor.end_run(run, state, reason, &mut self.deadlines) else {
            return;
        };
        // The next attempt of a job gets the same scopes at once, so nothing of a job's run may remain.
        let budget =
            if self.jobs.job_id_of(run).is_some() { Budget::UNLIMITED } else { self.lessor.loop_budget() };
        let tenant = ended.tenant;
        if !self.retain_job(&tenant, run) {
            self.schedule_run_eviction(run);
        }
        self.count_attempt(run, false, apply);
        self.end_attempt(run, apply);
        self.note_job_end(run, apply);

        // The leases beyond the budget become due, so that they are neither renewed nor used until they end.
        let must_wait =
            |state: &Self, lease| state.lessor.has_spent(budget) && !state.lessor.is_automatic(lease);
        for &lease in &ended.waiting {
            if must_wait(self, lease) {
                self.lessor.end_wait_later(lease, self.log_ms, &mut self.deadlines);
            } else {
                self.leave_queue(lease, WaitEnd::RunEnded, apply);
            }
        }
        for &lease in &ended.held {
            if must_wait(self, lease) {
                self.lessor.shorten_lease(lease, self.log_ms, &mut self.deadlines);
            } else {
                self.end_lease(lease, EndReason::RunEnded, None, apply);
            }
        }

        self.freezes.remove_run(run);
        self.cancel_admission(run, apply);
        self.operations.end_run(run);
        self.gateway.end_run(&tenant, run);
        self.release_run_name(run);
        apply.interrupted.extend(self.jobs.job_id_of(run));

        apply.events.push(Event::RunOver { tenant, run, state });
    }

    pub(crate) fn schedule_run_eviction(&mut self, run: RunId) {
        let at_ms = self.log_ms.saturating_add(limits::RECORD_RETENTION_MS);
        if self.is_run_with_history(run) {
            self.jobs.schedule_run_eviction(run, at_ms);
        } else {
            self.lessor.schedule_run_eviction(run, at_ms);
        }
    }

    pub(crate) fn run_reply(&self, run: RunId) -> Option<Reply> {
        self.lessor.run_view(run, self.log_ms).map(|run| Reply::Run(Box::new(run)))
    }
}

/// The ID, the name and the `allow` list of a run that may have to be created.
pub(super) type NewRun = (RunId, Reason, Option<Vec<Scope>>);
