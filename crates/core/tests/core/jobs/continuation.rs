//! A job that has paused for an approval becomes ready, and continues with its stored options.
use super::*;
use ringfence_core::{Continuation, JobQuery, OperationRequest};
use ringfence_protocol::{
    ApprovalId, OperationId,
    api::{JobFilter, JobState},
};

impl Job {
    /// Returns a job whose workers are listed and confined, under a rule that allows a day for each approval.
    fn supervised() -> Self {
        let mut job = Self::at_level(level::CONTINUATION);
        let admin = job.world.token("default", "admin", "root");
        let rules = json!({"rules": [{"scope": "orders/**", "approval": "per_operation", "approve_within_ms": DAY_MS}]});
        let policies = OperationRequest::PutPolicies { expected: 0, policies: from_value(rules).unwrap() };
        job.operate(admin, None, policies);

        job.pause().unwrap();
        let (workers, allow) = (vec!["worker-*".to_owned()], Some(vec!["orders/7".parse().unwrap()]));
        let new = NewJob { workers, allow, ..job.request() };
        job.id = new.id;
        job.ask(job.planner, JobRequest::CreateStrict { new, redo: false }).unwrap();
        job.retry();
        job
    }

    pub(super) fn operate(&mut self, actor: Actor, key: Option<RequestKey>, request: OperationRequest) {
        self.ask_loaded(actor, key, RequestKind::Operation(Box::new(request))).unwrap();
    }

    /// Runs a step whose run-once function awaits approval.
    pub(super) fn request_approval(&mut self, step: &str) -> ApprovalId {
        let entry = self.event(&begin(step, 0, None)).unwrap().entry.unwrap();
        let (id, spec) = (self.world.id(), json!({"resource": "orders/7", "action": step, "command": 1}));
        let claim = OperationRequest::Claim {
            id: OperationId::from_bits(id),
            approval: ApprovalId::from_bits(id),
            fingerprint: crate::histories::fingerprint(0),
            spec: from_value(spec).unwrap(),
        };
        self.operate(Actor::Run(self.worker), Some(key(&entry.key, 0)), claim);
        self.event(&json!({"end": {"step": step}})).unwrap();
        ApprovalId::from_bits(id)
    }

    pub(super) fn approve(&mut self, approval: ApprovalId) {
        let approver = self.world.token("default", "approver", "ann");
        let fingerprint = crate::histories::fingerprint(0);
        self.operate(
            approver,
            None,
            OperationRequest::Approve { approval, fingerprint, valid_for_ms: DAY_MS },
        );
    }

    pub(super) fn pause_for(&mut self, approvals: &[ApprovalId]) {
        self.ask(Actor::Run(self.worker), JobRequest::PauseFor(self.id, approvals.to_vec())).unwrap();
    }

    pub(super) fn continue_as(&mut self, actor: Actor, job_id: RunId) -> Result<RunId, Refusal> {
        let (id, reservation) = (RunId::from_bits(self.world.id()), LeaseId::from_bits(self.world.id()));
        let request = JobRequest::Continue(Continuation { job_id, id, reservation, wait_ms: 0 });
        let Reply::Run(run) = self.ask_loaded(actor, None, RequestKind::Job(Box::new(request)))? else {
            panic!("no run")
        };
        self.id = run.id;
        Ok(run.id)
    }

    pub(super) fn now(&self) -> ringfence_core::Now {
        let wall = ringfence_protocol::Timestamp::from_unix_ms(self.world.wall_ms);
        ringfence_core::Now { log_ms: self.world.log_ms, wall }
    }

    /// Returns whether the list of ready jobs has this one, in memory or archived.
    fn is_ready(&self) -> bool {
        let (state, tenant) = (&self.world.state, "default".parse().unwrap());
        let query = JobQuery { state: Some(JobFilter::Ready), ..JobQuery::default() };
        let listed =
            state.read_jobs(&state.subject(&self.planner).unwrap(), &query, None, 10, self.now()).unwrap();
        assert!(listed.iter().all(|job| job.is_ready && !job.waits_for.is_empty()));
        let archived = state.indexed_jobs(&tenant, JobFilter::Ready).unwrap();
        listed.iter().map(|job| job.id).chain(archived).any(|id| id == self.id)
    }
}

#[test]
fn a_job_is_ready_once_any_request_is_decided_even_before_the_pause() {
    for is_early in [false, true] {
        let mut job = Job::supervised();
        let approvals = [job.request_approval("pay"), job.request_approval("ship")];
        if is_early {
            job.approve(approvals[1]);
        }
        job.pause_for(&approvals);
        assert_eq!((job.is_ready(), job.view().waits_for), (is_early, approvals.to_vec()));

        job.archive();
        assert_eq!(job.is_ready(), is_early);
        if !is_early {
            job.approve(approvals[1]);
        }
        assert!(job.is_ready());
    }
}

#[test]
fn an_expired_request_makes_a_job_ready_but_a_pause_without_one_does_not() {
    for names_request in [true, false] {
        let mut job = Job::supervised();
        let approval = job.request_approval("pay");
        if names_request {
            job.pause_for(&[approval]);
        } else {
            job.pause().unwrap();
        }
        job.world.tick(DAY_MS);
        assert_eq!(job.is_ready(), names_request);
    }
}

