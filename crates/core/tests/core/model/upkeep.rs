//! Model of renewals, heartbeats and leader grace periods.
use super::{End, Got, KEEPALIVE_MS, Lease, Model, No, Stage, Who};
use std::collections::BTreeMap;

/// A renewed lease: ID, fence and remaining TTL.
pub(crate) type Kept = (u128, u64, u64);

/// Outcome of a heartbeat.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Beats {
    pub(crate) renewed: Vec<Kept>,
    pub(crate) stalling: Vec<Kept>,
    pub(crate) ended: Vec<(u128, Option<End>)>,
}

impl Model {
    /// Applies a leader change. Each lease gets at least the shorter of the grace period and its TTL, subject
    /// to its other limits.
    pub(crate) fn new_leader(&mut self) {
        let (now, grace) = (self.now, self.grace);
        let run_ends: BTreeMap<u128, u64> = self.runs.iter().map(|run| (run.id, run.deadline)).collect();
        for lease in &mut self.leases {
            let terms = lease.terms;
            match &mut lease.stage {
                Stage::Waiting { present, .. } => *present = (*present).max(now + grace + KEEPALIVE_MS),
                Stage::Held { deadline, hold_end, stall_end, .. } => {
                    *stall_end = stall_end.map(|end| end.max(now + terms.stall.unwrap().min(grace)));
                    let ends = [Some(now + terms.ttl.min(grace)), *hold_end, *stall_end];
                    let end = ends.into_iter().flatten().min().unwrap();
                    *deadline = (*deadline).max(end.min(run_ends[&lease.run]));
                }
                Stage::Over { .. } => {}
            }
        }
    }

    /// Renews a lease and returns whether any required progress was made.
    fn extend(&mut self, id: u128, reported: Option<u64>) -> bool {
        let (now, run_end) = (self.now, self.run(self.lease(id).run).deadline);
        let lease = self.lease_mut(id);
        let terms = lease.terms;
        let Stage::Held { deadline, hold_end, stall_end, progress } = &mut lease.stage else {
            panic!("{id}")
        };
        let forward = reported.is_some_and(|reported| progress.is_none_or(|last| reported > last));
        if let Some(stall) = terms.stall
            && forward
        {
            *progress = reported;
            *stall_end = Some(now + stall);
        }
        let ends = [Some(now + terms.ttl), Some(run_end), *hold_end, *stall_end];
        *deadline = (*deadline).max(ends.into_iter().flatten().min().unwrap());
        terms.stall.is_none() || forward
    }

    pub(crate) fn renew(&mut self, who: Who, id: u128, progress: Option<u64>) -> Result<Got, No> {
        match self.own_lease_for(who, id)?.stage {
            Stage::Waiting { .. } => Err(No::Transition),
            Stage::Over { .. } => Err(No::LeaseEnded),
            Stage::Held { .. } => {
                self.extend(id, progress);
                Ok(self.got(id, false))
            }
        }
    }

    pub(crate) fn renew_many(
        &mut self,
        who: Who,
        leases: &[(u128, Option<u64>)],
    ) -> Result<Vec<Result<Kept, No>>, No> {
        self.tenant(who)?;
        let each = leases.iter().map(|(id, progress)| {
            self.renew(who, *id, *progress)?;
            Ok(self.kept(*id))
        });
        Ok(each.collect())
    }

    fn kept(&self, id: u128) -> Kept {
        let lease = self.lease(id);
        let Stage::Held { deadline, .. } = lease.stage else { panic!("{id}") };
        (id, lease.fence.unwrap(), deadline - self.now)
    }

    pub(crate) fn heartbeat(
        &mut self,
        who: Who,
        run: u128,
        progress: &BTreeMap<u128, u64>,
    ) -> Result<Beats, No> {
        if self.own_run_for(who, run)?.over.is_some() {
            return Err(No::RunEnded);
        }
        let mut beats = Beats::default();
        for id in self.remembered(run, Lease::held) {
            let forward = self.extend(id, progress.get(&id).copied());
            let kept = self.kept(id);
            if forward { beats.renewed.push(kept) } else { beats.stalling.push(kept) }
        }
        // A lease that was never granted is not reported as lost.
        for id in self.remembered(run, |lease| !lease.held() && lease.fence.is_some()) {
            let Stage::Over { end, .. } = self.lease(id).stage else { panic!("{id}") };
            if end != End::Released {
                beats.ended.push((id, Some(end)));
            }
        }
        let known = self.remembered(run, |_| true);
        let strange = progress.keys().filter(|id| !known.contains(id));
        beats.ended.extend(strange.map(|id| (*id, None)));
        Ok(beats)
    }

    /// Returns a run's retained leases in ID order.
    fn remembered(&self, run: u128, which: fn(&Lease) -> bool) -> Vec<u128> {
        let leases = self.leases.iter().filter(|lease| lease.run == run && which(lease));
        let mut ids: Vec<u128> = leases.map(|lease| lease.id).filter(|id| !self.is_forgotten(*id)).collect();
        ids.sort_unstable();
        ids
    }
}
