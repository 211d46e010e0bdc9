//! The check for lost updates at its budgets, and across feature levels and snapshots. Scenarios test its other rules.
use crate::transparent::{request, write};
use ringfence_core::{Actor, GatewayRequest, Reply, Request, RequestKind, State, level, limits};
use ringfence_protocol::{
    ErrorCode, RunId, TokenId,
    api::{JoinRun, TokenRole},
    gateway::{AttemptOutcome, CheckRules, CheckStatus, Extent, GatewayReport, ObjectState, WriteEffect},
};
use ringfence_testkit::{
    gateway::{ClientWrite, GATEWAY, observe, read, world, world_at},
    world::World,
};

/// Takes a write to its start, with an object that has this validator at the upstream.
fn start(world: &mut World, write: &mut ClientWrite, validator: Option<u64>) -> Result<(), ErrorCode> {
    while let Some(CheckStatus::Inspect(wanted)) = write.step(world).map_err(|problem| problem.error)?.check {
        write.found(wanted.version, validator);
    }
    Ok(())
}

fn put(world: &mut World, run: RunId, resource: &str, validator: Option<u64>) -> Result<(), ErrorCode> {
    let mut write = request(world, run, resource).inspected();
    start(world, &mut write, validator)?;
    write.report(world, AttemptOutcome::Succeeded).unwrap();
    Ok(())
}

/// Changes more objects than a tenant's log can hold. Each has 13 parents of its own.
fn flood(world: &mut World, gateway: Actor, run: RunId) {
    for batch in 0..=limits::MAX_CHANGE_BYTES_PER_TENANT / 300 / 14_000 {
        let objects = (0..1000).map(|key| format!("bulk/{batch}-{key}{}", "/x".repeat(13)).parse().unwrap());
        let mut write = request(world, run, "bulk/batch");
        write.write.check = Some(CheckRules {
            objects: Some(objects.collect()),
            extent: Extent::Object,
            ..CheckRules::default()
        });
        let mut send =
            |request| world.ask(gateway, None, RequestKind::Gateway(Box::new(request))).reply.unwrap().reply;
        let Reply::Gateway(status) = send(write.next_step()) else { panic!("no status") };
        let (operation, attempt) = (status.operation.unwrap(), Some(write.write.attempt));
        let (outcome, result) = (AttemptOutcome::Succeeded, operation.result.unwrap_or_default());
        send(GatewayRequest::Report(GatewayReport {
            operation: operation.id,
            resource: operation.resource,
            attempt,
            outcome,
            result,
            effect: None,
            changes: Vec::new(),
            read_positions: None,
            demand: None,
        }));
    }
}

#[test]
fn after_an_overflow_an_existing_object_is_in_doubt_and_a_missing_one_is_not() {
    let (mut world, [reader, other]) = world();
    for number in 0..limits::MAX_BASIS_BYTES_PER_RUN / 384 {
        observe(&mut world, reader, &format!("docs/{number}"), ObjectState::Version(1));
    }
    put(&mut world, other, "docs/0", Some(1)).unwrap();
    assert_eq!(put(&mut world, reader, "docs/0", Some(2)), Err(ErrorCode::StaleVersion));
    assert_eq!(put(&mut world, reader, "docs/1", Some(1)), Ok(()));
    flood(&mut world, GATEWAY, other);
    assert_eq!(put(&mut world, reader, "docs/new", None), Ok(()));
    assert_eq!(put(&mut world, reader, "docs/2", Some(1)), Err(ErrorCode::StaleVersion));
    observe(&mut world, reader, "docs/2", ObjectState::Version(1));
    assert_eq!(put(&mut world, reader, "docs/2", Some(1)), Ok(()));
}

#[test]
fn the_volume_of_one_tenant_rejects_no_write_of_another() {
    let (mut world, [reader, _]) = world();
    observe(&mut world, reader, "docs/a", ObjectState::Version(1));
    let (id, name) = (TokenId::from_bits(998), "gateway".parse().unwrap());
    let create = RequestKind::CreateToken {
        id,
        tenant: "busy".parse().ok(),
        role: TokenRole::Gateway,
        name,
        secret_hash: [8; 32],
    };
    world.ask(Actor::Operator, None, create).reply.unwrap();
    let planner = world.token("busy", "orchestrator", "planner");
    let busy = world.create_run(planner, 3_600_000);
    flood(&mut world, Actor::Token(id), busy);
    assert_eq!(put(&mut world, reader, "docs/a", Some(1)), Ok(()));
}

