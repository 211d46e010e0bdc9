//! State that ends by itself: settled writes of unknown outcome, undelivered responses, and the runs of dead processes.
use ringfence_core::{GatewayRequest, OperationReply, Reply, Request, RequestKind, State, level, limits};
use ringfence_protocol::{
    OperationState, RunId,
    api::JoinRun,
    gateway::{AttemptOutcome, WriteEffect},
};
use ringfence_testkit::{
    gateway::{ClientWrite, GATEWAY, world_at},
    world::World,
};

const DAY_MS: u64 = limits::RECORD_RETENTION_MS;

fn long_run(level: u32) -> (World, RunId) {
    let (mut world, _) = world_at(level);
    let planner = world.token("t", "orchestrator", "fleet");
    let run = world.create_run(planner, 30 * DAY_MS);
    (world, run)
}

fn create(run: RunId, request: u64, content: u64) -> ClientWrite {
    ClientWrite::new(run, request, "api/tickets", content).with_effect(WriteEffect::Create)
}

/// Returns whether the write was sent. Its client never gets the response.
fn send(world: &mut World, mut write: ClientWrite, outcome: AttemptOutcome) -> bool {
    write.step(world).unwrap().fence.is_some() && write.report(world, outcome).is_some()
}

fn in_memory(world: &World) -> u64 {
    world.state.table_usage().into_iter().find(|(name, ..)| *name == "operations").unwrap().1
}

#[test]
fn a_week_of_errors_fills_no_table() {
    let (mut world, run) = long_run(level::CAUSES);
    // These are the 1% of a million writes, and more than a run can have undelivered.
    let errors = limits::MAX_UNDELIVERED_PER_RUN as u64 + 100;
    for request in 1..=errors {
        world.log_ms += 7 * DAY_MS / errors;
        let outcome = if request % 4 == 0 { AttemptOutcome::Unknown } else { AttemptOutcome::Succeeded };
        assert!(send(&mut world, create(run, request, request), outcome));
    }
    world.tick(1);
    assert_eq!(in_memory(&world), (limits::MAX_SETTLED_PER_TENANT + limits::MAX_RECENT_OPERATIONS) as u64);
    assert_eq!(world.state.check_invariants(), Ok(()));
    assert_eq!(State::from_bytes(&world.state.to_bytes()).unwrap(), world.state);
}

#[test]
fn a_write_that_settled_before_the_upgrade_is_archived_and_its_key_never_runs_again() {
    let (mut world, run) = long_run(level::FIDELITY);
    let keyed = |request| {
        let mut write = create(run, request, 1);
        (write.write.has_key, write.write.claim.key) = (true, "order-42".into());
        write
    };
    assert!(send(&mut world, keyed(1), AttemptOutcome::Unknown));
    world.tick(8 * DAY_MS);
    world.apply(Request::RaiseLevel(level::CAUSES)).reply.unwrap();
    assert!(world.tick(7 * DAY_MS - 1).archived.is_empty());
    assert_eq!((world.tick(1).archived.len(), in_memory(&world)), (1, 0));
    let retry =
        world.ask(GATEWAY, None, RequestKind::Gateway(Box::new(keyed(2).next_step()))).reply.unwrap().reply;
    let Reply::Operation(reply) = retry else { panic!("{retry:?}") };
    assert!(matches!(*reply, OperationReply::Archived(found) if found.state == OperationState::Unknown));
    assert_eq!(world.state.check_invariants(), Ok(()));
}

#[test]
fn a_settled_create_holds_back_identical_requests_for_one_day() {
    let (mut world, run) = long_run(level::CAUSES);
    let sent = [(1, 0), (2, DAY_MS - 1), (3, 1)].map(|(request, pause_ms)| {
        world.log_ms += pause_ms;
        send(&mut world, create(run, request, 1), AttemptOutcome::Unknown)
    });
    assert_eq!(sent, [true, false, true]);
}

#[test]
fn the_run_of_a_process_ends_once_that_has_been_silent() {
    let (mut world, _) = world_at(level::CAUSES);
    let [host, other] = ["host", "other"].map(|name| world.token("t", "orchestrator", name));
    let run = world.create_run(host, 30 * DAY_MS);
    let idle_ms = limits::OWN_RUN_IDLE_MS;
    let kept = [(host, 0), (other, 0), (host, idle_ms - 1), (host, idle_ms - 1), (host, idle_ms)].map(
        |(actor, pause_ms)| {
            world.log_ms += pause_ms;
            let keep = GatewayRequest::Join(
                RunId::from_bits(world.id()),
                JoinRun {
                    name: "task".parse().unwrap(),
                    allow: None,
                    own: Some(run),
                    command: None,
                    agent: None,
                    has_ended: false,
                },
            );
            world.ask(actor, None, RequestKind::Gateway(Box::new(keep))).reply.is_ok()
        },
    );
    assert_eq!(kept, [true, false, true, true, false]);
    assert_eq!((world.state.stats().active_runs, world.state.check_invariants()), (0, Ok(())));
}
