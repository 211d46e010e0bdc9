//! Crashes at any point of an external effect, checked against the ledger of a provider that does not
//! deduplicate.
use crate::{
    conformance::{Bench, Postgres, Stage, key, wait},
    crashes::{NEVER, unless_it_dies},
};
use proptest::prelude::*;
use ringfence_guard::{
    Attempt, Claimed, Command, Done, EffectOutcome, ExternalEffect, Guard, GuardError, MemoryStore,
    WriteResponse,
    protocol::{ErrorCode, Mode},
};
use rusqlite::Connection;
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
};
use tokio::task::yield_now;

const KEYS: usize = 4;
const DEADLINE_MS: u64 = 60_000;

/// A simulated process: its payment, whether it can look up earlier attempts, and the number of polls before
/// it crashes.
#[derive(Debug, Clone)]
struct Process {
    key: usize,
    can_look_up: bool,
    polls: usize,
}

fn process() -> impl Strategy<Value = Process> {
    let polls = prop_oneof![4 => 1..7_usize, 2 => 7..20_usize, 1 => Just(NEVER)];
    (0..KEYS, any::<bool>(), polls).prop_map(|(key, can_look_up, polls)| Process { key, can_look_up, polls })
}

/// A payment provider that counts charges per key.
#[derive(Default)]
struct Provider(RefCell<BTreeMap<String, u32>>);

impl Provider {
    fn charge(&self, key: String) {
        *self.0.borrow_mut().entry(key).or_default() += 1;
    }

    fn most(&self) -> u32 {
        self.0.borrow().values().copied().max().unwrap_or(0)
    }
}

async fn pay<S: Bench>(
    (guard, store): (&Guard, &mut S),
    provider: &Provider,
    attempt: &Attempt,
    outside: ExternalEffect,
) -> Result<Done, GuardError<S::Error>> {
    let claimed = guard.claim(store.begin().await, attempt, outside).await?;
    yield_now().await;
    let (claim, was_charged) = match claimed {
        Claimed::Done(done) => return Ok(done),
        Claimed::Begun(claim) => (claim, false),
        Claimed::InDoubt(claim) => {
            let was_charged = provider.0.borrow().contains_key(&claim.stable_key());
            (claim, was_charged)
        }
    };
    if !was_charged {
        provider.charge(claim.stable_key());
        // The response is in flight here.
        yield_now().await;
    }
    guard.settle(store.begin().await, claim, EffectOutcome::Done(WriteResponse::new(201))).await
}

/// Runs the processes and returns the number that crashed.
fn run_processes<S: Bench>(processes: &[Process]) -> usize {
    let (mut stage, provider) = (Stage::<S>::new(), Provider::default());
    let mut claims = stage.cluster.claims(5, &[("payment/**", Mode::Exclusive)]);
    claims.exp += 1_000_000;
    let grant = stage.guard.authenticate_cached(&stage.cluster.sign(&claims)).unwrap();
    let mut died = 0;
    // Finally, retry every key with lookup enabled and without crashing.
    let last = (0..KEYS).map(|key| Process { key, can_look_up: true, polls: NEVER });
    for Process { key: number, can_look_up, polls } in processes.iter().cloned().chain(last) {
        let command = Command::new(&format!("payment/{number}"), "capture", &number).unwrap();
        let attempt = Attempt::new(grant.clone(), key(&format!("key-{number}")), command);
        let blind = ExternalEffect::within_ms(DEADLINE_MS);
        let outside = if can_look_up { blind.with_lookup() } else { blind };
        let work = pay((&stage.guard, &mut stage.store), &provider, &attempt, outside);
        match wait(unless_it_dies(polls, work)) {
            None => died += 1,
            Some(Ok(done)) => assert_eq!(done.response.status, 201),
            Some(Err(error)) => {
                assert_eq!(error.into_problem().error, ErrorCode::OutcomeUnknown);
                assert!(!can_look_up, "whoever can look it up knows what to do");
            }
        }
        assert!(provider.most() <= 1, "money was taken twice");
        stage.clock.advance_ms(2 * DEADLINE_MS);
    }
    assert_eq!(provider.0.borrow().len(), KEYS, "each was paid");
    died
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn payment_is_charged_once_despite_crashes_in_embedded_stores(
        processes in prop::collection::vec(process(), 1..40)
    ) {
        run_processes::<MemoryStore<i64>>(&processes);
        run_processes::<Connection>(&processes);
    }
}

#[test]
fn payment_is_charged_once_despite_crashes_in_postgres() {
    let died = Cell::new(0);
    // Each case creates a database.
    proptest!(ProptestConfig::with_cases(5), |(processes in prop::collection::vec(process(), 30..40))| {
        died.set(died.get() + run_processes::<Postgres>(&processes));
    });
    // A single case can have few crashes, because the replay of a finished payment takes few polls.
    assert!(died.get() > 15, "only {} died", died.get());
}
