//! Wait queue ordering and fairness.
use super::*;
use ringfence_core::ClientRequest;
use std::collections::BTreeMap;

#[test]
fn waiters_are_granted_in_fifo_order_in_the_entry_that_frees_the_scope() {
    let mut stage = stage(33);
    let mut holder = stage.holds(0, &["svc/orders"], Terms::ttl(HOUR));
    // Use an order that differs from both run order and ID order.
    let order: Vec<usize> = (0..32).map(|at| 1 + (at * 5) % 32).collect();
    let mut line = Vec::new();
    for run in &order {
        let asked =
            waiting(stage.ask(*run, &exclusive(&["svc/orders"]), terms(HOUR, 300_000), None).unwrap());
        assert_eq!(asked.queue_position, Some(line.len() as u64 + 1));
        line.push(asked.id);
    }
    let mut run = 0;
    for (at, next) in line.iter().enumerate() {
        stage.attend(&line);
        stage.world.log_ms += 100;
        let before = fence(&holder).get();
        let events = stage.release(run, holder.id);
        assert_eq!(ended(&events), [(holder.id, EndReason::Released)]);
        assert_eq!(granted(&events), [*next]);
        assert_eq!(events.len(), 2, "an end and a grant: {events:?}");
        holder = stage.read(*next);
        assert_eq!(fence(&holder).get(), before + 1);
        run = order[at];
    }
}

#[test]
fn scopes_that_do_not_overlap_never_wait_for_each_other() {
    let mut stage = stage(6);
    let first = stage.holds(0, &["svc/a"], Terms::ttl(60_000));
    let second = stage.holds(1, &["svc/b"], Terms::ttl(60_000));
    let (a, b) = (stage.waits(2, &["svc/a"], 20_000), stage.waits(3, &["svc/b"], 20_000));
    let free = stage.holds(4, &["svc/c", "svc/ab", "svc/a.b", "svc/B"], terms(5000, 20_000));
    assert_eq!(free.state, LeaseState::Held, "in the midst of two queues");
    assert_eq!(granted(&stage.release(1, second.id)), [b]);
    assert_eq!(stage.state(a), LeaseState::Waiting);
    assert_eq!(granted(&stage.release(0, first.id)), [a]);
}

#[test]
fn request_never_overtakes_a_conflicting_subtree_or_leaf_waiter() {
    let mut stage = stage(5);
    let leaf = stage.holds(0, &["svc/orders/eu"], Terms::ttl(60_000));
    let subtree = stage.waits(1, &["svc/orders/**"], 20_000);
    // This leaf is free, but a waiter for the whole subtree arrived first.
    let refused = stage.refused(2, &["svc/orders/us"], terms(5000, 0));
    assert_eq!(in_the_way(&refused), [(subtree, LeaseState::Waiting)]);
    let other = stage.waits(2, &["svc/orders/us"], 20_000);
    let behind = stage.waits(3, &["svc/orders/us/1"], 20_000);
    assert_eq!(granted(&stage.release(0, leaf.id)), [subtree]);
    // These two do not overlap, so one entry grants both in arrival order.
    assert_eq!(granted(&stage.release(1, subtree)), [other, behind]);
}

#[test]
fn waiter_for_a_freed_subset_stays_behind_an_earlier_waiter() {
    let mut stage = stage(4);
    let eu = stage.holds(0, &["svc/orders/eu"], Terms::ttl(60_000));
    let us = stage.holds(1, &["svc/orders/us"], Terms::ttl(60_000));
    let all = stage.waits(2, &["svc/orders/**"], 20_000);
    let part = stage.waits(3, &["svc/orders/us"], 20_000);
    assert_eq!(granted(&stage.release(1, us.id)), []);
    assert_eq!(granted(&stage.release(0, eu.id)), [all]);
    assert_eq!(granted(&stage.release(2, all)), [part]);
}

#[test]
fn compatible_request_queues_behind_an_incompatible_waiter() {
    let mut stage = stage(5);
    let shared = |stage: &mut Stage, run, wait| {
        stage.ask(run, &[entry("svc/orders", Mode::Shared)], terms(5000, wait), None)
    };
    let first = held(shared(&mut stage, 0, 0).unwrap());
    let also = held(shared(&mut stage, 1, 0).unwrap());
    let writer = stage.waits(2, &["svc/orders"], 20_000);
    let third = waiting(shared(&mut stage, 3, 20_000).unwrap()).id;
    let fourth = waiting(shared(&mut stage, 4, 20_000).unwrap()).id;
    assert_eq!(granted(&stage.release(0, first.id)), []);
    assert_eq!(granted(&stage.release(1, also.id)), [writer]);
    assert_eq!(granted(&stage.release(2, writer)), [third, fourth], "both readers at once");
}

