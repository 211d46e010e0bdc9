//! Model of the wait queue with pools, subtrees, modes, freezes and deadlocks. Time does not pass in it.
use super::overlap::{Entry, Mode, clashing, common};
use std::{collections::BTreeSet, slice};

#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) id: u128,
    pub(crate) run: usize,
    /// Once it is held, this includes the chosen members.
    pub(crate) fixed: Vec<Entry>,
    pub(crate) pool: Vec<Entry>,
    /// The number of members that it needs, which is 0 without a pool.
    pub(crate) count: usize,
    pub(crate) reserved: Vec<Entry>,
    pub(crate) is_held: bool,
}

/// The held and waiting requests in order of arrival, and the frozen scopes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Queue(pub(crate) Vec<Request>, pub(crate) BTreeSet<String>);

impl Queue {
    fn overlaps_own(&self, place: usize, entry: &Entry) -> bool {
        let own = self.0.iter().enumerate().filter(|(at, it)| *at != place && it.run == self.0[place].run);
        own.flat_map(|(at, it)| it.fixed.iter().chain(it.reserved.iter().filter(move |_| at < place)))
            .any(|other| common(&other.0, &entry.0))
    }

    fn unfrozen(&self, place: usize) -> impl Iterator<Item = &Entry> {
        let stops = |scope: &String, member: &Entry| member.1 != Mode::Shared && common(scope, &member.0);
        let pool = &self.0[place].pool;
        pool.iter().filter(move |member| {
            !self.1.iter().any(|scope| stops(scope, member) && !pool.iter().all(|other| stops(scope, other)))
        })
    }

    fn awaits_freeze(&self, place: usize) -> bool {
        self.unfrozen(place).count() < self.0[place].count
    }

    fn members(&self, place: usize) -> impl Iterator<Item = &Entry> {
        self.unfrozen(place)
            .filter(move |member| !self.awaits_freeze(place) && !self.overlaps_own(place, member))
    }

    /// Whether the request could only ever wait for its own run.
    pub(crate) fn waits_for_itself(&self, place: usize) -> bool {
        let request = &self.0[place];
        request.fixed.iter().any(|entry| self.overlaps_own(place, entry))
            || (!self.awaits_freeze(place) && self.members(place).count() < request.count)
    }

    /// Returns the runs whose leases, or whose earlier requests' fixed scopes or reserved members, conflict with an entry.
    fn blockers(&self, place: usize, entry: &Entry) -> Vec<usize> {
        let others = self.0.iter().enumerate().filter(|(at, it)| it.is_held || *at < place);
        let entry = slice::from_ref(entry);
        others
            .filter(|(_, it)| clashing(&it.fixed, entry) || clashing(&it.reserved, entry))
            .map(|(_, it)| it.run)
            .collect()
    }

    fn free_members(&self, place: usize) -> impl Iterator<Item = &Entry> {
        self.members(place).filter(move |member| self.blockers(place, member).is_empty())
    }

    fn has_fixed_scopes(&self, place: usize) -> bool {
        self.0[place].fixed.iter().all(|entry| self.blockers(place, entry).is_empty())
    }

    /// Grants a waiter if it can be granted, and returns its ID.
    pub(crate) fn grant(&mut self, place: usize) -> Option<u128> {
        let request = &self.0[place];
        let members = Vec::from_iter(self.free_members(place).take(request.count).cloned());
        if request.is_held || members.len() < request.count || !self.has_fixed_scopes(place) {
            return None;
        }
        let request = &mut self.0[place];
        request.fixed.extend(members);
        (request.pool, request.count, request.reserved, request.is_held) = (Vec::new(), 0, Vec::new(), true);
        Some(request.id)
    }

    /// Lets a blocked waiter reserve the free members, and returns whether that has changed anything.
    fn reserve(&mut self, place: usize) -> bool {
        let is_wanted =
            |member: &&Entry| self.0[place].reserved.contains(member) || self.has_fixed_scopes(place);
        let reserved = Vec::from_iter(self.free_members(place).filter(is_wanted).cloned());
        assert!(
            reserved.is_empty() || reserved.len() < self.0[place].count,
            "too many stand idle in {self:?}"
        );
        std::mem::replace(&mut self.0[place].reserved, reserved) != self.0[place].reserved
    }

    /// Lets each waiter choose after the earlier ones.
    pub(crate) fn grant_all(&mut self) -> Vec<u128> {
        let (mut granted, mut place) = (Vec::new(), 0);
        while place < self.0.len() {
            let id = self.grant(place);
            granted.extend(id);
            place = if id.is_some() || self.reserve(place) { 0 } else { place + 1 };
        }
        granted
    }

    fn waited_for(&self, place: usize) -> Vec<usize> {
        let entries = self.0[place].fixed.iter().chain(self.members(place));
        entries.filter(|_| !self.0[place].is_held).flat_map(|entry| self.blockers(place, entry)).collect()
    }

    pub(crate) fn is_deadlocked(&self, place: usize) -> bool {
        let mut reached = BTreeSet::from_iter(self.waited_for(place));
        for _ in 0..self.0.len() {
            for (other, request) in self.0.iter().enumerate() {
                if reached.contains(&request.run) {
                    reached.extend(self.waited_for(other));
                }
            }
        }
        reached.contains(&self.0[place].run) || (!self.0[place].is_held && self.waits_for_itself(place))
    }
}

impl Queue {
    /// Whether the request can never be granted, if any members of a pool will do.
    pub(crate) fn is_stuck(&self, place: usize) -> bool {
        let mut finishing = BTreeSet::new();
        let can_be_granted = |place: usize, finishing: &BTreeSet<usize>| {
            let request = &self.0[place];
            let frees = |entry: &Entry| self.blockers(place, entry).iter().all(|run| finishing.contains(run));
            request.is_held
                || (request.fixed.iter().all(frees)
                    && (self.awaits_freeze(place)
                        || self.members(place).filter(|it| frees(it)).count() >= request.count))
        };
        for _ in 0..self.0.len() {
            for run in self.0.iter().map(|request| request.run) {
                if (0..self.0.len()).all(|at| self.0[at].run != run || can_be_granted(at, &finishing)) {
                    finishing.insert(run);
                }
            }
        }
        !can_be_granted(place, &finishing)
    }
}
