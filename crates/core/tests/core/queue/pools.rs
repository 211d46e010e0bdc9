//! Requests for any one member of a pool.
use super::{support::*, *};
use ringfence_core::{Continuation, JobRequest, State, level};
use ringfence_protocol::ErrorCode;

/// Returns a stage on which the first three runs hold the members.
fn full_pool(runs: usize) -> (Stage, Vec<LeaseId>) {
    let mut stage = current_stage(runs);
    let holders = (0..3).map(|run| held(stage.any_of(run, &[], STAGING, 0).unwrap()).id).collect();
    (stage, holders)
}

fn invalid_field(refusal: Refusal) -> String {
    let Refusal::InvalidField { field, .. } = refusal else { panic!("{refusal:?}") };
    field
}

#[test]
fn a_request_gets_its_fixed_scopes_and_the_first_free_member() {
    let mut stage = current_stage(2);
    stage.holds(0, &["staging/a"], Terms::ttl(HOUR));
    let lease = held(stage.any_of(1, &["repo/api"], STAGING, 0).unwrap());
    assert_eq!((chosen(&lease), &lease.write_set), ("staging/b", &exclusive(&["repo/api", "staging/b"])));
    assert_eq!(lease.pool, []);
    assert_eq!(chosen(&stage.renew(1, lease.id, None).unwrap()), "staging/b");
}

#[test]
fn a_full_pool_reports_the_holder_of_each_member() {
    let (mut stage, holders) = full_pool(4);
    let blockers = in_the_way(&stage.any_of(3, &[], STAGING, 0).unwrap_err());
    assert_eq!(blockers, Vec::from_iter(holders.into_iter().map(|lease| (lease, LeaseState::Held))));
}

#[test]
fn waiters_choose_in_order_of_arrival_also_after_a_snapshot() {
    let (mut stage, holders) = full_pool(6);
    let waiters = [3, 4, 5].map(|run| waiting(stage.any_of(run, &[], STAGING, HOUR).unwrap()));
    assert_eq!(waiters.each_ref().map(|it| it.queue_position.unwrap()), [1, 2, 3]);
    assert_eq!((&waiters[0].pool, waiters[0].write_set.len()), (&exclusive(STAGING), 0));
    stage.world.state = State::from_bytes(&stage.world.state.to_bytes()).unwrap();

    for (waiter, run) in waiters.iter().zip([2, 0, 1]) {
        assert_eq!(granted(&stage.release(run, holders[run])), [waiter.id]);
        assert_eq!(chosen(&stage.read(waiter.id)), STAGING[run]);
    }
    stage.world.state.check_invariants().unwrap();
}

#[test]
fn a_waiter_reserves_its_fixed_scopes_but_no_member() {
    let mut stage = current_stage(3);
    stage.holds(0, &["repo/api"], Terms::ttl(HOUR));
    let waiter = waiting(stage.any_of(1, &["repo/api", "repo/web"], STAGING, HOUR).unwrap()).id;
    stage.holds(2, STAGING, Terms::ttl(HOUR));
    assert_eq!(
        in_the_way(&stage.refused(2, &["repo/web"], Terms::ttl(HOUR))),
        [(waiter, LeaseState::Waiting)]
    );
}

#[test]
fn a_run_can_take_further_members_until_it_has_them_all() {
    let mut stage = current_stage(1);
    let shared: Vec<_> = STAGING.iter().map(|scope| entry(scope, Mode::Shared)).collect();
    let mut take = || {
        let request = stage.pool_request(&[], &shared, HOUR);
        stage.world.ask(Actor::Run(stage.runs[0]), None, request).reply
    };
    for member in STAGING {
        assert_eq!(chosen(&held(take().unwrap())), *member);
    }
    let problem = ringfence_messages::problem(take().unwrap_err());
    assert_eq!(problem.error, ErrorCode::AlreadyHeld);
    assert!(
        problem.detail.contains("too few members") && problem.detail.contains("its own run"),
        "{problem:?}"
    );
}

#[test]
fn a_run_that_keeps_losing_a_member_does_not_overtake_its_waiter() {
    let lossy = Terms { lock_delay_ms: 4000, ..terms(1000, HOUR) };
    for (fixed, pool) in [(&[][..], &["staging/a"][..]), (&["staging/a"], &[])] {
        let (mut stage, mut node) = (current_stage(2), Node::new(1));
        let ask_again = |stage: &mut Stage| {
            let mut request = stage.pool_request(&exclusive(fixed), &exclusive(pool), HOUR);
            if let RequestKind::Acquire { terms, .. } = &mut request {
                *terms = lossy;
            }
            stage.world.ask(Actor::Run(stage.runs[0]), None, request).reply.unwrap()
        };

        // Without a waiter, its own lock delay does not block it.
        held(ask_again(&mut stage));
        stage.world.tick(1000);
        held(ask_again(&mut stage));

        let waiter = waiting(stage.any_of(1, &[], &["staging/a"], HOUR).unwrap()).id;
        node.report(&mut stage, &[(waiter, CONNECTED)]);
        node.idle(&mut stage, 1000);
        let again = waiting(ask_again(&mut stage)).id;
        node.report(&mut stage, &[(again, CONNECTED)]);

        let mut without_waiter = Stage { world: stage.world.clone(), runs: stage.runs.clone(), ..stage };
        assert_eq!(granted(&without_waiter.release(1, waiter)), [again]);
        assert_eq!(granted(&node.idle(&mut stage, 4000)), [waiter]);
    }
}

