//! A job with `max_attempts` stops until a person continues it.
use super::*;
use ringfence_core::{FreezeRequest, OperationRequest};
use ringfence_protocol::api::{AttemptEnd, JobState, WaitCauseKind};

impl Job {
    /// Returns a job in its second attempt, which is the first to count.
    fn limited(max: u32) -> Self {
        let mut job = Self::at_level(level::SAFEGUARDS);
        job.pause().unwrap();
        job.assign_limited(max).unwrap();
        job.take(Some(2)).unwrap();
        job
    }

    fn assign_limited(&mut self, max: u32) -> Result<(), Refusal> {
        let new = NewJob { max_attempts: Some(max), workers: vec!["pool".to_owned()], ..self.request() };
        let request = RequestKind::Job(Box::new(JobRequest::CreateStrict { new, redo: false }));
        let Reply::Run(run) = self.ask_loaded(self.planner, None, request)? else { panic!("no run") };
        self.id = run.id;
        Ok(())
    }

    /// Lets the worker's lease expire, and returns the result of the next takeover.
    fn crash(&mut self) -> Outcome<()> {
        self.world.wall_ms += 1000;
        self.tick(1000);
        self.world.state = ringfence_core::State::from_bytes(&self.world.state.to_bytes()).unwrap();
        self.take(Some(2))
    }

    fn put_rule(&mut self, rule: &Value) -> Result<Reply, Refusal> {
        let admin = self.world.token("default", "admin", "root");
        let policies = from_value(json!({"rules": [rule]})).unwrap();
        let request = OperationRequest::PutPolicies { expected: 0, policies };
        self.ask_loaded(admin, None, RequestKind::Operation(Box::new(request)))
    }

    fn holds_write_set(&self) -> bool {
        !self.view().write_set.is_empty()
    }
}

#[test]
fn a_job_that_has_written_keeps_its_write_set_until_it_is_continued() {
    let mut job = Job::limited(2);
    job.step("pay", None, Some("done"));
    job.crash().unwrap();
    job.replay("pay").unwrap();
    job.crash().unwrap();
    job.event(&begin("ship", 0, None)).unwrap();
    let unknown = job.send("ship", "shop").unwrap();
    assert_eq!(job.crash(), Err(JobRefusal::Stopped(2)));

    // Its expiry and its lifetime pass several times.
    (0..30).for_each(|_| job.tick(4000));
    assert!(job.view().is_stopped && job.holds_write_set());
    assert_eq!(
        (job.world.state.job_counts().stuck, job.world.state.stuck_because(job.id, job.now())),
        (1, None)
    );
    assert_eq!(
        (job.assign(false), job.assign(true)),
        (Err(JobRefusal::Stopped(2)), Err(JobRefusal::Stopped(2)))
    );

    let planner = job.world.state.subject(&job.planner).unwrap();
    let causes = job.world.state.explain_run(&planner, job.id, job.now()).unwrap().causes;
    assert_eq!(Vec::from_iter(causes.iter().map(|cause| cause.kind)), [WaitCauseKind::Stopped]);
    let failures = Vec::from_iter(causes[0].failures.iter().map(|it| (it.number, it.end)));
    assert_eq!(failures, [(3, Some(AttemptEnd::Expired)), (4, Some(AttemptEnd::Expired))]);

    let (id, worker) = (job.id, job.world.token("default", "worker", "pool"));
    assert_eq!(job.continue_as(worker, id), Err(Refusal::Job(id, JobRefusal::Stopped(2))));
    assert_eq!(job.continue_as(job.planner, id), Ok(id));
    assert_eq!(job.world.state.job_counts().stuck, 0);

    // It has a whole `expires_in_ms` and all attempts again, and its lookup settles the write.
    job.tick(4900);
    job.take(Some(2)).unwrap();
    job.crash().unwrap();
    job.report(&unknown, "done");
    job.crash().unwrap();
    job.finish().unwrap();
}

#[test]
fn a_continued_job_expires_again() {
    let mut job = Job::limited(1);
    job.step("pay", None, Some("done"));
    job.crash().unwrap();
    assert_eq!(job.crash(), Err(JobRefusal::Stopped(1)));
    job.continue_as(job.planner, job.id).unwrap();
    job.tick(5000);
    assert_eq!((job.view().state, job.view().is_stopped), (JobState::Expired, false));
}

#[test]
fn a_job_without_a_write_frees_its_write_set_and_stays_stopped_in_the_archive() {
    let mut job = Job::limited(1);
    assert_eq!(job.crash(), Err(JobRefusal::Stopped(1)));
    assert!(job.view().is_stopped && !job.holds_write_set());

    job.archive();
    assert_eq!(job.world.state.job_counts().stuck, 1);
    assert_eq!(job.take(None), Err(JobRefusal::Stopped(1)));
    job.archive();
    assert_eq!(job.assign(false), Err(JobRefusal::Stopped(1)));

    let stopped = job.id;
    assert_ne!(job.continue_as(job.planner, stopped).unwrap(), stopped);
    assert_eq!((job.view().max_attempts, job.world.state.job_counts().stuck), (Some(1), 0));
    job.take(None).unwrap();
    job.finish().unwrap();
}

