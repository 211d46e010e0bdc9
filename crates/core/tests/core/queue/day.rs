//! More than a day of queued jobs that share a pool, with the API's default durations, in simulated time.
use super::{support::*, *};
use ringfence_core::{JobRequest, NewJob, State};
use std::collections::VecDeque;

const JOBS: u64 = 500;
const MINUTE: u64 = 60_000;
const MEMBERS: &[&str] = &["staging/a", "staging/b", "staging/c", "staging/d", "staging/e", "staging/f"];
const DEFAULT_TTL_MS: u64 = 10_000;
const FAILOVER_EVERY_MS: u64 = 37 * MINUTE;
/// The time that the orchestrator needs to notice that its node has hung.
const RECONNECT_MS: u64 = 8000;

struct Worker {
    job: RunId,
    lease: Lease,
    done_at_ms: u64,
}

struct Day {
    stage: Stage,
    /// `None` while the orchestrator has no node.
    node: Option<Node>,
    waiting: VecDeque<NewJob>,
    workers: Vec<Worker>,
    started: u64,
}

impl Day {
    /// Starts a worker for each job whose write set has been reserved.
    fn start_reserved_jobs(&mut self) {
        while self.waiting.front().is_some_and(|job| !self.stage.world.state.is_waiting(job.reservation)) {
            let job = self.waiting.pop_front().unwrap().id;
            assert_eq!(self.stage.run_expires_in_ms(job), DAY, "the wait has used none of the lifetime");
            let lease = self.stage.take_strict(job, DEFAULT_TTL_MS);
            assert!(self.workers.iter().all(|other| chosen(&other.lease) != chosen(&lease)));

            self.started += 1;
            let minutes = 1 + self.started * 17 % 40;
            self.workers.push(Worker { job, lease, done_at_ms: self.stage.world.log_ms + minutes * MINUTE });
        }
        assert_eq!(self.stage.world.state.stats().waiters, self.waiting.len(), "a job has overtaken another");
        if self.node.is_some() && !self.waiting.is_empty() {
            assert_eq!(self.workers.len(), MEMBERS.len(), "a member is idle");
        }
    }

    fn work(&mut self) {
        let Self { stage, workers, .. } = self;
        workers.retain(|Worker { job, lease, done_at_ms }| {
            let is_done = stage.world.log_ms >= *done_at_ms;
            if is_done {
                stage.job_request(Actor::Run(lease.run), JobRequest::Finish(*job)).unwrap();
            } else if stage.world.log_ms.is_multiple_of(3000) {
                stage.world.renew(Actor::Run(lease.run), lease.id).unwrap();
            }
            !is_done
        });
    }

    /// Lets the leader, on which the orchestrator waits, fail at intervals.
    fn report_or_fail_over(&mut self) {
        let now_ms = self.stage.world.log_ms;
        let (term, since_failover_ms) = (now_ms / FAILOVER_EVERY_MS, now_ms % FAILOVER_EVERY_MS);
        if term > 0 && since_failover_ms == 0 {
            self.node = None;
            self.stage.world.state = State::from_bytes(&self.stage.world.state.to_bytes()).unwrap();
            self.stage.world.state.begin_term(term);
            self.stage.world.state.check_invariants().unwrap();
        } else if let Some(node) = &mut self.node {
            node.report(&mut self.stage, &[]);
        } else if term == 0 || since_failover_ms == RECONNECT_MS {
            let all: Vec<_> = self.waiting.iter().map(|job| (job.reservation, CONNECTED)).collect();
            self.node.insert(Node::new(term)).report(&mut self.stage, &all);
        }
    }
}

#[test]
fn five_hundred_jobs_are_served_in_order_and_no_member_is_idle() {
    let mut day = Day {
        stage: current_stage(0),
        node: None,
        waiting: VecDeque::new(),
        workers: Vec::new(),
        started: 0,
    };
    for number in 0..JOBS {
        let job =
            day.stage.new_job(&format!("test-{number}"), &[&format!("repo/{number}")], MEMBERS, 30 * DAY);
        day.stage.assign_strict(&job).unwrap();
        day.waiting.push_back(job);
    }

    while !(day.waiting.is_empty() && day.workers.is_empty()) {
        day.report_or_fail_over();
        day.work();
        day.start_reserved_jobs();
        day.stage.world.log_ms += 1000;
    }
    assert_eq!(day.started, JOBS);
    assert!(day.stage.world.log_ms > DAY, "the last jobs have waited for longer than their lifetime");
}
