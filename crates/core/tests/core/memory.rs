//! Memory used by live leases and tracked reads on each node, measured at the allocator.
use crate::world::{World, acquire_operation, entry, key};
use ringfence_core::{Actor, limits};
use ringfence_protocol::{LeaseId, Mode, gateway::ObjectState};
use ringfence_testkit::gateway;

const LEASES: u64 = 10_000;

/// Returns bytes per lease, with 100 leases per run and keys as long as the client's.
fn bytes_of_a_lease(with_keys: bool) -> u64 {
    let mut world = World::new();
    let planner = world.token("default", "orchestrator", "planner");
    let runs: Vec<_> = (0..LEASES / 100).map(|_| world.create_run(planner, 3_600_000)).collect();
    let taken = allocation_counter::measure(|| {
        for (name, run) in (0..LEASES).zip(runs.iter().cycle()) {
            let id = LeaseId::from_bits(world.id());
            let request =
                acquire_operation(id, None, &[entry(&format!("scale/{name}"), Mode::Exclusive)], 60_000);
            let key = with_keys.then(|| key(&format!("0197c9f2-7c1e-7f3a-9b1d-{name:012}"), 1));
            world.ask(Actor::Run(*run), key, request).reply.unwrap();
        }
    });
    taken.bytes_current.unsigned_abs() / LEASES
}

#[test]
fn live_lease_with_its_key_uses_less_than_512_bytes() {
    let (without, with) = (bytes_of_a_lease(false), bytes_of_a_lease(true));
    println!("a live lease takes {without} bytes, {with} with an `Idempotency-Key`");
    assert!(without < 400, "{without}");
    assert!(with < 512, "{with}");
}

#[test]
fn tracked_reads_stay_within_their_budget_at_ten_times_their_limit() {
    let ((mut world, [run, _]), budget) = (gateway::world(), limits::MAX_BASIS_BYTES_PER_RUN as u64);
    let taken = allocation_counter::measure(|| {
        for number in 0..10 * budget / 400 {
            gateway::observe(
                &mut world,
                run,
                &format!("files/reports/{number:08}"),
                ObjectState::Version(number),
            );
        }
    });
    println!("the reads of one run take at most {} bytes", taken.bytes_max);
    assert!((budget / 4..budget).contains(&taken.bytes_max), "{}", taken.bytes_max);
}

#[test]
fn a_snapshot_allocates_little_more_than_its_size() {
    let mut world = World::new();
    let planner = world.token("default", "orchestrator", "planner");
    for _ in 0..1000 {
        world.create_run(planner, 3_600_000);
    }

    let mut size = 0;
    let taken = allocation_counter::measure(|| size = world.state.to_bytes().len() as u64);
    assert!(taken.bytes_total < size * 3 / 2, "{} bytes for {size}", taken.bytes_total);
}
