//! Random histories in which a store receives delayed, reordered and duplicated grants, and a fence stream
//! that lags and redelivers events.
//!
//! The model implements overlap and mode compatibility independently of the guard.
use crate::{
    cluster::Cluster,
    conformance::{self, Bench, Postgres, attempt, fences_at, wait},
};
use proptest::prelude::*;
use ringfence_guard::{
    Guard, MemoryStore, ModeFences, Realm, VerifiedGrant, WriteResponse,
    protocol::{
        ErrorCode, Fence, Mode,
        api::{FenceEvent, FenceScope},
        problem::EndReason,
    },
};
use rusqlite::Connection;

const SCOPES: [&str; 10] =
    ["a/b", "a/b/**", "a/b/c", "a/b/c/**", "a/b/d", "a/**", "a/e", "a/b-x", "a/b0/**", "f/g"];

/// A step of a history. The numbers select among existing items.
#[derive(Debug, Clone)]
enum Step {
    Grant(Vec<(usize, usize)>),
    End {
        lease: usize,
        clean: bool,
    },
    Send {
        lease: usize,
        entry: usize,
    },
    Deliver {
        message: usize,
        again: bool,
    },
    Read {
        lease: usize,
    },
    /// The stream redelivers some earlier events, then delivers new ones.
    Tell {
        back: usize,
        on: usize,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let entries = prop::collection::vec((0..SCOPES.len(), 0..3_usize), 1..4);
    prop_oneof![
        3 => entries.prop_map(Step::Grant),
        2 => (any::<usize>(), any::<bool>()).prop_map(|(lease, clean)| Step::End { lease, clean }),
        4 => (any::<usize>(), any::<usize>()).prop_map(|(lease, entry)| Step::Send { lease, entry }),
        5 => (any::<usize>(), any::<bool>()).prop_map(|(message, again)| Step::Deliver { message, again }),
        1 => any::<usize>().prop_map(|lease| Step::Read { lease }),
        2 => (0..4_usize, 1..4_usize).prop_map(|(back, on)| Step::Tell { back, on }),
    ]
}

#[derive(Debug, Clone)]
struct Lease {
    fence: u64,
    entries: Vec<(&'static str, Mode)>,
    live: bool,
    seen: bool,
    /// The fence consumed by the end of the lease.
    end: Option<u64>,
    /// Whether the store has received that end event.
    end_was_delivered: bool,
    grant: VerifiedGrant,
}

impl Lease {
    fn exclusive(&self) -> Vec<(&'static str, Mode)> {
        self.entries.iter().copied().filter(|(_, mode)| *mode == Mode::Exclusive).collect()
    }

    fn event(&self, ended: Option<EndReason>) -> FenceEvent {
        let scope = |(scope, m): &(&str, Mode)| FenceScope { s: scope.parse().unwrap(), m: *m };
        let end_fence = ended.and(self.end).and_then(Fence::new);
        let lease = self.grant.claims().lease;
        let scopes = self.entries.iter().map(scope).collect();
        FenceEvent { lease, fence: Fence::new(self.fence).unwrap(), scopes, ended, end_fence }
    }
}

fn is_below(text: &str, tree: &str) -> bool {
    let inner: Vec<_> = text.trim_end_matches("/**").split('/').collect();
    let outer: Vec<_> = tree.trim_end_matches("/**").split('/').collect();
    tree.ends_with("/**") && inner.len() >= outer.len() && inner[..outer.len()] == outer[..]
}

fn touch(a: &str, b: &str) -> bool {
    a == b || is_below(a, b) || is_below(b, a)
}

fn clash(a: &[(&str, Mode)], b: &[(&str, Mode)]) -> bool {
    a.iter().any(|(scope, mode)| {
        b.iter().any(|(other, held)| {
            touch(scope, other) && (*mode == Mode::Exclusive || *held == Mode::Exclusive || mode != held)
        })
    })
}

struct World<S> {
    cluster: Cluster,
    guard: Guard,
    store: S,
    counter: u64,
    leases: Vec<Lease>,
    messages: Vec<(usize, &'static str)>,
    /// All stream events: a lease index and, for end events, the reason.
    stream: Vec<(usize, Option<EndReason>)>,
    delivered: usize,
    decisions: Vec<Result<(), ErrorCode>>,
    fences: Vec<ModeFences>,
}

impl<S: Bench> World<S> {
    fn new() -> Self {
        let cluster = Cluster::new();
        let (guard, _clock) = cluster.guard();
        Self {
            cluster,
            guard,
            store: S::fresh(),
            counter: 0,
            leases: Vec::new(),
            messages: Vec::new(),
            stream: Vec::new(),
            delivered: 0,
            decisions: Vec::new(),
            fences: vec![ModeFences::default(); SCOPES.len()],
        }
    }

