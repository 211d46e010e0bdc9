//! An attempt records its worker's name, and how it ended.
use super::*;
use ringfence_protocol::api::AttemptEnd;

impl Job {
    fn ends(&self) -> Vec<Option<AttemptEnd>> {
        self.view().attempts.iter().map(|attempt| attempt.end).collect()
    }

    fn end_run(&mut self, run: RunId, revoke: bool, reason: &str) {
        let key = key(&self.world.id().to_string(), 0);
        let request = RequestKind::EndRun { run, revoke, reason: reason.parse().unwrap() };
        self.ask_loaded(self.planner, Some(key), request).unwrap();
    }

    fn named_takeover(&mut self) -> JobRequest {
        let [lease, reservation] = [(); 2].map(|()| LeaseId::from_bits(self.world.id()));
        let run = RunId::from_bits(self.world.id());
        let takeover = Takeover { job_id: self.id, run, lease, reservation, terms: self.terms };
        JobRequest::TakeNamed(takeover, Some(3), "host:7".parse().unwrap())
    }
}

#[test]
fn each_way_to_end_an_attempt_is_told_apart() {
    use AttemptEnd::{Expired, Failed, Finished, Paused, Replaced, Revoked};

    let mut job = Job::at_level(level::HANDOFF);
    assert_eq!(job.ends(), [None]);
    job.retry();
    job.take(Some(3)).unwrap();
    job.end_run(job.worker, false, "out of memory");
    job.take(None).unwrap();
    job.end_run(job.worker, true, "hung");
    job.take(None).unwrap();
    job.pause().unwrap();
    job.end_run(job.worker, false, "the worker has stopped");
    job.assign(false).unwrap();
    job.take(None).unwrap();
    job.finish().unwrap();

    assert_eq!(job.ends(), [Expired, Replaced, Failed, Revoked, Paused, Finished].map(Some));
    assert_eq!(job.view().attempts[2].reason.as_ref().unwrap().as_str(), "out of memory");
}

#[test]
fn a_cancel_ends_the_attempt_with_its_job() {
    let mut job = Job::at_level(level::HANDOFF);
    job.end_run(job.id, false, "canceled");
    assert_eq!(job.ends(), [Some(AttemptEnd::JobEnded)]);
}

#[test]
fn the_name_of_a_worker_survives_a_snapshot() {
    let mut job = Job::at_level(level::HANDOFF);
    let request = job.named_takeover();
    job.ask(job.planner, request).unwrap();
    job.retry();
    assert_eq!(job.view().attempts[1].worker_name.as_ref().unwrap().as_str(), "host:7");
}

#[test]
fn the_level_of_an_earlier_release_stores_neither_a_name_nor_an_end() {
    let mut job = Job::at_level(level::HANDOFF - 1);
    let mut request = job.named_takeover();
    request.lower_to(level::HANDOFF - 1);
    job.ask(job.planner, request).unwrap();

    assert_eq!(job.ends(), [None, None]);
    assert_eq!(job.view().attempts[1].worker_name, None);
}

#[test]
fn a_finish_ends_the_run_which_can_then_only_repeat_it() {
    for (level, ends_run) in [(level::HANDOFF, false), (level::SAFEGUARDS, true)] {
        let mut job = Job::at_level(level);
        let (id, replaced) = (job.id, job.worker);
        job.take(Some(3)).unwrap();
        let (run, worker) = (job.worker, Actor::Run(job.worker));
        job.finish().unwrap();
        assert_eq!(job.world.state.subject(&worker).is_err(), ends_run);

        // The repetition is recognized even after the job has been assigned again.
        job.assign(true).unwrap();
        let finish = || RequestKind::Job(Box::new(JobRequest::Finish(id)));
        job.ask_loaded(worker, None, finish()).unwrap();
        assert_eq!(job.ask_loaded(Actor::Run(replaced), None, finish()), Err(Refusal::RunEnded(replaced)));

        let end = |run| RequestKind::EndRun { run, revoke: false, reason: "finished".parse().unwrap() };
        job.ask_loaded(worker, None, end(run)).unwrap();
        assert_eq!(job.ask_loaded(worker, None, end(job.id)), Err(Refusal::RunEnded(run)));
        job.world.state.check_invariants().unwrap();
    }
}
