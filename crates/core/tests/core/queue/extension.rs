//! The extension of runs and jobs.
use super::{support::*, *};
use ringfence_protocol::ErrorCode;

const ORDERS: &[&str] = &["svc/orders"];

impl Stage {
    fn extend(&mut self, actor: Actor, run: RunId, by_ms: u64, key: Option<&str>) -> Result<(), ErrorCode> {
        let key = key.map(|key| crate::world::key(key, 1));
        let reply = self.world.ask(actor, key, RequestKind::ExtendRun { run, by_ms }).reply;
        self.world.state.check_invariants().unwrap();
        reply.map(drop).map_err(|refusal| refusal.code())
    }
}

#[test]
fn only_the_creator_or_an_admin_extends_a_run_and_a_retry_adds_nothing() {
    let mut stage = current_stage(1);
    let (run, stranger) = (stage.runs[0], stage.world.token("default", "orchestrator", "other"));
    for actor in [Actor::Run(run), stranger] {
        assert_eq!(stage.extend(actor, run, HOUR, None), Err(ErrorCode::Forbidden));
    }
    for _retry in 0..2 {
        stage.extend(stage.planner, run, HOUR, Some("more")).unwrap();
    }
    stage.extend(stage.admin, run, HOUR, None).unwrap();
    assert_eq!(stage.run_expires_in_ms(run), 3 * HOUR);
}

#[test]
fn a_run_lasts_at_most_30_days_and_stays_ended() {
    let mut stage = current_stage(1);
    let run = stage.runs[0];
    stage.world.tick(HOUR - 1);
    assert_eq!(stage.extend(stage.planner, run, 30 * DAY - HOUR + 1, None), Err(ErrorCode::InvalidField));
    stage.extend(stage.planner, run, 30 * DAY - HOUR - 1, None).unwrap();

    stage.world.tick(30 * DAY - HOUR);
    assert_eq!(stage.extend(stage.planner, run, 1, None), Err(ErrorCode::RunEnded));
}

#[test]
fn a_lease_outlasts_the_old_end_of_its_run_but_not_its_own_limits() {
    let mut stage = current_stage(1);
    stage.world.tick(HOUR - 3000);
    let plain = stage.holds(0, &["svc/a"], Terms::ttl(10_000));
    let limited = stage.holds(0, &["svc/b"], Terms { max_hold_ms: Some(5000), ..Terms::ttl(10_000) });
    stage.extend(stage.planner, stage.runs[0], HOUR, None).unwrap();

    assert_eq!(stage.world.tick(4999).events, []);
    assert_eq!(ended(&stage.world.tick(1).events), [(limited.id, EndReason::MaxHold)]);
    assert_eq!(stage.renew(0, plain.id, None).unwrap().expires_in_ms, 10_000);
}

#[test]
fn only_a_lease_that_its_runs_lifetime_ended_is_reported_as_such() {
    let mut stage = current_stage(2);
    let [outlived, stopped] =
        [0, 1].map(|run| stage.holds(run, &[&format!("svc/{run}")], Terms::ttl(HOUR)).id);
    stage.world.tick(HOUR - 1);
    let end = RequestKind::EndRun { run: stage.runs[1], revoke: false, reason: "done".parse().unwrap() };
    stage.world.ask(stage.planner, None, end).reply.unwrap();

    assert_eq!(ended(&stage.world.tick(1).events), [(outlived, EndReason::RunEnded)]);
    assert_eq!(
        [outlived, stopped].map(|lease| stage.world.state.has_ended_with_lifetime(lease)),
        [true, false]
    );
}

#[test]
fn extending_a_job_extends_its_reservation_and_then_its_worker() {
    let mut stage = current_stage(0);
    let worker = stage.world.token("default", "orchestrator", "worker");
    let mut job = stage.new_job("ship", ORDERS, &[], 0);
    job.lifetime_ms = 60_000;
    stage.assign_strict(&job).unwrap();
    stage.extend(stage.planner, job.id, 60_000, None).unwrap();
    assert_eq!(stage.world.tick(100_000).events, []);

    let lease = stage.take_strict(job.id, HOUR);
    for (actor, run) in [(worker, job.id), (worker, lease.run), (Actor::Run(lease.run), job.id)] {
        assert_eq!(stage.extend(actor, run, 1000, None), Err(ErrorCode::Forbidden));
    }
    for run in [job.id, lease.run] {
        stage.extend(stage.planner, run, 10_000, None).unwrap();
    }
    assert_eq!([job.id, lease.run].map(|run| stage.run_expires_in_ms(run)), [40_000; 2]);
    assert_eq!(stage.read(lease.id).expires_in_ms, 40_000);
}

#[test]
fn a_job_keeps_an_extension_that_it_got_while_it_waited() {
    let mut stage = current_stage(1);
    let holder = stage.holds(0, ORDERS, Terms::ttl(HOUR));
    let job = stage.new_job("ship", ORDERS, &[], 30 * DAY);
    stage.assign_strict(&job).unwrap();
    stage.extend(stage.planner, job.id, HOUR, None).unwrap();
    stage.release(0, holder.id);
    assert_eq!(stage.run_expires_in_ms(job.id), DAY + HOUR);
}