#[test]
fn a_pool_is_deadlocked_only_if_no_member_can_become_free() {
    for (pool, is_deadlock) in [(STAGING, false), (&STAGING[..1], true)] {
        let mut stage = current_stage(3);
        stage.holds(0, &["staging/a"], Terms::ttl(HOUR));
        let repository = stage.holds(2, &["repo/one"], Terms::ttl(HOUR)).id;
        let first = waiting(stage.any_of(1, &["repo/one"], pool, HOUR).unwrap()).id;

        let second = stage.any_of(0, &["repo/one"], &[], HOUR);
        if is_deadlock {
            let Err(Refusal::Deadlock(cycle)) = second else { panic!("{second:?}") };
            let edges = Vec::from_iter(cycle.iter().map(|it| (it.run, it.waits_for, it.scope.as_str())));
            let [a, b] = [stage.runs[0], stage.runs[1]];
            assert_eq!(edges, [(a, b, "repo/one"), (b, a, "staging/a")]);
        } else {
            assert_eq!(granted(&stage.release(2, repository)), [first]);
            assert_eq!(granted(&stage.release(1, first)), [waiting(second.unwrap()).id]);
        }
    }
}

#[test]
fn a_member_that_overlaps_a_fixed_scope_is_never_chosen() {
    let choosable =
        |fixed, pool| ringfence_core::Pool::of(&exclusive(fixed), &exclusive(pool), None).to_vec();
    assert_eq!(choosable(&["rig/a"], &["rig/a", "rig/b"]), exclusive(&["rig/b"]));
    assert_eq!(choosable(&["rig/a/fan"], &["rig/a/**", "rig/b/**"]), exclusive(&["rig/b/**"]));
    // Without any other member, the request must fail, and not become one without a pool.
    assert_eq!(choosable(&["rig/a"], &["rig/a"]), exclusive(&["rig/a"]));
}

#[test]
fn a_member_lists_its_waiters_in_order_of_arrival() {
    let (mut stage, _) = full_pool(6);
    let first = waiting(stage.any_of(3, &[], STAGING, HOUR).unwrap()).id;
    let fixed = stage.waits(4, &["staging/b"], HOUR);
    let job = stage.new_job("deploy", &[], STAGING, HOUR);
    stage.assign_strict(&job).unwrap();

    let reader = stage.world.state.subject(&stage.planner).unwrap();
    let member =
        stage.world.state.read_resource(&reader, &"staging/b".parse().unwrap(), stage.now()).unwrap();
    let listed = Vec::from_iter(member.waiting.iter().map(|waiter| (waiter.lease, waiter.position)));
    assert_eq!(listed, [(first, 1), (fixed, 2), (job.reservation, 3)]);
}

#[test]
fn a_position_is_that_in_the_longest_queue() {
    let (mut stage, _) = full_pool(9);
    for (run, scope) in [(3, "staging/a"), (4, "staging/b"), (5, "staging/b")] {
        stage.waits(run, &[scope], HOUR);
    }
    assert_eq!(waiting(stage.any_of(6, &[], STAGING, HOUR).unwrap()).queue_position, Some(3));
    assert_eq!(waiting(stage.any_of(7, &[], STAGING, HOUR).unwrap()).queue_position, Some(4));
    assert_eq!(waiting(stage.any_of(8, &STAGING[..2], &[], HOUR).unwrap()).queue_position, Some(5));
}

#[test]
fn a_grant_of_a_member_that_closes_a_cycle_rejects_a_waiter() {
    let mut stage = current_stage(3);
    let holder = stage.holds(0, &["staging/a"], Terms::ttl(HOUR));
    stage.holds(2, &["repo/api"], Terms::ttl(HOUR));
    let of_pool = waiting(stage.any_of(1, &[], &["staging/a"], HOUR).unwrap()).id;
    stage.waits(1, &["repo/api"], HOUR);
    let fixed = stage.waits(2, &["staging/a"], HOUR);

    let events = stage.release(0, holder.id);
    assert_eq!((granted(&events), left(&events)), (vec![of_pool], vec![(fixed, WaitEnd::Deadlock)]));
}

