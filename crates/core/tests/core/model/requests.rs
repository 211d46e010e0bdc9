//! Model of requests that create and end runs and leases.
use super::{
    Emitted, End, Got, Key, Lease, Left, Model, No, Over, Owner, REMEMBER, Run, Stage, Terms, Who,
    overlap::{Entry, clashing, inside, meet},
};

/// An acquire request.
#[derive(Debug, Clone)]
pub(crate) struct ModelRequest {
    pub(crate) id: u128,
    pub(crate) entries: Vec<Entry>,
    pub(crate) terms: Terms,
    pub(crate) key: Option<(u8, u8)>,
}

/// State of a request when it was cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Found {
    Nothing,
    Waiting(u128),
    Held(u128),
    Over(u128),
}

impl Model {
    pub(crate) fn create_run(
        &mut self,
        by: usize,
        id: u128,
        allow: Option<Vec<String>>,
        lifetime: u64,
    ) -> Result<(), No> {
        let tenant = self.tenant(Who::Token(by))?;
        self.runs.push(Run { id, tenant, owner: by, allow, deadline: self.now + lifetime, over: None });
        Ok(())
    }

    pub(crate) fn finish_run(
        &mut self,
        who: Who,
        id: u128,
        revoke: bool,
        key: Option<(u8, u8)>,
    ) -> Result<(), No> {
        if revoke && matches!(who, Who::Run(_)) {
            self.tenant(who)?;
            return Err(No::Forbidden);
        }
        let over = self.run_for(who, id)?.over;
        if let Some((name, fingerprint)) = key {
            match self.key(Owner::Run(id), name) {
                None => {}
                Some(Key::EndOfRun(first)) if first == fingerprint => return Ok(()),
                Some(Key::Canceled(_)) => return Err(No::Canceled),
                Some(Key::Lease(..) | Key::EndOfRun(_)) => return Err(No::Fingerprint),
            }
        }
        let wanted = if revoke { Over::Revoked } else { Over::Ended };
        match over {
            None => {
                self.end_run(id, wanted);
                self.look();
            }
            Some(over) if over == wanted => {}
            Some(_) => return Err(No::Transition),
        }
        if let Some((name, fingerprint)) = key {
            self.keys.insert((Owner::Run(id), name), Key::EndOfRun(fingerprint));
        }
        Ok(())
    }

    pub(crate) fn acquire(&mut self, who: Who, run: u128, request: ModelRequest) -> Result<Got, No> {
        self.own_run_for(who, run)?;
        if let Some(before) = self.before(Owner::Run(run), request.key) {
            return before;
        }
        self.may_lease(run, &request.entries)?;
        let blocked = !self.in_the_way(run, &request.entries).is_empty();
        if blocked && request.terms.wait == 0 {
            return Err(No::Conflict);
        }
        if blocked && self.closes_a_cycle(run, &request.entries) {
            return Err(No::Deadlock);
        }
        let id = request.id;
        let place = self.ask_for(Owner::Run(run), run, request);
        if blocked {
            self.emitted.push(Emitted::Queued(id));
            return Ok(self.waits(id, false));
        }
        self.grant(place);
        Ok(self.got(id, false))
    }

    /// Acquires with break-glass, ending conflicting leases and bypassing waiters. Uses the given run or
    /// creates one.
    pub(crate) fn break_glass(
        &mut self,
        who: Who,
        run: Result<u128, u128>,
        request: ModelRequest,
    ) -> Result<Got, No> {
        let tenant = self.tenant(who)?;
        if !self.is_admin(who) {
            return Err(No::Forbidden);
        }
        let Who::Token(owner) = who else { return Err(No::Forbidden) };
        // Without a run, the key belongs to the token, because a retry cannot know the ID of the created run.
        let asks = run.map_or(Owner::Token(owner), Owner::Run);
        if let Ok(named) = run {
            self.run_for(who, named)?;
        }
        if let Some(before) = self.before(asks, request.key) {
            return before;
        }
        let run = match run {
            Ok(named) => {
                self.may_lease(named, &request.entries)?;
                named
            }
            Err(id) => {
                let deadline = self.now + 3_600_000;
                self.runs.push(Run { id, tenant, owner, allow: None, deadline, over: None });
                id
            }
        };
        let others = |lease: &&Lease| {
            lease.held()
                && lease.run != run
                && self.run(lease.run).tenant == tenant
                && clashing(&lease.entries, &request.entries)
        };
        let mut ends: Vec<u128> = self.leases.iter().filter(others).map(|lease| lease.id).collect();
        ends.sort_unstable();
        for lease in ends {
            self.end_lease(lease, End::BreakGlass);
        }
        let id = request.id;
        let place = self.ask_for(asks, run, request);
        self.grant(place);
        self.look();
        Ok(self.got(id, false))
    }

    fn ask_for(&mut self, asks: Owner, run: u128, request: ModelRequest) -> usize {
        let ModelRequest { id, entries, terms, key } = request;
        let (until, present) = (self.now + terms.wait, self.now + self.grace + super::KEEPALIVE_MS);
        let stage = Stage::Waiting { until, present, away: false };
        self.leases.push(Lease { id, run, entries, terms, since: self.now, fence: None, stage });
        if let Some((key, fingerprint)) = key {
            self.keys.insert((asks, key), Key::Lease(fingerprint, id));
        }
        self.leases.len() - 1
    }

