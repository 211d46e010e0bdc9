//! The first blockers and the roots of many waiters, for a page of the queue.
//!
//! The waiters of a page mostly share their [chains](super::chains), so what is found for one is kept for the next.
use super::{Lessor, blockers::Blocker};
use crate::limits::MAX_LISTED_BLOCKERS;
use alloc::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    vec::Vec,
};
use ringfence_protocol::LeaseId;

/// Number of waiters that the searches of one page visit, besides those on the page.
const MAX_VISITS: usize = 200_000;

pub(crate) struct RootFinder<'a> {
    lessor: &'a Lessor,
    blockers: BTreeMap<LeaseId, Vec<Blocker<'a>>>,
    /// The blocked requests that keep each blocker in place. A root has none.
    waits: BTreeMap<LeaseId, Vec<LeaseId>>,
    roots: BTreeMap<LeaseId, Vec<Blocker<'a>>>,
    visits_left: usize,
}

impl<'a> RootFinder<'a> {
    pub(crate) const fn new(lessor: &'a Lessor) -> Self {
        Self {
            lessor,
            blockers: BTreeMap::new(),
            waits: BTreeMap::new(),
            roots: BTreeMap::new(),
            visits_left: MAX_VISITS,
        }
    }

    /// Returns a waiter's first conflicts: one more than are listed, which shows whether the list is complete.
    pub(crate) fn blockers_of(&mut self, lease: LeaseId) -> &[Blocker<'a>] {
        let lessor = self.lessor;
        self.blockers.entry(lease).or_insert_with(|| {
            let all = lessor.waiter(lease).into_iter().flat_map(|it| lessor.all_blockers_of(it.as_request()));
            all.take(MAX_LISTED_BLOCKERS + 1).collect()
        })
    }

    /// Returns the first leases at the ends of a waiter's chains, by a breadth-first search.
    pub(crate) fn roots_of(&mut self, lease: LeaseId) -> Vec<Blocker<'a>> {
        let (mut roots, mut visited) = (Vec::new(), BTreeSet::from([lease]));
        let mut open = VecDeque::from([lease]);
        while roots.len() < MAX_LISTED_BLOCKERS
            && let Some(waiter) = open.pop_front()
        {
            if let Some(known) = self.roots.get(&waiter) {
                known.iter().for_each(|root| add_root(&mut roots, *root));
                continue;
            }
            if waiter != lease {
                let Some(left) = self.visits_left.checked_sub(1) else { return roots };
                self.visits_left = left;
            }

            let blockers = self.blockers_of(waiter).to_vec();
            for blocker in blockers {
                let waits = self.waits_behind(blocker);
                if waits.is_empty() {
                    add_root(&mut roots, blocker);
                }
                open.extend(waits.into_iter().filter(|wait| visited.insert(*wait)));
            }
        }

        // If all chains end at one root, it is also that of each waiter on the way. A long chain is thus walked once.
        if roots.len() == 1 {
            self.roots.extend(visited.into_iter().map(|waiter| (waiter, roots.clone())));
        }
        self.roots.insert(lease, roots.clone());
        roots
    }

    fn waits_behind(&mut self, blocker: Blocker<'a>) -> Vec<LeaseId> {
        if let Some(known) = self.waits.get(&blocker.lease) {
            return known.clone();
        }
        let mut waits = self.lessor.requests_behind(blocker);
        waits.retain(|wait| !self.blockers_of(*wait).is_empty());
        self.waits.insert(blocker.lease, waits.clone());
        waits
    }
}

fn add_root<'a>(roots: &mut Vec<Blocker<'a>>, root: Blocker<'a>) {
    if roots.len() < MAX_LISTED_BLOCKERS && roots.iter().all(|known| known.lease != root.lease) {
        roots.push(root);
    }
}
