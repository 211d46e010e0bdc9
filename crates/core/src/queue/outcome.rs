//! Reads of waiters: their position, their blockers and the outcome of their wait.
use super::blockers::{self, LeaseRequestRef};
use crate::{
    auth::Subject,
    outcome::{ObjectKind, Refusal, Reply, WaitEnd, WaitingLease},
    state::{
        State,
        records::{WaitRecord, WaiterRecord},
    },
};
use alloc::{boxed::Box, vec::Vec};
use ringfence_protocol::{
    LeaseId, Timestamp,
    api::{Lease, LeaseState, WaitBlocker},
    problem::EndReason,
};

/// The state of a lease that a client polls.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WaitStatus {
    /// The lease is in the queue.
    Waiting,
    /// The lease was granted.
    Held,
    /// The lease will not be held, for this reason.
    Failed(Refusal),
}

impl WaitEnd {
    /// Returns the name used in logs, metrics and the audit journal.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::TimedOut => "timed_out",
            Self::Canceled => "canceled",
            Self::Abandoned => "abandoned",
            Self::RunEnded => "run_ended",
            Self::Forbidden => "forbidden",
            Self::Deadlock => "deadlock",
        }
    }

    /// Returns the end reason reported for a lease that was never granted. After `expired`, a released client asks
    /// again, and so gets the error of a rejected wait.
    pub(crate) const fn as_reason(self) -> EndReason {
        match self {
            Self::TimedOut | Self::Abandoned | Self::Forbidden | Self::Deadlock => EndReason::Expired,
            Self::Canceled => EndReason::Released,
            Self::RunEnded => EndReason::RunEnded,
        }
    }
}

impl State {
    /// Returns one plus the number of earlier waiters that conflict with this one, or that can use one of its members.
    #[must_use]
    pub fn queue_position(&self, lease: LeaseId) -> u64 {
        let Some(waiter) = self.waiters.get(&lease) else {
            return 0;
        };
        let mut leases = Vec::new();
        if let Some(tenant) = self.tenants.get(&waiter.tenant) {
            let request = waiter.as_request();
            blockers::ahead(tenant, request).for_each(|blocker| leases.push(blocker.lease));
            for member in request.pool {
                leases
                    .extend(blockers::ahead(tenant, request.for_member(member)).map(|blocker| blocker.lease));
                for (_, queue) in self.pool_waiters.overlapping(&waiter.tenant, &member.scope) {
                    leases.extend(queue.range(..waiter.seq).map(|(_, lease)| *lease));
                }
            }
        }
        leases.sort_unstable();
        leases.dedup();
        leases.len() as u64 + 1
    }

    /// Returns the first lease that a waiter waits for.
    #[must_use]
    pub fn first_blocker(&self, lease: LeaseId) -> Option<WaitBlocker> {
        let waiter = self.waiters.get(&lease)?;
        let conflict = self.conflict(self.all_blockers_of(waiter.as_request()).next()?)?;
        let name = self.run_name(conflict.run)?;
        Some(WaitBlocker::new(conflict, name))
    }

    /// Returns the error for a wait that ended without a lease.
    ///
    /// The state stores no error, so that of a rejected wait is derived again. If its cause has disappeared meanwhile,
    /// the client gets a conflict, after which it can ask again.
    #[must_use]
    pub fn wait_refusal(&self, lease: LeaseId) -> Option<Refusal> {
        let WaitRecord { waiter, why, position } = self.ended_waits.get(&lease)?;
        let request = waiter.as_request();
        let refusal = match why {
            WaitEnd::TimedOut | WaitEnd::Abandoned => None,
            WaitEnd::Canceled => Some(Refusal::Canceled),
            WaitEnd::RunEnded => Some(Refusal::RunEnded(waiter.run)),
            WaitEnd::Forbidden => self.check_lease_policy(&waiter.tenant, &waiter.to_request(lease)).err(),
            WaitEnd::Deadlock => self.check_self_overlap(request).err().or_else(|| {
                self.find_cycle(LeaseRequestRef { place: None, ..request }).map(Refusal::Deadlock)
            }),
        };
        Some(refusal.unwrap_or_else(|| self.conflicts_of(request, Some(*position))))
    }

    /// Returns the state of a lease that the subject waits for: its own, one of a run that it created, or the
    /// reservation of a job that lists it as a worker.
    #[must_use]
    pub fn wait_status(&self, subject: &Subject, lease: LeaseId) -> WaitStatus {
        let waiting = self.waiters.get(&lease).map(|waiter| waiter.run);
        let granted = || self.leases.get(&lease).map(|record| record.run);
        let ended = || self.ended_waits.get(&lease).map(|wait| wait.waiter.run);
        let Some(run) = waiting.or_else(granted).or_else(ended) else {
            return WaitStatus::Failed(Refusal::NotFound(ObjectKind::Lease));
        };
        match self.owned_run(subject, run) {
            Ok(_) => {}
            Err(_) if self.assigned_run(subject, run).is_some() => {}
            Err(Refusal::NotFound(_)) => return WaitStatus::Failed(Refusal::NotFound(ObjectKind::Lease)),
            Err(refusal) => return WaitStatus::Failed(refusal),
        }

        if waiting.is_some() {
            return WaitStatus::Waiting;
        }
        if let Some(refusal) = self.wait_refusal(lease) {
            return WaitStatus::Failed(refusal);
        }
        match self.leases.get(&lease).and_then(|record| record.end_reason) {
            None => WaitStatus::Held,
            // A worker can take a job before its assigner has learned of the reservation.
            Some(EndReason::Released) if self.assignments.records.contains_key(&run) => WaitStatus::Held,
            Some(reason) => WaitStatus::Failed(Refusal::LeaseEnded { lease, reason }),
        }
    }

    /// Builds the API view of a lease that is waiting or was never granted.
    pub(crate) fn waiter_view(&self, lease: LeaseId, log_ms: u64, wall: Timestamp) -> Option<Lease> {
        if let Some(waiter) = self.waiters.get(&lease) {
            let mut view = view_of(lease, waiter, wall);
            view.waited_ms = log_ms.saturating_sub(waiter.arrived_ms);
            view.expires_in_ms = waiter.wait_until_ms.saturating_sub(log_ms);
            view.expires_at = wall.plus_ms(view.expires_in_ms);
            view.queue_position = Some(self.queue_position(lease));
            return Some(view);
        }
        let ended = self.ended_waits.get(&lease)?;
        let mut view = view_of(lease, &ended.waiter, wall);
        view.state = LeaseState::Ended;
        view.reason = Some(ended.why.as_reason());
        Some(view)
    }

    pub(crate) fn waiting_reply(&self, lease: LeaseId, wall: Timestamp) -> Option<Reply> {
        let view = self.waiter_view(lease, self.log_ms, wall)?;
        Some(Reply::Waiting(Box::new(WaitingLease { lease: view, log_ms: self.log_ms })))
    }
}

fn view_of(lease: LeaseId, waiter: &WaiterRecord, wall: Timestamp) -> Lease {
    let mut view = Lease::new(lease, waiter.run, LeaseState::Waiting, wall);
    view.write_set = waiter.write_set.to_vec();
    view.ttl_ms = waiter.terms.ttl_ms;
    waiter.attributes.describe(&mut view);
    view
}
