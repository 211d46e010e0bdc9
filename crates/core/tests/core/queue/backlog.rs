//! Changes that are too large for one log entry.
use super::{support::*, *};
use ringfence_core::State;

fn files(directory: &str) -> Vec<WriteSetEntry> {
    (0..255).map(|file| entry(&format!("{directory}/{file}"), Mode::Exclusive)).collect()
}

/// Ticks until nothing is due, each time from a snapshot.
fn catch_up(stage: &mut Stage) -> Vec<Event> {
    let mut events = Vec::new();
    while stage.world.state.next_deadline_ms().is_some_and(|at| at <= stage.world.log_ms) {
        stage.world.state = State::from_bytes(&stage.world.state.to_bytes()).unwrap();
        events.extend(stage.world.tick(0).events);
    }
    events
}

#[test]
fn large_handoff_keeps_the_order_of_arrival_and_delays_no_other() {
    const WAITERS: usize = 40;
    let mut stage = current_stage(WAITERS + 3);
    let (holder, late, other) = (WAITERS, WAITERS + 1, WAITERS + 2);
    let held = stage.holds(holder, &["files/all/**", "gpu/0"], Terms::ttl(HOUR)).id;
    let unrelated = stage.holds(holder, &["a/b"], Terms::ttl(HOUR)).id;
    let behind_unrelated = stage.waits(other, &["a/b"], HOUR);
    let mut queue = |run| {
        let pool = exclusive(if run == WAITERS - 1 { &["gpu/0"] } else { &[] });
        let request = stage.pool_request(&files(&format!("files/all/{run}")), &pool, HOUR);
        waiting(stage.world.ask(Actor::Run(stage.runs[run]), None, request).reply.unwrap()).id
    };
    let waiters: Vec<_> = (0..WAITERS).map(&mut queue).collect();

    let mut order = granted(&stage.release(holder, held));
    assert!(order.len() < WAITERS - 1, "the rest is postponed");
    assert_eq!(granted(&stage.release(holder, unrelated)), [behind_unrelated]);

    // The member is free, but its waiter has not had its turn.
    let blockers = in_the_way(&stage.refused(late, &["gpu/0"], Terms::ttl(HOUR)));
    assert_eq!(blockers, [(waiters[WAITERS - 1], LeaseState::Waiting)]);
    let late = stage.waits(late, &["gpu/0"], HOUR);

    // Once that waiter has left, only the backlog leads to the later request.
    stage.release(WAITERS - 1, waiters[WAITERS - 1]);
    order.extend(granted(&catch_up(&mut stage)));
    assert_eq!(order, [&waiters[..WAITERS - 1], &[late]].concat());
}

#[test]
fn leases_of_a_large_run_are_unusable_from_its_end_on() {
    let mut stage = current_stage(2);
    let mut hold =
        |lease| held(stage.ask(0, &files(&format!("files/{lease}")), Terms::ttl(HOUR), None).unwrap());
    let leases: Vec<_> = (0..200).map(&mut hold).collect();
    stage.holds(1, &["a/b"], Terms::ttl(HOUR));
    let waiter = stage.waits(0, &["a/b"], HOUR);

    let request = RequestKind::EndRun { run: stage.runs[0], revoke: true, reason: "stop".parse().unwrap() };
    let mut events = stage.world.ask(stage.planner, None, request).events;
    let last = leases.last().unwrap();
    assert_eq!((stage.state(last.id), stage.read(last.id).expires_in_ms), (LeaseState::Held, 0));

    // Neither a new leader nor the run's creator can extend it.
    stage.world.state.begin_term(7);
    let renewal = stage.world.ask(stage.planner, None, RequestKind::Renew { lease: last.id, progress: None });
    assert_eq!(renewal.reply, Err(Refusal::LeaseEnded { lease: last.id, reason: EndReason::RunEnded }));
    assert_eq!((stage.state(last.id), stage.read(last.id).expires_in_ms), (LeaseState::Held, 0));

    events.extend(renewal.events);
    events.extend(catch_up(&mut stage));
    assert_eq!(ended(&events), Vec::from_iter(leases.iter().map(|lease| (lease.id, EndReason::RunEnded))));
    assert_eq!(left(&events), [(waiter, WaitEnd::RunEnded)]);
}

#[test]
fn waiters_of_a_large_run_are_not_granted_after_its_end() {
    let mut stage = current_stage(2);
    let held = stage.holds(1, &["files/all/**"], Terms::ttl(HOUR)).id;
    for lease in 0..200 {
        waiting(stage.ask(0, &files(&format!("files/all/{lease}")), terms(HOUR, HOUR), None).unwrap());
    }

    let request = RequestKind::EndRun { run: stage.runs[0], revoke: false, reason: "done".parse().unwrap() };
    let mut events = stage.world.ask(stage.planner, None, request).events;
    events.extend(stage.release(1, held));
    assert!(stage.world.state.stats().waiters > 0, "the rest is postponed");
    events.extend(catch_up(&mut stage));
    assert_eq!(granted(&events), []);
    assert_eq!(left(&events).iter().filter(|(_, why)| *why == WaitEnd::RunEnded).count(), 200);
}

#[test]
fn short_cycle_is_found_at_once_and_a_long_one_by_the_leader() {
    const CHAIN: usize = 30_000;
    let mut stage = current_stage(CHAIN + 2);
    let (first, second) = (CHAIN, CHAIN + 1);
    for run in 0..CHAIN + 2 {
        stage.holds(run, &[&format!("chain/{run}")], Terms::ttl(HOUR));
    }
    for run in (1..CHAIN).rev() {
        stage.waits(run, &[&format!("chain/{}", run - 1)], HOUR);
    }
    stage.waits(second, &[&format!("chain/{first}")], HOUR);

    let (chain, cycle) = (format!("chain/{}", CHAIN - 1), format!("chain/{second}"));
    assert!(matches!(stage.refused(first, &[&chain, &cycle], terms(HOUR, HOUR)), Refusal::Deadlock(_)));
    stage.waits(first, &[&chain], HOUR);
    assert!(stage.world.state.needs_deadlock_search());
    let without_cycle = stage.world.state.search_for_deadlocks().remove(0);
    assert_eq!(without_cycle.victims, []);

    // A report of an earlier state does not cover the request that closes the chain.
    let closing = stage.waits(0, &[&cycle], HOUR);
    stage.world.apply(Request::Deadlocks(without_cycle));
    let mut victims = Vec::new();
    while stage.world.state.needs_deadlock_search() {
        let report = stage.world.state.search_for_deadlocks().remove(0);
        victims.extend(left(&stage.world.apply(Request::Deadlocks(report)).events));
    }
    assert_eq!(victims, [(closing, WaitEnd::Deadlock)]);

    // The cycle is too long to list, but its client must still learn that asking again cannot help.
    let problem = ringfence_messages::problem(stage.world.state.wait_refusal(closing).unwrap());
    assert_eq!((problem.error, problem.cycle), (ringfence_protocol::ErrorCode::Deadlock, None));
}
