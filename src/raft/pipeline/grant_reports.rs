//! Reports of granted leases from the leader to the follower on which the request waits.
//!
//! The follower would otherwise learn of the grant only after the next append request. A report is an optimization:
//! if it is lost, the follower wakes its waiter when it applies the entry.
use crate::{clock, raft::transport::server::FollowUp};
use ringfence_core::{Event, Features, GrantedLease, Now, RuleExtent, RulesOfGrant, State};
use ringfence_protocol::{LeaseId, api::LeaseState};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// A held lease, as of a committed entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GrantReport {
    pub(crate) granted: GrantedLease,
    /// The index of the entry.
    pub(crate) index: u64,
    /// The log time from which the lease's remaining TTL counts.
    pub(crate) log_ms: u64,
}

/// The queued leases that were requested through a follower. Each is removed when it leaves the queue.
#[derive(Debug, Default)]
pub(crate) struct GrantReports(Mutex<BTreeMap<LeaseId, FollowUp>>);

impl GrantReports {
    fn subscribers(&self) -> MutexGuard<'_, BTreeMap<LeaseId, FollowUp>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reports the lease to `follower` when it is granted, which may have happened already.
    pub(crate) fn subscribe(&self, state: &State, index: u64, lease: LeaseId, follower: FollowUp) {
        if state.is_waiting(lease) {
            self.subscribers().insert(lease, follower);
        } else {
            report(state, index, lease, &follower);
        }
    }

    /// Sends the reports for the entry at `index`, which `state` has just applied.
    pub(crate) fn publish(&self, state: &State, index: u64, events: &[Event]) {
        let mut subscribers = self.subscribers();
        for event in events {
            if let Event::Granted { lease, .. } | Event::LeftQueue { lease, .. } = event
                && let Some(follower) = subscribers.remove(lease)
            {
                report(state, index, *lease, &follower);
            }
        }
    }

    /// Drops all subscriptions, because a snapshot may have skipped their events.
    pub(crate) fn reset(&self) {
        self.subscribers().clear();
    }
}

fn report(state: &State, index: u64, lease: LeaseId, follower: &FollowUp) {
    // The follower must renew such a lease before it signs a grant. One of an earlier release would renew none.
    let reports_uncollected = Features::at(state.level()).reports_uncollected_leases();
    if state.must_collect_first(lease) || (state.is_uncollected(lease) && !reports_uncollected) {
        return;
    }

    let log_ms = state.log_ms();
    let held = state
        .granted(lease, Now { log_ms, wall: clock::wall() })
        .filter(|granted| granted.lease.state == LeaseState::Held);
    // A grant with rules is signed from the follower's own state, so the follower must apply the entry first.
    let has_no_rules = |granted: &GrantedLease| {
        let policies = state.policies(&granted.tenant);
        granted.required_approvals.is_empty()
            && policies.is_none_or(|policies| {
                let write_set = &granted.lease.write_set;
                state.rules_of_grant(policies, write_set, RuleExtent::Complete) == RulesOfGrant::default()
            })
    };
    if let Some(granted) = held.filter(has_no_rules) {
        follower.report_grant(GrantReport { granted, index, log_ms });
    }
}
