//! A write set that stays reserved for a job while it passes from worker to worker.
use super::*;
use ringfence_core::{JobRequest, NewJob, Takeover};
use ringfence_protocol::ErrorCode;

const ORDERS: &[&str] = &["svc/orders"];

fn stage(runs: usize) -> Stage {
    let mut stage = super::stage(runs);
    stage.world.apply(Request::RaiseLevel(ringfence_core::level::CAUSES));
    stage
}

impl Stage {
    fn send(&mut self, actor: Actor, key: Option<&str>, request: JobRequest) -> Result<Success, ErrorCode> {
        let key = key.map(|key| crate::world::key(key, 1));
        let reply = self.world.ask(actor, key, RequestKind::Job(Box::new(request))).reply;
        self.world.state.check_invariants().unwrap();
        reply.map_err(|refusal| refusal.code())
    }

    fn request_job(&mut self, scopes: &[&str], wait_ms: u64) -> Result<Success, ErrorCode> {
        let new = NewJob {
            id: RunId::from_bits(self.world.id()),
            reservation: LeaseId::from_bits(self.world.id()),
            job: "refund".parse().unwrap(),
            write_set: exclusive(scopes),
            pool: Default::default(),
            workers: vec!["worker-*".into(), "cron".into()],
            allow: None,
            expires_in_ms: 5000,
            wait_ms,
            lifetime_ms: 20_000,
            max_attempts: None,
        };
        self.send(self.planner, None, JobRequest::Create(new))
    }

    fn assign(&mut self) -> RunId {
        let Reply::Run(run) = self.request_job(ORDERS, 0).unwrap().reply else { panic!("no run") };
        run.id
    }

    fn take_as(&mut self, actor: Actor, key: Option<&str>, job_id: RunId) -> Result<Lease, ErrorCode> {
        let [lease, reservation] = [(); 2].map(|()| LeaseId::from_bits(self.world.id()));
        let takeover = Takeover {
            job_id,
            run: RunId::from_bits(self.world.id()),
            lease,
            reservation,
            terms: Terms::ttl(1000),
        };
        self.send(actor, key, JobRequest::Take(takeover)).map(held)
    }

    fn take(&mut self, job_id: RunId) -> Result<Lease, ErrorCode> {
        self.take_as(self.planner, None, job_id)
    }

    fn finish(&mut self, run: RunId, job_id: RunId) -> Result<(), ErrorCode> {
        self.send(Actor::Run(run), None, JobRequest::Finish(job_id)).map(drop)
    }

    fn ends(&mut self, actor: Actor, run: RunId) -> bool {
        self.world
            .ask(actor, None, RequestKind::EndRun { run, revoke: false, reason: "test".parse().unwrap() })
            .reply
            .is_ok()
    }
}

#[test]
fn a_takeover_fences_out_the_earlier_worker_and_only_finishing_frees_the_write_set() {
    let mut stage = stage(1);
    let job = stage.assign();
    let waiter = stage.waits(0, ORDERS, 60_000);
    let [first, second] = [(); 2].map(|()| stage.take(job).unwrap());
    assert!(first.previous.is_empty());
    assert!(first.fence < stage.read(first.id).end_fence && stage.read(first.id).end_fence < second.fence);
    assert_eq!(second.previous[0].lease, first.id);
    assert_eq!(stage.finish(first.run, job), Err(ErrorCode::RunEnded));
    assert_eq!(stage.finish(stage.runs[0], job), Err(ErrorCode::ForeignAssignment));
    assert_eq!(stage.state(waiter), LeaseState::Waiting);
    for _retry in 0..2 {
        stage.finish(second.run, job).unwrap();
    }
    assert_eq!((stage.state(waiter), stage.read(waiter).previous.len()), (LeaseState::Held, 0));
    assert_eq!(stage.take(job), Err(ErrorCode::AssignmentFinished));
    assert_eq!(stage.request_job(ORDERS, 0), Err(ErrorCode::AssignmentFinished));
}

#[test]
fn no_waiter_comes_between_two_workers() {
    let mut stage = stage(1);
    let job = stage.assign();
    let waiter = stage.waits(0, ORDERS, 60_000);
    let crashed = stage.take(job).unwrap();
    stage.pass(5900, &[waiter]);
    let failed = stage.take(job).unwrap();
    assert_eq!((failed.previous[0].lease, failed.previous[0].ended), (crashed.id, EndReason::Expired));
    assert!(stage.ends(Actor::Run(failed.run), failed.run));
    stage.pass(4950, &[waiter]);
    assert_eq!(stage.state(waiter), LeaseState::Waiting);
    stage.pass(50, &[waiter]);
    assert_eq!((stage.state(waiter), stage.take(job)), (LeaseState::Held, Err(ErrorCode::AssignmentExpired)));
}

