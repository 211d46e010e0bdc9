//! The moves of an assigned write set. Each happens within one log entry, before any waiter is granted.
use super::{
    attempts,
    command::Takeover,
    reservation,
    state::{
        Jobs,
        ids::Phase,
        private_scopes::{needs_private_scope, requested_entries},
    },
};
use crate::{
    access::{RequestContext, done, owner_of, runs::RunRequest, state::records::RecordedResult},
    lease::{
        command::{LeaseAttributes, LeaseRequest, Terms},
        lessor::records::LeaseRecord,
    },
    outcome::{Refusal, Success},
    state::{ApplyContext, State},
    stored::text,
    upgrade::features::Features,
};
use alloc::{collections::BTreeMap, string::ToString, vec::Vec};
use ringfence_protocol::{
    Mode, Principal, RunId, Scope, Tenant,
    api::{Actions, AttemptEnd, RunState, WriteSetEntry},
    name::{LabelKey, Reason},
    problem::EndReason,
    refusal::JobRefusal,
};

impl State {
    pub(super) fn take_job(
        &mut self,
        context: &RequestContext,
        takeover: Takeover,
        records_writes: bool,
        queue_attempt: Option<u64>,
        worker_name: Option<Reason>,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let Takeover { job_id: id, run, lease, reservation: next_reservation, terms } = takeover;
        let (tenant, owner) = (context.subject.tenant()?, owner_of(&context.subject));
        let worker = context.subject.principal.as_ref().ok_or(Refusal::Unauthenticated)?;
        let reject = |refusal| Refusal::Job(id, refusal);
        // The worker's run gets what is left of the job's lifetime.
        self.credit_pause(id);
        let record =
            self.open_id_record(tenant, id).map_err(|refusal| self.explain_end(tenant, id, refusal))?;
        let (phase, job) = (record.phase, record.job);
        let own = self.lessor.run_view(id, self.log_ms).expect("an open job has a run");
        if own.created_by != *worker && self.assigned_run(&context.subject, id).is_none() {
            return Err(reject(JobRefusal::NotWorker(worker.clone())));
        }
        // A delayed send of this request must not fence out a later worker.
        if let Some(done) = self.replay(context, &owner)? {
            return Ok(done);
        }
        self.jobs.check_not_stopped(id)?;
        let is_strict = self.jobs.history(id).is_some();
        if is_strict {
            self.jobs.check_strict_takeover(id, phase, records_writes, queue_attempt).map_err(reject)?;
        } else if context.subject.is_worker() {
            // The run of a job without a history could lease any scope.
            let detail =
                "a worker's token cannot take a job that has no history; use an orchestrator's token";
            return Err(Refusal::Forbidden(detail.into()));
        }

        let (Phase::Reserved(earlier) | Phase::Taken { lease: earlier, .. }) = phase else {
            return Err(reject(JobRefusal::NotReserved));
        };
        let held = self.lessor.lease(earlier).ok_or(reject(JobRefusal::NotReserved))?.clone();
        let members = self.jobs.chosen_members(id, &held);
        let mut request = LeaseRequest {
            id: lease,
            write_set: requested_entries(&held.write_set).into(),
            terms,
            attributes: LeaseAttributes { purpose: None, pool: members.clone().into() },
        };
        self.operations.check_lease_policy(tenant, &request, self.features())?;
        self.lessor.may_grant(&request)?;
        self.lessor.may_create_run(tenant, run)?;
        if is_strict && self.features().has_private_scopes() && needs_private_scope(&request.write_set) {
            let scope = self.jobs.take_private_scope(tenant, job, self.log_ms);
            let private = WriteSetEntry { scope, mode: Mode::Exclusive, actions: Actions::default() };
            request.write_set = request.write_set.iter().cloned().chain([private]).collect();
        }

        if held.run == id {
            self.end_lease(earlier, EndReason::Released, None, apply);
        } else {
            self.note_attempt_end(held.run, AttemptEnd::Replaced, apply);
            self.end_if_active(held.run, RunState::Ended, text::TAKEN_OVER, apply);
            // That may have been the last attempt. Its end then stands, or a worker that hangs would never stop the job.
            self.jobs.check_not_stopped(id)?;
        }
        let new_run = RunRequest {
            id: run,
            name: own.name,
            labels: self.jobs.worker_labels(id, worker, self.features()),
            allow: own.allow,
            authority: own.authority,
            lifetime_ms: own.expires_in_ms,
        };
        self.insert_run((own.tenant, own.created_by), new_run, false, apply.wall);
        self.jobs.add_run(run, job);
        self.jobs.set_phase(id, Phase::Taken { run, lease, next_reservation });
        self.jobs.keep_members(id, &members);
        self.expect_job_writes(run);
        let key = self.record_key(context, &owner, RecordedResult::Lease(lease));
        self.grant(run, request, key, apply);
        self.record_attempt(id, worker, worker_name, queue_attempt, apply);
        // The clean end of the reservation must not hide the unclean end before it.
        if let Some(extras) = held.extras.filter(|extras| held.run == id && !extras.previous.is_empty()) {
            self.lessor.set_previous_holders(lease, extras.previous);
        }
        Ok(done(self.lease_reply(lease, apply.wall).expect("the lease was just granted")))
    }

