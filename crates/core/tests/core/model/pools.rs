//! Model of the wait queue with pools, subtrees, modes and deadlocks. Time does not pass in it.
use super::overlap::{Entry, clashing, common};
use std::collections::BTreeSet;

#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) id: u128,
    pub(crate) run: usize,
    /// Once it is held, this includes the chosen member.
    pub(crate) fixed: Vec<Entry>,
    pub(crate) pool: Vec<Entry>,
    pub(crate) is_held: bool,
}

/// The held and waiting requests, in order of arrival.
#[derive(Debug, Default)]
pub(crate) struct Queue(pub(crate) Vec<Request>);

impl Queue {
    fn overlaps_own(&self, place: usize, entry: &Entry) -> bool {
        let own = self.0.iter().enumerate().filter(|(at, it)| *at != place && it.run == self.0[place].run);
        own.flat_map(|(_, it)| &it.fixed).any(|other| common(&other.0, &entry.0))
    }

    fn members(&self, place: usize) -> impl Iterator<Item = &Entry> {
        self.0[place].pool.iter().filter(move |member| !self.overlaps_own(place, member))
    }

    /// Whether the request could only ever wait for its own run.
    pub(crate) fn waits_for_itself(&self, place: usize) -> bool {
        let request = &self.0[place];
        request.fixed.iter().any(|entry| self.overlaps_own(place, entry))
            || (!request.pool.is_empty() && self.members(place).next().is_none())
    }

    /// Returns the runs whose leases, or whose earlier requests for fixed scopes, conflict with an entry.
    fn blockers(&self, place: usize, entry: &Entry) -> Vec<usize> {
        let others = self.0.iter().enumerate().filter(|(at, it)| it.is_held || *at < place);
        others
            .filter(|(_, it)| clashing(&it.fixed, std::slice::from_ref(entry)))
            .map(|(_, it)| it.run)
            .collect()
    }

    /// Grants a waiter if it can be granted, and returns its ID.
    pub(crate) fn grant(&mut self, place: usize) -> Option<u128> {
        let is_free = |entry: &Entry| self.blockers(place, entry).is_empty();
        let request = &self.0[place];
        let member = self.members(place).find(|member| is_free(member)).cloned();
        if request.is_held
            || !request.fixed.iter().all(is_free)
            || (member.is_none() && !request.pool.is_empty())
        {
            return None;
        }
        let request = &mut self.0[place];
        request.fixed.extend(member);
        (request.pool, request.is_held) = (Vec::new(), true);
        Some(request.id)
    }

    /// Lets each waiter choose after the earlier ones.
    pub(crate) fn grant_all(&mut self) -> Vec<u128> {
        (0..self.0.len()).filter_map(|place| self.grant(place)).collect()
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
    /// Whether the request can never be granted, if one member of each pool is enough.
    pub(crate) fn is_stuck(&self, place: usize) -> bool {
        let mut finishing = BTreeSet::new();
        let can_be_granted = |place: usize, finishing: &BTreeSet<usize>| {
            let request = &self.0[place];
            let frees = |entry: &Entry| self.blockers(place, entry).iter().all(|run| finishing.contains(run));
            request.is_held
                || (request.fixed.iter().all(frees)
                    && (request.pool.is_empty() || self.members(place).any(frees)))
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
