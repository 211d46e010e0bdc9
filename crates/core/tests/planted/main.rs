//! Each injected bug violates its corresponding guarantee, and all guarantees hold without one.
//!
//! This is a single test because bug injection is process-wide.
#![expect(clippy::unwrap_used, reason = "what a test builds on ends it where it fails")]
use ringfence_testkit::world;

use ringfence_core::{Actor, RequestKind, State, Terms};
use ringfence_protocol::{
    LeaseId, Mode, RunId,
    planted::{Bug, plant},
};
use world::{World, acquire_operation, entry, key, lease_of};

fn world() -> (World, [RunId; 4]) {
    let mut world = World::new();
    let by = world.token("default", "orchestrator", "planner");
    let runs = [(); 4].map(|()| world.create_run(by, 3_600_000));
    (world, runs)
}

fn fence_after_a_release(read_back: bool) -> (u64, u64) {
    let (mut world, [run, ..]) = world();
    let first = world.exclusive(run, "svc/a", 60_000).unwrap();
    world.release(Actor::Run(run), first.id).unwrap();
    if read_back {
        world.state = State::from_bytes(&world.state.to_bytes()).unwrap();
    }
    let second = world.exclusive(run, "svc/a", 60_000).unwrap();
    (first.fence.unwrap().get(), second.fence.unwrap().get())
}

/// Returns whether a retry under a new leader returns the original lease.
fn replays_after_a_change_of_leader() -> bool {
    let (mut world, [run, ..]) = world();
    let ask = |world: &mut World| {
        let request = acquire_operation(
            LeaseId::from_bits(world.id()),
            None,
            &[entry("svc/a", Mode::Exclusive)],
            60_000,
        );
        world.ask(Actor::Run(run), Some(key("k", 1)), request).reply
    };
    ask(&mut world).unwrap();
    world.state.begin_term(2);
    ask(&mut world).is_ok_and(|done| done.replayed)
}

/// Returns whether two waiters are granted in arrival order.
fn serves_in_order() -> bool {
    let (mut world, [holder, first, second, _]) = world();
    let held = world.exclusive(holder, "svc/a", 60_000).unwrap();
    let mut wait = |run| {
        let id = LeaseId::from_bits(world.id());
        let mut request = acquire_operation(id, None, &[entry("svc/a", Mode::Exclusive)], 60_000);
        if let RequestKind::Acquire { terms, .. } = &mut request {
            *terms = Terms { wait_ms: 30_000, ..*terms };
        }
        lease_of(world.ask(Actor::Run(run), None, request).reply.unwrap().reply).id
    };
    let (first_lease, _) = (wait(first), wait(second));
    world.release(Actor::Run(holder), held.id).unwrap();
    world.renew(Actor::Run(first), first_lease).is_ok()
}

#[test]
fn each_injected_bug_violates_only_its_own_guarantee() {
    let holds = || {
        let grows = |read_back| {
            let (first, second) = fence_after_a_release(read_back);
            second > first
        };
        [grows(false), grows(true), replays_after_a_change_of_leader(), serves_in_order()]
    };
    assert_eq!(holds(), [true; 4], "nothing is planted");
    let broken = [
        (Bug::SnapshotForgetsCounter, [true, false, true, true]),
        (Bug::ForgottenRequestRecords, [true, true, false, true]),
        (Bug::QueueOvertaking, [true, true, true, false]),
        (Bug::FenceFromRows, [false, false, true, true]),
        (Bug::AckBeforeFsync, [true; 4]),
    ];
    for (bug, expected) in broken {
        plant(bug);
        assert_eq!(holds(), expected, "{}", bug.name());
    }
}