#[test]
fn every_member_must_be_valid_and_allowed() {
    let mut stage = current_stage(1);
    let mut field =
        |fixed: &[&str], pool: &[&str]| invalid_field(stage.any_of(0, fixed, pool, 0).unwrap_err());
    assert_eq!(field(&[], &[]), "write_set");
    assert_eq!(field(&[], &["staging/a", "staging/a"]), "pool[1].scope");
    assert_eq!(field(&["staging/a/**"], &["staging/b", "staging/a/db"]), "pool[1].scope");
    assert_eq!(field(&[], &["staging/a", "ringfence-job/1"]), "write_set");
    assert_eq!(stage.any_of(0, &[], &["staging/a", "b"], 0).unwrap_err().code(), ErrorCode::ScopeTooBroad);

    let confined = RunId::from_bits(stage.world.id());
    let create = crate::world::run_operation(confined, Some(&["staging/a"]), HOUR);
    stage.world.ask(stage.planner, None, create).reply.unwrap();
    stage.runs.push(confined);
    assert_eq!(stage.any_of(1, &[], STAGING, 0).unwrap_err().code(), ErrorCode::OutsideAllowance);
}

#[test]
fn a_pool_needs_its_feature_level() {
    let mut stage = stage(1);
    stage.world.apply(Request::RaiseLevel(level::POSITIONS));
    assert_eq!(stage.any_of(0, &[], STAGING, 0).unwrap_err().code(), ErrorCode::InvalidTransition);
}

#[test]
fn a_job_keeps_its_member_from_its_first_attempt_and_waits_for_it_as_a_fixed_scope() {
    let mut stage = current_stage(2);
    let first = stage.holds(0, &["staging/a"], Terms::ttl(HOUR));
    let job = stage.new_job("deploy", &[], STAGING, 0);
    stage.assign_strict(&job).unwrap();
    let attempt = stage.take_strict(job.id, 1000);
    assert_eq!(chosen(&attempt), "staging/b");
    assert!(stage.assign_strict(&job).unwrap().replayed);

    stage.release(0, first.id);
    stage.world.tick(1000);
    let retry = stage.take_strict(job.id, 1000);
    assert_eq!(chosen(&retry), "staging/b");
    stage.job_request(Actor::Run(retry.run), JobRequest::Pause(job.id)).unwrap();

    let without = stage.new_job("deploy", &[], &["staging/a", "staging/c"], 0);
    assert_eq!(invalid_field(stage.assign_strict(&without).unwrap_err()), "pool");

    let holder = stage.holds(1, &["staging/b"], Terms::ttl(HOUR));
    let next = stage.new_job("deploy", &[], &[], 0);
    let continuation =
        Continuation { job_id: job.id, id: next.id, reservation: next.reservation, wait_ms: HOUR };
    let reservation = waiting(stage.job_request(stage.planner, JobRequest::Continue(continuation)).unwrap());
    assert_eq!((reservation.write_set, reservation.pool), (exclusive(&["staging/b"]), Vec::new()));
    stage.release(1, holder.id);
    assert_eq!(chosen(&stage.take_strict(next.id, 1000)), "staging/b");
}

#[test]
fn a_job_that_no_worker_has_taken_chooses_again_and_another_pool_is_another_assignment() {
    let mut stage = current_stage(1);
    let job = stage.new_job("deploy", &[], STAGING, 0);
    stage.assign_strict(&job).unwrap();
    let other = stage.new_job("deploy", &[], &STAGING[1..], 0);
    assert_eq!(stage.assign_strict(&other).unwrap_err().code(), ErrorCode::FingerprintConflict);

    stage.world.tick(600_000);
    stage.assign_strict(&other).unwrap();
    assert_eq!(chosen(&stage.take_strict(other.id, 1000)), "staging/b");
}

#[test]
fn a_state_with_new_records_starts_with_its_level_so_that_older_builds_stop_there() {
    let check = |stage: &Stage, start: &[u8]| {
        let (bytes, mut chunked) = (stage.world.state.to_bytes(), Vec::new());
        stage.world.state.encode_in_chunks(&mut |chunk| chunked.extend_from_slice(chunk));
        assert!(bytes.starts_with(start) && bytes == chunked);
        assert_eq!(State::from_bytes(&bytes).unwrap(), stage.world.state);
    };
    let (mut pooled, mut reported) = (stage_at(level::QUEUE, 1), stage_at(level::QUEUE, 1));
    check(&pooled, &[16]);
    pooled.any_of(0, &[], STAGING, 0).unwrap();
    check(&pooled, &[18, 16]);
    Node::new(1).report(&mut reported, &[]);
    check(&reported, &[18, 16]);

    let later = State::from_bytes(&[18, 99, 0xFF, 0xFF]);
    assert!(matches!(later, Err(ringfence_core::DecodeError::UnknownLevel { found: 99, .. })), "{later:?}");
}
