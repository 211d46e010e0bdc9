//! The rules of a job's history, for writes that its worker reports.
use super::*;

#[test]
fn a_finished_step_replays_once_per_attempt_and_only_for_its_arguments() {
    let mut job = Job::taken();
    job.step("pay", None, Some("done"));
    assert_refused!(job.event(&begin("pay", 0, None)), Repeated);

    job.retry();
    assert_refused!(job.event(&begin("pay", 1, None)), OtherArguments);
    assert_eq!(job.event(&begin("pay", 0, None)).unwrap().result.unwrap(), "41");
    assert_refused!(job.event(&begin("pay", 0, None)), Repeated);
    assert_refused!(job.send("pay", "shop"), Unnamed);
    job.finish().unwrap();
}

#[test]
fn read_positions_are_replayed_with_their_result_until_the_step_runs_again() {
    let mut job = Job::at_level(level::QUEUE);
    job.event(&begin("draft", 0, None)).unwrap();
    job.event(&json!({"end": {"step": "draft", "result": "1", "read_positions": "{}"}})).unwrap();

    job.retry();
    assert_eq!(job.event(&begin("draft", 0, None)).unwrap().read_positions.as_deref(), Some("{}"));

    job.tick(1000);
    job.resolve("draft", "again").unwrap();
    job.retry();
    let update = job.event(&begin("draft", 0, None)).unwrap();
    assert_eq!((update.result, update.read_positions), (None, None));
}

#[test]
fn an_unknown_write_keeps_its_key_and_its_target() {
    let mut job = Job::taken();
    let first = job.step("pay", None, None);
    assert!(!first.is_finished);
    assert_refused!(job.finish(), Unsettled);
    assert_refused!(job.event(&begin("pay", 1, None)), OtherArguments);

    job.event(&begin("pay", 0, None)).unwrap();
    assert_refused!(job.send("pay", "bank"), Unsettled);
    assert_eq!(job.send("pay", "shop").unwrap().key, first.key);
    job.report(&first, "done");
    assert_refused!(job.send("pay", "bank"), Written);
    assert_refused!(job.finish(), Running);
}

#[test]
fn a_write_is_not_done_only_if_no_send_can_still_arrive() {
    let mut job = Job::taken();
    assert_eq!(job.step("pay", None, Some("rejected")).outcome, HistoryOutcome::NotDone);
    let outdated = job.step("pay", None, Some("absent"));
    let latest = job.step("pay", None, Some("rejected"));
    assert_eq!([outdated.outcome, latest.outcome], [HistoryOutcome::Unknown; 2]);

    job.retry();
    job.report(&outdated, "absent");
    assert_refused!(job.finish(), Unsettled);
    job.report(&latest, "absent");
    job.finish().unwrap();
}

#[test]
fn only_a_stored_failure_gives_a_step_a_new_key() {
    let mut job = Job::taken();
    let keys = ["rejected", "spent", "done"].map(|kind| job.step("pay", None, Some(kind)).key);
    assert!(keys[0] == keys[1] && keys[1] != keys[2]);
}

#[test]
fn a_step_and_its_undo_run_again_under_new_keys() {
    let mut job = Job::taken();
    assert_refused!(job.event(&begin("release", 0, Some("reserve"))), NoOriginal);
    job.step("reserve", None, Some("rejected"));
    assert_eq!(job.event(&begin("release", 0, Some("reserve"))).unwrap().entry, None);

    let mut keys = std::collections::BTreeSet::new();
    for _ in 0..2 {
        keys.insert(job.step("reserve", None, Some("done")).key);
        keys.insert(job.step("release", Some("reserve"), Some("done")).key);
    }
    assert_eq!(keys.len(), 4);
    assert_refused!(job.event(&begin("release", 0, Some("reserve"))), Repeated);
    assert_eq!(job.event(&begin("cancel", 0, Some("reserve"))).unwrap().entry, None);
}

#[test]
fn a_step_is_not_replayed_while_its_undo_is_unknown() {
    for (kind, is_replayed) in [("absent", true), ("done", false)] {
        let mut job = Job::taken();
        job.step("reserve", None, None);
        assert_refused!(job.event(&begin("release", 0, Some("reserve"))), Unsettled);
        job.step("reserve", None, Some("done"));
        let release = job.step("release", Some("reserve"), None);

        job.retry();
        assert_refused!(job.event(&begin("reserve", 0, None)), Unsettled);
        job.report(&release, kind);
        assert_eq!(job.event(&begin("reserve", 0, None)).unwrap().result.is_some(), is_replayed);
    }
}

