//! Fuzzing of serialized commands and states, as received from peers or read from disk.
#![expect(clippy::unwrap_used, reason = "what a test builds on ends it where it fails")]
use ringfence_testkit::mutation;
use ringfence_testkit::world;

use mutation::{mutated, try_for_a_while};
use proptest::prelude::*;
use ringfence_core::{Actor, ClientRequest, Command, Request, RequestKind, State, Terms};
use ringfence_protocol::{LeaseId, Mode, RunId, Timestamp};
use std::collections::BTreeMap;
use world::{World, acquire_operation, entry, key, run_operation};

/// Returns a state with held, waiting and ended leases, and commands that apply to it.
fn inhabited() -> (World, Vec<Command>) {
    let mut world = World::new();
    let by = world.token("default", "orchestrator", "planner");
    let runs = [(); 3].map(|()| world.create_run(by, 3_600_000));
    let held =
        world.acquire(runs[0], &[entry("svc/a", Mode::Exclusive), entry("svc/b/**", Mode::Shared)], 60_000);
    let over = world.exclusive(runs[1], "svc/c", 60_000).unwrap();
    world.release(Actor::Run(runs[1]), over.id).unwrap();
    let lease = held.unwrap().id;
    let mut wait =
        acquire_operation(LeaseId::from_bits(900), None, &[entry("svc/a", Mode::Exclusive)], 60_000);
    if let RequestKind::Acquire { terms, .. } = &mut wait {
        *terms = Terms { wait_ms: 30_000, stall_ms: Some(5000), lock_delay_ms: 100, ..*terms };
    }
    let requests = [
        (Actor::Run(runs[1]), wait),
        (
            Actor::Run(runs[2]),
            acquire_operation(LeaseId::from_bits(901), None, &[entry("svc/d", Mode::Optimistic)], 5000),
        ),
        (Actor::Run(runs[0]), RequestKind::Renew { lease, progress: Some(3) }),
        (Actor::Run(runs[0]), RequestKind::RenewMany { leases: vec![(lease, None), (over.id, Some(1))] }),
        (
            Actor::Run(runs[0]),
            RequestKind::Heartbeat { run: runs[0], progress: BTreeMap::from([(lease, 4)]) },
        ),
        (Actor::Run(runs[0]), RequestKind::Release { lease }),
        (by, run_operation(RunId::from_bits(902), Some(&["svc/**"]), 60_000)),
        (by, RequestKind::EndRun { run: runs[0], revoke: false, reason: "done".parse().unwrap() }),
    ];
    let command = |(actor, operation)| {
        let client =
            ClientRequest { actor, key: Some(key("k", 1)), operation, request_id: None, lookup: None };
        Command { log_ms: 100, wall: Timestamp::from_unix_ms(1), request: Request::Client(client) }
    };
    let mut commands: Vec<Command> = requests.into_iter().map(command).collect();
    let wall = Timestamp::from_unix_ms(1);
    commands.push(Command { log_ms: 70_000, wall, request: Request::Attend(vec![lease]) });
    commands.push(Command { log_ms: 70_000, wall, request: Request::Absent(vec![lease]) });
    (world, commands)
}

#[test]
fn any_decodable_command_preserves_invariants() {
    let (world, commands) = inhabited();
    let valid = commands.iter().map(Command::to_bytes).collect();
    try_for_a_while(&mutated(valid), |bytes| {
        let Ok(command) = Command::from_bytes(&bytes) else { return Ok(false) };
        prop_assert_eq!(Command::from_bytes(&command.to_bytes()), Ok(command.clone()));
        let mut state = world.state.clone();
        // The command may be accepted or rejected.
        drop(state.apply(command));
        prop_assert_eq!(state.check_invariants(), Ok(()));
        Ok(true)
    });
}

#[test]
fn any_decodable_state_round_trips() {
    let (mut world, commands) = inhabited();
    let mut valid = vec![world.state.to_bytes()];
    for command in commands {
        drop(world.state.apply(command));
        valid.push(world.state.to_bytes());
    }
    try_for_a_while(&mutated(valid), |bytes| {
        let Ok(state) = State::from_bytes(&bytes) else { return Ok(false) };
        prop_assert_eq!(State::from_bytes(&state.to_bytes()), Ok(state));
        Ok(true)
    });
}
