//! Single renewals, batch renewals and run heartbeats. A renewal never creates a lease.
use super::ceiling_ms;
use crate::{
    auth::{RequestContext, done},
    collections::OrdSet,
    limits,
    outcome::{HeartbeatResult, ObjectKind, Refusal, Renewed, Reply, Success},
    state::{
        State,
        records::{LeaseRecord, Timer},
    },
};
use alloc::{boxed::Box, collections::BTreeMap, format, vec::Vec};
use ringfence_protocol::{LeaseId, RunId, api::RunState, problem::EndReason};

impl State {
    /// Returns the size of the write set of a held or ended lease.
    #[must_use]
    pub fn entries_of(&self, lease: LeaseId) -> Option<usize> {
        self.leases.get(&lease).map(|record| record.write_set.len())
    }

    /// Renews a held lease.
    pub(crate) fn renew(
        &mut self,
        context: &RequestContext,
        lease: LeaseId,
        progress: Option<u64>,
    ) -> Result<Success, Refusal> {
        self.renew_one(context, lease, progress)?;
        self.lease_reply(lease, context.wall).map(done).ok_or(Refusal::NotFound(ObjectKind::Lease))
    }

    /// Renews a batch of leases. Each renewal succeeds or fails independently.
    pub(crate) fn renew_many(
        &mut self,
        context: &RequestContext,
        leases: Vec<(LeaseId, Option<u64>)>,
    ) -> Success {
        let renew = |(lease, progress)| (lease, self.renew_one(context, lease, progress));
        done(Reply::Renewals(leases.into_iter().map(renew).collect()))
    }

    fn renew_one(
        &mut self,
        context: &RequestContext,
        lease: LeaseId,
        progress: Option<u64>,
    ) -> Result<Renewed, Refusal> {
        let run = self.run_of_lease(context, lease)?;
        let run_ends_ms = self.acts_for(context, lease, run)?.deadline_ms;
        let Some(mut live) = self.renewal_context(lease, run_ends_ms) else {
            return Err(match self.ended_waits.get(&lease) {
                Some(wait) => Refusal::LeaseEnded { lease, reason: wait.why.as_reason() },
                None => Refusal::InvalidTransition(
                    format!("{lease} is still waiting; renew it after it is granted").into(),
                ),
            });
        };
        if let Some(end) = live.record.end() {
            return Err(Refusal::LeaseEnded { lease, reason: end.reason });
        }
        live.record_progress(progress);
        Ok(live.renew())
    }

    /// Renews all leases that a run has acquired itself, in ID order.
    pub(crate) fn heartbeat(
        &mut self,
        context: &RequestContext,
        run: RunId,
        progress: &BTreeMap<LeaseId, u64>,
    ) -> Result<Success, Refusal> {
        let record = self.owned_run(&context.subject, run)?;
        if record.state != RunState::Active {
            return Err(Refusal::RunEnded(run));
        }
        let leases: Vec<LeaseId> =
            record.leases.iter().copied().filter(|lease| !self.is_automatic(*lease)).collect();
        let mut beats =
            HeartbeatResult { ended: self.lost_leases(run, progress), ..HeartbeatResult::default() };
        let run_ends_ms = record.deadline_ms;
        for lease in leases {
            let Some(mut live) = self.renewal_context(lease, run_ends_ms) else { continue };
            let moves = live.record_progress(progress.get(&lease).copied());
            let list = if moves { &mut beats.renewed } else { &mut beats.stalling };
            list.push((lease, live.renew()));
        }
        Ok(done(Reply::Beats(Box::new(beats))))
    }

    /// Returns the leases that a run may wrongly believe it holds: recent unclean ends and unknown IDs in
    /// `named`.
    fn lost_leases(&self, run: RunId, named: &BTreeMap<LeaseId, u64>) -> Vec<(LeaseId, Option<EndReason>)> {
        let Some(record) = self.runs.get(&run) else {
            return Vec::new();
        };
        let ended = record.ended.iter_backwards().filter_map(|lease| {
            let end = self.leases.get(lease)?.end().filter(|end| !end.reason.is_clean())?;
            Some((*lease, Some(end.reason)))
        });
        let mut lost: Vec<_> = ended.take(limits::MAX_ENDED_IN_HEARTBEAT).collect();
        lost.reverse();
        let waited = |lease: &LeaseId| self.ended_waits.get(lease).is_some_and(|wait| wait.waiter.run == run);
        let known = |lease: &LeaseId| {
            record.leases.contains(lease)
                || record.ended.contains(lease)
                || record.waiting.contains(lease)
                || waited(lease)
        };
        lost.extend(named.keys().filter(|lease| !known(lease)).map(|lease| (*lease, None)));
        lost
    }