#[test]
fn a_job_stays_ready_until_it_is_taken_and_is_ready_again_if_it_expires() {
    let mut job = Job::supervised();
    let (approval, first) = (job.request_approval("pay"), job.id);
    job.pause_for(&[approval]);
    job.approve(approval);

    let second = job.continue_as(job.planner, first).unwrap();
    assert_eq!((job.continue_as(job.planner, first), job.is_ready()), (Ok(second), true));
    job.retry();
    assert_eq!((job.continue_as(job.planner, first), job.is_ready()), (Ok(second), false));
    job.tick(1000);
    assert_eq!((job.view().state, job.is_ready()), (JobState::Reserved, false));

    job.archive();
    assert!(job.is_ready());
    assert_eq!(job.world.state.job_counts().paused, 1, "the archive must keep the job");
    assert_ne!(job.continue_as(job.planner, first).unwrap(), second);
    job.retry();
    job.finish().unwrap();
    assert_eq!((job.is_ready(), job.view().waits_for), (false, Vec::new()));
    assert_eq!(job.continue_as(job.planner, first), Err(Refusal::Job(job.id, JobRefusal::Finished)));
}

#[test]
fn a_canceled_job_is_not_ready_and_does_not_continue() {
    let mut job = Job::supervised();
    let approval = job.request_approval("pay");
    job.pause_for(&[approval]);
    let cancel = RequestKind::EndRun { run: job.id, revoke: false, reason: "canceled".parse().unwrap() };
    job.ask_loaded(job.planner, None, cancel).unwrap();

    assert!(!job.is_ready());
    assert_eq!(job.continue_as(job.planner, job.id), Err(Refusal::Job(job.id, JobRefusal::Canceled)));
}

#[test]
fn only_the_assigner_or_a_listed_worker_continues_a_job_and_it_keeps_its_options() {
    let mut job = Job::supervised();
    job.pause().unwrap();
    let [worker, other] = ["worker-1", "other"].map(|name| job.world.token("default", "orchestrator", name));
    let refusal = job.continue_as(other, job.id);
    assert!(matches!(refusal, Err(Refusal::Job(_, JobRefusal::NotWorker(_)))), "{refusal:?}");

    let id = job.continue_as(worker, job.id).unwrap();
    assert_eq!(
        (job.view().created_by.as_str(), job.view().write_set),
        ("orchestrator:planner", job.request().write_set)
    );
    // An open job accepts only an assignment with equal settings.
    assert_eq!(job.assign(false), Err(JobRefusal::Differs));
    let (workers, allow) = (vec!["worker-*".to_owned()], Some(vec!["orders/7".parse().unwrap()]));
    let new = NewJob { workers, allow, ..job.request() };
    let reply = job.ask(job.planner, JobRequest::CreateStrict { new, redo: false });
    assert!(matches!(reply, Ok(Reply::Run(run)) if run.id == id));
}

#[test]
fn a_job_from_an_earlier_level_continues_after_it_was_assigned_again() {
    let mut job = Job::at_level(level::JOB_IDENTITY);
    job.pause().unwrap();
    job.world.apply(Request::RaiseLevel(level::CONTINUATION));
    assert!(matches!(job.continue_as(job.planner, job.id), Err(Refusal::InvalidTransition(_))));

    job.assign(false).unwrap();
    job.retry();
    job.pause().unwrap();
    job.continue_as(job.planner, job.id).unwrap();
}

#[test]
fn a_finish_withdraws_the_request_of_a_run_once_function_only_if_asked_to() {
    for withdraws in [false, true] {
        let mut job = Job::supervised();
        let approval = job.request_approval("pay");
        let finish = if withdraws { JobRequest::FinishAndWithdraw } else { JobRequest::Finish };
        job.ask(Actor::Run(job.worker), finish(job.id)).unwrap();

        let approver = job.world.token("default", "approver", "ann");
        let deny = OperationRequest::Deny { approval, reason: "no".parse().unwrap() };
        assert_eq!(
            job.ask_loaded(approver, None, RequestKind::Operation(Box::new(deny))).is_err(),
            withdraws
        );
    }
}

#[test]
fn an_approval_keeps_the_positions_of_its_request_until_they_conflict() {
    let mut job = Job::supervised();
    job.event(&begin("price", 0, None)).unwrap();
    let operation = OperationId::from_bits(job.world.id());
    // Sends the write, and claims its approval after the guard's rejection. Returns the ID that a new approval gets.
    let claim_after = |job: &mut Job, status: u16, positions: Option<&str>| {
        let entry = job.send("price", "shop").unwrap();
        let finding =
            json!({"number": entry.number, "sends": entry.sends, "kind": "rejected", "status": status});
        job.event(&json!({"report": [finding]})).unwrap();

        let spec =
            json!({"resource": "orders/7", "action": "price", "command": 1, "read_positions": positions});
        let (approval, fingerprint) =
            (ApprovalId::from_bits(job.world.id()), crate::histories::fingerprint(0));
        let claim =
            OperationRequest::Claim { id: operation, approval, fingerprint, spec: from_value(spec).unwrap() };
        job.operate(Actor::Run(job.worker), Some(key(&entry.key, 0)), claim);
        approval
    };
    let positions = |job: &Job, approval| {
        let state = ringfence_core::State::from_bytes(&job.world.state.to_bytes()).unwrap();
        let found = state.read_operation(&state.subject(&job.planner).unwrap(), operation).unwrap();
        let ringfence_core::StoredOperation::Here(found) = found else { panic!("archived") };
        Some(found.read_positions.as_ref().filter(|_| found.approval == Some(approval))?.to_string())
    };

    claim_after(&mut job, 409, None);
    let first = claim_after(&mut job, 409, Some("a.1"));
    job.approve(first);
    for status in [409, 503] {
        claim_after(&mut job, status, Some("a.2"));
        assert_eq!(positions(&job, first).as_deref(), Some("a.1"));
    }

    let second = claim_after(&mut job, 412, Some("a.3"));
    assert_eq!(positions(&job, first), None);
    job.approve(second);
    assert_eq!(positions(&job, second).as_deref(), Some("a.3"));
}
