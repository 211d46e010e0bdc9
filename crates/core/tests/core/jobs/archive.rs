//! Jobs that have left memory.
use super::*;

impl Job {
    pub(super) fn archive(&mut self) {
        self.tick(30_000);
        self.tick(limits::RECENT_JOB_MS);
        assert!(self.world.state.missing_job_key(self.id).is_some());
    }

    pub(super) fn replay(&mut self, step: &str) -> Option<String> {
        self.event(&begin(step, 0, None)).unwrap().result
    }
}

#[test]
fn a_finished_job_is_known_for_its_retention_and_its_name_then_retires() {
    let mut job = Job::taken();
    job.step("pay", None, Some("done"));
    job.finish().unwrap();
    job.archive();

    job.tick(7 * DAY_MS - 1);
    assert_eq!((job.assign(false), job.take(None)), (Err(JobRefusal::Finished), Err(JobRefusal::Finished)));
    job.tick(1);
    assert_eq!(job.assign(false), Err(JobRefusal::Retired));

    job.assign(true).unwrap();
    assert!(job.view().may_be_incomplete);
}

#[test]
fn a_history_of_several_parts_returns_whole_and_takes_no_memory_meanwhile() {
    let (mut job, result) = (Job::taken(), "7".repeat(30_000));
    for step in 0..40 {
        job.replay(&step.to_string());
        job.event(&json!({"end": {"step": step.to_string(), "result": result}})).unwrap();
    }
    job.pause().unwrap();
    job.archive();
    assert!(job.disk.len() > 2 && job.world.state.to_bytes().len() < 5000);
    assert_eq!((job.take(None), job.world.state.job_counts().paused), (Err(JobRefusal::Paused), 1));

    job.assign(false).unwrap();
    job.retry();
    assert!((0..40).all(|step| job.replay(&step.to_string()).as_ref() == Some(&result)));
    assert_eq!(job.world.state.job_counts().paused, 0);
}

#[test]
fn a_job_that_is_archived_twice_returns_with_its_latest_history() {
    let mut job = Job::taken();
    for step in ["reserve", "pay"] {
        job.step(step, None, Some("done"));
        job.archive();
        assert_eq!(job.world.state.job_counts().stuck, 1);

        // The first record expires during the second wait, which must not retire the name.
        job.tick(5 * DAY_MS);
        job.assign(false).unwrap();
        job.retry();
        assert_eq!(job.world.state.job_counts().stuck, 0);
    }
    assert!(job.replay("reserve").and(job.replay("pay")).is_some());
}

#[test]
fn a_job_that_ended_at_level_11_moves_to_the_archive() {
    let mut job = Job::at_level(level::HISTORY);
    job.step("pay", None, Some("done"));
    job.finish().unwrap();
    job.tick(DAY_MS);
    assert!(job.disk.is_empty());

    job.world.apply(Request::RaiseLevel(level::JOBS));
    job.tick(1);
    assert_eq!((job.disk.len(), job.assign(false)), (1, Err(JobRefusal::Finished)));
    job.assign(true).unwrap();
    job.retry();
    assert_eq!(job.replay("pay").unwrap(), "41");
}

#[test]
fn a_step_of_an_archived_job_can_be_resolved() {
    let mut job = Job::taken();
    job.step("pay", None, None);
    job.archive();
    job.resolve("pay", "done").unwrap();
    job.archive();

    job.assign(false).unwrap();
    job.retry();
    assert_eq!(job.replay("pay").unwrap(), "null");
}

#[test]
fn a_name_whose_history_a_restore_has_left_out_is_not_new() {
    let mut job = Job::taken();
    job.archive();
    job.world.state.discard_archive();
    assert_eq!(job.assign(false), Err(JobRefusal::Retired));
}
