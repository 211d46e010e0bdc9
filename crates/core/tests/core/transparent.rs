//! Writes in transparent mode beside ordinary leases, at their limits, and across snapshots and feature levels.
use ringfence_core::{Actor, Refusal, Reply, Request, RequestKind, State, Terms, level, limits};
use ringfence_protocol::{
    ErrorCode, LeaseId, Mode, RunId,
    gateway::{AttemptOutcome, WriteEffect},
};
use ringfence_testkit::{
    gateway::{ClientWrite, GATEWAY, SETTLE_MS, read, world, world_at},
    world::{World, acquire_operation, entry},
};
use std::collections::BTreeMap;

pub(crate) fn request(world: &mut World, run: RunId, resource: &str) -> ClientWrite {
    let number = u64::try_from(world.id()).unwrap();
    ClientWrite::new(run, number, resource, number)
}

/// Makes a write that nothing blocks.
pub(crate) fn write(world: &mut World, run: RunId, resource: &str) -> Result<(), ErrorCode> {
    let mut write = request(world, run, resource);
    write.step(world).map_err(|problem| problem.error)?.fence.unwrap();
    write.report(world, AttemptOutcome::Succeeded).unwrap();
    write.confirm(world, true);
    Ok(())
}

fn wait_for_lease(world: &mut World, run: RunId, scope: &str) -> Result<LeaseId, Refusal> {
    let id = LeaseId::from_bits(world.id());
    let mut acquire = acquire_operation(id, None, &[entry(scope, Mode::Exclusive)], 60_000);
    if let RequestKind::Acquire { terms, .. } = &mut acquire {
        *terms = Terms { wait_ms: 60_000, ..*terms };
    }
    world.ask(Actor::Run(run), None, acquire).reply.map(|_| id)
}

#[test]
fn writes_and_lease_requests_share_one_queue() {
    let (mut world, [first, second]) = world();
    let mut writes = [(); 3].map(|()| request(&mut world, first, "docs/a"));
    writes[0].step(&mut world).unwrap().fence.unwrap();
    let wait = writes[1].step(&mut world).unwrap().wait.unwrap();
    let lease = wait_for_lease(&mut world, second, "docs/a").unwrap();
    let last = writes[2].step(&mut world).unwrap().wait.unwrap();
    writes[0].report(&mut world, AttemptOutcome::Succeeded);
    assert!(writes[1].wait(&world, wait).is_none() && world.state.is_waiting(lease));
    writes[1].step(&mut world).unwrap().fence.unwrap();
    writes[1].report(&mut world, AttemptOutcome::Failed);
    assert!(!world.state.is_waiting(lease) && !writes[2].wait(&world, last).unwrap().is_bounded);
    world.release(Actor::Run(second), lease).unwrap();
    assert!(writes[2].step(&mut world).unwrap().fence.is_some());
}

#[test]
fn writes_under_the_runs_own_lease_start_in_order_of_arrival() {
    let (mut world, [run, _]) = world();
    world.exclusive(run, "docs/a/**", 60_000).unwrap();
    let mut writes = ["docs/a", "docs/a/b", "docs/a"].map(|resource| request(&mut world, run, resource));
    let waits: Vec<_> = writes.iter_mut().map(|write| write.step(&mut world).unwrap().wait).collect();
    assert_eq!(world.state.stats().live_leases, 1);
    writes[0].report(&mut world, AttemptOutcome::Succeeded);
    assert!(writes[2].step(&mut world).unwrap().wait.is_some());
    assert!(writes[1].wait(&world, waits[1].unwrap()).is_none());
}

#[test]
fn an_automatic_lease_is_not_the_runs_own() {
    let (mut world, [first, second]) = world();
    world.exclusive(second, "docs/b", 60_000).unwrap();
    let [mut running, mut waiting] =
        ["docs/a", "docs/b"].map(|resource| request(&mut world, first, resource));
    running.step(&mut world).unwrap().fence.unwrap();
    waiting.step(&mut world).unwrap().wait.unwrap();
    // Neither is a deadlock or an overlap, because the running write ends by itself.
    wait_for_lease(&mut world, second, "docs/a").unwrap();
    let heartbeat = RequestKind::Heartbeat { run: first, progress: BTreeMap::new() };
    let reply = world.ask(Actor::Run(first), None, heartbeat).reply.unwrap().reply;
    assert!(matches!(reply, Reply::Beats(beats) if beats.renewed.is_empty()));
    wait_for_lease(&mut world, first, "docs/a").unwrap();
}

#[test]
fn a_lost_lease_counts_until_the_run_acquires_that_resource() {
    let (mut world, [run, _]) = world();
    world.exclusive(run, "docs/a/**", 1000).unwrap();
    world.tick(1000);
    world.tick(2 * limits::LEASE_RETENTION_MS);
    assert_eq!(world.state.stats().ended_leases, 0);
    let lease = world.exclusive(run, "docs/a/b", 1000).unwrap();
    world.release(Actor::Run(run), lease.id).unwrap();
    let results = ["docs/a/b", "docs/a/c", "docs/d"].map(|resource| write(&mut world, run, resource));
    assert_eq!(results, [Ok(()), Err(ErrorCode::LeaseEnded), Ok(())]);
}

#[test]
fn after_an_overflow_at_level_9_only_a_changed_resource_is_in_doubt() {
    let (mut world, [reader, other]) = world_at(level::FIDELITY);
    read(&mut world, reader, "docs/first");
    write(&mut world, other, "docs/first").unwrap();
    let max_tracked_reads = 10_000;
    for number in 0..max_tracked_reads {
        read(&mut world, reader, &format!("docs/{number}"));
    }
    assert_eq!(write(&mut world, reader, "docs/first"), Err(ErrorCode::StaleVersion));
    assert_eq!(write(&mut world, reader, "docs/untouched"), Ok(()));
    read(&mut world, reader, "docs/first");
    assert_eq!(write(&mut world, reader, "docs/first"), Ok(()));
}

