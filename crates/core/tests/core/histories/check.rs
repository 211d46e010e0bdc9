//! Checks of the whole state against the model and its own invariants.
use super::{
    pair::{Pair, TENANTS},
    seen,
};
use crate::{
    model::{End, Entry, Lease, No, Run, Stage},
    operations::here,
};
use ringfence_core::{Caller, Now, Refusal, Subject};
use ringfence_protocol::{
    LeaseId, OperationId, Role, RunId, Timestamp,
    api::{self, LeaseState},
    problem::WaitsFor,
};
use std::collections::BTreeSet;

impl Pair {
    pub(super) fn check(&self) {
        self.world.state.check_invariants().unwrap();
        assert_eq!(self.world.state.to_bytes(), self.twin.to_bytes(), "a restored replica has other bytes");
        assert_eq!(self.world.state.log_ms(), self.model.now);
        let live = self.model.leases.iter().filter(|lease| lease.held());
        assert_eq!(self.world.state.stats().live_leases, live.count() as u64);
        self.check_next();
        for run in &self.model.runs {
            self.check_run(run);
        }
        for lease in &self.model.leases {
            self.check_lease(lease);
        }
        for work in &self.model.works {
            let seen =
                self.world.state.read_operation(&self.anybody(work.id), OperationId::from_bits(work.id));
            assert_eq!(here(seen).state, work.state);
        }
    }

    /// Checks that nothing is overdue and that the next reported deadline is not too late.
    fn check_next(&self) {
        let next = self.world.state.next_deadline_ms().unwrap_or(u64::MAX);
        assert!(next > self.model.now, "what was due at {next} is not done at {}", self.model.now);
        let due = self.model.next_due().map_or(u64::MAX, |(at, _, _)| at);
        assert!(next <= due, "{due} is next, and the state says {next}");
    }

    /// Returns a subject that may read the operation.
    pub(super) fn anybody(&self, work: u128) -> Subject {
        let tenant = self.model.works.iter().find(|other| other.id == work).map_or(0, |work| work.tenant);
        let tenant = TENANTS[tenant].parse().unwrap();
        Subject { caller: Caller::Role(Role::Auditor), tenant: Some(tenant), principal: None, run: None }
    }

    fn reader(&self, run: u128) -> (Subject, Now) {
        let tenant = TENANTS[self.model.run(run).tenant].parse().unwrap();
        let caller = Caller::Role(Role::Auditor);
        let now = Now { log_ms: self.model.now, wall: Timestamp::from_unix_ms(0) };
        (Subject { caller, tenant: Some(tenant), principal: None, run: None }, now)
    }

    fn check_run(&self, run: &Run) {
        let (reader, now) = self.reader(run.id);
        let seen = self.world.state.read_run(&reader, RunId::from_bits(run.id), now).unwrap();
        assert_eq!(seen::over(seen.state), run.over);
    }

    fn check_lease(&self, lease: &Lease) {
        let (reader, now) = self.reader(lease.run);
        let seen = self.world.state.read_lease(&reader, LeaseId::from_bits(lease.id), now);
        if self.model.is_forgotten(lease.id) {
            assert!(seen.is_err(), "an ended lease is forgotten after ten minutes");
            return;
        }
        let seen = seen.unwrap();
        assert_eq!(seen.fence.map(|fence| fence.get()), lease.fence);
        match lease.stage {
            Stage::Waiting { until, .. } => self.check_waiting(lease, until, &seen),
            Stage::Held { deadline, .. } => {
                let left = deadline.saturating_sub(self.model.now);
                assert_eq!((seen.state, seen.expires_in_ms), (LeaseState::Held, left));
            }
            Stage::Over { end, .. } => {
                assert_eq!((seen.state, seen.reason.map(seen::reason)), (LeaseState::Ended, Some(end)));
                self.check_ended_wait(lease, end);
            }
        }
    }

    /// Checks that polling a failed wait returns the reason.
    fn check_ended_wait(&self, lease: &Lease, end: End) {
        let refusal = self.world.state.wait_refusal(LeaseId::from_bits(lease.id));
        let expected = match end {
            _ if lease.fence.is_some() => None,
            End::Released => Some(No::Canceled),
            End::RunEnded => Some(No::RunEnded),
            End::Expired => Some(No::Conflict),
            End::Revoked | End::Stalled | End::MaxHold | End::BreakGlass => {
                panic!("no wait ends as {end:?}")
            }
        };
        assert_eq!(refusal.as_ref().map(seen::refusal), expected);
    }

    fn check_waiting(&self, lease: &Lease, until: u64, seen: &api::Lease) {
        let now = self.model.now;
        assert_eq!(seen.state, LeaseState::Waiting);
        assert_eq!((seen.expires_in_ms, seen.waited_ms), (until - now, now - lease.since));
        assert_eq!(seen.queue_position, Some(self.model.position(lease.id)));
    }

    /// Checks that a rejection lists the actual blockers.
    pub(super) fn check_refusal(&self, run: u128, entries: &[Entry], refusal: &Refusal) {
        let own = |lease: &LeaseId| {
            let lease = self.model.lease(lease.bits());
            assert_eq!(lease.run, run);
            lease
        };
        if let Refusal::AlreadyHeld { lease, .. } = refusal {
            assert!(own(lease).held());
        }
        if let Refusal::AlreadyWaiting { lease, .. } = refusal {
            assert!(own(lease).waiting());
        }
        if let Refusal::Conflict { conflicts, truncated, queue_position } = refusal {
            let named: BTreeSet<u128> = conflicts.iter().map(|conflict| conflict.lease.bits()).collect();
            assert_eq!(named, self.model.in_the_way(run, entries));
            assert_eq!((*truncated, *queue_position), (false, None));
            conflicts.iter().for_each(|conflict| self.check_conflict(conflict));
        }
        if let Refusal::Deadlock(cycle) = refusal {
            let link = |link: &WaitsFor| {
                (link.run.bits(), link.waits_for.bits(), link.lease.bits(), link.scope.as_str().to_owned())
            };
            let links: Vec<_> = cycle.iter().map(link).collect();
            assert!(self.model.is_cycle(run, entries, &links), "no circle: {links:?}");
        }
    }

    fn check_conflict(&self, conflict: &api::Conflict) {
        let lease = self.model.lease(conflict.lease.bits());
        let (state, left) = match lease.stage {
            Stage::Waiting { until, .. } => (LeaseState::Waiting, until),
            Stage::Held { deadline, .. } => (LeaseState::Held, deadline),
            Stage::Over { at, .. } => (LeaseState::Ended, at + lease.terms.delay),
        };
        assert_eq!(
            (conflict.state, conflict.run.bits(), conflict.expires_in_ms),
            (state, lease.run, left.saturating_sub(self.model.now))
        );
    }
}