#[test]
fn departing_waiter_promotes_later_waiters_in_the_same_entry() {
    for way in 0..4 {
        let mut stage = stage(4);
        stage.holds(0, &["svc/orders/eu"], Terms::ttl(60_000));
        let subtree = stage.waits(1, &["svc/orders/**"], if way == 0 { 1000 } else { 20_000 });
        let behind = stage.waits(2, &["svc/orders/us"], 20_000);
        let (events, why) = match way {
            0 => (
                stage.pass(1000, &[subtree, behind]).into_iter().map(|(_, event)| event).collect(),
                WaitEnd::TimedOut,
            ),
            1 => (
                stage.pass(1500, &[behind]).into_iter().map(|(_, event)| event).collect(),
                WaitEnd::Abandoned,
            ),
            2 => (stage.release(1, subtree), WaitEnd::Canceled),
            _ => {
                let operation = RequestKind::EndRun {
                    run: stage.runs[1],
                    revoke: false,
                    reason: "test".parse().unwrap(),
                };
                (stage.world.ask(stage.planner, None, operation).events, WaitEnd::RunEnded)
            }
        };
        assert_eq!(left(&events), [(subtree, why)]);
        assert_eq!(granted(&events), [behind], "{why:?}");
    }
}

#[test]
fn a_big_write_set_does_not_starve_among_small_ones() {
    let mut stage = stage(10);
    let scopes: Vec<String> = (0..8).map(|at| format!("svc/{at}")).collect();
    let all: Vec<&str> = scopes.iter().map(String::as_str).collect();
    let mut small: Vec<LeaseId> =
        (0..8).map(|at| stage.holds(at, &[all[at]], Terms::ttl(60_000)).id).collect();
    let big = stage.waits(8, &all, 60_000);
    // Each small request is reissued as soon as its lease ends, and queues behind the large one.
    let mut line = vec![big];
    for at in 0..8 {
        assert_eq!(stage.state(big), LeaseState::Waiting);
        let events = stage.release(at, small[at]);
        assert_eq!(granted(&events), if at == 7 { vec![big] } else { Vec::new() });
        small[at] = stage.waits(at, &[all[at]], 60_000);
        line.push(small[at]);
        stage.pass(200, &line);
    }
    assert_eq!(granted(&stage.release(8, big)), small);
}

/// A cheap deterministic pseudorandom generator.
fn next(seed: &mut u64) -> u64 {
    *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    *seed >> 33
}

#[test]
fn write_sets_in_opposite_orders_are_granted_atomically_without_starvation() {
    let mut stage = stage(3);
    let sets: [&[&str]; 3] = [&["orders/1", "orders/2"], &["orders/2", "orders/1"], &["orders/1"]];
    let mut asked: BTreeMap<usize, (LeaseId, u64)> = BTreeMap::new();
    let mut grants: [u64; 3] = [0; 3];
    let mut seed = 7;
    for _ in 0..6000 {
        stage.world.log_ms += 10;
        let waiting: Vec<LeaseId> = asked.values().map(|(lease, _)| *lease).collect();
        stage.attend(&waiting);
        for run in 0..3 {
            match asked.get(&run).map(|(lease, since)| (stage.read(*lease), *since)) {
                None if next(&mut seed).is_multiple_of(2) => {
                    let done = stage.ask(run, &exclusive(sets[run]), terms(5000, 20_000), None).unwrap();
                    let lease = crate::world::lease_of(done.reply);
                    asked.insert(run, (lease.id, stage.world.log_ms));
                }
                Some((lease, since)) if lease.state == LeaseState::Held => {
                    assert!(stage.world.log_ms - since <= 5000, "nobody waits for long");
                    if 5000 - lease.expires_in_ms >= 50 {
                        grants[run] += 1;
                        asked.remove(&run);
                        stage.release(run, lease.id);
                    }
                }
                Some((lease, _)) => assert_eq!(lease.state, LeaseState::Waiting),
                None => {}
            }
        }
        never_in_part(&stage);
    }
    let all: u64 = grants.iter().sum();
    assert!(all > 500 && grants.iter().all(|own| own * 5 >= all), "{grants:?}");
}

/// Asserts that a holder of either order holds its entire write set.
fn never_in_part(stage: &Stage) {
    let reader = stage.world.state.subject(&stage.planner).unwrap();
    let holders = |resource: &str| {
        let seen = stage.world.state.read_resource(&reader, &resource.parse().unwrap(), stage.now()).unwrap();
        let holders: Vec<RunId> = seen.holders.iter().map(|holder| holder.run).collect();
        assert!(seen.waiting.iter().all(|waiter| !holders.contains(&waiter.run)));
        holders
    };
    let (first, second) = (holders("orders/1"), holders("orders/2"));
    assert!(first.len() <= 1 && second.len() <= 1, "{first:?} {second:?}");
    let both = &stage.runs[..2];
    assert!(second.iter().all(|run| first.contains(run)));
    assert!(first.iter().filter(|run| both.contains(run)).all(|run| second.contains(run)));
}