#[test]
fn a_read_from_level_9_meets_the_changes_of_both_levels() {
    let (mut world, [reader, other]) = world_at(level::FIDELITY);
    ["docs/before", "docs/after", "docs/same", "docs/queued"]
        .iter()
        .for_each(|it| read(&mut world, reader, it));
    write(&mut world, other, "docs/before").unwrap();
    let [mut running, mut queued] = [other, reader].map(|run| request(&mut world, run, "docs/queued"));
    running.step(&mut world).unwrap().fence.unwrap();
    queued.step(&mut world).unwrap().wait.unwrap();
    world.apply(Request::RaiseLevel(level::CAUSES)).reply.unwrap();
    running.report(&mut world, AttemptOutcome::Succeeded);
    assert_eq!(queued.step(&mut world).unwrap_err().error, ErrorCode::StaleVersion);
    write(&mut world, other, "docs/after").unwrap();
    for resource in ["docs/before", "docs/after"] {
        assert_eq!(write(&mut world, reader, resource), Err(ErrorCode::StaleVersion));
        read(&mut world, reader, resource);
        assert_eq!(write(&mut world, reader, resource), Ok(()));
    }
    assert!(request(&mut world, reader, "docs/same").inspected().step(&mut world).unwrap().fence.is_some());
}

#[test]
fn a_pin_survives_a_snapshot_and_no_replica_of_0_1_2_resends_its_write() {
    let (mut world, [run, _]) = world();
    observe(&mut world, run, "docs/a", ObjectState::Version(7));
    let send = |request| ClientWrite::new(run, request, "docs/a", 1).with_effect(WriteEffect::Replace);
    let mut first = send(1).inspected();
    start(&mut world, &mut first, Some(7)).unwrap();
    first.report(&mut world, AttemptOutcome::Unknown);
    let restored = State::from_bytes(&world.state.to_bytes()).unwrap();
    assert_eq!(restored, world.state);
    let [old, new] = [send(2), send(3).inspected()]
        .map(|mut retry| retry.step(&mut world).and_then(|_| retry.step(&mut world)).unwrap());
    assert!(old.fence.is_none() && new.fence.is_some());
    assert_eq!(new.check, Some(CheckStatus::Started { pin: Some("7".into()), previous: None }));
}

#[test]
fn every_send_has_the_key_of_the_first_and_no_replica_of_0_1_2_resends_a_forwarded_one() {
    for first_key in [Some("order-42".to_owned()), None] {
        let (mut world, [run, _]) = world();
        let send = |request, key: Option<String>| {
            let mut sent = ClientWrite::new(run, request, "pay/a", 1).with_effect(WriteEffect::Replace);
            (sent.write.check, sent.write.upstream_key) = (key.as_ref().map(|_| CheckRules::default()), key);
            sent
        };
        let mut first = send(1, first_key.clone());
        first.step(&mut world).unwrap();
        first.report(&mut world, AttemptOutcome::Unknown);
        assert_eq!(State::from_bytes(&world.state.to_bytes()).unwrap(), world.state);
        let [old, new] = [send(2, None), send(3, Some("other".into()))].map(|mut retry| {
            let status = retry.step(&mut world).and_then(|_| retry.step(&mut world)).unwrap();
            retry.report(&mut world, AttemptOutcome::Unknown);
            status
        });
        assert_eq!((old.fence.is_some(), new.fence.is_some()), (first_key.is_none(), true));
        assert_eq!(new.operation.unwrap().upstream_key, first_key);
    }
}

#[test]
fn a_shared_run_ends_once_no_command_has_joined_it_for_its_idle_time() {
    let (mut world, _) = world();
    let host = world.token("t", "orchestrator", "host");
    let idle_ms = limits::JOINED_RUN_IDLE_MS;
    let runs = [0, idle_ms - 1, idle_ms - 1, idle_ms].map(|pause_ms| {
        world.log_ms += pause_ms;
        let join = GatewayRequest::Join(
            RunId::from_bits(world.id()),
            JoinRun {
                name: "task".parse().unwrap(),
                allow: None,
                own: None,
                command: None,
                agent: None,
                has_ended: false,
            },
        );
        let reply = world.ask(host, None, RequestKind::Gateway(Box::new(join))).reply.unwrap().reply;
        let Reply::Run(run) = reply else { panic!("no run") };
        run.id
    });
    assert_eq!(runs.map(|run| run == runs[0]), [true, true, true, false]);
    assert_eq!((world.state.stats().active_runs, world.state.check_invariants()), (1, Ok(())));
}