#[test]
fn a_delayed_send_of_a_takeover_changes_nothing() {
    let mut stage = stage(0);
    let job = stage.assign();
    let first = stage.take_as(stage.planner, Some("first"), job).unwrap();
    assert_eq!(stage.take_as(stage.planner, Some("first"), job), Ok(first));
    let second = stage.take(job).unwrap();
    assert_eq!(stage.take_as(stage.planner, Some("first"), job), Err(ErrorCode::LeaseEnded));
    assert_eq!(stage.state(second.id), LeaseState::Held);
}

#[test]
fn only_listed_workers_take_or_cancel_and_they_act_for_the_assigner() {
    let mut stage = stage(1);
    assert_eq!(stage.take(stage.runs[0]), Err(ErrorCode::ForeignAssignment));
    for (tenant, name, may) in [
        ("default", "worker-1", true),
        ("default", "cron", true),
        ("default", "cron2", false),
        ("other", "worker-1", false),
        ("other", "planner", false),
    ] {
        let (job, actor) = (stage.assign(), stage.world.token(tenant, "orchestrator", name));
        let principal = stage
            .take_as(actor, None, job)
            .map(|lease| stage.world.state.granted(lease.id, stage.now()).unwrap().principal.to_string());
        assert_eq!(
            principal,
            may.then(|| "orchestrator:planner".to_owned()).ok_or(ErrorCode::ForeignAssignment)
        );
        assert_eq!(stage.ends(actor, job), may, "{name}");
    }
}

#[test]
fn canceling_revoking_break_glass_and_the_lifetime_end_the_assignment_and_its_worker() {
    let ends: [fn(&mut Stage, RunId, &Lease); 4] = [
        |stage, job, _| assert!(stage.ends(stage.planner, job)),
        |stage, _, lease| drop(stage.revoke(lease.id, fence(lease))),
        |stage, _, _| drop(stage.break_glass(None, ORDERS)),
        |stage, _, _| drop(stage.world.tick(20_000)),
    ];
    for end in ends {
        let mut stage = stage(0);
        let job = stage.assign();
        let lease = stage.take(job).unwrap();
        end(&mut stage, job, &lease);
        assert!(stage.read(lease.id).end_fence.is_some());
        assert_eq!(stage.finish(lease.run, job), Err(ErrorCode::RunEnded));
        assert_eq!(stage.take(job), Err(ErrorCode::AssignmentExpired));
    }
}

#[test]
fn assigning_again_continues_the_first_request() {
    let mut stage = stage(1);
    let holder = stage.holds(0, ORDERS, Terms::ttl(HOUR));
    assert_eq!(stage.request_job(ORDERS, 0), Err(ErrorCode::WriteSetConflict));
    let timed_out = waiting(stage.request_job(ORDERS, 100).unwrap());
    stage.pass(100, &[timed_out.id]);
    assert_eq!(stage.world.state.stats().active_runs, 1);
    let [first, again] = [(); 2].map(|()| waiting(stage.request_job(ORDERS, 5000).unwrap()));
    assert_eq!(first.id, again.id);
    assert_eq!(stage.take(first.run), Err(ErrorCode::InvalidTransition));
    assert_eq!(stage.request_job(&["svc/other"], 0), Err(ErrorCode::FingerprintConflict));
    stage.release(0, holder.id);
    let lease = stage.take(first.run).unwrap();
    assert_eq!((stage.assign(), stage.state(lease.id)), (first.run, LeaseState::Held));
}

#[test]
fn an_assignment_without_a_history_is_listed_after_an_upgrade_until_it_is_finished() {
    let mut stage = stage(1);
    let job = stage.assign();
    stage.world.apply(Request::RaiseLevel(ringfence_core::level::supported()));
    assert_eq!(stage.world.state.open_non_strict_assignments(), [("default".parse().unwrap(), job)]);

    let worker = stage.take(job).unwrap();
    stage.finish(worker.run, job).unwrap();
    assert_eq!(stage.world.state.open_non_strict_assignments(), []);
}
