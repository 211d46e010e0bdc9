//! The safety checker. It uses only client responses and the replica states that produced them.
use super::cluster::Cluster;
use crate::{
    clock,
    raft::ReadPoint,
    simulated::{elapsed_ms, trace},
};
use ringfence_audit::Hash;
use ringfence_core::{Now, State};
use ringfence_protocol::{
    Fence, LeaseId,
    api::{Lease, LeaseState},
};
use std::{
    cell::RefCell,
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher},
};

/// A lease that a client was granted.
#[derive(Debug, Clone)]
pub(super) struct HeldLease {
    pub(super) lease: LeaseId,
    pub(super) fence: Fence,
    pub(super) scope: &'static str,
    pub(super) ttl_ms: u64,
    /// When the client received the grant. It may rely on the lease until `until_ms`.
    pub(super) from_ms: u64,
    pub(super) until_ms: u64,
}

#[derive(Default)]
struct Observations {
    held: Vec<HeldLease>,
    /// The fence of each grant, by log index.
    fences: BTreeMap<u64, Fence>,
    /// The highest index acknowledged to any client.
    acknowledged: u64,
    /// The state digest at each sampled index.
    states: BTreeMap<u64, u64>,
    /// The audit journal's tree head at each sampled index. It covers all records up to that index.
    journals: BTreeMap<u64, (u64, Hash)>,
}

pub(super) struct Checker {
    seed: u64,
    test: &'static str,
    seen: RefCell<Observations>,
}

impl Checker {
    pub(super) fn new(seed: u64) -> Self {
        Self::of_test(seed, "simulation::seeds")
    }

    pub(super) fn of_test(seed: u64, test: &'static str) -> Self {
        Self { seed, test, seen: RefCell::default() }
    }

    /// Fails the simulation unless `holds` is true.
    pub(super) fn expect(&self, holds: bool, what: impl FnOnce() -> String) {
        assert!(
            holds,
            "seed {}, after {} ms: {}\nto reproduce: RINGFENCE_SEEDS={} cargo test -p ringfence \
             --all-features --lib {}",
            self.seed,
            elapsed_ms(),
            what(),
            self.seed,
            self.test,
        );
    }

    pub(super) fn acknowledged(&self) -> u64 {
        self.seen.borrow().acknowledged
    }

    pub(super) fn record_acknowledged(&self, index: u64) {
        let mut seen = self.seen.borrow_mut();
        seen.acknowledged = seen.acknowledged.max(index);
    }

    /// Checks that fences increase in log order. `index` is the entry that granted the lease, if known.
    pub(super) fn record_grant(&self, held: &HeldLease, index: Option<u64>) {
        let mut seen = self.seen.borrow_mut();
        if let Some(index) = index {
            let before = seen.fences.range(..index).next_back().map(|(_, fence)| *fence);
            let after = seen.fences.range(index + 1..).next().map(|(_, fence)| *fence);
            let grows = before.is_none_or(|before| before < held.fence)
                && after.is_none_or(|after| held.fence < after);
            self.expect(grows, || format!("fence {} between {before:?} and {after:?}", held.fence));
            seen.fences.insert(index, held.fence);
        }
    }

    /// Records a finished hold and checks that it overlaps no other hold on the same scope.
    pub(super) fn record_end(&self, held: HeldLease) {
        let mut seen = self.seen.borrow_mut();
        for other in seen.held.iter().filter(|other| other.scope == held.scope) {
            let apart = other.until_ms <= held.from_ms || held.until_ms <= other.from_ms;
            self.expect(apart, || format!("overlapping leases on {}: {other:?} and {held:?}", held.scope));
        }
        seen.held.push(held);
    }

    /// Checks that a read sees all previously acknowledged writes and that the lease did not end early.
    pub(super) fn check_read(&self, acknowledged: u64, point: ReadPoint, state: &State, held: &HeldLease) {
        self.expect(point.index >= acknowledged, || {
            format!("a read at {} does not see {acknowledged}, which was acknowledged", point.index)
        });
        let lease = view(state, held.lease);
        let is_held = lease.as_ref().is_some_and(|lease| lease.state == LeaseState::Held);
        self.expect(is_held || elapsed_ms() >= held.until_ms, || {
            format!("{held:?} has ended early: {lease:?}")
        });
    }

    /// Checks each replica's invariants, and that replicas at the same index are identical.
    pub(super) fn compare(&self, cluster: &Cluster) {
        for node in cluster.running() {
            let (index, digest, sound) = node.read(|state, index| {
                let mut digest = DefaultHasher::new();
                state.to_bytes().hash(&mut digest);
                (index, digest.finish(), state.check_invariants())
            });
            self.expect(sound.is_ok(), || format!("at {index}: {sound:?}"));
            let known = *self.seen.borrow_mut().states.entry(index).or_insert(digest);
            self.expect(known == digest, || format!("two states at {index}"));
            if let Some((index, head)) = node.journal().view().map(|view| view.reached()) {
                let known = *self.seen.borrow_mut().journals.entry(index).or_insert(head);
                self.expect(known == head, || format!("journals diverge at {index}: {known:?} and {head:?}"));
            }
        }
    }

    /// Checks that every node has the complete journal, in identical files.
    fn compare_journals(&self, cluster: &Cluster) {
        let mut all = cluster.running().into_iter().map(|node| {
            let view = node.journal().view().expect("the cluster is bootstrapped");
            let index = view.reached().0;
            self.expect(index >= self.acknowledged(), || format!("the journal ends at {index}"));
            (index, node.journal_files())
        });
        let Some((index, files)) = all.next() else { return };
        for (other, theirs) in all {
            self.expect(other != index || theirs == files, || {
                format!("the journals' files differ at {index}")
            });
        }
    }

    /// Checks that no acknowledged write was lost. Returns the number of grants.
    pub(super) fn finish(&self, cluster: &Cluster) -> usize {
        self.compare(cluster);
        self.compare_journals(cluster);
        let seen = self.seen.borrow();
        for node in cluster.running() {
            node.read(|state, index| {
                self.expect(index >= seen.acknowledged, || format!("{} is lost", seen.acknowledged));
                for held in &seen.held {
                    let found = view(state, held.lease).and_then(|lease| lease.fence);
                    self.expect(found == Some(held.fence), || format!("{held:?} is lost: {found:?}"));
                }
            });
        }
        seen.held.len()
    }

    pub(super) fn trace(&self) -> u64 {
        let mut all = DefaultHasher::new();
        let seen = self.seen.borrow();
        (trace(), seen.acknowledged, &seen.states, seen.held.len()).hash(&mut all);
        all.finish()
    }
}

fn view(state: &State, lease: LeaseId) -> Option<Lease> {
    state.view(lease, Now { log_ms: state.log_ms(), wall: clock::wall() })
}
