//! Mass expiry: thousands of leases that end at the same time.
use crate::world::{World, acquire_operation, entry};
use ringfence_core::{Actor, Event, limits};
use ringfence_protocol::{LeaseId, Mode, RunId};

const CROWD: usize = limits::MAX_EXPIRATIONS_PER_ENTRY * 2 + 7;
const TTL_MS: u64 = 10_000;

/// Creates runs that hold `CROWD` leases in total.
fn crowd(world: &mut World) -> RunId {
    let planner = world.token("default", "orchestrator", "planner");
    let run = world.create_run(planner, 3_600_000);
    for one in 0..CROWD {
        let id = LeaseId::from_bits(world.id());
        let scope = entry(&format!("svc/{one}"), Mode::Exclusive);
        world.ask(Actor::Run(run), None, acquire_operation(id, None, &[scope], TTL_MS)).reply.unwrap();
    }
    run
}

fn ends(events: &[Event]) -> usize {
    events.iter().filter(|event| matches!(event, Event::Ended { .. })).count()
}

#[test]
fn mass_expiry_is_spread_over_log_entries() {
    let mut world = World::new();
    crowd(&mut world);
    assert_eq!(ends(&world.tick(TTL_MS - 1).events), 0);
    let ended = [1, 0, 0].map(|ms| {
        let events = world.tick(ms).events;
        assert!(world.state.next_deadline_ms().is_some());
        ends(&events)
    });
    assert_eq!(ended, [limits::MAX_EXPIRATIONS_PER_ENTRY, limits::MAX_EXPIRATIONS_PER_ENTRY, 7]);
    assert_eq!(world.state.stats().live_leases, 0);
    world.state.check_invariants().unwrap();
    assert!(world.state.next_deadline_ms().is_some_and(|at| at > world.log_ms), "nothing is due any more");
}

#[test]
fn deferred_expiries_are_due_immediately() {
    let mut world = World::new();
    crowd(&mut world);
    world.tick(TTL_MS);
    assert!(world.state.next_deadline_ms().is_some_and(|at| at <= world.log_ms));
}

#[test]
fn mass_eviction_is_spread_over_log_entries() {
    let mut world = World::new();
    crowd(&mut world);
    for ms in [TTL_MS, 0, 0] {
        world.tick(ms);
    }
    let left = [limits::LEASE_RETENTION_MS, 0, 0].map(|ms| {
        world.tick(ms);
        world.state.stats().ended_leases
    });
    assert_eq!(left, [CROWD - limits::MAX_EXPIRATIONS_PER_ENTRY, 7, 0]);
    world.state.check_invariants().unwrap();
}
