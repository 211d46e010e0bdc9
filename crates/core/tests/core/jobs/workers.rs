//! A token of the `worker` role takes, continues and cancels only the jobs that are meant for it.
use super::*;
use ringfence_core::OperationRequest;
use ringfence_protocol::{ApprovalId, OperationId, api::TokenRole};

impl Job {
    /// Returns a reserved job that lists the workers `pool-*`.
    fn for_a_pool() -> Self {
        let mut job = Self::at_level(level::HANDOFF);
        job.step("pay", None, Some("done"));
        job.pause().unwrap();
        let new = NewJob { workers: vec!["pool-*".to_owned()], ..job.request() };
        job.id = new.id;
        job.ask(job.planner, JobRequest::CreateStrict { new, redo: false }).unwrap();
        job
    }

    fn take_as(&mut self, actor: Actor) -> Outcome<()> {
        let planner = std::mem::replace(&mut self.planner, actor);
        let taken = self.take(None);
        self.planner = planner;
        taken
    }

    fn cancel_as(&mut self, actor: Actor) -> Result<Reply, Refusal> {
        let end = RequestKind::EndRun { run: self.id, revoke: false, reason: "canceled".parse().unwrap() };
        self.ask_loaded(actor, None, end)
    }

    fn operate_as(&mut self, actor: Actor, name: &str, request: OperationRequest) -> Result<Reply, Refusal> {
        self.ask_loaded(actor, Some(key(name, 0)), RequestKind::Operation(Box::new(request)))
    }
}

#[test]
fn a_listed_worker_and_one_with_the_assigners_name_take_continue_and_cancel_the_job() {
    for name in ["pool-1", "planner"] {
        let mut job = Job::for_a_pool();
        let worker = job.world.token("default", "worker", name);
        job.world.state = ringfence_core::State::from_bytes(&job.world.state.to_bytes()).unwrap();

        job.take_as(worker).unwrap();
        let subject = job.world.state.subject(&worker).unwrap();
        let view = job.world.state.read_job(&subject, job.id).unwrap();
        assert_eq!(view.attempts.last().unwrap().worker.as_str(), format!("worker:{name}"));
        assert_eq!((view.created_by.as_str(), view.history.len()), ("orchestrator:planner", 1));

        job.pause().unwrap();
        job.continue_as(worker, job.id).unwrap();
        job.cancel_as(worker).unwrap();
        assert_eq!(job.take_as(worker), Err(JobRefusal::Canceled));
    }
}

#[test]
fn another_worker_can_neither_take_the_job_nor_cancel_it_nor_read_its_history() {
    let mut job = Job::for_a_pool();
    let stranger = job.world.token("default", "worker", "other");

    assert!(matches!(job.take_as(stranger), Err(JobRefusal::NotWorker(_))));
    let continued = job.continue_as(stranger, job.id);
    assert!(matches!(continued, Err(Refusal::Job(_, JobRefusal::NotWorker(_)))));
    assert!(matches!(job.cancel_as(stranger), Err(Refusal::Forbidden(_))));
    let subject = job.world.state.subject(&stranger).unwrap();
    assert!(job.world.state.read_job(&subject, job.id).unwrap().history.is_empty());

    let foreigner = job.world.token("other", "worker", "planner");
    assert_eq!(job.take_as(foreigner), Err(JobRefusal::Unknown));
}

#[test]
fn a_worker_cannot_take_a_job_without_a_history() {
    let mut job = Job::for_a_pool();
    let write_set = vec![entry("orders/8", Mode::Exclusive)];
    let new = NewJob { job: "old".parse().unwrap(), write_set, ..job.request() };
    let [lease, reservation] = [(); 2].map(|()| LeaseId::from_bits(job.world.id()));
    let run = RunId::from_bits(job.world.id());
    let takeover = Takeover { job_id: new.id, run, lease, reservation, terms: job.terms };
    job.ask(job.planner, JobRequest::Create(new)).unwrap();

    let worker = job.world.token("default", "worker", "planner");
    let take = || RequestKind::Job(Box::new(JobRequest::Take(takeover)));
    assert!(matches!(job.ask_loaded(worker, None, take()), Err(Refusal::Forbidden(_))));
    job.ask_loaded(job.planner, None, take()).unwrap();
}

#[test]
fn only_the_worker_that_executed_an_operation_reports_its_late_result() {
    let mut job = Job::for_a_pool();
    let [executor, other] = ["pool-1", "pool-2"].map(|name| job.world.token("default", "worker", name));
    job.take_as(executor).unwrap();

    let step = job.event(&begin("refund", 0, None)).unwrap().entry.unwrap();
    let (bits, run) = (job.world.id(), Actor::Run(job.worker));
    let id = OperationId::from_bits(bits);
    let claim = OperationRequest::Claim {
        id,
        approval: ApprovalId::from_bits(bits),
        fingerprint: crate::histories::fingerprint(0),
        spec: from_value(json!({"resource": "orders/7", "action": "refund", "command": 1})).unwrap(),
    };
    job.operate_as(run, &step.key, claim).unwrap();
    let subject = job.world.state.subject(&run).unwrap();
    let lease =
        Some(job.world.state.read_run(&subject, job.worker, job.now()).unwrap().leases.unwrap()[0].id);
    job.operate_as(run, "start", OperationRequest::Start { operation: id, lease }).unwrap();
    job.world.tick(1000);

    let resolve = || OperationRequest::Resolve {
        operation: id,
        resolution: from_value(json!({"state": "succeeded", "evidence": {"source": "the function"}}))
            .unwrap(),
    };
    assert!(matches!(job.operate_as(other, "resolve", resolve()), Err(Refusal::Forbidden(_))));
    job.operate_as(executor, "resolve", resolve()).unwrap();
}

#[test]
fn a_workers_token_needs_its_feature_level() {
    let request = RequestKind::CreateToken {
        id: ringfence_protocol::TokenId::from_bits(1),
        tenant: None,
        role: TokenRole::Worker,
        name: "pool-1".parse().unwrap(),
        secret_hash: [1; 32],
    };
    assert_eq!(request.level(), level::HANDOFF);
}
