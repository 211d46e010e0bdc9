//! Granting the waiters that a change has unblocked.
use super::{
    command::LeaseRequest,
    lessor::{handoff::Candidates, pools::Availability, rechecks::Suspects, records::WaiterRecord},
};
use crate::{
    outcome::WaitEnd,
    state::{ApplyContext, State},
};
use ringfence_protocol::LeaseId;

impl State {
    /// Ends a log entry. The scopes that it has freed go to their waiters before any later request can take them. A
    /// tick also continues what earlier entries have postponed.
    pub(crate) fn finish_entry(&mut self, is_tick: bool, apply: &mut ApplyContext) {
        let candidates = if is_tick { self.lessor.resume_handoff() } else { Candidates::default() };
        self.grant_candidates(candidates, apply);

        let suspects = if is_tick { self.lessor.resume_searches() } else { Suspects::default() };
        self.break_deadlocks(suspects, apply);
    }

    /// Grants the unblocked waiters on all freed scopes, in arrival order.
    pub(crate) fn grant_waiters(&mut self, apply: &mut ApplyContext) {
        self.grant_candidates(Candidates::default(), apply);
    }

    fn grant_candidates(&mut self, mut candidates: Candidates, apply: &mut ApplyContext) {
        let budget = self.lessor.loop_budget();
        loop {
            // A job whose worker has lost its lease reserves its scopes again first, so that no waiter gets between two
            // attempts.
            self.recover_jobs(apply);

            if let Some(lease) = self.lessor.next_candidate(&mut candidates, &mut apply.rechecks, budget) {
                self.grant_if_unblocked(lease, apply);
            } else if self.features().finds_exact_deadlocks() || !self.break_next_cycle(apply) {
                return self.lessor.postpone(candidates);
            }
        }
    }

    pub(crate) fn grant_if_unblocked(&mut self, lease: LeaseId, apply: &mut ApplyContext) {
        self.update_skipped_members(lease, apply);
        let Some(waiter) = self.lessor.waiter(lease) else { return };
        let members = match self.lessor.availability_for(waiter, self.log_ms) {
            Availability::Blocked => return self.keep_waiting(lease, apply),
            Availability::Free => None,
            Availability::FreeWith(members) => Some(members),
        };

        // The policy can have changed during the wait. A gateway checks its own writes when it starts them.
        let is_automatic = self.lessor.is_automatic(lease);
        if self.features().rechecks_policy_at_grant() && !is_automatic && self.is_forbidden(lease, waiter) {
            return self.leave_queue(lease, WaitEnd::Forbidden, apply);
        }

        // The unused part of a job's wait must not count the time of a freeze.
        self.credit_pause(waiter.run);
        let context = &mut apply.for_lessor(self.log_ms, &mut self.deadlines);
        let Some(waiter) = self.lessor.dequeue(lease, context) else { return };
        self.start_job_lifetime(lease, &waiter);
        let WaiterRecord { run, write_set, terms, attributes, key, .. } = waiter;
        let mut request = LeaseRequest { id: lease, write_set, terms, attributes };
        if let Some(members) = members {
            request.choose(members);
            // Later waiters for those members now wait for this run.
            apply.rechecks.suspect(run);
        }
        self.grant(run, request, key, apply);

        // No client renews a job's reservation or an automatic lease.
        if self.features().collects_grants() && !is_automatic && !self.jobs.is_job_id(run) {
            self.lessor.await_collection(lease, self.log_ms, &mut self.deadlines);
        }
    }

    fn keep_waiting(&mut self, lease: LeaseId, apply: &mut ApplyContext) {
        // A freeze ends, but the turn of a waiter whose pool the rules have left too small would never come.
        if let Some(waiter) = self.lessor.waiter(lease)
            && waiter.as_request().lacks_members()
            && self.is_forbidden(lease, waiter)
        {
            return self.leave_queue(lease, WaitEnd::Forbidden, apply);
        }
        self.lessor.reserve_members(lease, self.log_ms, &mut apply.rechecks);
        self.lessor.follow_backlog(lease);
    }

    fn is_forbidden(&self, lease: LeaseId, waiter: &WaiterRecord) -> bool {
        self.operations
            .check_lease_policy(&waiter.tenant, &waiter.to_request(lease), self.features())
            .is_err()
    }
}
