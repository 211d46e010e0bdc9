//! Who keeps a waiter waiting: its blockers, and theirs, down to the roots.
//!
//! These functions only describe the queue. None of them decides a grant.
use super::{
    Lessor,
    blockers::{Blocker, BlockerKind},
    records::{LeaseRecord, WaiterRecord},
};
use crate::limits::MAX_LISTED_BLOCKERS;
use alloc::{
    collections::{BTreeSet, VecDeque},
    vec::Vec,
};
use ringfence_protocol::{
    LeaseId,
    api::{ChainLink, Conflict, LeaseDetails, PastBlocker},
};

/// Maximum number of conflicts that are examined for one waiter. One lease can conflict on many scopes.
const MAX_EXAMINED: usize = 512;
/// Maximum number of places in the queues of pools that are examined for one waiter.
const MAX_EXAMINED_IN_POOLS: usize = 64;
/// Number of leases at which the search for a waiter's roots stops.
const MAX_SEARCHED: usize = 1000;

/// A lease in front of a waiter.
#[derive(Clone, Copy)]
struct Predecessor<'a> {
    blocker: Blocker<'a>,
    /// Whether it only chooses its member of a pool first. The holders of its other members do not block the waiter.
    is_pool_waiter: bool,
}

/// A lease that the search has reached.
struct Reached<'a> {
    blocker: Blocker<'a>,
    /// The index of the lease that this one blocks, or `None` if it blocks the waiter itself.
    parent: Option<usize>,
    is_root: bool,
}

impl Lessor {
    /// Returns each lease in front of a waiter once: its blockers, and then the earlier waiters of pools.
    fn predecessors<'a>(&'a self, waiter: &'a WaiterRecord) -> impl Iterator<Item = Predecessor<'a>> + 'a {
        let blockers = self.all_blockers_of(waiter.as_request()).take(MAX_EXAMINED);
        let blockers = blockers.map(|blocker| Predecessor { blocker, is_pool_waiter: false });

        let places = waiter.entries().flat_map(move |entry| {
            self.member_queues(&waiter.tenant, &entry.scope).flat_map(move |(scope, queue)| {
                queue.range(..waiter.seq).map(move |(_, lease)| (entry, scope, *lease))
            })
        });
        let pool_waiters = places.take(MAX_EXAMINED_IN_POOLS).filter_map(move |(entry, scope, lease)| {
            let mode = self.waiters.get(&lease)?.member(scope)?.mode;
            let blocker = Blocker { entry, kind: BlockerKind::Ahead, scope, mode, lease };
            (!mode.is_compatible(entry.mode)).then_some(Predecessor { blocker, is_pool_waiter: true })
        });

