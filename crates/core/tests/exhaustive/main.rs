//! A search of every interleaving of two runs' writes in transparent mode, on the real `State::apply`.
#![expect(clippy::unwrap_used, reason = "what a test builds on ends it where it fails")]
mod model;
mod upstream;

use model::{Action, Event, Model, Scenario};
use ringfence_protocol::{
    gateway::WriteEffect::{Create, Modify, Replace},
    planted::{WriteBug, plant_write_bug},
};
use std::{
    collections::{BTreeSet, VecDeque},
    sync::{Mutex, PoisonError},
};
use upstream::Violation;

/// An injected bug applies to the whole process.
static INJECTION: Mutex<()> = Mutex::new(());

const BLIND: Scenario = Scenario {
    effect: Modify,
    reads: false,
    has_keys: false,
    needs_approval: false,
    has_holder: false,
    outside_writes: None,
    timeout_ms: 4000,
    requests: 2,
    faults: 1,
    ticks: 1,
};
const READ_FIRST: Scenario = Scenario { reads: true, ..BLIND };
const REPEATABLE: Scenario = Scenario { effect: Replace, ..BLIND };
const CREATE: Scenario = Scenario { effect: Create, ..BLIND };
const HOLDER: Scenario = Scenario { has_holder: true, timeout_ms: 14_000, ticks: 2, ..BLIND };
const APPROVED: Scenario = Scenario { needs_approval: true, ..READ_FIRST };
const KEYED: Scenario = Scenario { has_keys: true, reads: true, ..REPEATABLE };
const OUTSIDE: Scenario = Scenario { outside_writes: Some(1), reads: true, ..REPEATABLE };

/// Visits every state, shortest paths first. Returns what happened anywhere, or a violation and the path to it.
#[expect(clippy::print_stdout, reason = "the size of the search is part of its result")]
fn search(scenario: Scenario) -> Result<BTreeSet<Event>, (Violation, Vec<Action>)> {
    let (mut seen, mut events) = (BTreeSet::new(), BTreeSet::new());
    let mut open = VecDeque::from([(Model::new(scenario), Vec::new())]);
    while let Some((model, path)) = open.pop_front() {
        for action in model.actions() {
            let (mut next, path) = (model.clone(), || [&path[..], &[action]].concat());
            events.extend(next.perform(action).map_err(|violation| (violation, path()))?);
            if seen.insert(next.fingerprint()) {
                assert_eq!(next.world.state.check_invariants(), Ok(()), "{scenario:?} {:?}", path());
                open.push_back((next, path()));
            }
        }
    }
    println!("{} states: {scenario:?}", seen.len());
    Ok(events)
}

/// Requires the `expected` events, because a search in which nothing was ever rejected or replayed would prove little.
fn check(scenarios: &[Scenario], expected: &[Event]) {
    let _alone = INJECTION.lock().unwrap_or_else(PoisonError::into_inner);
    plant_write_bug(None);
    let found: BTreeSet<_> = scenarios
        .iter()
        .flat_map(|scenario| search(*scenario).unwrap_or_else(|it| panic!("{scenario:?} {it:?}")))
        .collect();
    assert!(expected.iter().all(|event| found.contains(event)), "{found:?}");
}

#[test]
fn no_interleaving_with_one_fault_breaks_a_guarantee() {
    check(&[APPROVED], &[Event::Approved, Event::BothLanded, Event::Queued, Event::Replayed, Event::Stale]);
}

#[test]
fn no_write_starts_before_an_earlier_one_has_settled() {
    // A write needs two ticks to settle after a crash.
    check(&[Scenario { ticks: 2, ..READ_FIRST }], &[Event::StartedAfterSettling]);
}

#[test]
fn a_holder_does_not_write_after_its_lease() {
    check(&[HOLDER], &[Event::LeaseLost]);
}

#[test]
fn a_write_with_a_key_has_one_effect() {
    check(&[KEYED], &[Event::Followed, Event::Replayed]);
}

#[test]
fn a_resent_write_keeps_its_order() {
    check(&[REPEATABLE], &[Event::Resent]);
}

#[test]
fn a_creation_has_one_effect() {
    check(&[CREATE], &[Event::Replayed]);
}

#[test]
fn an_outside_change_is_not_overwritten() {
    check(&[Scenario { ticks: 0, ..OUTSIDE }], &[Event::PinFailed]);
}

#[test]
fn no_interleaving_within_the_large_bound_breaks_a_guarantee() {
    let bounds = |it: Scenario| {
        [Scenario { requests: 3, ticks: it.ticks + 1, ..it }, Scenario { faults: 2, ticks: 1, ..it }]
    };
    let large = [READ_FIRST, REPEATABLE, CREATE, HOLDER, APPROVED, KEYED].map(bounds);
    let outside = [OUTSIDE, Scenario { needs_approval: true, ..OUTSIDE }];
    check(&[&outside, large.as_flattened()].concat(), &Event::ALL);
}

#[test]
fn each_injected_bug_is_found() {
    let _alone = INJECTION.lock().unwrap_or_else(PoisonError::into_inner);
    for (bug, scenario, expected) in [
        (WriteBug::DeliveredOnReport, CREATE, Violation::SecondEffect),
        (WriteBug::ResendAfterLaterWrite, REPEATABLE, Violation::SecondEffect),
        (WriteBug::NoHoldAfterResend, REPEATABLE, Violation::OutOfOrder),
        (WriteBug::SettleWhileSending, HOLDER, Violation::OutOfOrder),
        (WriteBug::StaleCheckOnArrivalOnly, READ_FIRST, Violation::StaleOverwrite),
        (WriteBug::SettlingIsNoChange, READ_FIRST, Violation::StaleOverwrite),
        (WriteBug::IgnoreOutsideChange, OUTSIDE, Violation::StaleOverwrite),
        (WriteBug::LeaseAfterLoss, HOLDER, Violation::WriteAfterLostLease),
    ] {
        plant_write_bug(Some(bug));
        assert_eq!(search(scenario).map_err(|(violation, _)| violation), Err(expected), "{bug:?}");
    }
}
