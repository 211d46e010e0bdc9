//! The requests about leases: who may make them, their retries, and their responses.
//!
//! This file has the way of a lease: [`State::acquire`] checks the request, [`State::grant`] starts the lease, and
//! [`State::end_lease`] ends it. The [lessor] keeps the leases themselves, and `notifications.rs` reports each start and
//! end to the features that are built on leases.
mod break_glass;
mod cancel;
pub(crate) mod command;
mod deadlocks;
mod handoff;
pub(crate) mod lessor;
mod notifications;
mod presence;
mod renewals;
mod skipped_members;
pub(crate) mod views;
mod waits;

use crate::{
    access::{
        RequestContext, done, effective_run,
        state::records::{Owner, RecordedResult},
    },
    limits,
    outcome::{ObjectKind, Refusal, Reply, Success, WaitEnd},
    state::{ApplyContext, State},
    stored::digest::KeyId,
};
use alloc::format;
use command::LeaseRequest;
use lessor::{blockers::LeaseRequestRef, pools::Availability, records::RunRecord};
use ringfence_protocol::{
    Fence, LeaseId, Reason, RunId, Tenant,
    api::{RunState, WriteSetEntry},
    problem::EndReason,
    refusal::Limit,
};

impl State {
    /// Grants the whole write set under one fence, queues the request, or rejects it.
    pub(crate) fn acquire(
        &mut self,
        context: &RequestContext,
        run: Option<RunId>,
        mut request: LeaseRequest,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let run = effective_run(context, run)?;
        let tenant = self.owned_run(&context.subject, run)?.tenant.clone();

        // A retry gets the lease of the first request, which would otherwise block it.
        if let Some(done) = self.replay(context, &Owner::Run(run))? {
            if let Reply::Waiting(waiting) = &done.reply {
                self.lessor.note_reconnected(waiting.lease.id, &mut apply.rechecks);
            }
            return Ok(done);
        }

        self.may_acquire(&tenant, run, &request)?;
        request.attributes.pool = self.with_skipped_members(&tenant, &request.attributes.pool);
        let arriving = LeaseRequestRef::arriving(&tenant, run, &request);
        self.lessor.check_self_overlap(arriving)?;

        match self.lessor.availability(arriving) {
            Availability::Free => {}
            Availability::FreeWith(members) => request.choose(members),
            Availability::Blocked if request.terms.wait_ms > 0 => {
                return self.join_queue(context, run, request, apply);
            }
            Availability::Blocked => return Err(self.refusal_of_blocked(arriving, None)),
        }
        Ok(self.grant_now(context, &Owner::Run(run), run, request, apply))
    }

    /// Makes all checks of a client's request that do not depend on other leases.
    fn may_acquire(&self, tenant: &Tenant, run: RunId, request: &LeaseRequest) -> Result<(), Refusal> {
        self.check_admitted(Some(run))?;
        self.may_lease(run, request)?;
        self.lessor.check_lease_quota(tenant, request)?;
        self.operations.check_lease_policy(tenant, request, self.features())
    }

    /// Checks that the run is active, and that the request is within its `allow` list, its job and the limits.
    pub(crate) fn may_lease(&self, run: RunId, request: &LeaseRequest) -> Result<(), Refusal> {
        let record = self.lessor.run(run).ok_or(Refusal::NotFound(ObjectKind::Run))?;
        if record.state != RunState::Active {
            return Err(Refusal::RunEnded(run));
        }
        if let Some(allow) = &record.allow {
            let outside = |entry: &&WriteSetEntry| !allow.iter().any(|bound| bound.contains(&entry.scope));
            if let Some(entry) = request.entries().find(outside) {
                return Err(Refusal::OutsideAllowance(entry.scope.clone()));
            }
        }
        self.check_job_lease(run, request.entries())?;

        // Waiters count because they will become holders.
        if record.leases.len() + record.waiting.len() >= limits::MAX_LEASES_PER_RUN {
            return Err(Limit::LeasesPerRun(limits::MAX_LEASES_PER_RUN).into());
        }
        self.lessor.may_grant(request)
    }