#[test]
fn a_read_during_the_wait_does_not_excuse_a_queued_write() {
    let (mut world, [reader, other]) = world();
    read(&mut world, reader, "docs/a");
    let [mut first, mut stale] = [other, reader].map(|run| request(&mut world, run, "docs/a"));
    first.step(&mut world).unwrap().fence.unwrap();
    stale.step(&mut world).unwrap().wait.unwrap();
    first.report(&mut world, AttemptOutcome::Succeeded);
    read(&mut world, reader, "docs/a");
    assert_eq!(stale.step(&mut world).unwrap_err().error, ErrorCode::StaleVersion);
    assert_eq!(world.state.stats().live_leases, 0);
}

#[test]
fn a_value_that_is_set_again_after_another_is_not_replayed() {
    let (mut world, [run, _]) = world();
    for (number, content, was_sent) in [(1, 7, false), (2, 8, true), (3, 7, true)] {
        let mut write = ClientWrite::new(run, number, "docs/a", content).with_effect(WriteEffect::Replace);
        assert!(write.step(&mut world).unwrap().fence.is_some(), "{number}");
        write.report(&mut world, AttemptOutcome::Succeeded);
        write.confirm(&mut world, was_sent);
    }
}

#[test]
fn an_overwrite_is_not_replayed_once_its_run_has_seen_it_undone() {
    for (writer, reads, is_sent_again) in
        [(Some(0), true, true), (Some(1), true, true), (Some(1), false, false), (None, true, false)]
    {
        let (mut world, runs) = world();
        read(&mut world, runs[0], "docs/a");
        let mut first = ClientWrite::new(runs[0], 1000, "docs/a", 1000);
        first.step(&mut world).unwrap();
        first.report(&mut world, AttemptOutcome::Succeeded);
        first.confirm(&mut world, false);
        if let Some(writer) = writer {
            write(&mut world, runs[writer], "docs/a").unwrap();
        }
        if reads {
            read(&mut world, runs[0], "docs/a");
        }
        let status = ClientWrite::new(runs[0], 1001, "docs/a", 1000).step(&mut world).unwrap();
        assert_eq!(status.fence.is_some(), is_sent_again, "{writer:?} {reads}");
    }
}

#[test]
fn an_undelivered_response_is_not_replayed_after_a_day() {
    let (mut world, _) = world();
    let planner = world.token("t", "orchestrator", "other");
    let run = world.create_run(planner, 2 * limits::RECORD_RETENTION_MS);
    for (number, is_sent, pause_ms) in
        [(1, true, limits::RECORD_RETENTION_MS - 1), (2, false, 1), (3, true, 0)]
    {
        let mut write = ClientWrite::new(run, number, "docs/a", 1);
        assert_eq!(write.step(&mut world).unwrap().fence.is_some(), is_sent, "{number}");
        write.report(&mut world, AttemptOutcome::Succeeded);
        write.confirm(&mut world, false);
        world.tick(pause_ms);
    }
}

#[test]
fn a_cancellation_makes_the_repeat_a_retry_unless_it_comes_long_after_the_response() {
    let late_ms = limits::CONFIRM_DELIVERY_MS;
    for (delay_ms, is_sent_again) in [(None, false), (Some(late_ms - 1), false), (Some(late_ms), true)] {
        let (mut world, [run, _]) = world();
        let [mut first, mut repeat, mut third] =
            [1, 2, 3].map(|number| ClientWrite::new(run, number, "docs/a", 1));
        first.step(&mut world).unwrap().fence.unwrap();
        if delay_ms.is_none() {
            first.cancel(&mut world);
        }
        first.report(&mut world, AttemptOutcome::Succeeded);
        first.confirm(&mut world, true);
        if let Some(delay_ms) = delay_ms {
            world.tick(delay_ms);
            first.cancel(&mut world);
        }
        let status = repeat.step(&mut world).unwrap();
        assert_eq!((status.fence.is_some(), status.wait), (is_sent_again, None), "{delay_ms:?}");
        repeat.report(&mut world, AttemptOutcome::Succeeded);
        repeat.confirm(&mut world, true);
        assert!(third.step(&mut world).unwrap().fence.is_some(), "{delay_ms:?}");
    }
}

#[test]
fn a_snapshot_keeps_queues_holds_and_reads_and_nothing_is_left_behind() {
    let (mut world, [first, second]) = world();
    read(&mut world, second, "docs/a");
    let [mut unknown, mut waiting] = [first, second].map(|run| request(&mut world, run, "docs/a"));
    unknown.step(&mut world).unwrap();
    waiting.step(&mut world).unwrap().wait.unwrap();
    unknown.report(&mut world, AttemptOutcome::Unknown);
    assert_eq!(State::from_bytes(&world.state.to_bytes()).as_ref(), Ok(&world.state));
    for step_ms in [SETTLE_MS, limits::WRITE_PICKUP_MS + 1000] {
        world.tick(step_ms);
        assert_eq!(world.state.check_invariants(), Ok(()));
    }
    let stats = world.state.stats();
    assert_eq!((stats.live_leases, stats.waiters), (0, 0));
}

#[test]
fn a_write_needs_its_feature_level() {
    let (_, [run, _]) = world();
    let step = RequestKind::Gateway(Box::new(ClientWrite::new(run, 1, "docs/a", 1).next_step()));
    let mut world = World::new();
    world.apply(Request::RaiseLevel(level::CONSOLE));
    assert!(matches!(world.ask(GATEWAY, None, step).reply, Err(Refusal::InvalidTransition(_))));
}
