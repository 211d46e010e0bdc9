//! Renewals: one, many, or all of a run. They prolong and never create.
use crate::{
    ask::{Ask, done},
    leases::ceiling_ms,
    limits,
    ordered::OrdSet,
    outcome::{Beats, Done, Refusal, Renewed, Reply, Thing},
    records::{Due, LeaseRecord},
    state::State,
};
use alloc::{boxed::Box, collections::BTreeMap, format, vec::Vec};
use ringfence_protocol::{LeaseId, RunId, body::RunState, problem::EndReason};

impl State {
    /// Prolongs a live lease.
    pub(crate) fn renew(
        &mut self,
        ask: &Ask,
        lease: LeaseId,
        progress: Option<u64>,
    ) -> Result<Done, Refusal> {
        self.renew_one(ask, lease, progress)?;
        self.lease_reply(lease, ask.wall).map(done).ok_or(Refusal::NotFound(Thing::Lease))
    }

    /// Prolongs many; what can't be done for one does not touch the others.
    pub(crate) fn renew_many(&mut self, ask: &Ask, leases: Vec<(LeaseId, Option<u64>)>) -> Done {
        let renew = |(lease, progress)| (lease, self.renew_one(ask, lease, progress));
        done(Reply::Renewals(leases.into_iter().map(renew).collect()))
    }

    fn renew_one(&mut self, ask: &Ask, lease: LeaseId, progress: Option<u64>) -> Result<Renewed, Refusal> {
        let run = self.run_of_lease(ask, lease)?;
        let run_ends_ms = self.acts_for(ask, lease, run)?.deadline_ms;
        let Some(mut live) = self.live(lease, run_ends_ms) else {
            return Err(match self.ended_waits.get(&lease) {
                Some(wait) => Refusal::LeaseEnded { lease, reason: wait.why.as_reason() },
                None => Refusal::InvalidTransition(format!("{lease} waits: there is nothing to renew yet")),
            });
        };
        if let Some(end) = live.record.end() {
            return Err(Refusal::LeaseEnded { lease, reason: end.reason });
        }
        live.note_progress(progress);
        Ok(live.renew())
    }

    /// Prolongs all leases of a run, in the order of their ids.
    pub(crate) fn heartbeat(
        &mut self,
        ask: &Ask,
        run: RunId,
        progress: &BTreeMap<LeaseId, u64>,
    ) -> Result<Done, Refusal> {
        let record = self.run_held_by(&ask.subject, run)?;
        if record.state != RunState::Active {
            return Err(Refusal::RunEnded(run));
        }
        let leases: Vec<LeaseId> = record.leases.iter().copied().collect();
        let mut beats = Beats { ended: self.lost_of(run, progress), ..Beats::default() };
        let run_ends_ms = record.deadline_ms;
        for lease in leases {
            let Some(mut live) = self.live(lease, run_ends_ms) else { continue };
            let moves = live.note_progress(progress.get(&lease).copied());
            let list = if moves { &mut beats.renewed } else { &mut beats.stalling };
            list.push((lease, live.renew()));
        }
        Ok(done(Reply::Beats(Box::new(beats))))
    }

    /// What a run holds no more though it may think so: the latest unclean ends, and what it names and nobody knows.
    fn lost_of(&self, run: RunId, named: &BTreeMap<LeaseId, u64>) -> Vec<(LeaseId, Option<EndReason>)> {
        let Some(record) = self.runs.get(&run) else {
            return Vec::new();
        };
        let ended = record.ended.iter_backwards().filter_map(|lease| {
            let end = self.leases.get(lease)?.end().filter(|end| !end.reason.is_clean())?;
            Some((*lease, Some(end.reason)))
        });
        let mut lost: Vec<_> = ended.take(limits::ENDED_IN_HEARTBEAT).collect();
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

    /// Leaves a lease that needs progress at least as long to report it.
    pub(crate) fn spare_stall(&mut self, lease: LeaseId, grace_ms: u64) {
        let now_ms = self.log_ms;
        let record = self.leases.get_mut(&lease);
        if let Some(stall) = record.and_then(|record| record.rare.as_mut()?.stall.as_mut()) {
            stall.until_ms = stall.until_ms.max(now_ms.saturating_add(stall.stall_ms.min(grace_ms)));
        }
    }

    /// Sets a live lease's deadline to `ms` from now, but not before where it is, and not beyond what bounds it.
    pub(crate) fn prolong(&mut self, lease: LeaseId, ms: u64) {
        let run = self.leases.get(&lease).and_then(|record| self.runs.get(&record.run));
        if let Some(mut live) = run.map(|run| run.deadline_ms).and_then(|ends_ms| self.live(lease, ends_ms)) {
            live.prolong(ms);
        }
    }

    fn live(&mut self, lease: LeaseId, run_ends_ms: u64) -> Option<Live<'_>> {
        let record = self.leases.get_mut(&lease)?;
        Some(Live { lease, record, run_ends_ms, now_ms: self.log_ms, deadlines: &mut self.deadlines })
    }

    /// Why a lease ends whose deadline has come.
    pub(crate) fn why_due(&self, lease: LeaseId) -> EndReason {
        let Some(record) = self.leases.get(&lease) else {
            return EndReason::Expired;
        };
        let rare = record.rare.as_deref();
        if rare.and_then(|rare| rare.hold_until_ms) == Some(record.deadline_ms) {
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

/// A live lease, and all that a renewal of it touches: found once, as every node does this for every lease all the time.
struct Live<'a> {
    lease: LeaseId,
    record: &'a mut LeaseRecord,
    run_ends_ms: u64,
    now_ms: u64,
    deadlines: &'a mut OrdSet<(u64, Due)>,
}

impl Live<'_> {
    /// Notes how far the work under it is. Says whether that has moved, as far as the lease needs it to.
    fn note_progress(&mut self, progress: Option<u64>) -> bool {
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
        self.prolong(self.record.ttl_ms.into());
        Renewed {
            fence: self.record.fence,
            expires_in_ms: self.record.deadline_ms.saturating_sub(self.now_ms),
        }
    }

    fn prolong(&mut self, ms: u64) {
        let most_ms = self.run_ends_ms.min(ceiling_ms(self.record.rare.as_deref()));
        let new_ms = self.now_ms.saturating_add(ms).min(most_ms);
        if new_ms > self.record.deadline_ms {
            self.deadlines.remove(&(self.record.deadline_ms, Due::EndLease(self.lease)));
            self.deadlines.insert((new_ms, Due::EndLease(self.lease)));
            self.record.deadline_ms = new_ms;
        }
    }
}
