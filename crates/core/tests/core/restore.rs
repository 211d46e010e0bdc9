//! Restore into a new incarnation: fences keep increasing and no lease survives.
use crate::world::{World, entry, key, lease_of, run_operation};
use proptest::prelude::*;
use ringfence_core::{
    Actor, Now, Refusal, RequestKind, Restore, RestoreError, State, Terms, limits, restore::FENCE_JUMP,
};
use ringfence_protocol::{
    Fence, LeaseId, Mode, RunId, Timestamp,
    api::{LeaseState, RunState},
    id::Incarnation,
    problem::EndReason,
};

const HOUR: u64 = 3_600_000;
const SECOND: u64 = 1 << 20;

fn at(second: u64) -> Timestamp {
    Timestamp::from_unix_ms(second * 1000)
}

/// Builds a restore at `now` of a backup taken at `taken`, both in Unix seconds.
fn restore(taken: u64, now: u64) -> Restore {
    Restore {
        incarnation: Incarnation::from_bits(77),
        wall: at(now),
        taken: at(taken),
        fence_above: 0,
        keep_tokens: false,
    }
}

/// Tokens, a run with two leases, one of them released.
fn world() -> (World, Actor, RunId) {
    let mut world = World::new();
    let planner = world.token("default", "orchestrator", "planner");
    let run = world.create_run(planner, HOUR);
    world.exclusive(run, "svc/held", 60_000).unwrap();
    let released = world.exclusive(run, "svc/released", 60_000).unwrap();
    world.release(Actor::Run(run), released.id).unwrap();
    (world, planner, run)
}

/// Returns a Unix time in seconds later than every event in `world`.
fn later(world: &World) -> u64 {
    world.wall_ms / 1000 + 10
}

fn restored(world: &World, restore: &Restore) -> State {
    let state = world.state.clone().restored(restore).unwrap();
    state.check_invariants().unwrap();
    state
}

#[test]
fn next_fence_exceeds_the_jump_the_clock_and_known_fences() {
    let (world, ..) = world();
    let (now, last) = (later(&world), world.state.stats().last_fence);
    let by_clock = restored(&world, &restore(now, now)).stats().last_fence;
    assert!(by_clock > now * SECOND && by_clock > last + FENCE_JUMP);
    let known = Restore { fence_above: now * SECOND * 2, ..restore(now, now) };
    assert!(restored(&world, &known).stats().last_fence > known.fence_above);
    // With a clock near zero, the jump determines the fence.
    let state = World::new().state;
    let jumped = state.clone().restored(&restore(1, 1)).unwrap().stats().last_fence;
    assert_eq!(jumped, state.stats().last_fence + FENCE_JUMP);
}

/// Simulates an incident: restore Monday's backup, then one from an hour ago, then Monday's again.
#[test]
fn restoring_an_older_backup_exceeds_fences_of_intervening_incarnations() {
    const NOW: u64 = 1_800_000_000;
    let (world, ..) = world();
    let monday = |at| restored(&world, &restore(NOW - 100_000, at));
    let first = monday(NOW);
    let from_it = first.clone().restored(&restore(NOW + 1200, NOW + 1800)).unwrap();
    let fences = [first, from_it, monday(NOW + 3600)].map(|state| state.stats().last_fence);
    assert!(fences.is_sorted() && fences[1] > fences[0] && fences[2] > fences[1], "{fences:?}");
}

#[test]
fn fence_above_an_observed_fence_does_not_overtake_the_next_restore() {
    const NOW: u64 = 1_800_000_000;
    let (world, ..) = world();
    let monday = |at, fence_above| {
        restored(&world, &Restore { fence_above, ..restore(NOW - 100_000, at) }).stats().last_fence
    };
    let seen = monday(NOW, 0) + 5000;
    let careful = monday(NOW + 600, seen);
    assert!(seen < careful && careful < monday(NOW + 1200, 0));
    // A fence ahead of the clock does overtake later restores, until a computable time.
    let ahead = monday(NOW, seen * 2);
    let until = ringfence_core::restore::clock_passes_fence_at(ahead).unix_ms() / 1000;
    assert!(monday(until - 2, 0) < ahead && ahead < monday(until, 0));
}

