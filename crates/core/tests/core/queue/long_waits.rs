//! Waits of more than five minutes, and the checks that a waiter no longer repeats by asking again.
use super::{support::*, *};
use ringfence_core::{WaitStatus, level};
use ringfence_protocol::ErrorCode;
use serde_json::json;

const ORDERS: &[&str] = &["svc/orders"];

#[test]
fn waiters_are_served_in_order_after_more_than_five_minutes() {
    let (mut stage, mut node) = (current_stage(4), Node::new(1));
    let mut holder = (0, stage.holds(0, ORDERS, Terms::ttl(HOUR)).id);
    let mut waiters = Vec::new();
    for run in 1..4 {
        waiters.push((run, stage.waits(run, ORDERS, 1_800_000)));
        node.report(&mut stage, &[(waiters[run - 1].1, CONNECTED)]);
        node.idle(&mut stage, 110_000);
    }

    for waiter in waiters {
        assert_eq!(granted(&stage.release(holder.0, holder.1)), [waiter.1]);
        holder = waiter;
    }
}

#[test]
fn a_later_reader_does_not_overtake_a_writer_that_has_waited_long() {
    let (mut stage, mut node) = (current_stage(3), Node::new(1));
    let shared = [entry("svc/orders", Mode::Shared)];
    let reader = held(stage.ask(0, &shared, Terms::ttl(HOUR), None).unwrap());
    let writer = stage.waits(1, ORDERS, 1_800_000);
    node.report(&mut stage, &[(writer, CONNECTED)]);
    let later = waiting(stage.ask(2, &shared, terms(5000, 1_800_000), None).unwrap()).id;
    node.report(&mut stage, &[(later, CONNECTED)]);

    assert_eq!(node.idle(&mut stage, 330_000), []);
    assert_eq!(granted(&stage.release(0, reader.id)), [writer]);
}

#[test]
fn the_longest_wait_depends_on_the_level() {
    for (level, max_ms) in [(level::POSITIONS, 300_000), (level::QUEUE, 30 * DAY)] {
        let mut stage = stage(2);
        stage.world.apply(Request::RaiseLevel(level));
        stage.holds(0, ORDERS, Terms::ttl(HOUR));
        let job = stage.new_job("late", ORDERS, &[], max_ms + 1);
        for refusal in
            [stage.refused(1, ORDERS, terms(5000, max_ms + 1)), stage.assign_strict(&job).unwrap_err()]
        {
            assert!(
                matches!(&refusal, Refusal::InvalidField { field, .. } if field == "wait_ms"),
                "{refusal:?}"
            );
        }
        stage.waits(1, ORDERS, max_ms);
    }
}

#[test]
fn a_waiter_that_the_policy_now_forbids_is_rejected_and_the_next_is_granted() {
    let mut stage = current_stage(3);
    let holder = stage.holds(0, ORDERS, Terms::ttl(HOUR));
    let forbidden = stage.waits(1, &["svc/orders", "vault/keys"], HOUR);
    let next = stage.waits(2, ORDERS, HOUR);
    stage.put_rule(0, &json!({"scope": "vault/**", "lease": "forbidden"}));

    let events = stage.release(0, holder.id);
    assert_eq!((left(&events), granted(&events)), (vec![(forbidden, WaitEnd::Forbidden)], vec![next]));
    assert_eq!(stage.world.state.wait_refusal(forbidden).unwrap().code(), ErrorCode::LeaseForbidden);
}

#[test]
fn a_cycle_that_break_glass_closes_rejects_the_other_run() {
    let mut stage = current_stage(3);
    stage.holds(0, &["svc/a"], Terms::ttl(HOUR));
    stage.holds(1, &["svc/b"], Terms::ttl(HOUR));
    let (other, emergency) = (stage.waits(1, &["svc/a"], HOUR), stage.waits(2, &["svc/b"], HOUR));

    let (_, events) = stage.break_glass(Some(2), &["svc/a"]);
    assert_eq!(left(&events), [(other, WaitEnd::Deadlock)]);
    assert_eq!(stage.world.state.wait_refusal(other).unwrap().code(), ErrorCode::Deadlock);
    assert_eq!(stage.state(emergency), LeaseState::Waiting);

    // The error does not depend on the time at which the client polls.
    stage.release(2, emergency);
    assert_eq!(stage.world.state.wait_refusal(other).unwrap().code(), ErrorCode::Deadlock);
}