    /// Returns the rejection of a takeover of a job that is not open, which says so if the job has stopped.
    fn explain_end(&self, tenant: &Tenant, id: RunId, refusal: JobRefusal) -> Refusal {
        let may_have_stopped = self.features().stops_jobs()
            && matches!(refusal, JobRefusal::Expired | JobRefusal::Paused)
            && self.jobs.index().stuck().tenant_of(id) == Some(tenant);
        if may_have_stopped
            && let Err(stopped) =
                self.check_job_loaded(tenant, id).and_then(|()| self.jobs.check_not_stopped(id))
        {
            return stopped;
        }
        Refusal::Job(id, refusal)
    }

    /// Reserves the write sets that workers have lost, and ends what is left of the jobs that cannot continue.
    pub(crate) fn recover_jobs(&mut self, apply: &mut ApplyContext) {
        while let Some(id) = apply.interrupted.pop() {
            self.recover_job(id, apply);
        }
    }

    fn recover_job(&mut self, id: RunId, apply: &mut ApplyContext) {
        let Some((record, own)) = self.jobs.id_record(id).zip(self.lessor.run(id)) else {
            return;
        };
        let (phase, terms) = (record.phase, Terms::ttl(record.expires_in_ms));
        let (Phase::Reserved(lease) | Phase::Taken { lease, .. }) = phase else { return };
        let is_open = own.state == RunState::Active && self.log_ms < own.deadline_ms;
        let lost = self.lessor.lease(lease);
        if is_open && (self.lessor.is_waiting(lease) || lost.is_some_and(LeaseRecord::is_held)) {
            return;
        }
        // A person who takes the lease away means to free the resources.
        let lease_end = lost.and_then(|lost| lost.end_reason);
        let is_revoked = matches!(lease_end, Some(EndReason::Revoked | EndReason::BreakGlass));
        if let Phase::Taken { run, next_reservation, .. } = phase {
            let next = lost
                .map(|lost| reservation(next_reservation, requested_entries(&lost.write_set).into(), terms));
            let reason = if is_open { text::ASSIGNED_LEASE_ENDED } else { text::JOB_ENDED };
            self.note_attempt_end(run, attempts::end_of(lease_end.filter(|_| is_open)), apply);
            self.end_if_active(run, RunState::Ended, reason, apply);
            let is_needed = is_open && !is_revoked && !self.jobs.has_stopped_unwritten(id);
            if let Some(next) = next.filter(|next| is_needed && self.lessor.may_grant(next).is_ok()) {
                self.jobs.set_phase(id, Phase::Reserved(next_reservation));
                return self.grant(id, next, None, apply);
            }
        }
        let state = if is_revoked { RunState::Revoked } else { RunState::Expired };
        self.end_if_active(id, state, text::ASSIGNED_LEASE_ENDED, apply);
    }
}

impl Jobs {
    /// Returns the entries of a job's lease that are members of its pool.
    fn chosen_members(&self, id: RunId, lease: &LeaseRecord) -> Vec<WriteSetEntry> {
        if !lease.attributes.pool.is_empty() {
            return lease.attributes.pool.to_vec();
        }
        let entry_of = |member: &Scope| lease.write_set.iter().find(|entry| entry.scope == *member);
        self.members_of(id).into_iter().filter_map(entry_of).cloned().collect()
    }

    /// Records the members of a job's first attempt.
    fn keep_members(&mut self, id: RunId, members: &[WriteSetEntry]) {
        if let Some((first, further)) = members.split_first()
            && self.members_of(id).is_empty()
        {
            self.update(id, |record| {
                record.member = Some(first.scope.clone());
                record.further_members = further.iter().map(|member| member.scope.clone()).collect();
            });
        }
    }

    fn check_strict_takeover(
        &self,
        id: RunId,
        phase: Phase,
        records_writes: bool,
        queue_attempt: Option<u64>,
    ) -> Result<(), JobRefusal> {
        if !records_writes {
            return Err(JobRefusal::NeedsStrict);
        }
        let (Phase::Taken { .. }, Some(holder)) = (phase, self.latest_attempt(id)) else { return Ok(()) };

        // Two deliveries would keep evicting each other. A hung worker also renews, and only its queue can give up on it.
        let is_later = holder.queue_attempt.zip(queue_attempt).is_some_and(|(held, own)| own > held);
        if is_later { Ok(()) } else { Err(JobRefusal::Held(holder.number)) }
    }

    /// Returns the labels of a worker's run, from which an SDK learns about the job without a further request.
    fn worker_labels(&self, id: RunId, worker: &Principal, features: Features) -> BTreeMap<LabelKey, Reason> {
        let mut labels: Vec<_> =
            text::WORKER_LABELS.into_iter().zip([id.to_string(), worker.to_string()]).collect();
        if let Some(history) = self.history(id) {
            labels.push((text::STRICT_ATTEMPT_LABEL, self.next_attempt(id).to_string()));

            if features.labels_histories() {
                let incomplete = history.incomplete_since.map(|_| text::HISTORY_INCOMPLETE_LABEL);
                let announced = incomplete.into_iter().chain(features.worker_labels());
                labels.extend(announced.map(|(key, value)| (key, value.into())));
            }
        }
        labels
            .into_iter()
            .filter_map(|(key, value)| Some((key.parse().ok()?, Reason::shortened(&value))))
            .collect()
    }
}
