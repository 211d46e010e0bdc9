//! Runs, which hold the leases. No lease outlasts its run.
use super::{Lessor, records::RunRecord};
use crate::{
    collections::OrdSet,
    limits,
    outcome::Refusal,
    time::{Deadlines, Timer},
};
use alloc::{format, vec::Vec};
use ringfence_protocol::{LeaseId, Reason, RunId, Tenant, Timestamp, api::RunState, name::LabelKey};

/// A run that has just ended, with the leases that the caller must now end.
#[must_use]
pub(crate) struct EndedRun {
    pub(crate) tenant: Tenant,
    pub(crate) waiting: OrdSet<LeaseId>,
    pub(crate) held: OrdSet<LeaseId>,
}

impl Lessor {
    /// Adds an active run without leases.
    pub(crate) fn start_run(&mut self, run: RunId, record: RunRecord, deadlines: &mut Deadlines) {
        let tenant = self.tenants.get_or_default(&record.tenant);
        tenant.active_runs += 1;
        tenant.runs.insert(run);
        deadlines.insert((record.deadline_ms, Timer::EndRun(run)));
        self.runs.insert(run, record);
    }

    pub(crate) fn is_active(&self, run: RunId) -> bool {
        self.runs.get(&run).is_some_and(|record| record.state == RunState::Active)
    }

    /// Sets the log time at which an active run expires, and moves its wall time by as much.
    pub(crate) fn set_run_deadline(&mut self, run: RunId, deadline_ms: u64, deadlines: &mut Deadlines) {
        let Some(record) = self.runs.get_mut(&run).filter(|record| record.state == RunState::Active) else {
            return;
        };
        deadlines.remove(&(record.deadline_ms, Timer::EndRun(run)));
        let expires_at_ms =
            record.expires_at.unix_ms().saturating_add(deadline_ms).saturating_sub(record.deadline_ms);
        (record.deadline_ms, record.expires_at) = (deadline_ms, Timestamp::from_unix_ms(expires_at_ms));
        deadlines.insert((deadline_ms, Timer::EndRun(run)));
    }

    /// Lets a run acquire leases that was created without that permission.
    pub(crate) fn admit_run(&mut self, run: RunId) {
        if let Some(record) = self.runs.get_mut(&run) {
            record.awaits_admission = false;
        }
    }

    pub(crate) fn label_run(&mut self, run: RunId, key: LabelKey, value: Reason) {
        if let Some(record) = self.runs.get_mut(&run) {
            record.labels.insert(key, value);
        }
    }

    /// Gives an active run its final state.
    pub(crate) fn end_run(
        &mut self,
        run: RunId,
        state: RunState,
        reason: Option<&Reason>,
        deadlines: &mut Deadlines,
    ) -> Option<EndedRun> {
        let record = self.runs.get_mut(&run)?;
        deadlines.remove(&(record.deadline_ms, Timer::EndRun(run)));
        (record.state, record.reason) = (state, reason.cloned());
        self.tenants.get_or_default(&record.tenant).active_runs -= 1;
        Some(EndedRun {
            tenant: record.tenant.clone(),
            waiting: record.waiting.clone(),
            held: record.leases.clone(),
        })
    }

    /// Replaces the final state of a run that has expired, and returns whether it had.
    pub(crate) fn close_expired_run(&mut self, run: RunId, state: RunState, reason: Reason) -> bool {
        let Some(record) = self.runs.get_mut(&run).filter(|record| record.state == RunState::Expired) else {
            return false;
        };
        (record.state, record.reason) = (state, Some(reason));
        true
    }

    /// Adds an ended run that had been evicted, without those of its leases that were evicted too.
    pub(crate) fn reinsert_run(&mut self, run: RunId, mut record: RunRecord) {
        let evicted: Vec<_> =
            record.ended.iter().filter(|lease| !self.leases.contains_key(lease)).copied().collect();
        for lease in evicted {
            record.ended.remove(&lease);
        }
        self.tenants.get_or_default(&record.tenant).runs.insert(run);
        self.runs.insert(run, record);
    }

    /// Moves the end of an active run, and of the leases that it has cut short. Each gets its TTL again, or
    /// `automatic_ms` if the cluster releases it.
    pub(crate) fn postpone_run_end(
        &mut self,
        run: RunId,
        by_ms: u64,
        automatic_ms: u64,
        log_ms: u64,
        deadlines: &mut Deadlines,
    ) {
        let Some(record) = self.run(run) else { return };
        let leases = record.leases.iter().filter_map(|lease| Some((*lease, self.lease(*lease)?)));
        let cut_short: Vec<_> = leases
            .filter(|(_, lease)| lease.deadline_ms == record.deadline_ms)
            .map(|(id, lease)| (id, u64::from(lease.ttl_ms)))
            .collect();
        self.set_run_deadline(run, record.deadline_ms.saturating_add(by_ms), deadlines);

        for (lease, ttl_ms) in cut_short {
            let ms = if self.is_automatic(lease) { automatic_ms } else { ttl_ms };
            self.extend_lease(lease, ms, log_ms, deadlines);
        }
    }

    /// Gives a run its whole lifetime from now, so that the time it has waited for its admission does not count.
    pub(crate) fn restart_run_lifetime(
        &mut self,
        id: RunId,
        lifetime_ms: u64,
        log_ms: u64,
        deadlines: &mut Deadlines,
    ) {
        if let Some(run) = self.run(id) {
            self.set_run_deadline(id, run.deadline_ms.max(log_ms.saturating_add(lifetime_ms)), deadlines);
        }
    }

    pub(crate) fn may_create_run(&self, tenant: &Tenant, id: RunId) -> Result<(), Refusal> {
        if self.runs().contains_key(&id) {
            return Err(Refusal::IdTaken);
        }
        if self.tenant(tenant).is_some_and(|tenant| tenant.active_runs >= limits::MAX_RUNS_PER_TENANT) {
            return Err(Refusal::LimitExceeded(
                format!("{} active runs per tenant; end unused runs", limits::MAX_RUNS_PER_TENANT).into(),
            ));
        }
        Ok(())
    }

    /// Whether a run can still have a history. That of an ended run was deleted, and must not return.
    pub(crate) fn is_active_in(&self, tenant: &Tenant, run: RunId) -> bool {
        self.run(run).is_some_and(|run| run.tenant == *tenant && run.state == RunState::Active)
    }

    pub(crate) fn awaits_admission(&self, run: RunId) -> bool {
        self.run(run).is_some_and(|run| run.awaits_admission)
    }
}