    /// Grants a lease immediately and builds the response.
    fn grant_now(
        &mut self,
        context: &RequestContext,
        owner: &Owner,
        run: RunId,
        request: LeaseRequest,
        apply: &mut ApplyContext,
    ) -> Success {
        let lease = request.id;
        let key = self.record_key(context, owner, RecordedResult::Lease(lease));
        self.grant(run, request, key, apply);
        done(self.lease_reply(lease, apply.wall).expect("the lease was just granted"))
    }

    /// Grants a request that has no blockers. Every grant is made here, including those to waiters in `handoff.rs`.
    pub(crate) fn grant(
        &mut self,
        run: RunId,
        request: LeaseRequest,
        key: Option<KeyId>,
        apply: &mut ApplyContext,
    ) {
        let previous = self.before_grant(run, &request);
        let context = &mut apply.for_lessor(self.log_ms, &mut self.deadlines);
        self.lessor.grant(run, request, key, previous, context);
    }

    /// Ends a lease, if it is held. Every lease ends here, whether it is released, is revoked or expires.
    pub(crate) fn end_lease(
        &mut self,
        lease: LeaseId,
        reason: EndReason,
        note: Option<Reason>,
        apply: &mut ApplyContext,
    ) {
        let context = &mut apply.for_lessor(self.log_ms, &mut self.deadlines);
        let Some(ended) = self.lessor.end(lease, reason, note, context) else { return };

        let is_in_doubt = self.after_end(lease, reason, &ended, apply);
        self.lessor.retain(&ended, is_in_doubt);
    }

    /// Releases or dequeues a lease, or reports how it already ended. The lease is identified by ID, so a
    /// later holder is never affected.
    pub(crate) fn release(
        &mut self,
        context: &RequestContext,
        lease: LeaseId,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let run = self.run_of_lease(context, lease)?;
        self.acts_for(context, lease, run)?;
        self.leave_queue(lease, WaitEnd::Canceled, apply);
        self.end_lease(lease, EndReason::Released, None, apply);
        self.lease_reply(lease, context.wall).map(done).ok_or(Refusal::NotFound(ObjectKind::Lease))
    }

    /// Revokes a lease if `fence` matches. An ended lease is left unchanged.
    pub(crate) fn revoke(
        &mut self,
        context: &RequestContext,
        lease: LeaseId,
        fence: Fence,
        reason: Reason,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let run = self.run_of_lease(context, lease)?;
        self.accessible_run(&context.subject, run)?;
        // A lease that was never granted has no fence.
        let current = self.lessor.lease(lease).map(|record| record.fence);
        if current != Some(fence) {
            return Err(Refusal::StaleFence { fence, current });
        }
        self.end_lease(lease, EndReason::Revoked, Some(reason), apply);
        self.lease_reply(lease, context.wall).map(done).ok_or(Refusal::NotFound(ObjectKind::Lease))
    }

    /// Returns the run of a held, waiting or ended lease in the caller's tenant.
    pub(crate) fn run_of_lease(&self, context: &RequestContext, lease: LeaseId) -> Result<RunId, Refusal> {
        let tenant = context.subject.tenant()?;
        let found = self.lessor.owner_of(lease).filter(|(owner, _)| *owner == tenant);
        found.map(|(_, run)| run).ok_or(Refusal::NotFound(ObjectKind::Lease))
    }

    /// Checks that the caller may hold leases for the lease's run.
    pub(crate) fn acts_for(
        &self,
        context: &RequestContext,
        lease: LeaseId,
        run: RunId,
    ) -> Result<&RunRecord, Refusal> {
        match self.owned_run(&context.subject, run) {
            // A run is evicted before its last lease only when no caller can act for it.
            Ok(record) => Ok(record),
            Err(Refusal::Forbidden(_)) => Err(Refusal::Forbidden(
                format!("{lease} belongs to another run; use that run's credential or its creator's token")
                    .into(),
            )),
            Err(other) => Err(other),
        }
    }
}
