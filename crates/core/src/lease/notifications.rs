//! Notifications of grants and ends to the features that are built on leases: operations, jobs, freezes and the gateway.
//!
//! `mod.rs` reports every grant and every end here, so that none of those features misses one.
use super::{command::LeaseRequest, lessor::EndedLease};
use crate::{
    job::state::private_scopes::requested_entries,
    state::{ApplyContext, State},
};
use alloc::vec::Vec;
use ringfence_protocol::{LeaseId, RunId, api::Previous, problem::EndReason};

impl State {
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

        apply.interrupted.extend(self.jobs.job_id_of(ended.run));
        self.set_unknown_under(lease, reason, apply)
    }
}