#[test]
fn break_glass_without_a_cycle_rejects_no_waiter() {
    let mut stage = current_stage(4);
    stage.holds(0, &["svc/a"], Terms::ttl(HOUR));
    stage.holds(3, &["svc/b"], Terms::ttl(HOUR));
    stage.waits(1, &["svc/a"], HOUR);
    stage.waits(2, &["svc/b"], HOUR);
    assert_eq!(left(&stage.break_glass(Some(2), &["svc/a"]).1), []);
}

#[test]
fn a_jobs_lifetime_starts_with_its_reservation() {
    for queued_at in [level::POSITIONS, level::QUEUE] {
        let (mut stage, mut node) = (stage(1), Node::new(1));
        stage.world.apply(Request::RaiseLevel(queued_at));
        let holder = stage.holds(0, ORDERS, Terms::ttl(HOUR));
        let mut job = stage.new_job("short", ORDERS, &[], 300_000);
        job.lifetime_ms = 60_000;
        stage.assign_strict(&job).unwrap();
        stage.world.apply(Request::RaiseLevel(level::QUEUE));
        node.report(&mut stage, &[(job.reservation, CONNECTED)]);

        assert_eq!(node.idle(&mut stage, 200_000), []);
        assert_eq!(granted(&stage.release(0, holder.id)), [job.reservation]);
        assert_eq!(stage.run_expires_in_ms(job.id), 60_000);
        stage.world.state.check_invariants().unwrap();
    }
}

#[test]
fn only_its_owner_or_a_listed_worker_can_poll_a_reservation() {
    let mut stage = current_stage(1);
    let holder = stage.holds(0, ORDERS, Terms::ttl(HOUR));
    let job = stage.new_job("ship", ORDERS, &[], HOUR);
    stage.assign_strict(&job).unwrap();
    let [worker, stranger, foreigner] = [("default", "worker"), ("default", "other"), ("abroad", "worker")]
        .map(|(tenant, name)| stage.world.token(tenant, "orchestrator", name));
    let status = |stage: &Stage, actor| {
        stage.world.state.wait_status(&stage.world.state.subject(&actor).unwrap(), job.reservation)
    };

    assert_eq!(
        [stage.planner, worker].map(|it| status(&stage, it)),
        [WaitStatus::Waiting, WaitStatus::Waiting]
    );
    assert!(matches!(status(&stage, stranger), WaitStatus::Failed(Refusal::Forbidden(_))));
    assert!(matches!(status(&stage, foreigner), WaitStatus::Failed(Refusal::NotFound(_))));

    stage.release(0, holder.id);
    stage.take_strict(job.id, 10_000);
    assert_eq!(status(&stage, worker), WaitStatus::Held);
}

#[test]
fn an_abandoned_wait_is_told_apart_from_one_that_timed_out() {
    let (mut stage, mut node) = (current_stage(3), Node::new(1));
    stage.holds(0, &["a/b"], Terms::ttl(HOUR));
    let (abandoned, timed_out) = (stage.waits(1, &["a/b"], HOUR), stage.waits(2, &["a/b"], 3000));
    node.report(&mut stage, &[(timed_out, CONNECTED)]);
    node.idle(&mut stage, 3000);

    for (lease, is_abandoned, text) in
        [(abandoned, true, "lost queue position 1"), (timed_out, false, "timed out")]
    {
        let problem = ringfence_messages::problem(stage.world.state.wait_refusal(lease).unwrap());
        assert_eq!((problem.error, problem.abandoned), (ErrorCode::WriteSetConflict, is_abandoned));
        assert!(problem.detail.contains(text), "{problem:?}");
        assert_eq!(stage.read(lease).abandoned, is_abandoned);
    }
}

#[test]
fn a_wait_that_is_longer_than_its_run_reports_the_end_of_the_run() {
    let mut stage = current_stage(3);
    stage.holds(0, &["a/b"], Terms::ttl(HOUR));
    let (long, short) = (stage.waits(1, &["a/b"], DAY), stage.waits(2, &["a/b"], 5000));
    assert_eq!((stage.read(long).expires_in_ms, stage.read(short).expires_in_ms), (HOUR, 5000));
}
