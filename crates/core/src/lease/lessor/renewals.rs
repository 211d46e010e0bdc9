//! Renewals, and other changes of a held lease's deadline.
//!
//! A renewal keeps the fence, and never revives a lease. Once a lease has ended, another run may have written, so
//! its holder must acquire a new one.
use super::{
    Lessor,
    records::{LeaseRecord, RunRecord, ceiling_ms},
};
use crate::{
    limits,
    outcome::{HeartbeatResult, Refusal, Renewed},
    time::{Deadlines, Timer},
};
use alloc::{collections::BTreeMap, format, vec::Vec};
use ringfence_protocol::{LeaseId, RunId, api::RunState, problem::EndReason};

impl Lessor {
    /// Extends a held lease to one TTL from now, but not beyond `run_ends_ms` or its own limits.
    pub(crate) fn renew(
        &mut self,
        lease: LeaseId,
        progress: Option<u64>,
        run_ends_ms: u64,
        now_ms: u64,
        deadlines: &mut Deadlines,
    ) -> Result<Renewed, Refusal> {
        let Some(record) = self.leases.get_mut(&lease) else {
            return Err(match self.ended_waits.get(&lease) {
                Some(wait) => Refusal::LeaseEnded { lease, reason: wait.why.as_reason() },
                None => Refusal::InvalidTransition(
                    format!("{lease} is still waiting; renew it after it is granted").into(),
                ),
            });
        };
        if let Some(reason) = record.end_reason {
            return Err(Refusal::LeaseEnded { lease, reason });
        }

        self.uncollected.remove(&lease);
        let mut renewal = LeaseRenewal { lease, record, run_ends_ms, now_ms, deadlines };
        renewal.record_progress(progress);
        Ok(renewal.renew())
    }

    /// Renews all leases that an active run has acquired itself, in ID order, and lists those that it has lost.
    pub(crate) fn heartbeat(
        &mut self,
        run: RunId,
        progress: &BTreeMap<LeaseId, u64>,
        now_ms: u64,
        deadlines: &mut Deadlines,
    ) -> HeartbeatResult {
        let Some(holder) = self.runs.get(&run) else { return HeartbeatResult::default() };
        let run_ends_ms = holder.deadline_ms;
        let mut result =
            HeartbeatResult { ended: self.lost_leases(run, holder, progress), ..HeartbeatResult::default() };

        for &lease in &holder.leases {
            if self.automatic.contains_key(&lease) {
                continue;
            }
            let Some(record) = self.leases.get_mut(&lease) else { continue };
            self.uncollected.remove(&lease);
            let mut renewal = LeaseRenewal { lease, record, run_ends_ms, now_ms, deadlines: &mut *deadlines };
            let has_advanced = renewal.record_progress(progress.get(&lease).copied());
            let list = if has_advanced { &mut result.renewed } else { &mut result.stalling };
            list.push((lease, renewal.renew()));
        }
        result
    }

    /// Returns the leases that a run may wrongly believe it holds: recent unclean ends, and unknown IDs in `named`.
    fn lost_leases(
        &self,
        run: RunId,
        holder: &RunRecord,
        named: &BTreeMap<LeaseId, u64>,
    ) -> Vec<(LeaseId, Option<EndReason>)> {
        let ended = holder.ended.iter_backwards().filter_map(|lease| {
            let end = self.leases.get(lease)?.end().filter(|end| !end.reason.is_clean())?;
            Some((*lease, Some(end.reason)))
        });
        let mut lost: Vec<_> = ended.take(limits::MAX_ENDED_IN_HEARTBEAT).collect();
        lost.reverse();

        let is_known = |lease: &LeaseId| {
            holder.leases.contains(lease)
                || holder.ended.contains(lease)
                || holder.waiting.contains(lease)
                || self.ended_waits.get(lease).is_some_and(|wait| wait.waiter.run == run)
        };
        lost.extend(named.keys().filter(|lease| !is_known(lease)).map(|lease| (*lease, None)));
        lost
    }

    /// Counts an event as progress of a lease with a stall timeout, which may have capped its deadline.
    pub(crate) fn note_progress(&mut self, lease: LeaseId, now_ms: u64, deadlines: &mut Deadlines) {
        let Some(record) = self.leases.get(&lease) else { return };
        if record.extras.as_ref().is_some_and(|extras| extras.stall.is_some()) {
            let ttl_ms = record.ttl_ms.into();
            self.extend_stall_deadline(lease, u64::MAX, now_ms);
            self.extend_lease(lease, ttl_ms, now_ms, deadlines);
        }
    }

    /// Gives a lease at least `min(ttl, grace_ms)` from now, because its holder could not renew during an election.
    pub(crate) fn apply_grace(
        &mut self,
        lease: LeaseId,
        grace_ms: u64,
        now_ms: u64,
        deadlines: &mut Deadlines,
    ) {
        self.extend_stall_deadline(lease, grace_ms, now_ms);
        if let Some(ttl_ms) = self.leases.get(&lease).map(|record| record.ttl_ms) {
            self.extend_lease(lease, u64::from(ttl_ms).min(grace_ms), now_ms, deadlines);
        }
    }

