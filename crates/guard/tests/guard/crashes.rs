//! Crashes at any point of a guarded write, followed by a retry with the same key under the same or a newer
//! lease.
//!
//! Results are checked against a ledger encoded in the store's integer: the fence of the last write and one
//! digit per key that counts its effects.
use crate::{
    cluster::Cluster,
    conformance::{Bench, Postgres, WithinPostgres, key, wait},
};
use proptest::prelude::*;
use ringfence_guard::{
    Admitted, Attempt, Command, Done, Guard, GuardError, MemoryStore, Realm, RecordId, Transaction,
    WriteResponse,
    protocol::{ErrorCode, Mode, OperationState},
};
use rusqlite::Connection;
use std::{
    pin::pin,
    task::Poll::{Pending, Ready},
};

const KEYS: usize = 6;
/// More polls than any write takes.
pub(crate) const NEVER: usize = 1000;

/// A simulated process: its key, how far its lease lags the newest, and the number of polls before it
/// crashes.
#[derive(Debug, Clone)]
struct Process {
    key: usize,
    takes_a_lease: bool,
    behind: u64,
    polls: usize,
}

fn process() -> impl Strategy<Value = Process> {
    // A write to an in-process store completes in five polls.
    let polls = prop_oneof![3 => 1..5_usize, 2 => 5..14_usize, 1 => Just(NEVER)];
    (0..KEYS, any::<bool>(), 0..3_u64, polls).prop_map(|(key, takes_a_lease, behind, polls)| Process {
        key,
        takes_a_lease,
        behind,
        polls,
    })
}

/// The number in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Ledger(i64);

impl Ledger {
    const fn fence(self) -> u64 {
        (self.0 >> (4 * KEYS)).cast_unsigned()
    }

    const fn effects(self, key: usize) -> i64 {
        (self.0 >> (4 * key)) & 15
    }

    fn with(self, key: usize, fence: u64) -> Self {
        let effects = self.0 & ((1 << (4 * KEYS)) - 1);
        Self((fence.cast_signed() << (4 * KEYS)) + effects + (1 << (4 * key)))
    }
}

/// Returns the result of `work`, or `None` if it is dropped unfinished after `polls` polls.
pub(crate) async fn unless_it_dies<T>(polls: usize, work: impl Future<Output = T>) -> Option<T> {
    let (mut work, mut left) = (pin!(work), polls);
    std::future::poll_fn(|context| {
        if left == 0 {
            return Ready(None);
        }
        left -= 1;
        match work.as_mut().poll(context) {
            Ready(done) => Ready(Some(done)),
            Pending => Pending,
        }
    })
    .await
}

/// Performs a write that yields between steps, so that it can crash there even if the store never blocks.
async fn write<S: Bench>(
    guard: &Guard,
    store: &mut S,
    attempt: &Attempt,
    after: Ledger,
) -> Result<Done, GuardError<S::Error>> {
    let transaction = store.begin().await;
    tokio::task::yield_now().await;
    let mut write = match guard.admit(transaction, attempt).await? {
        Admitted::Done(done) => return Ok(done),
        Admitted::Write(write) => write,
    };
    tokio::task::yield_now().await;
    S::set(&mut write, after.0).await;
    tokio::task::yield_now().await;
    let done = write.finish(Ok(WriteResponse::new(201))).await;
    tokio::task::yield_now().await;
    done
}

struct World<S> {
    cluster: Cluster,
    guard: Guard,
    store: S,
    newest: u64,
    died: usize,
}

impl<S: Bench> World<S> {
    fn new() -> Self {
        let cluster = Cluster::new();
        let guard = cluster.guard().0;
        Self { cluster, guard, store: S::fresh(), newest: 1, died: 0 }
    }

    fn run(&mut self, process: &Process) {
        self.newest += u64::from(process.takes_a_lease);
        let fence = self.newest.saturating_sub(process.behind).max(1);
        let before = Ledger(self.store.value());
        let grant = self.cluster.verified(fence, &[("docs/a", Mode::Exclusive)]);
        let command = Command::new("docs/a", "add", &process.key).unwrap();
        let attempt = Attempt::new(grant, key(&format!("key-{}", process.key)), command);
        let work = write(&self.guard, &mut self.store, &attempt, before.with(process.key, fence));
        match wait(unless_it_dies(process.polls, work)) {
            None => self.died += 1,
            Some(Ok(_)) => assert_eq!(self.ledger().effects(process.key), 1, "told that it was done"),
            Some(Err(error)) => assert_eq!(error.into_problem().error, ErrorCode::StaleFence),
        }
        self.check(before, process.key);
    }

    fn ledger(&mut self) -> Ledger {
        Ledger(self.store.value())
    }

    /// Checks that effects and records match, that no other key changed, and that no lower fence wrote.
    fn check(&mut self, before: Ledger, key: usize) {
        let after = self.ledger();
        assert!(after.fence() >= before.fence(), "{} after {}", after.fence(), before.fence());
        let state = self.state_of(key);
        let is_recorded = state.is_some_and(|state| state == OperationState::Succeeded);
        assert_eq!(after.effects(key), i64::from(is_recorded), "key {key} is {state:?}");
        for other in (0..KEYS).filter(|other| *other != key) {
            assert_eq!(after.effects(other), before.effects(other));
        }
    }

    fn state_of(&mut self, key: usize) -> Option<OperationState> {
        let claims = self.cluster.claims(1, &[]);
        let realm = Realm { cluster: claims.iss, tenant: claims.tenant };
        let id = RecordId { realm, principal: claims.principal, key: format!("key-{key}").into() };
        wait(async { self.store.begin().await.record(&id).await.unwrap() }).map(|record| record.state)
    }
}

/// Runs the processes and returns the number that crashed.
fn run_processes<S: Bench>(processes: &[Process]) -> usize {
    let mut world = World::<S>::new();
    for process in processes {
        world.run(process);
    }
    // Finally, retry every key without crashing.
    for key in 0..KEYS {
        world.run(&Process { key, takes_a_lease: true, behind: 0, polls: NEVER });
        assert_eq!(world.ledger().effects(key), 1);
    }
    world.died
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(120))]

    #[test]
    fn crash_leaves_at_most_one_effect_in_embedded_stores(
        processes in prop::collection::vec(process(), 1..40)
    ) {
        run_processes::<MemoryStore<i64>>(&processes);
        run_processes::<Connection>(&processes);
        run_processes::<crate::with_sled::Sled>(&processes);
    }
}

proptest! {
    // Each case creates a database.
    #![proptest_config(ProptestConfig::with_cases(5))]

    #[test]
    fn crash_leaves_at_most_one_effect_in_postgres(
        processes in prop::collection::vec(process(), 10..40)
    ) {
        run_processes::<Postgres>(&processes);
        run_processes::<WithinPostgres>(&processes);
    }
}

#[test]
fn enough_of_them_die() {
    use proptest::{strategy::ValueTree, test_runner::TestRunner};
    let mut runner = TestRunner::deterministic();
    let processes = prop::collection::vec(process(), 60..61).new_tree(&mut runner).unwrap().current();
    for died in [run_processes::<MemoryStore<i64>>(&processes), run_processes::<Postgres>(&processes)] {
        assert!(died > 8, "only {died}");
    }
}
