//! Requests for several members of a pool, and members that are taken out.
use super::{support::*, *};
use ringfence_core::{Continuation, JobRequest, NewJob, Pool, State, level};
use ringfence_protocol::{ErrorCode, api::WaitCauseKind};
use serde_json::json;

fn members(lease: &Lease) -> Vec<&str> {
    lease.chosen_members().iter().map(|member| member.as_str()).collect()
}

fn pool_of(count: u32, members: &[&str]) -> Pool {
    Pool::of(&[], &exclusive(members), Some(count))
}

impl Stage {
    fn some_of(&mut self, run: usize, fixed: &[&str], pool: Pool, wait_ms: u64) -> Result<Success, Refusal> {
        let request = self.request_with(&exclusive(fixed), pool, wait_ms);
        let reply = self.world.ask(Actor::Run(self.runs[run]), None, request).reply;
        self.world.state.check_invariants().unwrap();
        reply
    }

    fn awaits_two(&mut self, run: usize) -> LeaseId {
        waiting(self.some_of(run, &[], pool_of(2, STAGING), HOUR).unwrap()).id
    }

    fn takes(&mut self, run: usize, scopes: &[&str]) -> LeaseId {
        self.holds(run, scopes, Terms::ttl(HOUR)).id
    }

    fn forbid(&mut self, version: u64, scope: &str) {
        self.put_rule(version, &json!({"scope": scope, "lease": "forbidden"}));
        self.world.state.check_invariants().unwrap();
    }
}

#[test]
fn several_members_are_granted_under_one_fence_or_not_at_all() {
    let mut stage = current_stage(3);
    stage.takes(0, &["staging/b"]);
    let refusal = stage.some_of(1, &[], pool_of(3, STAGING), 0).unwrap_err();
    assert_eq!(refusal.code(), ErrorCode::WriteSetConflict);

    let lease = held(stage.some_of(2, &["repo/api"], pool_of(2, STAGING), 0).unwrap());
    assert_eq!(lease.write_set, exclusive(&["repo/api", "staging/a", "staging/c"]));
    assert_eq!((chosen(&lease), members(&lease)), ("staging/a", vec!["staging/a", "staging/c"]));
    assert_eq!(stage.some_of(2, &[], pool_of(2, STAGING), HOUR).unwrap_err().code(), ErrorCode::AlreadyHeld);
}

#[test]
fn a_count_must_fit_its_pool_and_needs_its_feature_level() {
    let mut stage = current_stage(1);
    let wide = Vec::from_iter((0..255).map(|file| format!("files/{file}")));
    let wide = Vec::from_iter(wide.iter().map(String::as_str));
    for (fixed, pool, expected) in [
        (&[][..], pool_of(0, STAGING), "pool_count"),
        (&[], pool_of(4, STAGING), "pool_count"),
        (&["repo/api"], pool_of(2, &[]), "pool"),
        (&wide, pool_of(2, STAGING), "write_set"),
    ] {
        let refusal = stage.some_of(0, fixed, pool, 0).unwrap_err();
        assert!(matches!(&refusal, Refusal::InvalidField { field, .. } if field == expected), "{refusal:?}");
    }
    held(stage.some_of(0, &wide[1..], pool_of(2, STAGING), 0).unwrap());

    let mut earlier = stage_at(level::HANDOFF, 1);
    let job = NewJob { pool: pool_of(2, STAGING), ..earlier.new_job("train", &[], &[], 0) };
    for reply in [earlier.assign_strict(&job), earlier.some_of(0, &[], pool_of(2, STAGING), 0)] {
        assert!(ringfence_messages::problem(reply.unwrap_err()).detail.contains("level 18"));
    }
    held(earlier.some_of(0, &[], pool_of(1, STAGING), 0).unwrap());
}

