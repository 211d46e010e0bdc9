//! The parts of the lessor that only the logs and snapshots of earlier releases need.
use super::{
    Lessor,
    blockers::{Blocker, LeaseRequestRef},
    records::WaitRecord,
};
use crate::outcome::WaitEnd;
use ringfence_protocol::{LeaseId, Scope, api::WriteSetEntry, problem::EndReason};

impl Lessor {
    /// Sets whether [no request may bypass a waiter](Self::may_bypass).
    pub(crate) const fn set_strict_order(&mut self, is_strict: bool) {
        self.has_strict_order = is_strict;
    }

    /// Returns whether a new request may bypass a waiter.
    ///
    /// Only below feature level 9, whose logs must still replay in the same way. There, a run can reacquire the
    /// scopes of its expired lease during its own lock delay, so a holder that keeps expiring starves the waiter. The
    /// exception does not cover other scopes or end reasons, or a run that is itself waiting, which could create an
    /// undetected deadlock.
    pub(super) fn may_bypass(&self, request: LeaseRequestRef<'_>, blocker: &Blocker<'_>) -> bool {
        if self.has_strict_order {
            return false;
        }
        let Some(tenant) = self.tenants.get(request.tenant).filter(|tenant| !tenant.delays.is_empty()) else {
            return false;
        };
        let Some(waiter) = self.waiters.get(&blocker.lease) else {
            return false;
        };
        let waits = self.runs.get(&request.run).is_none_or(|run| !run.waiting.is_empty());
        if request.seq.is_some() || waits {
            return false;
        }
        let of_run = |delayed: &LeaseId| {
            let delay = self.delays.get(delayed);
            delay.filter(|delay| delay.run == request.run && delay.reason == EndReason::Expired)
        };
        let is_delayed_by_run = |entry: &WriteSetEntry| {
            let nodes = tenant.delays.overlapping(&entry.scope);
            let mut delayed = nodes.flat_map(|(_, delayed)| delayed);
            delayed.any(|(lease, (_, mode))| !mode.is_compatible(entry.mode) && of_run(lease).is_some())
        };
        let was_held = |scope: &Scope| {
            let nodes = tenant.delays.overlapping(scope);
            let delays = nodes.flat_map(|(_, delayed)| delayed.keys()).filter_map(of_run);
            let mut entries = delays.flat_map(|delay| &*delay.write_set);
            entries.any(|entry| entry.scope.contains(scope))
        };
        was_held(&blocker.entry.scope) && waiter.write_set.iter().any(is_delayed_by_run)
    }

    /// Whether a reporter's timer, a pool or a new end of a wait is stored. No release before level 16 can decode those.
    pub(crate) fn has_level_16_records(&self) -> bool {
        let has_new_end = |wait: &WaitRecord| matches!(wait.why, WaitEnd::Forbidden | WaitEnd::Deadlock);
        self.presence.has_reporters()
            || !self.pool_waiters.is_empty()
            || self
                .ended_waits
                .values()
                .any(|wait| has_new_end(wait) || !wait.waiter.attributes.pool.is_empty())
            || self.leases.values().any(|lease| !lease.attributes.pool.is_empty())
    }
}