#[test]
fn two_restores_of_a_backup_differ_by_a_seconds_worth_of_fences() {
    let (world, ..) = world();
    let now = later(&world);
    let mut states = vec![world.state.clone()];
    // For a recently restored cluster, the jump determines the fence, not the clock.
    states.push(restored(&world, &restore(now, now)));
    for state in states {
        for fence_above in [0, now * SECOND * 3] {
            let first = |second| {
                let restore = Restore { fence_above, ..restore(now, second) };
                state.clone().restored(&restore).unwrap().stats().last_fence
            };
            assert!(first(now + 1) >= first(now) + SECOND);
            assert!(first(now + 100) >= first(now) + 100 * SECOND);
        }
    }
}

#[test]
fn restore_ends_all_runs_and_leases_with_fences_above_the_jump() {
    let (world, planner, run) = world();
    let now = later(&world);
    let kept = Restore { keep_tokens: true, ..restore(now, now) };
    let state = restored(&world, &kept);
    let reader = state.subject(&planner).unwrap();
    let moment = Now { log_ms: state.log_ms(), wall: at(now) };
    let filter = ringfence_core::LeaseFilter { scope: None, state: None, run: None };
    let leases: Vec<_> = state.read_leases(&reader, &filter, None, moment).unwrap().collect();
    let (held, released) = (&leases[0], &leases[1]);
    assert_eq!((held.state, held.reason), (LeaseState::Ended, Some(EndReason::Restored)));
    assert!(held.end_fence.unwrap().get() > now * SECOND);
    assert_eq!((released.reason, released.end_fence), (Some(EndReason::Released), None));
    let run = state.read_run(&reader, run, moment).unwrap();
    assert_eq!(run.state, RunState::Ended);
    assert!(run.reason.unwrap().to_string().contains("restored"));
    assert_eq!((state.stats().live_leases, state.stats().active_runs), (0, 0));
}

#[test]
fn restore_changes_the_incarnation_and_revokes_tokens_unless_kept() {
    let (world, planner, _) = world();
    let now = later(&world);
    let before = world.state.identity().unwrap().clone();
    let state = restored(&world, &restore(now, now));
    assert_eq!(state.subject(&planner).unwrap_err(), Refusal::CredentialRevoked);
    let after = state.identity().unwrap();
    assert_eq!((after.cluster, after.incarnation), (before.cluster, Incarnation::from_bits(77)));
    let kept = Restore { keep_tokens: true, ..restore(now, now) };
    assert!(restored(&world, &kept).subject(&planner).is_ok());
}

#[test]
fn request_from_before_the_restore_is_not_executed_twice() {
    let (mut world, planner, _) = world();
    let run = RunId::from_bits(4711);
    world.ask(planner, Some(key("once", 1)), run_operation(run, None, HOUR)).reply.unwrap();
    let now = later(&world);
    world.state = restored(&world, &Restore { keep_tokens: true, ..restore(now, now) });
    let again = world.ask(planner, Some(key("once", 1)), run_operation(RunId::from_bits(4712), None, HOUR));
    let again = again.reply.unwrap();
    assert!(again.replayed);
    let ringfence_core::Reply::Run(again) = again.reply else { panic!("a run") };
    assert_eq!((again.id, again.state), (run, RunState::Ended));
}

#[test]
fn restore_rejects_a_clock_behind_the_backup_and_fence_overflow() {
    let (world, ..) = world();
    let now = later(&world);
    let state = restored(&world, &restore_at(now + 1));
    let refused = state.clone().restored(&restore(now + 1, now)).unwrap_err();
    assert_eq!(refused, RestoreError::ClockBehind { now: at(now), taken: at(now + 1) });
    let text = refused.to_string();
    assert!(text.contains(&at(now).to_string()) && text.contains(&at(now + 1).to_string()), "{text}");
    let seen = state.stats().last_fence + 5;
    assert!(
        state.restored(&Restore { fence_above: seen, ..restore(now + 1, 1) }).unwrap().stats().last_fence
            > seen
    );
    let beyond = Restore { fence_above: Fence::MAX, ..restore(now, now) };
    assert!(matches!(world.state.clone().restored(&beyond), Err(RestoreError::NoFencesLeft { .. })));
    assert_eq!(State::new().restored(&restore(now, now)), Err(RestoreError::NothingThere));
}