#[test]
fn a_waiter_keeps_free_members_from_later_requests_also_after_a_snapshot() {
    let mut stage = current_stage(5);
    let holders = [0, 1, 2].map(|run| stage.takes(run, &[STAGING[run]]));
    let large = stage.awaits_two(3);
    let single = waiting(stage.any_of(4, &[], STAGING, HOUR).unwrap()).id;

    assert_eq!(granted(&stage.release(2, holders[2])), []);
    stage.world.state = State::from_bytes(&stage.world.state.to_bytes()).unwrap();
    assert_eq!(
        in_the_way(&stage.refused(2, &["staging/c"], Terms::ttl(HOUR))),
        [(large, LeaseState::Waiting)]
    );

    let mut canceled = Stage { world: stage.world.clone(), runs: stage.runs.clone(), ..stage };
    assert_eq!(granted(&canceled.release(3, large)), [single]);
    assert_eq!(granted(&stage.release(0, holders[0])), [large]);
    assert_eq!(members(&stage.read(large)), ["staging/a", "staging/c"]);
}

#[test]
fn a_waiter_reserves_no_member_while_a_fixed_scope_is_taken_or_its_client_is_away() {
    let mut stage = current_stage(4);
    stage.takes(0, &["repo/api"]);
    waiting(stage.some_of(1, &["repo/api"], pool_of(2, STAGING), HOUR).unwrap());
    let holders = [STAGING[0], STAGING[1]].map(|member| stage.takes(0, &[member]));

    // It keeps the member that it had, so that a failover does not cost it its progress.
    let away = stage.awaits_two(2);
    stage.step_away(&[away]);
    stage.release(0, holders[0]);
    assert_eq!(chosen(&held(stage.any_of(3, &[], STAGING, 0).unwrap())), "staging/a");
    stage.release(0, holders[1]);
    assert_eq!(chosen(&held(stage.any_of(3, &[], STAGING, 0).unwrap())), "staging/b");
    assert_eq!(
        in_the_way(&stage.refused(3, &["staging/c"], Terms::ttl(HOUR))),
        [(away, LeaseState::Waiting)]
    );
}

#[test]
fn an_emergency_takes_a_reserved_member_and_the_waiter_uses_others() {
    let mut stage = current_stage(2);
    let holder = stage.takes(0, &STAGING[1..]);
    let large = stage.awaits_two(1);
    stage.break_glass(None, &["staging/a"]).0.unwrap();
    stage.world.state.check_invariants().unwrap();
    assert_eq!(granted(&stage.release(0, holder)), [large]);
}

#[test]
fn a_holder_that_wants_a_reserved_member_is_deadlocked_only_if_the_waiter_needs_its_own() {
    for (holder_of_b, is_deadlock) in [(0, true), (2, false)] {
        let mut stage = current_stage(3);
        stage.takes(0, &["staging/a"]);
        stage.takes(holder_of_b, &["staging/b"]);
        stage.awaits_two(1);
        let reply = stage.any_of(0, &["staging/c"], &[], HOUR);
        assert_eq!(matches!(reply, Err(Refusal::Deadlock(_))), is_deadlock, "{reply:?}");
    }
}

#[test]
fn a_job_keeps_all_its_members() {
    let mut stage = current_stage(1);
    let first = stage.takes(0, &["staging/a"]);
    let job = NewJob { pool: pool_of(2, STAGING), ..stage.new_job("train", &[], &[], 0) };
    let single = stage.new_job("train", &[], STAGING, 0);
    stage.assign_strict(&job).unwrap();
    assert_eq!(stage.assign_strict(&single).unwrap_err().code(), ErrorCode::FingerprintConflict);
    assert_eq!(members(&stage.take_strict(job.id, 1000)), STAGING[1..]);

    stage.release(0, first);
    stage.world.tick(1000);
    let retry = stage.take_strict(job.id, 1000);
    assert_eq!(members(&retry), STAGING[1..]);
    stage.job_request(Actor::Run(retry.run), JobRequest::Pause(job.id)).unwrap();
    stage.world.state = State::from_bytes(&stage.world.state.to_bytes()).unwrap();

    assert_eq!(stage.assign_strict(&single).unwrap_err().code(), ErrorCode::InvalidField);
    let continuation =
        Continuation { job_id: job.id, id: single.id, reservation: single.reservation, wait_ms: 0 };
    stage.job_request(stage.planner, JobRequest::Continue(continuation)).unwrap();
    assert_eq!(members(&stage.take_strict(single.id, 1000)), STAGING[1..]);
}

