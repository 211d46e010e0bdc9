//! Cancellation of an acquire request by idempotency key.
//!
//! A client that lost the response or stopped waiting can ensure that it holds no lease, whether or not the
//! request has arrived.
use crate::{
    access::{
        RequestContext, done, effective_run,
        state::records::{Owner, RecordedResult, RequestRecord},
    },
    limits,
    outcome::{Refusal, Reply, Success, WaitEnd},
    state::{ApplyContext, State},
    stored::digest::{Digest, KeyId},
    time::Timer,
};
use ringfence_protocol::{LeaseId, RunId, Tenant, api::Cancellation, problem::EndReason};

impl State {
    pub(crate) fn cancel(
        &mut self,
        context: &RequestContext,
        run: Option<RunId>,
        key: &str,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let run = effective_run(context, run)?;
        self.owned_run(&context.subject, run)?;
        let id = KeyId::new(&Owner::Run(run), key);
        let finished = || {
            self.access
                .finished_lease(id, self.log_ms)
                .map(|it| RecordedResult::LeaseOver(it.lease(), it.reason))
        };
        let found = match self.access.request(id).map(|request| request.made).or_else(finished) {
            None => {
                self.check_key_capacity(context)?;
                self.tombstone_key(id, context.subject.tenant.clone());
                (Cancellation::Prevented, None)
            }
            Some(RecordedResult::Canceled) => (Cancellation::Prevented, None),
            Some(RecordedResult::Lease(lease)) => (self.cancel_lease(lease, apply), Some(lease)),
            Some(RecordedResult::LeaseOver(lease, _)) => (Cancellation::Over, Some(lease)),
            Some(
                RecordedResult::Run(_)
                | RecordedResult::Token(_)
                | RecordedResult::Operation(_)
                | RecordedResult::Approval(_),
            ) => {
                return Err(Refusal::InvalidTransition(
                    "this idempotency key does not belong to an acquire request; pass the key of the \
                     acquire request to cancel"
                        .into(),
                ));
            }
        };
        Ok(done(Reply::Cancelled(found.0, found.1)))
    }

    /// Stores a tombstone that rejects a later request with this key.
    fn tombstone_key(&mut self, key: KeyId, tenant: Option<Tenant>) {
        let evict_at_ms = self.log_ms.saturating_add(limits::LEASE_RETENTION_MS);
        self.put_key(key, RequestRecord { tenant, meaning: Digest::NONE, made: RecordedResult::Canceled });
        self.deadlines.insert((evict_at_ms, Timer::ForgetKey(key)));
    }

    fn cancel_lease(&mut self, lease: LeaseId, apply: &mut ApplyContext) -> Cancellation {
        if self.lessor.is_waiting(lease) {
            self.leave_queue(lease, WaitEnd::Canceled, apply);
            Cancellation::LeftQueue
        } else if self.lessor.is_held(lease) {
            self.end_lease(lease, EndReason::Released, None, apply);
            Cancellation::Released
        } else {
            Cancellation::Over
        }
    }
}
