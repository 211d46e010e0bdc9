//! The connection between the lessor and the features that are built on leases: operations, policies, jobs and the
//! gateway.
//!
//! `mod.rs` reports every grant and every end here, so that none of those features misses one.
use super::{
    command::{
        LeaseRequest,
        presence::{PresenceReport, ReporterId},
    },
    lessor::{EndedLease, records::LeaseRecord},
};
use crate::{
    command::RequestKind,
    fields::invalid,
    job::state::private_scopes::{is_private, requested_entries},
    limits,
    outcome::{GrantedLease, ObjectKind, Refusal, Reply, Success, operation::OperationReply},
    state::{ApplyContext, State, empty_reply},
};
use alloc::{boxed::Box, vec::Vec};
use ringfence_protocol::{
    LeaseId, Mode, RunId, Tenant,
    api::{Lease, Previous, RunState, WriteSetEntry},
    problem::EndReason,
    refusal::Limit,
};

impl State {
    /// Makes all checks of a client's request that do not depend on other leases.
    pub(super) fn may_acquire(
        &self,
        tenant: &Tenant,
        run: RunId,
        request: &LeaseRequest,
    ) -> Result<(), Refusal> {
        self.check_admitted(Some(run))?;
        self.may_lease(run, request)?;
        self.check_lease_quota(tenant, request)?;
        self.check_lease_policy(tenant, request)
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

    /// Rejects a request for the scopes that the cluster itself adds to the leases of jobs.
    pub(crate) fn check_reserved_scopes(&self, request: &RequestKind) -> Result<(), Refusal> {
        let mut entries = request.write_set().iter().chain(request.pool());
        if self.features().has_private_scopes() && entries.any(|entry| is_private(&entry.scope)) {
            return Err(invalid(
                "write_set",
                "the scopes under `ringfence-job/` are reserved; use another name",
            ));
        }
        Ok(())
    }

    /// Reports a grant that is about to be made. Returns the previous holders of its scopes, which its run is told.
    pub(super) fn before_grant(&mut self, run: RunId, request: &LeaseRequest) -> Vec<Previous> {
        // The run never sees an automatic lease. So that cannot inform it, and does not make up for a lost lease.
        let mut previous = Vec::new();
        if !self.lessor.is_automatic(request.id) {
            let requested = requested_entries(&request.write_set);
            previous =
                self.lessor.previous_holders(run, requested, |lease| self.operations.is_in_doubt(lease));
            request
                .write_set
                .iter()
                .for_each(|entry| self.gateway.run_histories_mut().record_grant(run, &entry.scope));
        }

        self.displace_locks(run, &request.write_set);
        if self.lessor.run(run).is_some_and(|it| self.freeze_of(&it.tenant, &request.write_set).is_some()) {
            self.pause_run(run);
        }
        self.credit_pause(run);
        previous
    }

    /// Reports the end of a lease. Returns whether an operation under it has an unknown outcome.
    pub(super) fn after_end(
        &mut self,
        lease: LeaseId,
        reason: EndReason,
        ended: &EndedLease,
        apply: &mut ApplyContext,
    ) -> bool {
        // A run that has lost a lease gets no automatic one there, or it could write as if nothing had happened.
        let is_lost = !reason.is_clean() && reason != EndReason::RunEnded && !ended.was_automatic;
        if is_lost && self.features().records_lost_leases() {
            for entry in &*ended.write_set {
                self.gateway.run_histories_mut().record_loss(ended.run, &entry.scope, lease, reason);
            }
        }

        apply.interrupted.extend(self.jobs.assignment_of(ended.run));
        self.mark_unknown_under(lease, reason, apply)
    }

    // A gateway's queued write has a ticket with a lease ID, so the messages about waiters' presence cover it too.

    /// Records that clients are still waiting at `now_ms`. Called before time advances, so that a brief leader stall
    /// does not drop waiters.
    pub(crate) fn keep_waiters_alive(&mut self, leases: &[LeaseId], now_ms: u64) {
        for lease in leases {
            self.keep_waiter_alive(*lease, now_ms);
            self.keep_ticket_alive(*lease, now_ms);
        }
    }

    pub(crate) fn mark_disconnected(&mut self, leases: &[LeaseId]) {
        for lease in leases {
            self.lessor.mark_disconnected(*lease);
            self.shorten_ticket(*lease);
        }
    }

    pub(crate) fn apply_presence(
        &mut self,
        report: &PresenceReport,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let present_until_ms = self.present_until_ms(self.log_ms);
        let context = &mut apply.for_lessor(self.log_ms, &mut self.deadlines);
        for lease in self.lessor.apply_report(report, present_until_ms, context)? {
            self.shorten_ticket(lease);
        }

        // The report may be the node's first.
        self.keep_reporter_alive(report.reporter, self.log_ms);
        Ok(empty_reply())
    }

    pub(crate) fn expire_reporter(&mut self, id: ReporterId, apply: &mut ApplyContext) {
        let context = &mut apply.for_lessor(self.log_ms, &mut self.deadlines);
        for lease in self.lessor.expire_reporter(id, context) {
            self.shorten_ticket(lease);
        }
    }
}

/// Returns the write set that a client sees, which omits a job's private scope.
pub(super) fn shown_entries(record: &LeaseRecord) -> &[WriteSetEntry] {
    requested_entries(&record.write_set)
}

// The additions to the responses about leases.
impl State {
    /// Returns a lease's previous holders, with their operations that are still unknown.
    pub(super) fn previous_of(&self, record: &LeaseRecord) -> Vec<Previous> {
        let previous = record.extras.iter().flat_map(|extras| &extras.previous);
        previous
            .map(|previous| Previous {
                unknown_operations: self.unknown_under(previous.lease),
                ..previous.clone()
            })
            .collect()
    }

    /// Builds a lease response, including any actions that require approval.
    pub(super) fn grant_reply(&self, granted: GrantedLease) -> Reply {
        let wanted = self.required_approvals(&granted);
        if wanted.is_empty() {
            return Reply::Lease(Box::new(granted));
        }
        Reply::Operation(Box::new(OperationReply::Lease(granted, wanted)))
    }

    /// Adds a job's private scope to the view of a lease, because the guard must find it in the grant.
    pub(super) fn add_private_scope(&self, lease: &mut Lease) {
        if lease.write_set.iter().all(|entry| entry.mode != Mode::Exclusive)
            && let Some(record) = self.lessor.lease(lease.id)
        {
            lease.write_set.extend_from_slice(&record.write_set[lease.write_set.len()..]);
        }
    }

    /// Whether a lease has ended only to pass to a job's worker. That can happen before its assigner has learned of it.
    pub(super) fn is_passed_on(&self, run: RunId, reason: EndReason) -> bool {
        reason == EndReason::Released && self.jobs.is_assignment(run)
    }
}