        let mut seen = BTreeSet::new();
        blockers.chain(pool_waiters).filter(move |it| seen.insert(it.blocker.lease))
    }

    /// Counts the leases in front of a waiter. The waiters of a long queue are not visited, but taken from its position.
    pub(crate) fn blocker_count(&self, lease: LeaseId) -> u64 {
        let Some(waiter) = self.waiters.get(&lease) else { return 0 };
        let (mut holders, mut ahead) = (0, 0);
        for predecessor in self.predecessors(waiter) {
            if predecessor.blocker.kind == BlockerKind::Ahead {
                ahead += 1;
            } else {
                holders += 1;
            }
            if ahead > MAX_LISTED_BLOCKERS as u64 {
                return holders + ahead.max(self.queue_position(lease).unwrap_or(1) - 1);
            }
        }
        holders + ahead
    }

    /// Describes a request that has just joined the queue, for the audit journal.
    pub(super) fn describe_wait(&self, lease: LeaseId, now_ms: u64) -> Option<LeaseDetails> {
        let waiter = self.waiters.get(&lease)?;
        let describe = |predecessor: Predecessor<'_>| {
            let Conflict { lease, run, state, held_scope: scope, .. } =
                self.conflict(predecessor.blocker, now_ms)?;
            let run_name = self.runs.get(&run).map(|run| run.name.clone());
            Some(PastBlocker { lease, run, run_name, state, scope })
        };
        Some(LeaseDetails {
            run_name: self.runs.get(&waiter.run)?.name.clone(),
            modes: waiter.write_set.iter().map(|entry| entry.mode).collect(),
            pool: waiter.attributes.pool.iter().map(|member| member.scope.clone()).collect(),
            blockers: self.predecessors(waiter).take(MAX_LISTED_BLOCKERS).filter_map(describe).collect(),
            blocker_count: self.blocker_count(lease),
        })
    }

    /// Returns whether any request waits for a held lease.
    pub(crate) fn blocks_a_waiter(&self, held: &LeaseRecord) -> bool {
        let Some(tenant) = self.tenants.get(&held.tenant) else { return false };
        held.write_set.iter().any(|entry| {
            let mut fixed = tenant.queues.overlapping(&entry.scope).flat_map(|(_, queue)| queue.iter());
            let mut members = self.member_queues(&held.tenant, &entry.scope).flat_map(|(scope, queue)| {
                queue.values().filter_map(move |lease| self.waiters.get(lease)?.member(scope))
            });
            fixed.any(|(_, mode, _)| !mode.is_compatible(entry.mode))
                || members.any(|member| !member.mode.is_compatible(entry.mode))
        })
    }

    /// Returns a waiter's first blockers and the paths from them to its first roots, as a tree in pre-order.
    pub(crate) fn chains_of(&self, lease: LeaseId, now_ms: u64) -> Vec<ChainLink> {
        let reached = self.search_chains(lease);
        let mut shown: BTreeSet<_> = (0..reached.len()).filter(|at| reached[*at].parent.is_none()).collect();
        for root in (0..reached.len()).filter(|at| reached[*at].is_root).take(MAX_LISTED_BLOCKERS) {
            shown.extend(core::iter::successors(Some(root), |at| reached[*at].parent));
        }

        // The stack has the next link on top, so the children of a link go there in reverse.
        let children = |parent: Option<usize>, depth: u64| {
            let children = shown.iter().rev().filter(|at| reached[**at].parent == parent);
            children.map(|at| (*at, depth)).collect::<Vec<_>>()
        };
        let (mut links, mut stack) = (Vec::new(), children(None, 0));
        while let Some((at, depth)) = stack.pop() {
            let conflict = self.conflict(reached[at].blocker, now_ms);
            links.extend(conflict.map(|conflict| ChainLink::new(conflict, depth, reached[at].is_root)));
            stack.extend(children(Some(at), depth + 1));
        }
        links
    }

    /// Searches breadth first, so that each lease is reached on its shortest chain. Waits for pools can form a cycle that
    /// is not a deadlock, so no lease is visited twice.
    fn search_chains(&self, lease: LeaseId) -> Vec<Reached<'_>> {
        let (mut reached, mut seen) = (Vec::new(), BTreeSet::from([lease]));
        let mut open = VecDeque::from([(lease, None)]);
        while reached.len() < MAX_SEARCHED
            && let Some((lease, parent)) = open.pop_front()
        {
            let Some(waiter) = self.waiters.get(&lease) else { continue };
            let predecessors = self.predecessors(waiter).take(MAX_LISTED_BLOCKERS);
            for Predecessor { blocker, is_pool_waiter } in predecessors {
                if !seen.insert(blocker.lease) {
                    continue;
                }
                let waits = if is_pool_waiter { Vec::new() } else { self.waits_behind(blocker) };
                let is_root = waits.is_empty() && !is_pool_waiter;
                open.extend(waits.into_iter().map(|wait| (wait, Some(reached.len()))));
                reached.push(Reached { blocker, parent, is_root });
            }
        }
        reached
    }

    /// Returns the blocked waits that have to end before a blocker goes away.
    fn waits_behind(&self, blocker: Blocker<'_>) -> Vec<LeaseId> {
        let is_blocked = |lease: &LeaseId| {
            self.waiters.get(lease).is_some_and(|it| self.all_blockers_of(it.as_request()).next().is_some())
        };
        self.requests_behind(blocker).into_iter().filter(is_blocked).collect()
    }

    /// Returns the requests that keep a blocker in place, if they are blocked themselves.
    pub(super) fn requests_behind(&self, blocker: Blocker<'_>) -> Vec<LeaseId> {
        match blocker.kind {
            BlockerKind::Ahead => Vec::from([blocker.lease]),
            BlockerKind::Held if !self.is_automatic(blocker.lease) => {
                let run = self.leases.get(&blocker.lease).and_then(|held| self.runs.get(&held.run));
                run.into_iter()
                    .flat_map(|run| run.waiting.iter().copied())
                    .take(MAX_LISTED_BLOCKERS)
                    .collect()
            }
            // A lock delay and an automatic lease end by themselves, whatever their run waits for.
            BlockerKind::Held | BlockerKind::Delayed => Vec::new(),
        }
    }
}
