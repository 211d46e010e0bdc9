//! The parts of the lessor that only the logs and snapshots of earlier releases need.
mod cycles;

use super::{
    Lessor,
    blockers::{Blocker, LeaseRequestRef},
    records::{WaitRecord, WaiterRecord},
};
use crate::outcome::WaitEnd;
use alloc::vec::Vec;
use ringfence_protocol::{LeaseId, Scope, api::WriteSetEntry, problem::EndReason};

/// The predicates of the feature level that the lessor needs, under the names that document them in `upgrade/`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Rules {
    pub(crate) keeps_queue_order: bool,
    pub(crate) limits_work: bool,
    pub(crate) finds_exact_deadlocks: bool,
    pub(crate) reports_longest_queue: bool,
    pub(crate) delays_own_members: bool,
    pub(crate) explains_waits: bool,
    pub(crate) records_blockers: bool,
}

impl Lessor {
    pub(crate) const fn set_rules(&mut self, rules: Rules) {
        self.rules = rules;
    }

    /// Returns the number of earlier waiters that conflict with this one, or that can use one of its members. Below
    /// feature level 17, an ended wait stores a position from this count.
    pub(super) fn count_distinct_ahead(&self, waiter: &WaiterRecord) -> usize {
        let request = waiter.as_request();
        let mut leases: Vec<_> = self.ahead(request).map(|blocker| blocker.lease).collect();
        for member in request.pool {
            leases.extend(self.ahead(request.for_member(member)).map(|blocker| blocker.lease));
            for (_, queue) in self.member_queues(&waiter.tenant, &member.scope) {
                leases.extend(queue.range(..waiter.seq).map(|(_, lease)| *lease));
            }
        }

        // A waiter can be ahead on several scopes.
        leases.sort_unstable();
        leases.dedup();
        leases.len()
    }

    /// Returns whether a new request may bypass a waiter.
    ///
    /// Only below feature level 9, whose logs must still replay in the same way. There, a run can reacquire the
    /// scopes of its expired lease during its own lock delay, so a holder that keeps expiring starves the waiter. The
    /// exception does not cover other scopes or end reasons, or a run that is itself waiting, which could create an
    /// undetected deadlock.
    pub(super) fn may_bypass(&self, request: LeaseRequestRef<'_>, blocker: &Blocker<'_>) -> bool {
        if self.rules.keeps_queue_order {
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