    fn replay(&mut self, step: &Step) {
        match step {
            Step::Grant(request) => self.grant(request),
            Step::End { lease, clean } => self.end(*lease, *clean),
            Step::Send { lease, entry } => self.send(*lease, *entry),
            Step::Deliver { message, again } => self.deliver(*message, *again),
            Step::Read { lease } => self.read(*lease),
            Step::Tell { back, on } => self.tell(*back, *on),
        }
        self.fences_never_go_down();
    }

    fn grant(&mut self, request: &[(usize, usize)]) {
        let mut entries: Vec<(&'static str, Mode)> = Vec::new();
        for (scope, mode) in request {
            if entries.iter().all(|(other, _)| !touch(SCOPES[*scope], other)) {
                entries.push((SCOPES[*scope], Mode::ALL[*mode]));
            }
        }
        let free = self.leases.iter().all(|held| !held.live || !clash(&held.entries, &entries));
        if free {
            self.counter += 1;
            let grant = self.cluster.verified(self.counter, &entries);
            let fence = self.counter;
            self.stream.push((self.leases.len(), None));
            let (end, end_was_delivered) = (None, false);
            self.leases.push(Lease {
                fence,
                entries,
                live: true,
                seen: false,
                end,
                end_was_delivered,
                grant,
            });
        }
    }

    fn end(&mut self, lease: usize, clean: bool) {
        let count = self.leases.len();
        if count > 0 && self.leases[lease % count].live {
            let lease = lease % count;
            self.leases[lease].live = false;
            let reason = if clean { EndReason::Released } else { EndReason::Expired };
            if !clean {
                self.counter += 1;
                self.leases[lease].end = Some(self.counter);
            }
            self.stream.push((lease, Some(reason)));
        }
    }

    fn tell(&mut self, back: usize, on: usize) {
        let from = self.delivered.saturating_sub(back);
        self.delivered = (self.delivered + on).min(self.stream.len());
        let mut events = Vec::new();
        for (lease, ended) in &self.stream[from..self.delivered] {
            let lease = &mut self.leases[*lease];
            lease.seen = true;
            lease.end_was_delivered |= ended.is_some() && lease.end.is_some();
            events.push(lease.event(*ended));
        }
        wait(async { self.guard.learn_in(self.store.begin().await, &events).await }).unwrap();
    }

    /// Sends a write. The holder does not know whether its lease is still live.
    fn send(&mut self, lease: usize, entry: usize) {
        if !self.leases.is_empty() {
            let lease = lease % self.leases.len();
            let entries = &self.leases[lease].entries;
            let (scope, _) = entries[entry % entries.len()];
            self.messages.push((lease, scope));
        }
    }

    fn deliver(&mut self, message: usize, again: bool) {
        if self.messages.is_empty() {
            return;
        }
        let at = message % self.messages.len();
        let (lease, scope) = self.messages[at];
        if !again {
            self.messages.swap_remove(at);
        }
        self.leases[lease].seen = true;
        let outcome = self.write(lease, scope);
        self.judge(lease, scope, outcome);
        self.decisions.push(outcome);
    }

    fn write(&mut self, lease: usize, scope: &str) -> Result<(), ErrorCode> {
        let grant = self.leases[lease].grant.clone();
        let resource = scope.replace("/**", "/deep/down");
        let attempt = attempt(&grant, &resource, 1);
        conformance::run_case(&self.guard, &mut self.store, &attempt, 1, Ok(WriteResponse::new(200)))
            .map(drop)
            .map_err(|error| error.into_problem().error)
    }

    fn judge(&self, lease: usize, scope: &str, outcome: Result<(), ErrorCode>) {
        let lease = &self.leases[lease];
        let overtaken = self
            .leases
            .iter()
            .any(|other| other.seen && other.fence > lease.fence && clash(&other.entries, &lease.entries));
        let over = lease.end_was_delivered;
        // A lease that precedes an exclusive lease also precedes its end.
        let before_an_end = self.leases.iter().any(|other| {
            other.end_was_delivered
                && other.end > Some(lease.fence)
                && clash(&other.exclusive(), &lease.entries)
        });
        let overtaken = overtaken || over || before_an_end;
        let reads_only = lease.entries.contains(&(scope_of(lease, scope), Mode::Shared));
        if reads_only {
            assert_eq!(outcome, Err(ErrorCode::ActionNotPermitted));
        } else if overtaken {
            assert!(!lease.live, "the model itself granted two that clash");
            assert_eq!(outcome, Err(ErrorCode::StaleFence), "{lease:?} after a newer one");
        } else {
            assert_eq!(outcome, Ok(()), "{lease:?}: nothing newer was seen, live: {}", lease.live);
        }
    }

    fn read(&mut self, lease: usize) {
        if !self.leases.is_empty() {
            let lease = lease % self.leases.len();
            self.leases[lease].seen = true;
            let grant = self.leases[lease].grant.clone();
            wait(async { self.guard.observe_in(self.store.begin().await, &grant).await }).unwrap();
        }
    }

    fn fences_never_go_down(&mut self) {
        let realm = Realm { cluster: self.cluster.id, tenant: "default".parse().unwrap() };
        for (scope, before) in SCOPES.iter().zip(&mut self.fences) {
            let now = fences_at(&mut self.store, &realm, scope);
            for mode in Mode::ALL {
                assert!(now.get(mode) >= before.get(mode), "{scope} {mode}");
            }
            *before = now;
        }
    }
}

fn scope_of(lease: &Lease, scope: &str) -> &'static str {
    let found = lease.entries.iter().find(|(own, _)| *own == scope);
    found.map_or("", |(own, _)| own)
}

fn replay<S: Bench>(history: &[Step]) -> Vec<Result<(), ErrorCode>> {
    let mut world = World::<S>::new();
    for step in history {
        world.replay(step);
    }
    world.decisions
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1500))]