#[test]
fn full_queue_rejects_new_requests_and_keeps_existing_waiters() {
    let mut stage = stage(1026);
    let holder = stage.holds(0, &["svc/orders"], Terms::ttl(HOUR));
    let line: Vec<LeaseId> = (1..=1024).map(|run| stage.waits(run, &["svc/orders"], 300_000)).collect();
    let refused = stage.refused(1025, &["svc/orders"], terms(5000, 300_000));
    assert!(matches!(refused, Refusal::LimitExceeded(_)), "{refused:?}");
    assert!(line.iter().all(|lease| stage.state(*lease) == LeaseState::Waiting));
    // The limit is per scope, so a sibling scope is unaffected.
    stage.holds(1025, &["svc/Orders"], Terms::ttl(HOUR));
    assert_eq!(granted(&stage.release(0, holder.id)), [line[0]]);
    assert_eq!(granted(&stage.release(1, line[0])), [line[1]]);
    let last = stage.waits(0, &["svc/orders"], 300_000);
    assert_eq!(stage.read(last).queue_position, Some(1023));
}

#[test]
fn waiting_leases_per_run_are_limited() {
    let mut stage = stage(2);
    let scopes: Vec<String> = (0..257).map(|at| format!("svc/{at}")).collect();
    for scope in &scopes {
        stage.holds(0, &[scope], Terms::ttl(HOUR));
    }
    for scope in &scopes[..256] {
        stage.waits(1, &[scope], 300_000);
    }
    let refused = stage.refused(1, &[&scopes[256]], terms(5000, 300_000));
    assert!(matches!(refused, Refusal::LimitExceeded(_)), "{refused:?}");
    assert!(matches!(stage.refused(1, &[&scopes[256]], terms(5000, 0)), Refusal::Conflict { .. }));
}

#[test]
fn ending_a_run_frees_all_its_leases_before_promoting_waiters() {
    let mut stage = stage(4);
    let (a, b) =
        (stage.holds(0, &["svc/a"], Terms::ttl(60_000)), stage.holds(0, &["svc/b"], Terms::ttl(60_000)));
    stage.holds(3, &["svc/c"], Terms::ttl(60_000));
    let of_run = stage.waits(0, &["svc/c"], 20_000);
    let both = stage.waits(1, &["svc/a", "svc/b"], 20_000);
    let one = stage.waits(2, &["svc/b"], 20_000);
    let operation = RequestKind::EndRun { run: stage.runs[0], revoke: true, reason: "test".parse().unwrap() };
    let events = stage.world.ask(stage.planner, None, operation).events;
    assert_eq!(left(&events), [(of_run, WaitEnd::RunEnded)]);
    assert_eq!(ended(&events), [(a.id, EndReason::RunEnded), (b.id, EndReason::RunEnded)]);
    assert!(matches!(events[0], Event::LeftQueue { .. }), "what waits goes first: {events:?}");
    assert_eq!(granted(&events), [both], "who came first gets both");
    let order: Vec<bool> = events.iter().map(|event| matches!(event, Event::Granted { .. })).collect();
    assert!(
        order.is_sorted(),
        "ends take their fences before the grants that they make possible: {events:?}"
    );
    assert_eq!(stage.state(one), LeaseState::Waiting);
}

#[test]
fn queueing_is_predicted_only_with_a_wait_and_an_earlier_waiter() {
    let mut stage = stage(3);
    let would = |stage: &Stage, scope, wait_ms| {
        let (id, write_set, terms) = (LeaseId::from_bits(99), exclusive(&[scope]), terms(5000, wait_ms));
        let operation = RequestKind::Acquire {
            id,
            run: None,
            write_set,
            terms,
            attributes: Default::default(),
            break_glass: None,
        };
        let request = ClientRequest {
            actor: Actor::Run(stage.runs[2]),
            key: None,
            operation,
            request_id: None,
            lookup: None,
        };
        stage.world.state.would_queue(&Request::Client(request))
    };
    stage.holds(0, &["svc/a"], Terms::ttl(HOUR));
    assert!(!would(&stage, "svc/a", 1000), "the release may be in the log already");
    stage.waits(1, &["svc/a"], 20_000);
    assert!(would(&stage, "svc/a", 1000));
    assert!(!would(&stage, "svc/a", 0) && !would(&stage, "svc/b", 1000));
}

#[test]
fn the_report_of_a_resource_is_short_only_with_few_holders_and_waiters() {
    let mut stage = stage(65);
    let is_short = |stage: &Stage, resource: &str| {
        let state = &stage.world.state;
        state.has_short_report(&state.subject(&stage.planner).unwrap(), &resource.parse().unwrap())
    };
    stage.holds(0, &["svc/orders/**"], Terms::ttl(HOUR));
    for run in 1..64 {
        stage.waits(run, &["svc/orders/1"], 300_000);
    }
    assert!(is_short(&stage, "svc/orders/1"));

    stage.waits(64, &["svc/orders/1"], 300_000);
    assert!(!is_short(&stage, "svc/orders/1"));
    assert!(is_short(&stage, "svc/orders/2"));
}
