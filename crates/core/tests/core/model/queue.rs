//! Model of the wait queue and deadlock detection.
use super::{
    Emitted, Got, KEEPALIVE_MS, Key, Lease, Left, Model, REMEMBER, Stage,
    overlap::{Entry, clash, clashing, inside},
};
use std::collections::BTreeSet;

/// An edge of a wait-for cycle: waiting run, blocking run, blocking lease and scope.
pub(crate) type Link = (u128, u128, u128, String);

impl Model {
    /// Returns the conflicting leases of other runs in the same tenant.
    fn against<'a>(&'a self, run: u128, entries: &'a [Entry]) -> impl Iterator<Item = (usize, &'a Lease)> {
        let tenant = self.run(run).tenant;
        self.leases.iter().enumerate().filter(move |(_, lease)| {
            lease.run != run && self.run(lease.run).tenant == tenant && clashing(entries, &lease.entries)
        })
    }

    /// Returns the conflicting holders, and the conflicting waiters before index `place`.
    fn holders_and_earlier<'a>(
        &'a self,
        run: u128,
        entries: &'a [Entry],
        place: usize,
    ) -> impl Iterator<Item = &'a Lease> {
        self.against(run, entries)
            .filter(move |(at, lease)| lease.held() || (lease.waiting() && *at < place))
            .map(|(_, lease)| lease)
    }

    fn delays<'a>(&'a self, run: u128, entries: &'a [Entry]) -> impl Iterator<Item = &'a Lease> {
        self.against(run, entries).map(|(_, lease)| lease).filter(|lease| lease.delaying())
    }

    /// Returns all blockers of a new request.
    pub(crate) fn in_the_way(&self, run: u128, entries: &[Entry]) -> BTreeSet<u128> {
        let ahead = self.holders_and_earlier(run, entries, self.leases.len());
        let ahead = ahead.filter(|other| !other.waiting() || !self.goes_before(run, entries, other));
        ahead.chain(self.delays(run, entries)).map(|lease| lease.id).collect()
    }

    /// Returns whether a reacquiring run may bypass a waiter. The conflict must be limited to scopes the run
    /// just lost, and the run must not be waiting itself.
    fn goes_before(&self, run: u128, entries: &[Entry], waiter: &Lease) -> bool {
        let own = |which: fn(&Lease) -> bool| {
            self.leases.iter().filter(move |lease| lease.run == run && which(lease))
        };
        let had = |entry: &Entry| {
            own(Lease::lost).any(|lost| lost.entries.iter().any(|of| inside(&of.0, &entry.0)))
        };
        let mut wanted_by_both =
            entries.iter().filter(|entry| waiter.entries.iter().any(|other| clash(entry, other)));
        own(Lease::waiting).next().is_none()
            && own(Lease::lost).any(|lost| clashing(&lost.entries, &waiter.entries))
            && wanted_by_both.all(had)
    }

    /// Grants unblocked waiters in arrival order, skipping those whose run is about to end.
    pub(super) fn look(&mut self) {
        for place in 0..self.leases.len() {
            let waiter = &self.leases[place];
            if matches!(waiter.stage, Stage::Waiting { away: false, .. })
                && self.run(waiter.run).deadline > self.now
                && self.holders_and_earlier(waiter.run, &waiter.entries, place).next().is_none()
                && self.delays(waiter.run, &waiter.entries).next().is_none()
            {
                self.grant(place);
            }
        }
    }

    pub(super) fn grant(&mut self, place: usize) {
        self.fence += 1;
        let run_end = self.run(self.leases[place].run).deadline;
        let (now, fence) = (self.now, self.fence);
        let lease = &mut self.leases[place];
        let hold_end = lease.terms.max_hold.map(|ms| now + ms);
        let stall_end = lease.terms.stall.map(|ms| now + ms);
        let ends = [Some(now + lease.terms.ttl), hold_end, stall_end, Some(run_end)];
        let deadline = ends.into_iter().flatten().min().unwrap();
        lease.fence = Some(fence);
        lease.stage = Stage::Held { deadline, hold_end, stall_end, progress: None };
        let event = Emitted::Granted(lease.id, fence);
        self.emitted.push(event);
    }

    /// Removes a waiter without promoting those behind it.
    pub(super) fn leave(&mut self, id: u128, why: Left) {
        let end = match why {
            Left::Canceled => super::End::Released,
            Left::TimedOut | Left::Abandoned => super::End::Expired,
            Left::RunEnded => super::End::RunEnded,
        };
        let now = self.now;
        self.lease_mut(id).stage = Stage::Over { end, at: now, delaying: false };
        self.emitted.push(Emitted::Left(id, why));
        let Some((name, _)) = self.keys.iter().find(|(_, key)| matches!(key, Key::Lease(_, of) if *of == id))
        else {
            return;
        };
        let name = *name;
        if why == Left::Canceled {
            self.keys.insert(name, Key::Canceled(now + REMEMBER));
        } else {
            self.keys.remove(&name);
        }
    }

    /// Records a keepalive for these waiters at `at` or now, whichever is later.
    pub(crate) fn attend(&mut self, ids: &[u128], at: u64) {
        let to = self.now.max(at) + self.grace + KEEPALIVE_MS;
        for lease in self.leases.iter_mut().filter(|lease| ids.contains(&lease.id)) {
            if let Stage::Waiting { present, .. } = &mut lease.stage {
                *present = (*present).max(to);
            }
        }
    }

    /// Records these waiters as disconnected.
    pub(crate) fn step_away(&mut self, ids: &[u128]) {
        for lease in self.leases.iter_mut().filter(|lease| ids.contains(&lease.id)) {
            if let Stage::Waiting { away, .. } = &mut lease.stage {
                *away = true;
            }
        }
    }

    /// Records these waiters as connected.
    pub(crate) fn come_back(&mut self, ids: &[u128]) {
        for lease in self.leases.iter_mut().filter(|lease| ids.contains(&lease.id)) {
            if let Stage::Waiting { away, .. } = &mut lease.stage {
                *away = false;
            }
        }
        self.look();
    }

    pub(super) fn waits(&self, id: u128, replayed: bool) -> Got {
        let Stage::Waiting { until, .. } = self.lease(id).stage else { panic!("{id}") };
        Got::Waits(id, self.position(id), until - self.now, replayed)
    }

    /// Returns the one-based queue position.
    pub(crate) fn position(&self, id: u128) -> u64 {
        let place = self.leases.iter().position(|lease| lease.id == id).unwrap();
        let lease = &self.leases[place];
        let ahead = self.holders_and_earlier(lease.run, &lease.entries, place);
        ahead.filter(|other| other.waiting()).count() as u64 + 1
    }

    /// Returns the runs that a request would wait for. Lock delays are excluded because they expire on their
    /// own.
    fn waited_for(&self, run: u128, entries: &[Entry], place: usize) -> BTreeSet<u128> {
        self.holders_and_earlier(run, entries, place).map(|lease| lease.run).collect()
    }

    /// Returns whether queueing this request would deadlock.
    pub(super) fn closes_a_cycle(&self, run: u128, entries: &[Entry]) -> bool {
        let mut reached = self.waited_for(run, entries, self.leases.len());
        loop {
            let before = reached.len();
            for (place, waiter) in self.leases.iter().enumerate() {
                if waiter.waiting() && reached.contains(&waiter.run) {
                    reached.extend(self.waited_for(waiter.run, &waiter.entries, place));
                }
            }
            if reached.contains(&run) || reached.len() == before {
                return reached.contains(&run);
            }
        }
    }

    /// Returns whether every edge of the cycle would exist if this request were queued.
    pub(crate) fn is_cycle(&self, run: u128, entries: &[Entry], cycle: &[Link]) -> bool {
        let ends_meet = cycle.first().is_some_and(|first| first.0 == run)
            && cycle.last().is_some_and(|last| last.1 == run)
            && cycle.windows(2).all(|pair| pair[0].1 == pair[1].0);
        let once = cycle.iter().map(|link| link.0).collect::<BTreeSet<_>>().len() == cycle.len();
        let request = |link: &Link| self.is_link(link, entries, self.leases.len());
        let waiter = |link: &Link| {
            self.leases.iter().enumerate().any(|(place, waiter)| {
                waiter.waiting() && waiter.run == link.0 && self.is_link(link, &waiter.entries, place)
            })
        };
        let mut links = cycle.iter();
        ends_meet && once && links.next().is_some_and(request) && links.all(waiter)
    }

    fn is_link(&self, (run, other, lease, scope): &Link, entries: &[Entry], place: usize) -> bool {
        self.holders_and_earlier(*run, entries, place).any(|found| {
            let mut named = found.entries.iter().filter(|(held, _)| held == scope);
            found.id == *lease
                && found.run == *other
                && named.any(|held| entries.iter().any(|entry| clash(entry, held)))
        })
    }
}
