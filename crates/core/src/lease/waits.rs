//! Requests that wait for a lease: joining the queue, keepalives, and the idempotency key of a failed wait.
use super::{command::LeaseRequest, lessor::blockers::LeaseRequestRef};
use crate::{
    access::{
        RequestContext, done,
        state::records::{Owner, RecordedResult},
    },
    command::{Request, RequestKind},
    limits,
    outcome::{Refusal, Success, WaitEnd},
    state::{ApplyContext, State},
    stored::digest::KeyId,
    time::Timer,
};
use ringfence_protocol::{LeaseId, RunId, Tenant};

impl State {
    /// Queues a blocked request, unless that would cause a deadlock.
    pub(super) fn join_queue(
        &mut self,
        context: &RequestContext,
        run: RunId,
        request: LeaseRequest,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let tenant =
            self.lessor.run(run).map(|record| record.tenant.clone()).ok_or(Refusal::RunEnded(run))?;
        let arriving = LeaseRequestRef::arriving(&tenant, run, &request);
        self.lessor.may_wait(arriving)?;
        let budget = self.lessor.search_budget();
        if let Some(cycle) = self.lessor.find_cycle(arriving, budget) {
            return Err(Refusal::Deadlock(cycle));
        }
        self.lessor.note_end_of_search(budget);

        let id = request.id;
        let key = self.record_key(context, &Owner::Run(run), RecordedResult::Lease(id));
        self.add_waiter(tenant, run, request, key, apply);
        Ok(done(self.lessor.waiting_reply(id, apply.wall, self.log_ms).expect("the lease was just queued")))
    }

    pub(crate) fn add_waiter(
        &mut self,
        tenant: Tenant,
        run: RunId,
        request: LeaseRequest,
        key: Option<KeyId>,
        apply: &mut ApplyContext,
    ) {
        let (lease, present_until_ms) = (request.id, self.present_until_ms(self.log_ms));
        self.credit_pause(run);
        let context = &mut apply.for_lessor(self.log_ms, &mut self.deadlines);
        self.lessor.join_queue(tenant, run, request, key, present_until_ms, context);
        self.pause_frozen_waiter(lease);
    }

    /// Returns whether a request would queue behind other waiters, in which case briefly delaying its
    /// proposal adds no latency.
    #[must_use]
    pub fn would_queue(&self, request: &Request) -> bool {
        let Request::Client(client) = request else { return false };
        let RequestKind::Acquire { run, write_set, terms, break_glass: None, .. } = &client.operation else {
            return false;
        };
        if terms.wait_ms == 0 {
            return false;
        }

        let Some(caller) = self.identify(&client.actor) else { return false };
        let Some(run) = run.or(caller.run) else { return false };
        self.lessor.has_waiter_ahead(LeaseRequestRef::fixed(&caller.tenant, run, write_set))
    }

    /// Removes a waiter whose wait timeout or keepalive deadline has passed.
    pub(crate) fn expire_wait(&mut self, lease: LeaseId, apply: &mut ApplyContext) {
        if let Some(why) = self.lessor.cause_of_expiry(lease) {
            self.leave_queue(lease, why, apply);
        }
    }

    /// Frees the idempotency key of a failed wait. A canceled key is retained so that a retry is rejected.
    pub(super) fn release_key(&mut self, key: KeyId, why: WaitEnd) {
        if why == WaitEnd::Canceled {
            self.access.cancel_key(key);
            let evict_at_ms = self.log_ms.saturating_add(limits::LEASE_RETENTION_MS);
            self.deadlines.insert((evict_at_ms, Timer::ForgetKey(key)));
        } else {
            self.drop_key(key);
        }
    }

    /// Ends a wait without granting the lease, if it is waiting.
    pub(crate) fn leave_queue(&mut self, lease: LeaseId, why: WaitEnd, apply: &mut ApplyContext) {
        let context = &mut apply.for_lessor(self.log_ms, &mut self.deadlines);
        let Some(ended) = self.lessor.leave_queue(lease, why, context) else { return };

        if let Some(key) = ended.key {
            self.release_key(key, why);
        }
        apply.interrupted.extend(self.jobs.job_id_of(ended.run));
    }
}
