//! A clone of the state is isolated from the original. Snapshots depend on this.
use crate::world::World;
use ringfence_core::{Actor, RequestKind};
use ringfence_protocol::{LeaseId, RunId};

const HOUR: u64 = 3_600_000;

/// Twenty runs with a hundred leases each: enough for trees of several levels.
fn many_leases() -> (World, Actor, Vec<(RunId, Vec<LeaseId>)>) {
    let mut world = World::new();
    let planner = world.token("default", "orchestrator", "planner");
    let runs = (0..20).map(|of| {
        let run = world.create_run(planner, HOUR);
        let mut lease = |at| world.exclusive(run, &format!("orders/{at}/of-{of}"), 60_000).unwrap().id;
        (run, (0..100).map(&mut lease).collect())
    });
    let runs = runs.collect();
    (world, planner, runs)
}

/// Applies a mix of renewals, releases, a run end, a new run with a lease, and expiries.
fn go_on(world: &mut World, planner: Actor, runs: &[(RunId, Vec<LeaseId>)]) {
    for (run, leases) in runs {
        world.log_ms += 10;
        world.renew(Actor::Run(*run), leases[3]).unwrap();
        world.release(Actor::Run(*run), leases[7]).unwrap();
    }
    let end = RequestKind::EndRun { run: runs[5].0, revoke: false, reason: "done".parse().unwrap() };
    world.ask(planner, None, end).reply.unwrap();
    let run = world.create_run(planner, HOUR);
    world.exclusive(run, "orders/new/one", 600_000).unwrap();
    world.tick(60_001);
    assert!(world.state.stats().live_leases < 30, "most leases have expired");
    world.state.check_invariants().unwrap();
}

#[test]
fn clone_and_original_are_isolated() {
    let (mut world, planner, runs) = many_leases();
    let before = world.state.to_bytes();
    let mut clone = world.clone();
    go_on(&mut world, planner, &runs);
    assert_eq!(clone.state.to_bytes(), before);
    clone.state.check_invariants().unwrap();

    let after = world.state.to_bytes();
    assert_ne!(after, before);
    go_on(&mut clone, planner, &runs);
    assert_eq!(clone.state, world.state, "the same commands give the same state");
    assert_eq!(world.state.to_bytes(), after);
}
