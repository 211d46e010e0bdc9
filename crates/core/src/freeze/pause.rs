//! The limits that stand still during a freeze: a run's lifetime, its leases' stall and hold limits, its waits, and a
//! job's reservation. A TTL keeps running, so the lease of a dead worker still ends.
//!
//! Moving all of them at intervals would cost a pass over the tenant each time. So a run's limits move only when they
//! matter: at a renewal, when one of them is due, and at the end of the freeze. They never move back, because a holder
//! relies on its deadline.
use crate::{access::Subject, outcome::Refusal, state::State, time::Timer};
use alloc::vec::Vec;
use ringfence_protocol::{LeaseId, RunId, Tenant};

/// The time by which limits are postponed in advance, so that one which was about to pass is not due again at once.
const LEAD_MS: u64 = 1000;
/// The number of a waiter's blockers among which a paused run is found.
const MAX_BLOCKERS: usize = 16;

impl State {
    /// Pauses exactly those runs of a tenant that its freezes stop or keep waiting.
    pub(crate) fn update_pauses(&mut self, tenant: &Tenant) {
        let runs = self.lessor.tenant(tenant).into_iter().flat_map(|record| &record.runs);
        let runs: Vec<_> = runs.copied().filter(|run| self.lessor.is_active(*run)).collect();
        for &run in &runs {
            self.postpone_limits(run, self.log_ms);
            self.freezes.resume(run);
        }

        let mut waiters = Vec::new();
        for &run in &runs {
            let Some(record) = self.lessor.run(run) else { continue };
            waiters.extend(record.waiting.iter().filter_map(|id| Some((self.lessor.waiter(*id)?.seq, *id))));
            if self.freezes.retain_rejections(tenant, run)
                || self.freezes.of_tenant(tenant).is_some()
                || record.leases.iter().any(|lease| self.freeze_of_lease(*lease).is_some())
            {
                self.pause_run(run);
            }
        }
        // In the order of arrival, so that a pause passes along a queue.
        waiters.sort_unstable();
        for (_, lease) in waiters {
            self.pause_frozen_waiter(lease);
        }
    }

    /// Pauses a new run if its whole tenant is frozen.
    pub(crate) fn pause_frozen_run(&mut self, run: RunId) {
        if self.lessor.run(run).is_some_and(|record| self.freezes.of_tenant(&record.tenant).is_some()) {
            self.pause_run(run);
        }
    }

    /// Pauses the run of a request that is frozen, or that waits behind a paused run.
    pub(crate) fn pause_frozen_waiter(&mut self, lease: LeaseId) {
        let Some(waiter) = self.lessor.waiter(lease) else { return };
        if self.freezes(&waiter.tenant).is_empty() {
            return;
        }
        // The waiter itself learns of a new freeze only in the handoff.
        let pool = self.with_skipped_members(&waiter.tenant, &waiter.attributes.pool);
        let request = waiter.as_request().with_pool(&pool);

        let is_paused = |lease| {
            self.lessor.owner_of(lease).is_some_and(|(_, run)| self.freezes.postponed_until_ms(run).is_some())
        };
        if self.is_frozen_request(request)
            || self.lessor.all_blockers_of(request).take(MAX_BLOCKERS).any(|it| is_paused(it.lease))
        {
            self.pause_run(waiter.run);
        }
    }

    /// Pauses a run whose operation the freeze of a scope has rejected.
    ///
    /// A run-once function claims its operation before it asks for a lease, so nothing else shows that the run waits.
    /// The client then only reads the freezes, so the pause must also outlast the changes of other freezes.
    pub(crate) fn pause_rejected_run(&mut self, subject: &Subject, refusal: &Refusal) {
        if self.features().pauses_rejected_runs()
            && let Refusal::Frozen(freeze) = refusal
            && let Some((run, scope)) = subject.run.zip(freeze.scope.as_ref())
        {
            self.freezes.note_rejection(run, scope);
            self.pause_run(run);
        }
    }

    /// Pauses a run, and the job of which it is an attempt.
    pub(crate) fn pause_run(&mut self, run: RunId) {
        for run in [run].into_iter().chain(self.jobs.job_id_of(run)) {
            if self.lessor.is_active(run) && self.freezes.postponed_until_ms(run).is_none() {
                self.freezes.pause(run, self.log_ms);
            }
        }
    }

    /// Gives a paused run back the time that has passed. Returns whether its limits have moved.
    pub(crate) fn credit_pause(&mut self, run: RunId) -> bool {
        // A run with many leases renews each, and must not move all of them each time.
        self.freezes.postponed_until_ms(run).is_some_and(|until_ms| until_ms <= self.log_ms + LEAD_MS / 2)
            && self.postpone_limits(run, self.log_ms + LEAD_MS)
    }

    /// Returns whether a due timer is the limit of a paused run or a stopped job, and has been scheduled again.
    pub(crate) fn postpones(&mut self, due: Timer) -> bool {
        let run = if let Timer::EndRun(run) = due {
            Some(run)
        } else if let Timer::EndLease(lease) = due {
            self.lessor.lease(lease).map(|record| record.run).filter(|run| self.jobs.is_job_id(*run))
        } else if let Timer::EndWait(lease) = due {
            self.lessor.waiter(lease).filter(|_| self.lessor.can_extend_wait(lease)).map(|waiter| waiter.run)
        } else {
            None
        };
        run.is_some_and(|run| self.credit_pause(run) || self.keep_stopped_job(run))
    }

    fn postpone_limits(&mut self, run: RunId, until_ms: u64) -> bool {
        let Some(from_ms) = self.freezes.postponed_until_ms(run).filter(|from_ms| *from_ms < until_ms) else {
            return false;
        };
        self.freezes.pause(run, until_ms);
        self.lessor.postpone_limits(run, until_ms - from_ms, self.jobs.is_job_id(run), &mut self.deadlines);
        true
    }

    /// Returns whether a freeze has made a wait longer than its client has asked for.
    #[must_use]
    pub fn is_wait_extended(&self, lease: LeaseId) -> bool {
        self.lessor
            .waiter(lease)
            .is_some_and(|it| it.wait_until_ms > it.arrived_ms.saturating_add(it.terms.wait_ms))
    }
}