    /// Counts an event as progress of a lease with a stall timeout, whose deadline may have been capped by that timeout.
    pub(crate) fn note_progress(&mut self, lease: LeaseId) {
        let Some(record) = self.leases.get(&lease) else { return };
        if record.rare.as_ref().is_some_and(|rare| rare.stall.is_some()) {
            let ttl_ms = record.ttl_ms.into();
            self.extend_stall_deadline(lease, u64::MAX);
            self.extend_lease(lease, ttl_ms);
        }
    }

    /// Gives a lease at least `min(stall_ms, grace_ms)` from now to report progress.
    pub(crate) fn extend_stall_deadline(&mut self, lease: LeaseId, grace_ms: u64) {
        let now_ms = self.log_ms;
        let record = self.leases.get_mut(&lease);
        if let Some(stall) = record.and_then(|record| record.rare.as_mut()?.stall.as_mut()) {
            stall.until_ms = stall.until_ms.max(now_ms.saturating_add(stall.stall_ms.min(grace_ms)));
        }
    }

    /// Extends a held lease to `ms` from now, capped by its run and its own limits. Never shortens it.
    pub(crate) fn extend_lease(&mut self, lease: LeaseId, ms: u64) {
        let run = self.leases.get(&lease).and_then(|record| self.runs.get(&record.run));
        if let Some(mut live) =
            run.map(|run| run.deadline_ms).and_then(|ends_ms| self.renewal_context(lease, ends_ms))
        {
            live.extend_deadline(ms);
        }
    }

    fn renewal_context(&mut self, lease: LeaseId, run_ends_ms: u64) -> Option<RenewalContext<'_>> {
        let record = self.leases.get_mut(&lease)?;
        Some(RenewalContext {
            lease,
            record,
            run_ends_ms,
            now_ms: self.log_ms,
            deadlines: &mut self.deadlines,
        })
    }

    /// Returns the end reason for a lease whose deadline has passed.
    pub(crate) fn expiry_reason(&self, lease: LeaseId) -> EndReason {
        let Some(record) = self.leases.get(&lease) else {
            return EndReason::Expired;
        };
        let rare = record.rare.as_deref();
        if self.is_automatic(lease) {
            EndReason::Released
        } else if rare.and_then(|rare| rare.hold_until_ms) == Some(record.deadline_ms) {
            EndReason::MaxHold
        } else if rare.and_then(|rare| rare.stall.as_ref()).map(|stall| stall.until_ms)
            == Some(record.deadline_ms)
        {
            EndReason::Stalled
        } else {
            EndReason::Expired
        }
    }
}

/// A lease and the state that renewing it modifies. Looked up once, because renewal is a hot path on every
/// node.
struct RenewalContext<'a> {
    lease: LeaseId,
    record: &'a mut LeaseRecord,
    run_ends_ms: u64,
    now_ms: u64,
    deadlines: &'a mut OrdSet<(u64, Timer)>,
}

impl RenewalContext<'_> {
    /// Records progress. Returns `true` if it advanced or the lease has no stall timeout.
    fn record_progress(&mut self, progress: Option<u64>) -> bool {
        let Some(stall) = self.record.rare.as_mut().and_then(|rare| rare.stall.as_mut()) else {
            return true;
        };
        let moves = progress.is_some() && progress > stall.progress;
        if moves {
            stall.progress = progress;
            stall.until_ms = stall.until_ms.max(self.now_ms.saturating_add(stall.stall_ms));
        }
        moves
    }

    fn renew(&mut self) -> Renewed {
        self.extend_deadline(self.record.ttl_ms.into());
        Renewed {
            fence: self.record.fence,
            expires_in_ms: self.record.deadline_ms.saturating_sub(self.now_ms),
        }
    }

    fn extend_deadline(&mut self, ms: u64) {
        let most_ms = self.run_ends_ms.min(ceiling_ms(self.record.rare.as_deref()));
        let new_ms = self.now_ms.saturating_add(ms).min(most_ms);
        if new_ms > self.record.deadline_ms {
            self.deadlines.remove(&(self.record.deadline_ms, Timer::EndLease(self.lease)));
            self.deadlines.insert((new_ms, Timer::EndLease(self.lease)));
            self.record.deadline_ms = new_ms;
        }
    }
}