#[test]
fn restored_cluster_serves_requests_and_frees_retired_node_ids() {
    let (mut world, ..) = world();
    world.apply(ringfence_core::Request::RetireNode(3)).reply.unwrap();
    let now = later(&world);
    world.state = restored(&world, &restore(now, now));
    assert!(!world.state.is_retired(3));
    let before = world.state.stats().last_fence;
    let planner = world.token("default", "orchestrator", "planner");
    let run = world.create_run(planner, HOUR);
    let lease = world.exclusive(run, "svc/held", 60_000).unwrap();
    assert_eq!(lease.fence.unwrap().get(), before + 1);
    world.tick(limits::RECORD_RETENTION_MS + HOUR);
    world.state.check_invariants().unwrap();
    assert_eq!(world.state.stats().tokens, 1, "the void ones are forgotten after a day");
}

#[test]
fn restore_removes_waiters_without_granting_them() {
    let (mut world, planner, _) = world();
    let waiter = world.create_run(planner, HOUR);
    let id = LeaseId::from_bits(99);
    let operation = RequestKind::Acquire {
        id,
        run: None,
        write_set: vec![entry("svc/held", Mode::Exclusive)],
        terms: Terms { wait_ms: 60_000, ..Terms::ttl(60_000) },
        attributes: Default::default(),
        break_glass: None,
    };
    let waiting = world.ask(Actor::Run(waiter), None, operation).reply.unwrap();
    assert_eq!(lease_of(waiting.reply).state, LeaseState::Waiting);
    let now = later(&world);
    world.state = restored(&world, &Restore { keep_tokens: true, ..restore(now, now) });
    let before = world.state.stats();
    world.tick(1000);
    assert_eq!((world.state.stats().live_leases, world.state.stats().last_fence), (0, before.last_fence));
    world.state.check_invariants().unwrap();
    let run = world.create_run(planner, HOUR);
    let next = world.exclusive(run, "svc/held", 60_000).unwrap();
    assert_eq!(next.state, LeaseState::Held, "nobody is in front");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn restore_increases_the_fence_or_fails_for_any_input(
        taken in 0_u64..1 << 34, elapsed in 0_u64..1 << 33, fence_above in 0_u64..=u64::MAX
    ) {
        let state = World::new().state;
        let last = state.stats().last_fence;
        let restore = Restore { fence_above, ..restore(taken, taken + elapsed) };
        if let Ok(restored) = state.restored(&restore) {
            let first = restored.stats().last_fence;
            prop_assert!(first > last + (elapsed << 20) && first >= fence_above);
            prop_assert!(first >= (taken + elapsed) << 20);
            prop_assert!(first <= Fence::MAX - limits::RESERVED_FENCES);
        }
    }
}

/// Builds a restore whose incarnation ID carries its time, as a real one does.
fn restore_at(now: u64) -> Restore {
    Restore { incarnation: Incarnation::from_bits(u128::from(now * 1000) << 80), ..restore(now, now) }
}

#[test]
fn wrong_dates_neither_prevent_a_restore_nor_overtake_the_next() {
    const NOW: u64 = 1_800_000_000;
    const AHEAD: u64 = NOW + 30 * 86_400;
    let (mut world, planner, _) = world();
    world.state = restored(&world, &Restore { keep_tokens: true, ..restore_at(NOW) });
    let older = world.state.clone();
    world.wall_ms = AHEAD * 1000;
    let run = world.create_run(planner, HOUR);
    world.exclusive(run, "svc/ahead", 60_000).unwrap();
    let fences = [
        world.state.clone(),
        restored(&world, &restore(NOW + 50, NOW + 100)),
        restored(&world, &restore(AHEAD, NOW + 200)),
        restored(&world, &restore(AHEAD, NOW + 300)),
        restored(&world, &restore(NOW - 30 * 86_400, NOW + 350)),
        older.restored(&restore(NOW + 10, NOW + 400)).unwrap(),
    ]
    .map(|state| state.stats().last_fence);
    assert!(fences.is_sorted_by(|earlier, later| earlier + SECOND < *later), "{fences:?}");
}