#[test]
fn frozen_and_forbidden_members_are_skipped_from_their_feature_level() {
    let mut stage = current_stage(2);
    stage.set_freeze(true, &["staging/a"]);
    stage.forbid(0, "staging/b");
    let job = stage.new_job("deploy", &[], STAGING, 0);
    stage.assign_strict(&job).unwrap();
    assert_eq!(chosen(&stage.take_strict(job.id, 1000)), "staging/c");
    assert_eq!(stage.any_of(0, &[], STAGING, 0).unwrap_err().code(), ErrorCode::WriteSetConflict);

    let mut earlier = stage_at(level::HANDOFF, 1);
    earlier.set_freeze(true, &["staging/a"]);
    assert_eq!(chosen(&held(earlier.any_of(0, &[], STAGING, 0).unwrap())), "staging/a");
    earlier.forbid(0, "staging/c");
    assert_eq!(earlier.any_of(0, &[], STAGING, 0).unwrap_err().code(), ErrorCode::LeaseForbidden);
}

#[test]
fn a_freeze_of_the_whole_pool_skips_no_member() {
    for scopes in [&[][..], &["staging/**"]] {
        let mut stage = current_stage(1);
        stage.set_freeze(true, &["staging/a"]);
        stage.set_freeze(true, scopes);
        let lease = held(stage.any_of(0, &[], STAGING, 0).unwrap());
        assert_eq!((chosen(&lease), lease.frozen.is_some()), ("staging/b", true));
    }
}

#[test]
fn a_rule_drains_a_member_and_its_removal_wakes_a_waiter() {
    let mut stage = current_stage(3);
    let drained = stage.takes(0, &["staging/a"]);
    stage.takes(1, &STAGING[1..]);
    let waiter = waiting(stage.any_of(2, &[], STAGING, HOUR).unwrap()).id;

    stage.forbid(0, "staging/a");
    assert_eq!(stage.renew(0, drained, None).unwrap().frozen, None);
    assert_eq!(granted(&stage.release(0, drained)), []);
    stage.forbid(1, "other/a");
    assert_eq!(chosen(&stage.read(waiter)), "staging/a");
}

#[test]
fn a_pool_that_the_rules_leave_too_small_is_rejected_at_once() {
    let mut stage = current_stage(3);
    stage.takes(0, STAGING);
    let all = waiting(stage.some_of(1, &[], pool_of(3, STAGING), HOUR).unwrap()).id;
    let two = stage.awaits_two(2);

    stage.forbid(0, "staging/c");
    assert_eq!(stage.world.state.wait_refusal(all).unwrap().code(), ErrorCode::LeaseForbidden);
    assert_eq!(
        stage.some_of(1, &[], pool_of(3, STAGING), HOUR).unwrap_err().code(),
        ErrorCode::LeaseForbidden
    );
    assert_eq!(stage.state(two), LeaseState::Waiting);
}

#[test]
fn a_pool_that_a_freeze_leaves_too_small_waits_for_its_end_and_reserves_nothing() {
    let mut stage = current_stage(3);
    stage.set_freeze(true, &["staging/a"]);
    assert!(matches!(stage.some_of(0, &[], pool_of(3, STAGING), 0), Err(Refusal::Frozen(_))));
    let all = waiting(stage.some_of(0, &[], pool_of(3, STAGING), 2000).unwrap()).id;
    let others = stage.takes(1, &STAGING[1..]);

    let reader = stage.world.state.subject(&stage.planner).unwrap();
    let why = stage.world.state.explain_lease(&reader, all, stage.now()).unwrap();
    assert_eq!(Vec::from_iter(why.causes.iter().map(|cause| cause.kind)), [WaitCauseKind::Freeze]);

    // Only a request that depends on the freeze has its time limit paused.
    let one = waiting(stage.any_of(2, &[], STAGING, 2000).unwrap()).id;
    let events = stage.pass(5000, &[all, one]);
    assert_eq!(left(events.iter().map(|(_, event)| event)), [(one, WaitEnd::TimedOut)]);

    assert_eq!(granted(&stage.release(1, others)), []);
    stage.set_freeze(false, &["staging/a"]);
    assert_eq!(members(&stage.read(all)), STAGING);
}