#[test]
fn each_attempt_must_resume_before_it_writes_without_steps() {
    let (mut job, resume) = (Job::taken(), json!({"resume": {}}));
    let send = json!({"send": {"key": "k", "target": "POST http://shop/"}});
    job.step("pay", None, Some("done"));
    assert_refused!(job.event(&resume), Mixed);

    job.retry();
    job.event(&resume).unwrap();
    let entry = job.event(&send).unwrap().entry.unwrap();
    job.report(&entry, "done");

    job.retry();
    assert_refused!(job.event(&send), Unnamed);
    assert_refused!(job.event(&begin("ship", 0, None)), Mixed);
    job.event(&resume).unwrap();
    assert_refused!(job.event(&send), KeyUsed);
}

#[test]
fn only_a_later_attempt_of_the_queue_replaces_a_holder() {
    let mut job = Job::taken();
    for number in [None, Some(1), Some(2)] {
        assert_eq!(job.take(number), Err(JobRefusal::Held(1)));
    }
    job.take(Some(3)).unwrap();
    job.world.tick(1000);
    job.take(None).unwrap();
}

#[test]
fn a_worker_gets_further_leases_only_to_read() {
    let mut job = Job::taken();
    for (mode, is_granted) in [(Mode::Exclusive, false), (Mode::Optimistic, false), (Mode::Shared, true)] {
        assert_eq!(job.world.acquire(job.worker, &[entry("orders/8", mode)], 1000).is_ok(), is_granted);
    }
}

#[test]
fn at_level_11_a_history_stays_in_memory_for_the_retention_of_operations() {
    let mut job = Job::at_level(level::HISTORY);
    job.step("pay", None, Some("done"));
    (0..3).for_each(|_| drop(job.world.tick(DAY_MS)));
    let lenient = JobRequest::Create(job.request());
    assert_eq!(job.ask(job.planner, lenient), Err(JobRefusal::OtherStrictness));
    job.assign(false).unwrap();

    let cancel = RequestKind::EndRun { run: job.id, revoke: false, reason: "test".parse().unwrap() };
    job.world.ask(job.planner, None, cancel).reply.unwrap();
    assert_eq!(job.assign(false), Err(JobRefusal::Canceled));
    job.assign(true).unwrap();
    job.retry();
    assert!(job.event(&begin("pay", 0, None)).unwrap().result.is_some());
    job.finish().unwrap();

    job.world.tick(6 * DAY_MS);
    assert_eq!(job.take(None), Err(JobRefusal::Finished));
    job.world.tick(2 * DAY_MS);
    assert_eq!(job.take(None), Err(JobRefusal::Unknown));
    assert_eq!(job.world.state.next_deadline_ms(), None);
}

#[test]
fn an_expired_job_can_still_be_stopped() {
    let mut job = Job::taken();
    job.world.tick(DAY_MS);
    let revoke = RequestKind::EndRun { run: job.id, revoke: true, reason: "test".parse().unwrap() };
    job.world.ask(job.planner, None, revoke).reply.unwrap();
    assert_eq!(job.assign(false), Err(JobRefusal::Canceled));
}

#[test]
fn an_undo_cannot_use_its_earlier_key_for_an_operation() {
    let mut job = Job::taken();
    job.step("reserve", None, Some("done"));
    let earlier = job.step("release", Some("reserve"), Some("done"));
    job.step("reserve", None, Some("done"));

    job.event(&begin("release", 0, Some("reserve"))).unwrap();
    assert_refused!(job.event(&json!({"send": {"step": "release", "key": earlier.key}})), KeyUsed);
    job.event(&json!({"send": {"step": "release", "key": "new"}})).unwrap();
}

#[test]
fn a_full_history_refuses_the_next_write_and_can_still_finish() {
    let mut job = Job::taken();
    let send = |number: usize| json!({"send": {"key": number.to_string()}});
    job.event(&json!({"resume": {}})).unwrap();
    for number in 0..limits::MAX_HISTORY_KEYS {
        job.record(&send(number)).unwrap();
    }
    assert_refused!(job.event(&send(limits::MAX_HISTORY_KEYS)), Full);
    job.event(&send(0)).unwrap();
    job.finish().unwrap();
}

#[test]
fn only_a_new_step_can_begin_with_its_first_event() {
    let end = |job: &mut Job, step: &str| {
        let event = json!({"end": {"step": step, "result": "7"}});
        let update = json!({"sequence": 1, "event": event, "begin": begin(step, 1, None)["begin"]});
        job.ask(Actor::Run(job.worker), JobRequest::Update(job.id, from_value(update).unwrap()))
    };
    let mut job = Job::taken();
    assert_eq!(end(&mut job, "count").unwrap(), end(&mut job, "count").unwrap());

    job.retry();
    assert_refused!(end(&mut job, "count"), Repeated);
    assert_eq!(job.event(&begin("count", 1, None)).unwrap().result.as_deref(), Some("7"));
}

#[test]
fn a_job_is_not_listed_as_an_assignment_without_a_history() {
    assert_eq!(Job::taken().world.state.open_non_strict_assignments(), []);
}
