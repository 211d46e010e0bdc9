//! Requests to renew one lease, a batch of leases, or all leases of a run.
use crate::{
    access::{RequestContext, done},
    outcome::{ObjectKind, Refusal, Renewed, Reply, Success},
    state::State,
};
use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};
use ringfence_protocol::{LeaseId, RunId, api::RunState, problem::EndReason};

impl State {
    /// Renews a held lease.
    pub(crate) fn renew(
        &mut self,
        context: &RequestContext,
        lease: LeaseId,
        progress: Option<u64>,
    ) -> Result<Success, Refusal> {
        self.renew_one(context, lease, progress)?;
        self.lease_reply(lease, context.wall).map(done).ok_or(Refusal::NotFound(ObjectKind::Lease))
    }

    /// Renews a batch of leases. Each renewal succeeds or fails independently.
    pub(crate) fn renew_many(
        &mut self,
        context: &RequestContext,
        leases: Vec<(LeaseId, Option<u64>)>,
    ) -> Success {
        let renew = |(lease, progress)| (lease, self.renew_one(context, lease, progress));
        done(Reply::Renewals(leases.into_iter().map(renew).collect()))
    }

    fn renew_one(
        &mut self,
        context: &RequestContext,
        lease: LeaseId,
        progress: Option<u64>,
    ) -> Result<Renewed, Refusal> {
        let run = self.run_of_lease(context, lease)?;
        self.credit_pause(run);
        let holder = self.acts_for(context, lease, run)?;
        if holder.state != RunState::Active && self.lessor.is_held(lease) {
            return Err(Refusal::LeaseEnded { lease, reason: EndReason::RunEnded });
        }
        let run_ends_ms = holder.deadline_ms;
        self.lessor.renew(lease, progress, run_ends_ms, self.log_ms, &mut self.deadlines)
    }

    /// Renews all leases that a run has acquired itself.
    pub(crate) fn heartbeat(
        &mut self,
        context: &RequestContext,
        run: RunId,
        progress: &BTreeMap<LeaseId, u64>,
    ) -> Result<Success, Refusal> {
        if self.owned_run(&context.subject, run)?.state != RunState::Active {
            return Err(Refusal::RunEnded(run));
        }
        self.credit_pause(run);
        let result = self.lessor.heartbeat(run, progress, self.log_ms, &mut self.deadlines);
        Ok(done(Reply::Beats(Box::new(result))))
    }
}
