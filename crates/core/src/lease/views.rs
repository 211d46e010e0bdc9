//! Leases as clients see them: views, grants, queue positions and the outcomes of waits.
use super::lessor::{
    blockers::LeaseRequestRef,
    records::{LeaseRecord, WaitRecord},
};
use crate::{
    access::Subject,
    job::state::private_scopes::requested_entries,
    outcome::{GrantedLease, ObjectKind, Refusal, Reply, WaitEnd},
    state::State,
    time::Now,
};
use alloc::{boxed::Box, vec::Vec};
use ringfence_protocol::{
    LeaseId, Mode, RunId, Timestamp,
    api::{Lease, LeaseState, Previous, WaitBlocker},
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

impl State {
    /// Builds the API view of a held, waiting or ended lease.
    pub(crate) fn lease_view(&self, lease: LeaseId, log_ms: u64, wall: Timestamp) -> Option<Lease> {
        let Some(record) = self.lessor.lease(lease) else {
            return self.lessor.waiter_view(lease, log_ms, wall);
        };
        let expires_in_ms = if record.is_held() { record.deadline_ms.saturating_sub(log_ms) } else { 0 };
        let state = if record.is_held() { LeaseState::Held } else { LeaseState::Ended };
        let mut view = Lease::new(lease, record.run, state, wall.plus_ms(expires_in_ms));
        view.reason = record.end_reason;
        view.fence = Some(record.fence);
        view.end_fence = record.end().and_then(|end| end.fence);
        view.write_set = requested_entries(&record.write_set).to_vec();
        view.ttl_ms = record.ttl_ms.into();
        view.expires_in_ms = expires_in_ms;
        view.granted_at = Some(record.granted_at);
        view.previous = self.previous_of(record);
        view.frozen = self.freeze_of_lease(lease).map(|freeze| freeze.reason.clone());
        record.attributes.describe(&mut view);
        Some(view)
    }

    /// Returns a held or ended lease with the additional claims for its grant.
    #[must_use]
    pub fn granted(&self, lease: LeaseId, now: Now) -> Option<GrantedLease> {
        let mut lease = self.lease_view(lease, now.log_ms, now.wall)?;
        self.add_private_scope(&mut lease);
        let run = self.lessor.run(lease.run)?;
        Some(GrantedLease {
            tenant: run.tenant.clone(),
            principal: run.created_by.clone(),
            authority: run.authority,
            required_approvals: self.operations.required_approvals(&run.tenant, &lease.write_set),
            lease,
        })
    }

    pub(crate) fn lease_reply(&self, lease: LeaseId, wall: Timestamp) -> Option<Reply> {
        self.granted(lease, Now { log_ms: self.log_ms, wall }).map(Box::new).map(Reply::Lease)
    }

    /// Returns the size of the write set of a held or ended lease.
    #[must_use]
    pub fn entries_of(&self, lease: LeaseId) -> Option<usize> {
        self.lessor.lease(lease).map(|record| record.write_set.len())
    }

    /// Returns whether a lease from the queue still has its short first deadline.
    #[must_use]
    pub fn is_uncollected(&self, lease: LeaseId) -> bool {
        self.lessor.is_uncollected(lease)
    }

    /// Returns whether a lease must be renewed before any grant is signed for it, because its end would otherwise skip
    /// its lock delay.
    #[must_use]
    pub fn must_collect_first(&self, lease: LeaseId) -> bool {
        self.lessor.must_collect_first(lease)
    }

    /// Returns whether a poll can give the subject the grant of a lease. No client writes under a job's reservation or
    /// an automatic lease.
    #[must_use]
    pub fn may_poll_grant(&self, subject: &Subject, lease: LeaseId) -> bool {
        let is_reservation = self.lessor.owner_of(lease).is_some_and(|(_, run)| self.jobs.is_job_id(run));
        self.owns_lease(subject, lease) && !is_reservation && !self.lessor.is_automatic(lease)
    }

    /// Returns one plus the number of earlier waiters in the longest queue that this one waits in.
    #[must_use]
    pub fn queue_position(&self, lease: LeaseId) -> u64 {
        self.lessor.queue_position(lease).unwrap_or(0)
    }

    /// Returns the first lease that a waiter waits for.
    #[must_use]
    pub fn first_blocker(&self, lease: LeaseId) -> Option<WaitBlocker> {
        let waiter = self.lessor.waiter(lease)?;
        let blocker = self.lessor.all_blockers_of(waiter.as_request()).next()?;
        let conflict = self.lessor.conflict(blocker, self.log_ms)?;
        let name = self.run_name(conflict.run)?;
        Some(WaitBlocker::new(conflict, name))
    }

    /// Returns the error for a wait that ended without a lease.
    ///
    /// The state stores no error, so that of a rejected wait is derived again. If the policy no longer forbids it, the
    /// client gets a conflict, after which it can ask again.
    #[must_use]
    pub fn wait_refusal(&self, lease: LeaseId) -> Option<Refusal> {
        let WaitRecord { waiter, why, position } = self.lessor.ended_wait(lease)?;
        let request = waiter.as_request();
        let refusal = match why {
            WaitEnd::TimedOut => None,
            WaitEnd::Abandoned => {
                let (conflicts, truncated) = self.lessor.list_conflicts(request, self.log_ms);
                Some(Refusal::Abandoned { conflicts, truncated, queue_position: *position })
            }
            WaitEnd::Canceled => Some(Refusal::Canceled),
            WaitEnd::RunEnded => Some(Refusal::RunEnded(waiter.run)),
            WaitEnd::Forbidden => self
                .operations
                .check_lease_policy(&waiter.tenant, &waiter.to_request(lease), self.features())
                .err(),
            WaitEnd::Deadlock => self.lessor.check_self_overlap(request).err().or_else(|| {
                // The cycle can be too large for this search, or have dissolved. After any other error, the client
                // would keep its leases and close it again.
                let arriving = LeaseRequestRef { seq: None, ..request };
                let cycle = self.lessor.find_cycle(arriving, self.lessor.search_budget());
                Some(Refusal::Deadlock(cycle.unwrap_or_default()))
            }),
        };
        Some(refusal.unwrap_or_else(|| self.refusal_of_blocked(request, Some(*position))))
    }

    /// Returns the state of a lease that the subject waits for: its own, one of a run that it created, or the
    /// reservation of a job that lists it as a worker.
    #[must_use]
    pub fn wait_status(&self, subject: &Subject, lease: LeaseId) -> WaitStatus {
        let Some((_, run)) = self.lessor.owner_of(lease) else {
            return WaitStatus::Failed(Refusal::NotFound(ObjectKind::Lease));
        };
        match self.owned_run(subject, run) {
            Ok(_) => {}
            Err(_) if self.assigned_run(subject, run).is_some() => {}
            Err(Refusal::NotFound(_)) => return WaitStatus::Failed(Refusal::NotFound(ObjectKind::Lease)),
            Err(refusal) => return WaitStatus::Failed(refusal),
        }

        if self.lessor.is_waiting(lease) {
            return WaitStatus::Waiting;
        }
        if let Some(refusal) = self.wait_refusal(lease) {
            return WaitStatus::Failed(refusal);
        }
        match self.lessor.lease(lease).and_then(|record| record.end_reason) {
            None => WaitStatus::Held,
            Some(reason) if self.is_passed_on(run, reason) => WaitStatus::Held,
            Some(reason) => WaitStatus::Failed(Refusal::LeaseEnded { lease, reason }),
        }
    }

    /// Returns whether a wait has ended without a lease. Its error lists blockers, and so can take long to derive.
    #[must_use]
    pub fn has_failed_wait(&self, lease: LeaseId) -> bool {
        self.lessor.ended_wait(lease).is_some()
    }

    /// Returns a lease's previous holders, with their operations that are still unknown.
    fn previous_of(&self, record: &LeaseRecord) -> Vec<Previous> {
        let previous = record.extras.iter().flat_map(|extras| &extras.previous);
        previous
            .map(|previous| Previous {
                unknown_operations: self.unknown_under(previous.lease),
                ..previous.clone()
            })
            .collect()
    }

    /// Adds a job's private scope to the view of a lease, because the guard must find it in the grant.
    fn add_private_scope(&self, lease: &mut Lease) {
        if lease.write_set.iter().all(|entry| entry.mode != Mode::Exclusive)
            && let Some(record) = self.lessor.lease(lease.id)
        {
            lease.write_set.extend_from_slice(&record.write_set[lease.write_set.len()..]);
        }
    }

    /// Whether a lease has ended only to pass to a job's worker. That can happen before its assigner has learned of it.
    fn is_passed_on(&self, run: RunId, reason: EndReason) -> bool {
        reason == EndReason::Released && self.jobs.is_job_id(run)
    }
}