#[test]
fn an_undone_write_is_not_progress_even_if_a_later_attempt_undoes_it() {
    let mut job = Job::limited(3);
    job.step("reserve", None, Some("done"));
    job.step("release", Some("reserve"), Some("done"));
    job.crash().unwrap();
    job.step("reserve", None, Some("done"));
    job.crash().unwrap();
    job.replay("reserve").unwrap();
    job.step("release", Some("reserve"), Some("done"));
    assert_eq!(job.crash(), Err(JobRefusal::Stopped(3)));
    assert!(!job.holds_write_set());
}

#[test]
fn a_job_that_writes_in_each_attempt_never_stops() {
    let mut job = Job::limited(1);
    for step in ["a", "b", "c"] {
        job.step(step, None, Some("done"));
        job.crash().unwrap();
    }
    job.finish().unwrap();
}

#[test]
fn a_pause_and_a_replacement_count() {
    let mut job = Job::limited(2);
    job.step("pay", None, Some("done"));
    job.crash().unwrap();
    job.pause().unwrap();
    job.continue_as(job.planner, job.id).unwrap();
    job.take(Some(2)).unwrap();

    assert_eq!(job.take(Some(3)), Err(JobRefusal::Stopped(2)));
    assert_eq!((job.view().state, job.holds_write_set()), (JobState::Reserved, true));
    job.world.state.check_invariants().unwrap();
}

#[test]
fn a_wait_for_an_approver_does_not_count_but_a_failure_after_the_approval_does() {
    let mut job = Job::limited(1);
    job.put_rule(&json!({"scope": "orders/**", "approval": "per_operation"})).unwrap();
    let approval = job.request_approval("refund");
    job.crash().unwrap();
    job.pause_for(&[approval]);
    job.approve(approval);
    job.continue_as(job.planner, job.id).unwrap();
    job.take(Some(2)).unwrap();

    assert_eq!(job.crash(), Err(JobRefusal::Stopped(1)));
    assert!(job.world.state.ready_jobs().is_empty());
}

#[test]
fn a_frozen_attempt_does_not_count() {
    let mut job = Job::limited(1);
    let admin = job.world.token("default", "admin", "root");
    let freeze = FreezeRequest { frozen: true, reason: "audit".parse().unwrap(), scopes: Vec::new() };
    job.ask_loaded(admin, None, RequestKind::Freeze(Box::new(freeze))).unwrap();
    job.crash().unwrap();
    job.crash().unwrap();
}

#[test]
fn a_stopped_job_can_be_canceled_and_its_unknown_write_is_reported() {
    let mut job = Job::limited(1);
    job.event(&begin("pay", 0, None)).unwrap();
    let key = job.send("pay", "shop").unwrap().key;
    assert_eq!(job.crash(), Err(JobRefusal::Stopped(1)));
    assert!(job.holds_write_set() && job.world.state.abandoned_writes().next().is_none());

    let end = RequestKind::EndRun { run: job.id, revoke: false, reason: "canceled".parse().unwrap() };
    job.ask_loaded(job.planner, None, end).unwrap();
    assert_eq!((job.take(None), job.world.state.job_counts().stuck), (Err(JobRefusal::Canceled), 0));
    assert_eq!(Vec::from_iter(job.world.state.abandoned_writes().map(|write| &write.entry.key)), [&key]);
}

#[test]
fn a_rule_can_require_the_limit() {
    let mut job = Job::at_level(level::SAFEGUARDS);
    job.pause().unwrap();
    job.put_rule(&json!({"scope": "orders/**", "require": ["max_attempts"]})).unwrap();

    let unlimited = RequestKind::Job(Box::new(JobRequest::CreateStrict { new: job.request(), redo: false }));
    let refusal = job.ask_loaded(job.planner, None, unlimited).unwrap_err();
    assert!(
        matches!(&refusal, Refusal::InvalidField { field, .. } if field == "max_attempts"),
        "{refusal:?}"
    );
    for invalid in [0, 101] {
        assert!(matches!(job.assign_limited(invalid), Err(Refusal::InvalidField { .. })));
    }
    job.assign_limited(100).unwrap();
    job.take(None).unwrap();
}

#[test]
fn the_limit_and_its_rule_need_level_18() {
    let mut job = Job::at_level(level::HANDOFF);
    job.pause().unwrap();
    assert!(matches!(job.assign_limited(3), Err(Refusal::InvalidTransition(_))));
    let rule = json!({"scope": "orders/**", "require": ["max_attempts"]});
    assert!(matches!(job.put_rule(&rule), Err(Refusal::InvalidTransition(_))));

    let pool = vec![entry("gpu/1", Mode::Exclusive)].into();
    let new = NewJob { pool, max_attempts: Some(3), ..job.request() };
    let pooled = RequestKind::Job(Box::new(JobRequest::CreateStrict { new, redo: false }));
    assert_eq!(pooled.level(), level::SAFEGUARDS);
}
