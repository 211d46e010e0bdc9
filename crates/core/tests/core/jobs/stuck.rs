//! Jobs that hold their write set and do nothing with it, and what a job waits for.
use super::*;
use ringfence_core::{JobQuery, OperationRequest};
use ringfence_protocol::{
    ApprovalId,
    api::{JobFilter, StuckBecause, WaitCauseKind},
};

const HOUR_MS: u64 = 3_600_000;

impl Job {
    /// Returns a job whose worker keeps its lease without a renewal, and whose operations need approval.
    fn patient(terms: Terms) -> Self {
        let mut job = Self::at_level(level::supported());
        let admin = job.world.token("default", "admin", "root");
        let rules = json!({"rules": [{"scope": "orders/**", "approval": "per_operation"}]});
        job.operate(
            admin,
            None,
            OperationRequest::PutPolicies { expected: 0, policies: from_value(rules).unwrap() },
        );

        job.step("start", None, Some("done"));
        job.pause().unwrap();
        job.terms = terms;
        job.reserve();
        job.take(None).unwrap();
        job
    }

    fn reserve(&mut self) {
        let new = NewJob { expires_in_ms: HOUR_MS, lifetime_ms: DAY_MS, ..self.request() };
        self.id = new.id;
        self.ask(self.planner, JobRequest::CreateStrict { new, redo: false }).unwrap();
    }

    fn pass(&mut self, ms: u64) {
        self.world.wall_ms += ms;
        self.tick(ms);
    }

    fn deny(&mut self, approval: ApprovalId) {
        let approver = self.world.token("default", "approver", "ann");
        self.operate(
            approver,
            None,
            OperationRequest::Deny { approval, reason: "too much".parse().unwrap() },
        );
    }

    fn stop_worker(&mut self) {
        let end = RequestKind::EndRun { run: self.worker, revoke: false, reason: "failed".parse().unwrap() };
        self.ask_loaded(self.planner, None, end).unwrap();
    }

    /// Returns the reason in the list of stuck jobs, with which the count for `doctor` must agree.
    fn stuck_because(&self) -> Option<StuckBecause> {
        let state = &self.world.state;
        let query = JobQuery { state: Some(JobFilter::Stuck), ..JobQuery::default() };
        let listed =
            state.read_jobs(&state.subject(&self.planner).unwrap(), &query, None, 10, self.now()).unwrap();
        assert_eq!(state.stuck_jobs(self.now()).values().sum::<u64>(), listed.len() as u64);
        listed.first().map(|job| job.stuck_because.unwrap())
    }

    fn causes(&self) -> Vec<WaitCauseKind> {
        let state = &self.world.state;
        let explanation =
            state.explain_run(&state.subject(&self.planner).unwrap(), self.id, self.now()).unwrap();
        explanation.causes.iter().map(|cause| cause.kind).collect()
    }
}

#[test]
fn a_worker_hangs_from_half_a_minute_after_its_last_step_until_the_next() {
    let mut job = Job::patient(Terms::ttl(HOUR_MS));
    for step in ["pay", "ship"] {
        job.pass(29_999);
        assert_eq!((job.stuck_because(), job.causes()), (None, vec![]));
        job.pass(1);
        assert_eq!(job.stuck_because(), Some(StuckBecause::HungWorker));
        assert_eq!(job.causes(), [WaitCauseKind::HungWorker]);
        job.step(step, None, Some("done"));
    }

    job.finish().unwrap();
    job.pass(60_000);
    assert_eq!((job.stuck_because(), job.causes()), (None, vec![]));
}

#[test]
fn a_worker_with_a_stall_limit_or_a_pending_request_does_not_hang() {
    let mut job = Job::patient(Terms { stall_ms: Some(HOUR_MS), ..Terms::ttl(HOUR_MS) });
    job.pass(60_000);
    assert_eq!((job.stuck_because(), job.causes()), (None, vec![]));

    let mut job = Job::patient(Terms::ttl(HOUR_MS));
    job.request_approval("pay");
    job.pass(60_000);
    assert_eq!((job.stuck_because(), job.causes()), (None, vec![WaitCauseKind::Approval]));
}

#[test]
fn a_denied_job_is_stuck_once_a_worker_has_seen_the_denial_and_left_it_reserved() {
    let mut job = Job::patient(Terms::ttl(HOUR_MS));
    let approval = job.request_approval("pay");
    job.pause_for(&[approval]);
    assert_eq!(job.causes(), [WaitCauseKind::Approval]);
    job.deny(approval);
    assert_eq!(job.causes(), [WaitCauseKind::DeniedWhilePaused]);

    // The next worker can still catch the denial.
    job.reserve();
    assert_eq!((job.stuck_because(), job.causes()), (None, vec![WaitCauseKind::NoWorker]));
    job.take(None).unwrap();
    job.stop_worker();
    assert_eq!(
        (job.stuck_because(), job.causes()),
        (Some(StuckBecause::Denied), vec![WaitCauseKind::Denied])
    );

    // A job that has written something else instead only lacks a worker.
    job.take(None).unwrap();
    job.step("apologize", None, Some("done"));
    job.stop_worker();
    assert_eq!((job.stuck_because(), job.causes()), (None, vec![WaitCauseKind::NoWorker]));
}

#[test]
fn a_pause_without_a_request_waits_for_its_continuation() {
    let mut job = Job::patient(Terms::ttl(HOUR_MS));
    job.pause().unwrap();
    assert_eq!((job.stuck_because(), job.causes()), (None, vec![WaitCauseKind::Paused]));
}