    /// Returns the outcome of an earlier request with the same key.
    fn before(&mut self, asks: Owner, key: Option<(u8, u8)>) -> Option<Result<Got, No>> {
        let (name, fingerprint) = key?;
        match self.key(asks, name)? {
            Key::Canceled(_) => Some(Err(No::Canceled)),
            Key::EndOfRun(_) => Some(Err(No::Fingerprint)),
            Key::Lease(first, _) if first != fingerprint => Some(Err(No::Fingerprint)),
            Key::Lease(_, id) => {
                self.attend(&[id], self.now);
                let lease = self.lease(id);
                let over = !lease.held() && !lease.waiting();
                if over {
                    return Some(Err(No::LeaseEnded));
                }
                let got = self.got(id, true);
                self.come_back(&[id]);
                Some(Ok(got))
            }
        }
    }

    /// Looks up a key that has not been evicted.
    fn key(&self, asks: Owner, name: u8) -> Option<Key> {
        self.keys.get(&(asks, name)).copied().filter(|key| match key {
            Key::EndOfRun(_) => true,
            Key::Lease(_, lease) => !self.is_key_forgotten(*lease),
            Key::Canceled(until) => *until > self.now,
        })
    }

    fn may_lease(&self, run: u128, entries: &[Entry]) -> Result<(), No> {
        let record = self.run(run);
        if record.over.is_some() {
            return Err(No::RunEnded);
        }
        if let Some(allow) = &record.allow
            && entries.iter().any(|(scope, _)| !allow.iter().any(|bound| inside(bound, scope)))
        {
            return Err(No::Outside);
        }
        let own = |which: fn(&Lease) -> bool| {
            self.leases.iter().any(|lease| lease.run == run && which(lease) && meet(&lease.entries, entries))
        };
        if own(Lease::held) {
            return Err(No::AlreadyHeld);
        }
        if own(Lease::waiting) { Err(No::AlreadyWaiting) } else { Ok(()) }
    }

    pub(super) fn got(&self, id: u128, replayed: bool) -> Got {
        let lease = self.lease(id);
        match lease.stage {
            Stage::Waiting { .. } => self.waits(id, replayed),
            Stage::Held { deadline, .. } => {
                Got::Held(id, lease.fence.unwrap(), deadline.saturating_sub(self.now), replayed)
            }
            Stage::Over { .. } => Got::Over(id, lease.fence),
        }
    }

    /// Returns the lease if the actor may act on it.
    pub(super) fn lease_for(&self, who: Who, id: u128) -> Result<&Lease, No> {
        let tenant = self.tenant(who)?;
        let lease = self.leases.iter().find(|lease| lease.id == id).ok_or(No::NotFound)?;
        if self.run(lease.run).tenant != tenant || self.is_forgotten(id) {
            return Err(No::NotFound);
        }
        self.run_for(who, lease.run)?;
        Ok(lease)
    }

    /// Returns the lease if the actor may hold leases for its run.
    pub(super) fn own_lease_for(&self, who: Who, id: u128) -> Result<&Lease, No> {
        let lease = self.lease_for(who, id)?;
        self.own_run_for(who, lease.run)?;
        Ok(lease)
    }

    pub(crate) fn release(&mut self, who: Who, id: u128) -> Result<Got, No> {
        let lease = self.own_lease_for(who, id)?;
        if lease.held() {
            self.end_lease(id, End::Released);
        } else if lease.waiting() {
            self.leave(id, Left::Canceled);
        }
        self.look();
        Ok(self.got(id, false))
    }

    pub(crate) fn cancel(&mut self, who: Who, run: u128, name: u8) -> Result<Found, No> {
        self.own_run_for(who, run)?;
        let found = match self.key(Owner::Run(run), name) {
            Some(Key::EndOfRun(_)) => return Err(No::Transition),
            None => {
                self.keys.insert((Owner::Run(run), name), Key::Canceled(self.now + REMEMBER));
                Found::Nothing
            }
            Some(Key::Canceled(_)) => Found::Nothing,
            Some(Key::Lease(_, id)) if self.lease(id).waiting() => {
                self.leave(id, Left::Canceled);
                Found::Waiting(id)
            }
            Some(Key::Lease(_, id)) if self.lease(id).held() => {
                self.end_lease(id, End::Released);
                Found::Held(id)
            }
            Some(Key::Lease(_, id)) => Found::Over(id),
        };
        self.look();
        Ok(found)
    }

    /// Revokes a lease if the fence matches.
    pub(crate) fn revoke(&mut self, who: Who, id: u128, fence: u64) -> Result<Got, No> {
        self.tenant(who)?;
        if matches!(who, Who::Run(_)) {
            return Err(No::Forbidden);
        }
        let lease = self.lease_for(who, id)?;
        if lease.fence != Some(fence) {
            return Err(No::StaleFence);
        }
        if lease.held() {
            self.end_lease(id, End::Revoked);
            self.look();
        }
        Ok(self.got(id, false))
    }
}