    /// A write is rejected if and only if the store has seen its grant superseded, so a live holder is never
    /// rejected.
    #[test]
    fn write_is_rejected_if_and_only_if_its_grant_is_superseded(history in prop::collection::vec(step(), 1..60)) {
        replay::<MemoryStore<i64>>(&history);
    }
}

proptest! {
    // Each history has a database of its own.
    #![proptest_config(ProptestConfig::with_cases(10))]

    #[test]
    fn postgres_and_memory_make_the_same_decisions(history in prop::collection::vec(step(), 1..60)) {
        prop_assert_eq!(replay::<MemoryStore<i64>>(&history), replay::<Postgres>(&history));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn sqlite_sled_and_memory_make_the_same_decisions(history in prop::collection::vec(step(), 1..60)) {
        let expected = replay::<MemoryStore<i64>>(&history);
        prop_assert_eq!(&expected, &replay::<Connection>(&history));
        prop_assert_eq!(&expected, &replay::<crate::with_sled::Sled>(&history));
    }
}

#[test]
fn generated_histories_have_sufficient_coverage() {
    use proptest::{strategy::ValueTree, test_runner::TestRunner};
    let mut runner = TestRunner::deterministic();
    let (mut passed, mut overtaken) = (0, 0);
    for _ in 0..200 {
        let history = prop::collection::vec(step(), 30..60).new_tree(&mut runner).unwrap().current();
        for decision in replay::<MemoryStore<i64>>(&history) {
            passed += usize::from(decision.is_ok());
            overtaken += usize::from(decision == Err(ErrorCode::StaleFence));
        }
    }
    assert!(passed > 200 && overtaken > 200, "{passed} passed, {overtaken} overtaken");
}
