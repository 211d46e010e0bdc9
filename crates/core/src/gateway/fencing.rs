//! Fencing out the lost sends of a write to a guarded upstream.
//!
//! The rejection of a resend says nothing about a delayed send, whose handler may meet other rows. The resend has the
//! same lease, so it cannot fence that send out either. Each send's grant therefore has a private scope, which a lookup
//! with a fence of its own takes over. If that lookup finds no effect, the rejection is the outcome of every send.
use super::state::{Gateway, calls::SendFencing};
use crate::state::State;
use ringfence_protocol::{OperationId, gateway::GuardedAttempt};

impl State {
    /// Records the terms of a send that has started. If its guard has a say in the approval, that record has them.
    pub(super) fn record_fencing(&mut self, id: OperationId, is_resend: bool, has_grant: bool) {
        if !self.features().fences_lost_sends() || self.gateway.guard_record(id).is_some() {
            return;
        }

        // A send from before the feature has no private scope.
        let can_fence = has_grant && (!is_resend || self.gateway.fencing(id).is_some());
        let fencing =
            can_fence.then(|| SendFencing { lookup_fence: is_resend.then(|| self.lessor.take_fence()) });
        if fencing != self.gateway.fencing(id) {
            self.gateway.calls_mut().update(id, |call| call.fencing = fencing);
        }
    }

    /// Returns the terms of a write's latest send, if its grant has a private scope.
    pub(super) fn terms_of_send(&self, id: OperationId) -> Option<GuardedAttempt> {
        self.guarded_attempt(id).or_else(|| {
            let SendFencing { lookup_fence } = self.gateway.fencing(id)?;
            let attempts = self.gateway.call(id)?.attempts.clone();
            Some(GuardedAttempt { attempts, lookup_fence, ..GuardedAttempt::default() })
        })
    }
}

impl Gateway {
    pub(super) fn fencing(&self, id: OperationId) -> Option<SendFencing> {
        self.call(id)?.fencing
    }
}