    /// Gives a lease at least `min(stall_ms, grace_ms)` from now to report progress.
    fn extend_stall_deadline(&mut self, lease: LeaseId, grace_ms: u64, now_ms: u64) {
        let record = self.leases.get_mut(&lease);
        if let Some(stall) = record.and_then(|record| record.extras.as_mut()?.stall.as_mut()) {
            stall.until_ms = stall.until_ms.max(now_ms.saturating_add(stall.stall_ms.min(grace_ms)));
        }
    }

    /// Extends a held lease to `ms` from now, capped by its run and its own limits. Never shortens it.
    pub(crate) fn extend_lease(&mut self, lease: LeaseId, ms: u64, now_ms: u64, deadlines: &mut Deadlines) {
        let Some(record) = self.leases.get_mut(&lease) else { return };
        let Some(run) = self.runs.get(&record.run).filter(|run| run.state == RunState::Active) else {
            return;
        };
        let ms = if self.uncollected.contains(&lease) { ms.min(limits::COLLECTION_MS) } else { ms };
        LeaseRenewal { lease, record, run_ends_ms: run.deadline_ms, now_ms, deadlines }.extend_deadline(ms);
    }

    /// Moves the deadline of a held lease forward to `until_ms`. No holder may still rely on the later one.
    pub(crate) fn shorten_lease(&mut self, lease: LeaseId, until_ms: u64, deadlines: &mut Deadlines) {
        if let Some(record) =
            self.leases.get_mut(&lease).filter(|it| it.is_held() && until_ms < it.deadline_ms)
        {
            deadlines.remove(&(record.deadline_ms, Timer::EndLease(lease)));
            record.deadline_ms = until_ms;
            deadlines.insert((until_ms, Timer::EndLease(lease)));
        }
    }

    /// Sets the deadline of a held automatic lease, capped by its run.
    ///
    /// This can shorten the lease, which is safe because the cluster itself decides how long it needs it.
    pub(crate) fn set_automatic_deadline(
        &mut self,
        lease: LeaseId,
        until_ms: u64,
        deadlines: &mut Deadlines,
    ) {
        let Some(record) = self.leases.get_mut(&lease) else { return };
        let run_ends_ms = self.runs.get(&record.run).map_or(record.deadline_ms, |run| run.deadline_ms);
        deadlines.remove(&(record.deadline_ms, Timer::EndLease(lease)));
        record.deadline_ms = until_ms.min(run_ends_ms);
        deadlines.insert((record.deadline_ms, Timer::EndLease(lease)));
    }

    /// Returns the end reason for a lease whose deadline has passed.
    pub(crate) fn expiry_reason(&self, lease: LeaseId) -> EndReason {
        let Some(record) = self.leases.get(&lease) else {
            return EndReason::Expired;
        };
        let extras = record.extras.as_deref();
        let hold_until_ms = extras.and_then(|extras| extras.hold_until_ms);
        let stalls_at_ms = extras.and_then(|extras| extras.stall.as_ref()).map(|stall| stall.until_ms);

        if !self.is_active(record.run) {
            // The run had more leases than one log entry can end.
            EndReason::RunEnded
        } else if self.is_automatic(lease) {
            // No holder can be paused and believe in it, so the end is clean.
            EndReason::Released
        } else if hold_until_ms == Some(record.deadline_ms) {
            EndReason::MaxHold
        } else if stalls_at_ms == Some(record.deadline_ms) {
            EndReason::Stalled
        } else {
            EndReason::Expired
        }
    }
}

/// A lease and everything that its renewal needs. It is looked up once, because every node applies every renewal.
struct LeaseRenewal<'a> {
    lease: LeaseId,
    record: &'a mut LeaseRecord,
    run_ends_ms: u64,
    now_ms: u64,
    deadlines: &'a mut Deadlines,
}

impl LeaseRenewal<'_> {
    /// Records progress. Returns `true` if it advanced or the lease has no stall timeout.
    fn record_progress(&mut self, progress: Option<u64>) -> bool {
        let Some(stall) = self.record.extras.as_mut().and_then(|extras| extras.stall.as_mut()) else {
            return true;
        };
        let has_advanced = progress.is_some() && progress > stall.progress;
        if has_advanced {
            stall.progress = progress;
            stall.until_ms = stall.until_ms.max(self.now_ms.saturating_add(stall.stall_ms));
        }
        has_advanced
    }

    fn renew(&mut self) -> Renewed {
        self.extend_deadline(self.record.ttl_ms.into());
        Renewed {
            fence: self.record.fence,
            expires_in_ms: self.record.deadline_ms.saturating_sub(self.now_ms),
        }
    }

    fn extend_deadline(&mut self, ms: u64) {
        let latest_ms = self.run_ends_ms.min(ceiling_ms(self.record.extras.as_deref()));
        let new_ms = self.now_ms.saturating_add(ms).min(latest_ms);
        // The holder relies on the deadline that it was last given, so that never moves back.
        if new_ms > self.record.deadline_ms {
            self.deadlines.remove(&(self.record.deadline_ms, Timer::EndLease(self.lease)));
            self.deadlines.insert((new_ms, Timer::EndLease(self.lease)));
            self.record.deadline_ms = new_ms;
        }
    }
}
